//! `difato send`: messages in, order numbers and replies out.
//!
//! Several messages are in flight at a time. The cluster delivers a client's messages in sending
//! order, so the order numbers are printed in input order. The client is a pipeline, so no message
//! is ordered after one that has failed.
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
use std::future::pending;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, anyhow};
use client::{Client, ClientConfig, ClientError, Fallback, Pending};
use cluster_folder::key_claim::KeyClaim;
use protocol::lanes::is_lane;
use shared_registers::cluster::{Cluster, Paths};
use shared_registers::ids::{ClientId, OrderId};
use tokio::sync::{Notify, mpsc};
use tokio::time::timeout;

use self::answers::{Answer, Answers};
use self::rest::Rest;
use crate::commands::send::args::{SendArgs, Unanswered};
use crate::error::{BadInput, Exit, bad_input};
use crate::health::outages;
use crate::session::Interrupt;
use crate::{output, session};

/// The maximum number of messages in flight.
const OUTSTANDING: u64 = 64;
/// After a failure, how long to wait for the last answers to be read from stdout.
const LAST_ANSWERS: Duration = Duration::from_secs(1);
/// The exit code if all messages are ordered, and only their lines on stdout are missing. A script
/// must not send them again.
const OUTPUT_FAILED: u8 = 3;

/// Runs `difato send`.
pub fn run(args: SendArgs) -> Result<()> {
    if args.messages.is_empty() && !args.reads_input() {
        return Err(bad_input(
            "nothing to send: give messages, --lines to send stdin's lines, or --file",
        ));
    }
    if args.resume.is_some() && args.client.is_none() {
        return Err(bad_input(
            "--resume needs the --client of the run that first failed, which that run printed",
        ));
    }
    let cluster = Cluster::load(&Paths::new(&args.dir))?;
    if cluster.application == coordination::NAME {
        return Err(bad_input(format!(
            "the cluster in {} runs the coordination service, which takes no plain messages; use \
             `difato put`, or make a cluster for messages with `difato cluster init DIR \
             --application log`",
            args.dir.display()
        )));
    }
    let (id, _chosen) = session::client_id(&args.dir, args.client, true)?;
    // The first process on a machine takes over the key's session. Others must not end that.
    let claim = (!args.shares()).then(|| KeyClaim::try_take(&Paths::new(&args.dir), ClientId(id)));
    let config = config(&args, id, matches!(claim, Some(None)))?;
    session::runtime()?.block_on(send(&args, &cluster, id, config))
}

fn pipeline(args: &SendArgs, id: u32) -> Result<ClientConfig> {
    let mut config = ClientConfig::load(&args.dir, id)?.in_pipeline();
    config.deadline = args.timeout;
    Ok(config)
}

fn config(args: &SendArgs, id: u32, is_in_use: bool) -> Result<ClientConfig> {
    let config = pipeline(args, id)?;
    Ok(match args.resume {
        Some(Unanswered { session, first, .. }) => {
            config.resume(OrderId { client: ClientId(id), session, count: first })?
        }
        None if args.shares() => config.in_lane(Fallback::Refuse),
        None if is_in_use => config.in_lane(Fallback::TakeOver),
        None => config,
    })
}

async fn send(args: &SendArgs, cluster: &Cluster, id: u32, config: ClientConfig) -> Result<()> {
    let mut interrupt = Interrupt::new()?;
    let mut messages = input::messages(args, cluster.limits.max_payload_bytes);
    let answers = Answers::start(args, &cluster.application);
    let mut sending = Sending { in_flight: VecDeque::new(), ordered: 0, resume: args.resume };
    let mut client = Client::connect(config);
    let mut sent = sending.run(&client, &mut messages, &answers, &mut interrupt, &args.dir).await;
    if sent.is_ok() && sending.leaves_resumed_lane() {
        sending.resume = None;
        client = Client::connect(pipeline(args, id)?.in_lane(Fallback::Refuse));
        sent = sending.run(&client, &mut messages, &answers, &mut interrupt, &args.dir).await;
    }
    if let Err(stopped) = sent {
        let (rest, error) = sending.collect_outcomes(&client, &answers, stopped).await;
        rest.lines(args, id, error.chain().any(|cause| cause.is::<BadInput>()))
            .iter()
            .for_each(|line| output::eprint(line));
        // A blocked stdout must not hold back the error.
        let _ = timeout(LAST_ANSWERS, answers.finish()).await;
        return Err(error);
    }
    session::report_liars([&client]).await;
    let printed = tokio::select! {
        printed = answers.finish() => printed,
        () = interrupt.wait() => Err(anyhow!("interrupted")),
    };
    printed.map_err(|error| {
        let text = format!("all messages were ordered, but not all their lines printed: {error:#}");
        Exit::with(OUTPUT_FAILED, text)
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

    /// Whether the resumed messages of a lane are ordered. The others then go into a new lane,
    /// because only the process that has opened a lane can keep many messages in flight there (M6).
    fn leaves_resumed_lane(&self) -> bool {
        self.resume.is_some_and(|resume| is_lane(resume.session))
            && self.ordered >= self.sent_before()
    }

    /// Sends the messages through this client, reports outages, and stops at a signal.
    async fn run(
        &mut self,
        client: &Client,
        messages: &mut mpsc::Receiver<Result<Vec<u8>>>,
        answers: &Answers,
        interrupt: &mut Interrupt,
        dir: &Path,
    ) -> Result<(), Stopped> {
        let stop = Notify::new();
        // `send_all` must end by itself. If it were dropped inside `submit`, that message could be
        // sent without being counted. Giving up makes `submit` return.
        let pass_interrupt_on = async {
            interrupt.wait().await;
            stop.notify_one();
            let _ = client.give_up().await;
            pending().await
        };
        tokio::select! {
            sent = self.send_all(client, messages, answers, &stop) => sent,
            never = pass_interrupt_on => never,
            () = outages::report(client, dir) => Ok(()),
        }
    }

    async fn send_all(
        &mut self,
        client: &Client,
        messages: &mut mpsc::Receiver<Result<Vec<u8>>>,
        answers: &Answers,
        stop: &Notify,
    ) -> Result<(), Stopped> {
        let mut ended = None;
        while (ended.is_none() || !self.in_flight.is_empty()) && !self.leaves_resumed_lane() {
            let room = ended.is_none() && self.has_room();
            let next_message = async {
                answers.wait_for_room().await;
                messages.recv().await
            };
            tokio::select! {
                biased;
                () = stop.notified() => return Err(Stopped::other(anyhow!("interrupted"))),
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
            }
        }
        ended.unwrap_or(Ok(()))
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
        // The results from the first message on that is not known to be ordered.
        let mut later: Vec<_> = stopped.first.into_iter().map(Err).collect();
        for pending in self.in_flight.drain(..) {
            match Answer::of(pending.await) {
                Ok(answer) if later.is_empty() => {
                    self.ordered += 1;
                    answers.print(&answer);
                }
                // A message behind a failure is answered again when the run is resumed.
                result => later.push(result.map(drop)),
            }
        }
        let rest = Rest::new(self.ordered, &later, &unanswered, self.resume);
        let first = later.into_iter().find_map(Result::err).map(anyhow::Error::new);
        let error = stopped.other.or(first).unwrap_or_else(|| anyhow!("not everything was sent"));
        (rest, error)
    }
}
