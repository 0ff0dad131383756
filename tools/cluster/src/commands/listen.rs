//! `difato listen`: subscribes to a cluster, and prints each ordered message on stdout.
//!
//! | module | purpose |
//! |---|---|
//! | [`start`] | finds the first message |
//! | [`format`](mod@format) | turns a message into its line |
//! | [`times`] | reads the times of `--since` and `--until` |

pub mod args;
mod format;
mod start;
mod times;

use std::future::{pending, ready};
use std::pin::pin;
use std::time::Duration;

use anyhow::{Result, anyhow};
use client::{Client, End, Micros, OrderNumber};
use shared_registers::cluster::{Cluster, Paths};
use tokio::time::{Instant, sleep};

use self::args::{From, ListenArgs};
use self::start::Messages;
use self::times::Until;
use crate::error::bad_input;
use crate::health::outages;
use crate::output::Output;
use crate::session::Interrupt;
use crate::{output, session, units};

/// How often `--timeout` looks whether the servers are there.
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// Runs `difato listen`.
pub fn run(args: ListenArgs) -> Result<()> {
    if Cluster::load(&Paths::new(&args.dir))?.application == coordination::NAME {
        return Err(bad_input(format!(
            "the cluster in {} runs the coordination service, whose requests are private; use \
             `difato watch`",
            args.dir.display()
        )));
    }
    if args.since.zip(args.until.and_then(Until::time)).is_some_and(|(since, until)| since > until)
    {
        return Err(bad_input("--since is later than --until; an age counts back from now"));
    }
    let (id, _chosen) = session::client_id(&args.dir, args.client, false)?;
    let has_end = args.count.is_some() || args.until.is_some();
    session::runtime()?.block_on(async {
        let mut interrupt = Interrupt::new()?;
        session::force_exit_after_interrupt(has_end);
        let client = session::connect(&args.dir, id)?;
        tokio::select! {
            done = listen(&client, &args) => done,
            () = outages::report(&client, &args.dir) => Ok(()),
            error = give_up(&client, args.timeout) => Err(error),
            () = interrupt.wait() => session::interrupted(has_end),
            () = output::reader_gone() => Ok(()),
        }
    })
}

async fn listen(client: &Client, args: &ListenArgs) -> Result<()> {
    let stops_at_present = args.until.is_some_and(Until::has_passed);
    // Start and stop share one look at the end, so that `--last 5 --until now` prints five
    // messages.
    let end = match stops_at_present || args.starts_by_the_end() {
        true => Some(find_end(client).await?),
        false => None,
    };
    let last = end.filter(|_| stops_at_present).map(|end| end.last);
    if let (Some(From::At(from)), Some(last)) = (args.from, last)
        && from > last.next().0
    {
        // This listener does not wait, and an empty output would hide a restore from its script.
        return Err(bad_input(start::ends_early(last, OrderNumber(from), "")));
    }
    let printing = async {
        let messages = Messages::start(client, args, end).await?;
        print(client, messages, args, last).await
    };
    tokio::select! {
        biased;
        never = start::report_early_end(client, args, end) => never,
        done = printing => done,
    }
}

/// Prints the messages up to the order number `last`, or until `--count` or `--until` is reached.
async fn print(
    client: &Client,
    mut messages: Messages<'_>,
    args: &ListenArgs,
    mut last: Option<OrderNumber>,
) -> Result<()> {
    let until = args.until.and_then(Until::time);
    let mut end_at_until = pin!(end_at(client, until));
    let (mut output, mut left) = (Output::new(), args.count.unwrap_or(u64::MAX));
    while left > 0 && last.is_none_or(|last| messages.next_order() <= last) {
        let message = tokio::select! {
            biased;
            message = messages.next() => message?,
            // No message is ready. Flush the output before waiting.
            () = ready(()) => {
                output.flush()?;
                tokio::select! {
                    message = messages.next() => message?,
                    end = &mut end_at_until, if last.is_none() => {
                        last = Some(end?.last);
                        continue;
                    }
                }
            }
        };
        if until.is_some_and(|until| message.time > until)
            || last.is_some_and(|last| message.order > last)
        {
            break;
        }
        // The search for a time stops at the log's end, and that time may be later.
        if args.since.is_none_or(|since| message.time >= since) {
            output.bytes(&format::record(message, args)?)?;
            left -= 1;
        }
    }
    output.flush()
}

/// The log's end once this machine's clock shows `time`. An idle log has no later message that
/// would stop the listener.
async fn end_at(client: &Client, time: Option<Micros>) -> Result<End> {
    let Some(time) = time else { return pending().await };
    sleep(Duration::from_micros(time.since(times::now()).0)).await;
    find_end(client).await
}

async fn find_end(client: &Client) -> Result<End> {
    let end = client.end().await?;
    if end.may_be_early {
        output::eprint(&format!(
            "not all servers have confirmed that the log ends at {}, so it may have later messages",
            end.last
        ));
    }
    Ok(end)
}

/// Returns once fewer than `f + 1` servers have been at work for the whole `timeout`.
async fn give_up(client: &Client, timeout: Option<Duration>) -> anyhow::Error {
    let Some(timeout) = timeout else { return pending().await };
    let mut away_since = None;
    loop {
        // A server that hangs keeps its connection open, so only its answers show that it works.
        if client.roll_call().await.is_some() {
            away_since = None;
        } else if away_since.get_or_insert_with(Instant::now).elapsed() >= timeout {
            let why = match client.reach().await {
                Ok(reach) if !reach.is_enough() => reach.to_string(),
                _ => "too few of them answer, or reach the others".to_owned(),
            };
            return anyhow!("the servers have been away for {}: {why}", units::seconds(timeout));
        }
        sleep(LOOK_EVERY).await;
    }
}
