//! `difato send`: messages in, order numbers and replies out.
//!
//! Several messages are in flight at a time. The cluster delivers a client's messages in sending
//! order, so the order numbers are printed in input order.
//!
//! | module | purpose |
//! |---|---|
//! | [`input`] | reads the messages |
//! | [`answers`] | prints their order numbers and replies |
//! | [`rest`] | explains how to send the rest after a failure |

mod answers;
pub mod args;
mod input;
mod rest;

use std::collections::VecDeque;
use std::time::Duration;

use anyhow::{Result, anyhow};
use client::{Client, ClientConfig, ClientError, Fallback, Pending};
use cluster_folder::key_claim::KeyClaim;
use shared_registers::cluster::{Cluster, Paths};
use shared_registers::ids::{ClientId, OrderId};
use tokio::sync::mpsc;
use tokio::time::timeout;

use self::answers::{Answer, Answers};
use self::rest::Rest;
use crate::commands::send::args::{SendArgs, Unanswered};
use crate::error::bad_input;
use crate::health::outages;
use crate::session::Interrupt;
use crate::{output, session};

/// The maximum number of messages in flight.
const OUTSTANDING: u64 = 64;
/// After a failure, how long to wait for the last answers to be read from stdout.
const LAST_ANSWERS: Duration = Duration::from_secs(1);

/// Runs `difato send`.
pub fn run(args: SendArgs) -> Result<()> {
    if args.messages.is_empty() && !args.lines {
        return Err(bad_input("nothing to send: give messages, or --lines to send stdin's lines"));
    }
    let cluster = Cluster::load(&Paths::new(&args.dir))?;
    if cluster.application == coordination::NAME {
        return Err(bad_input(format!(
            "the cluster in {} runs the coordination service, which takes no plain messages; use \
             `difato put`",
            args.dir.display()
        )));
    }
    // The first process on a machine takes over the key's session. Others must not end that.
    let claim =
        (!args.share).then(|| KeyClaim::try_take(&Paths::new(&args.dir), ClientId(args.client)));
    let config = config(&args, matches!(claim, Some(None)))?;
    session::runtime()?.block_on(async {
        let mut interrupt = Interrupt::new()?;
        let mut messages = input::messages(&args, cluster.limits.max_payload_bytes);
        let (client, answers) = (Client::connect(config), Answers::start(&args));
        let mut sending = Sending { in_flight: VecDeque::new(), ordered: 0, resume: args.resume };
        let sent = tokio::select! {
            sent = sending.send_all(&client, &mut messages, &answers) => sent,
            () = outages::report(&client, &args.dir) => Ok(()),
            () = interrupt.wait() => Err(Stopped::other(anyhow!("interrupted"))),
        };
        if let Err(stopped) = sent {
            let (rest, error) = sending.collect_outcomes(&client, &answers, stopped).await;
            rest.lines(&args).iter().for_each(|line| output::eprint(line));
            // A blocked stdout must not hold back the error.
            let _ = timeout(LAST_ANSWERS, answers.finish()).await;
            return Err(error);
        }
        session::report_liars([&client]).await;
        tokio::select! {
            () = answers.finish() => {}
            () = interrupt.wait() => {}
        }
        Ok(())
    })
}

fn config(args: &SendArgs, is_in_use: bool) -> Result<ClientConfig> {
    let mut config = ClientConfig::load(&args.dir, args.client)?;
    config.deadline = args.timeout;
    Ok(match args.resume {
        Some(Unanswered { session, first, .. }) => {
            config.resume(OrderId { client: ClientId(args.client), session, count: first })?
        }
        None if args.share => config.in_lane(Fallback::Refuse),
        None if is_in_use => config.in_lane(Fallback::TakeOver),
        None => config,
    })
}

/// Why not everything was sent.
struct Stopped {
    /// The error of the first message that is not ordered, if it was sent.
    first: Option<ClientError>,
    /// The error to report if sending stopped for another reason.
    other: Option<anyhow::Error>,
}

impl Stopped {
    fn other(error: anyhow::Error) -> Stopped {
        Stopped { first: None, other: Some(error) }
    }
}

impl From<ClientError> for Stopped {
    fn from(error: ClientError) -> Stopped {
        Stopped { first: Some(error), other: None }
    }
}

/// The progress of a run.
struct Sending {
    /// The messages in flight, which follow the ordered ones.
    in_flight: VecDeque<Pending>,
    ordered: u64,
    /// What an earlier run sent without an answer.
    resume: Option<Unanswered>,
}

impl Sending {
    /// How many of the messages an earlier run may have sent.
    fn sent_before(&self) -> u64 {
        self.resume.map_or(0, |resume| resume.last - resume.first + 1)
    }

    /// Whether the next message may be sent. New messages wait until the resumed ones have an
    /// outcome. If that outcome stays unknown, the new messages must be sent in a later session.
    fn has_room(&self) -> bool {
        let (again, in_flight) = (self.sent_before(), self.in_flight.len() as u64);
        in_flight < OUTSTANDING && (self.ordered >= again || self.ordered + in_flight < again)
    }

    async fn send_all(
        &mut self,
        client: &Client,
        messages: &mut mpsc::Receiver<Result<Vec<u8>>>,
        answers: &Answers,
    ) -> Result<(), Stopped> {
        let mut ended = None;
        loop {
            let room = ended.is_none() && self.has_room();
            let next_message = async {
                answers.wait_for_room().await;
                messages.recv().await
            };
            tokio::select! {
                biased;
                answer = async { self.in_flight.front_mut().expect("not empty").await },
                    if !self.in_flight.is_empty() =>
                {
                    self.in_flight.pop_front();
                    answers.print(&Answer::of(answer)?);
                    self.ordered += 1;
                }
                message = next_message, if room => match message {
                    Some(Ok(message)) => {
                        let pending = client.submit(message).await;
                        self.in_flight.push_back(pending.map_err(|e| Stopped::other(e.into()))?);
                    }
                    // What was sent before is still answered.
                    Some(Err(error)) => ended = Some(Err(Stopped::other(error))),
                    None => ended = Some(Ok(())),
                },
                else => return ended.unwrap_or(Ok(())),
            }
        }
    }

    /// Stops waiting for answers, and collects the outcomes of the unanswered messages.
    async fn collect_outcomes(
        mut self,
        client: &Client,
        answers: &Answers,
        stopped: Stopped,
    ) -> (Rest, anyhow::Error) {
        // A closed client has already failed all pending requests.
        let _ = client.give_up().await;
        let unanswered = client.unanswered().await.unwrap_or_default();
        let mut place = self.ordered + u64::from(stopped.first.is_some());
        let mut failed: Vec<_> = stopped.first.map(|error| (place, error)).into_iter().collect();
        for pending in self.in_flight.drain(..) {
            place += 1;
            match pending.await {
                result if failed.is_empty() => match Answer::of(result) {
                    Ok(answer) => {
                        self.ordered += 1;
                        answers.print(&answer);
                    }
                    Err(error) => failed.push((place, error)),
                },
                // This message is answered again when the earlier ones are resent.
                Ok(_) => {}
                Err(error) => failed.push((place, error)),
            }
        }
        let rest = Rest::new(self.ordered, &failed, &unanswered, self.resume);
        let first = failed.into_iter().next().map(|(_, error)| anyhow::Error::new(error));
        let error = stopped.other.or(first).unwrap_or_else(|| anyhow!("not everything was sent"));
        (rest, error)
    }
}
