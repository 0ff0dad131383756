//! `difato listen`: subscribes to a cluster, and prints one line on stdout per ordered message.

pub mod args;

use anyhow::{Context, Result, anyhow};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use client::{Client, ClientError, Message, Subscription};
use coordination_client::escape::escape;
use serde::Serialize;
use shared_registers::cluster::{Cluster, Paths};
use shared_registers::ids::OrderNumber;

use crate::commands::listen::args::{From, ListenArgs};
use crate::error::bad_input;
use crate::health::outages;
use crate::output::Output;
use crate::session::Interrupt;
use crate::{output, session};

/// What `--json` prints of a message. The names are those of the JSON object.
#[derive(Serialize)]
struct Line {
    order: u64,
    client: u32,
    session: u64,
    count: u64,
    time_us: u64,
    payload: String,
}

/// Runs `difato listen`.
pub fn run(args: ListenArgs) -> Result<()> {
    if Cluster::load(&Paths::new(&args.dir))?.application == coordination::NAME {
        return Err(bad_input(format!(
            "the cluster in {} runs the coordination service, whose requests are private; use \
             `difato watch`",
            args.dir.display()
        )));
    }
    session::runtime()?.block_on(async {
        let mut interrupt = Interrupt::new()?;
        session::force_exit_after_interrupt();
        let client = session::connect(&args.dir, args.client)?;
        tokio::select! {
            done = listen(&client, &args) => done,
            () = outages::report(&client, &args.dir) => Ok(()),
            () = interrupt.wait() => Ok(()),
            () = output::reader_gone() => Ok(()),
        }
    })
}

async fn listen(client: &Client, args: &ListenArgs) -> Result<()> {
    let mut messages = subscribe(client, args.from).await?;
    let (mut output, mut last) = (Output::new(), None);
    let mut left = args.count.unwrap_or(u64::MAX);
    while left > 0 {
        let next = tokio::select! {
            biased;
            next = messages.next() => next,
            // No message is ready. Flush the output before waiting.
            () = std::future::ready(()) => {
                output.flush()?;
                messages.next().await
            }
        };
        let message = next.map_err(|error| explain(error, args.from, last))?;
        if last.is_none() && args.from.is_none() && message.order > OrderNumber(1) {
            let oldest = message.order;
            output::eprint(&format!("message 1 has expired; the oldest available is {oldest}"));
        }
        last = Some(message.order);
        output.line(&if args.json { json(&message)? } else { text(&message) })?;
        left -= 1;
    }
    output.flush()
}

async fn subscribe(client: &Client, from: Option<From>) -> Result<Subscription> {
    Ok(match from {
        Some(From::At(order)) => client.subscribe(OrderNumber(order)),
        None | Some(From::Oldest) => client.subscribe_oldest(),
        Some(From::Now) => {
            let (from, messages) = client.subscribe_now().await?;
            // Scripts wait for this line before they send messages for this listener.
            output::eprint(&format!("listening; the next message is {from}"));
            messages
        }
    })
}

/// If the subscription ended because a message expired, adds its order number to the error. That is
/// the requested start, or the message after `last`.
fn explain(error: ClientError, from: Option<From>, last: Option<OrderNumber>) -> anyhow::Error {
    let ClientError::TooOld { first } = error else { return error.into() };
    match (last, from) {
        (Some(last), _) => anyhow!(
            "message {} has expired; the oldest available is {first}. Messages arrived faster \
             than this command or the reader of its output consumed them. Read faster. You can \
             raise the retention with `difato cluster change`, but only as far as the guests' \
             memory allows: each kept message takes memory in every guest, and all guests die \
             together if it runs out (see docs/reference/sizing-and-ports.md#retention)",
            last.next()
        ),
        (None, Some(From::At(from))) => {
            bad_input(format!("message {from} has expired; the oldest available is {first}"))
        }
        (None, _) => error.into(),
    }
}

fn text(message: &Message) -> String {
    format!("{} {} {}", message.order, message.client, escape(&message.payload))
}

fn json(message: &Message) -> Result<String> {
    let line = Line {
        order: message.order.0,
        client: message.client.0,
        session: message.session,
        count: message.count,
        time_us: message.time.0,
        payload: STANDARD.encode(&message.payload),
    };
    serde_json::to_string(&line).context("cannot write JSON")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listener_that_has_lost_its_place_learns_what_more_retention_costs() {
        let expired = ClientError::TooOld { first: OrderNumber(90) };
        let said = explain(expired, None, Some(OrderNumber(7))).to_string();
        assert!(said.starts_with("message 8 has expired; the oldest available is 90."), "{said}");
        assert!(said.contains("takes memory in every guest"), "{said}");
    }
}
