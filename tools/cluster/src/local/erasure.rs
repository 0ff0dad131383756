//! Removes the values that a conversion has replaced from the servers, and from all later backups
//! (S16).
//!
//! The switch to the encrypted copy only makes the old values unreachable. Their bytes stay in
//! three layers, and each has its own request, which is safe to repeat:
//!
//! 1. A *scrub* takes them out of the service's state.
//! 2. The request to *forget* takes them out of the kept replies and messages, and makes a
//!    checkpoint due. A backup begins with that checkpoint's snapshot.
//! 3. The request to *erase* has each server zero the records, frames and snapshots before it.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use client::{Client, ClientConfig, Fallback};
use coordination::level::SAFE_DEFAULTS_LEVEL;
use coordination::{LargeRequest, Reply, Scrub};
use protocol::erasure::{erase_payload, forget_payload};
use shared_registers::cluster::{Paths, Retired};
use shared_registers::ids::OrderNumber;
use tokio::time::{self, sleep, sleep_until};

use crate::health::counters::Counters;
use crate::health::{STATUS_TIMEOUT, StatusReport};
use crate::session::Operator;

/// How long `f + 1` servers may take to store a snapshot of a large state.
const PATIENCE: Duration = Duration::from_secs(600);
/// How much longer the other servers that answer are waited for. One of them may lie.
const STRAGGLER_TIME: Duration = Duration::from_secs(10);
/// How long a client may take to fetch a grant. One that runs does so at once.
const GRANT_TIME: Duration = Duration::from_secs(15);
/// How long a reply is kept in any case, so that its client can still ask for it.
const REPLY_TIME: Duration = Duration::from_secs(2);
/// The request to erase is repeated this often, because a guest that restarts may forget it.
const ASK_EVERY: Duration = Duration::from_secs(3);
const LOOK_EVERY: Duration = Duration::from_millis(100);

/// Erases the old plaintext of the spaces that have been encrypted, and returns the servers that
/// have not confirmed it. The folder must have the key of client 0.
///
/// Returns `None`, and erases nothing, below level 6. Guests of release 0.7.0 would keep the
/// replies that the others forget, and so their states would differ.
pub async fn erase_old_values(dir: &Path) -> Result<Option<Vec<u16>>> {
    let client = connect(dir)?;
    let reply = client.invoke(LargeRequest::Capacity(None).encode()).await?;
    client.close().await;
    let (_, now) = Reply::decode_with_level(&reply.bytes)?;
    if now.level < SAFE_DEFAULTS_LEVEL {
        return Ok(None);
    }
    erase(&Operator::load_or_derive(dir)?, dir, PATIENCE).await.map(Some)
}

/// Returns once `f + 1` servers have erased their files, with the ids of those that have not and
/// are not retired. The service must have level 6.
pub(crate) async fn erase(operator: &Operator, dir: &Path, patience: Duration) -> Result<Vec<u16>> {
    let client = connect(dir)?;
    let last_old_reply = scrub(&client).await?;
    let forgotten = client.broadcast(forget_payload(last_old_reply)).await?.order;
    let mut unconfirmed = erase_files(operator, &client, forgotten, patience).await?;
    client.close().await;
    let retired = Retired::load(&Paths::new(dir))?.retired;
    unconfirmed.retain(|id| !retired.iter().any(|server| server.id == *id));
    Ok(unconfirmed)
}

/// The coordination library would refuse, because the caller may be connected as client 0 already.
fn connect(dir: &Path) -> Result<Client> {
    Ok(Client::connect(ClientConfig::load(dir, 0)?.in_lane(Fallback::TakeOver)))
}

/// Scrubs the service's state. Returns an order number after which no reply has an old value, once
/// clients have had time to fetch the replies up to there.
async fn scrub(client: &Client) -> Result<OrderNumber> {
    let mut so_far = Scrub::Freeing;
    let mut blocked_since = None;
    let last_old_reply = loop {
        let order = step(client, &mut so_far).await?;
        match so_far {
            // Each request also lets the service free some more.
            Scrub::Freeing => {}
            Scrub::AwaitsClient(id) => {
                if blocked_since.get_or_insert_with(Instant::now).elapsed() > GRANT_TIME {
                    bail!(
                        "client {id} has not fetched the result of a waiting call, which may have \
                         old values; let its program go on, or let its lease end"
                    );
                }
                sleep(LOOK_EVERY).await;
            }
            Scrub::Rewriting { .. } | Scrub::Done => break order,
        }
    };
    let replies_end = time::Instant::now() + REPLY_TIME;
    while so_far != Scrub::Done {
        step(client, &mut so_far).await?;
    }
    sleep_until(replies_end).await;
    Ok(last_old_reply)
}

/// Orders the next step of a scrub, and returns its order number.
async fn step(client: &Client, so_far: &mut Scrub) -> Result<OrderNumber> {
    let reply = client.invoke(LargeRequest::Scrub(*so_far).encode()).await?;
    let decoded = Reply::decode_with_scrub(&reply.bytes);
    (_, *so_far) = decoded.context("the service has refused to scrub its state")?;
    Ok(reply.order)
}

/// Asks the servers to erase what precedes `through`, and returns those that have not confirmed it.
async fn erase_files(
    operator: &Operator,
    client: &Client,
    through: OrderNumber,
    patience: Duration,
) -> Result<Vec<u16>> {
    let began = Instant::now();
    let mut ask_at = began;
    let mut vouched_since = None;
    loop {
        if Instant::now() >= ask_at {
            client.broadcast(erase_payload(through)).await?;
            ask_at = Instant::now() + ASK_EVERY;
        }
        let reports = operator.query_status(STATUS_TIMEOUT).await;
        let unconfirmed = unconfirmed(&reports, through, None);
        if is_vouched_for(reports.len(), &unconfirmed, None) {
            let waited = vouched_since.get_or_insert_with(Instant::now).elapsed();
            let may_follow =
                |id: &u16| reports[usize::from(*id)].as_ref().is_ok_and(|status| status.host_up);
            if waited > STRAGGLER_TIME || !unconfirmed.iter().any(may_follow) {
                return Ok(unconfirmed);
            }
        } else if began.elapsed() > patience {
            bail!("too few servers have erased their files; correct what `difato status` shows");
        }
        sleep(LOOK_EVERY).await;
    }
}

/// A way to break the rule. The simulator runs no commands, so the unit test catches them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Canary {
    OnF,
    EarlierErasure,
}

/// The servers that do not report an erasure through this order number.
fn unconfirmed(reports: &[StatusReport], through: OrderNumber, broken: Option<Canary>) -> Vec<u16> {
    let least = if broken == Some(Canary::EarlierErasure) { 1 } else { through.0 };
    let confirms = |report: &StatusReport| {
        report.as_ref().is_ok_and(|status| status.erased_through() >= Some(least))
    };
    (0..).zip(reports).filter(|(_, report)| !confirms(report)).map(|(id, _)| id).collect()
}

/// Whether a correct server has confirmed. The checkpoint is then stable, and all others follow.
fn is_vouched_for(servers: usize, unconfirmed: &[u16], broken: Option<Canary>) -> bool {
    let f = servers / 2;
    let needed = if broken == Some(Canary::OnF) { f } else { f + 1 };
    servers - unconfirmed.len() >= needed
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::health::walls::tests::reporting;

    #[test]
    fn s16_a_liar_needs_a_correct_server_that_has_done_this_erasure() {
        let passes = |broken| {
            [(7, true), (8, true), (6, false), (0, false)].into_iter().all(|(said, wanted)| {
                let reports =
                    [u64::MAX, said, 0].map(|said| Ok(reporting(&[("erased_through", said)])));
                is_vouched_for(3, &unconfirmed(&reports, OrderNumber(7), broken), broken) == wanted
            })
        };
        assert!(passes(None));
        for canary in [Canary::OnF, Canary::EarlierErasure] {
            assert!(!passes(Some(canary)), "{canary:?} survived");
        }
    }
}
