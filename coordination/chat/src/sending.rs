//! Sends the outbox: each message once, and in the order of typing within its topic.
//!
//! A message is written together with a receipt, `["sent", id]`, and only if that is absent. So a
//! request can be repeated at any time.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use anyhow::{Context, Result, anyhow, bail};
use coordination_client::batch::{Compare, Executed, Get, Outcome, Subject, Test};
use coordination_client::failure::Capacity;
use coordination_client::{Batch, Error, Put, Range, Refusal, SecretValue, Space, key};
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::directory::{Gate, Topic};
use crate::limits::{BATCH, RETRY, RETRY_WHEN_FULL};
use crate::locked;
use crate::log::Query;
use crate::message::{Place, random};
use crate::outbox::{Record, Waiting};
use crate::service::LOG;
use crate::session::{Obstacle, Session};

const CHANGING: &str =
    "client 0 is changing the chat; if that takes long, it must run `difato chat init`";

/// The log has refused messages for lack of room. The field says which limit it has reached.
#[derive(Debug)]
struct LogIsFull(&'static str);

impl fmt::Display for LogIsFull {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} is full, so your message is refused and waits on disk; ask client 0 to make room \
             with `difato chat trim TOPIC --keep N`",
            self.0
        )
    }
}

/// Runs a sender for each topic, so that a closed one does not hold up the others.
pub(crate) async fn run(session: Arc<Session>) {
    let (mut senders, mut busy) = (JoinSet::new(), BTreeMap::new());
    loop {
        for Waiting { topic, .. } in &locked(&session.outbox).waiting {
            let start = || senders.spawn(drain(session.clone(), topic.clone()));
            busy.entry(topic.clone()).or_insert_with(start);
        }
        tokio::select! {
            () = session.typed.notified() => {}
            Some(ended) = senders.join_next() => {
                if let Ok(topic) = ended {
                    busy.remove(&topic);
                }
            }
        }
    }
}

async fn drain(session: Arc<Session>, topic: String) -> String {
    let mut most = BATCH;
    while session.has_waiting(&topic) {
        let Err(problem) = send_some(&session, &topic, most).await else {
            locked(&session.obstacles).remove(&topic);
            most = BATCH.min(2 * most);
            continue;
        };
        let is_full = problem.is::<LogIsFull>();
        if is_full && most > 1 {
            // The log may still have room for the first of these messages.
            most = 1;
            continue;
        }
        let obstacle = Obstacle { why: format!("{problem:#}"), is_full };
        locked(&session.obstacles).insert(topic.clone(), obstacle);
        sleep(if is_full { RETRY_WHEN_FULL } else { RETRY }).await;
    }
    locked(&session.obstacles).remove(&topic);
    topic
}

/// How to write to a topic, by one state of the directory.
struct Route {
    at: Topic,
    gate: Gate,
    version: u32,
    key: SecretValue,
}

/// Sends at most `most` messages in one request.
async fn send_some(session: &Session, topic: &str, most: usize) -> Result<()> {
    let service = &session.service;
    service.open_topic(topic).await?;
    let route = service.look(|all| {
        let (at, (version, key)) = (*all.topics.get(topic)?, all.keys.last_key_value()?);
        let gate = all.clusters.get(&at.cluster)?.gate;
        Some(Route { at, gate, version: *version, key: key.clone() })
    });
    let route = route.context("the chat's key is missing")?;
    if route.at.closed {
        bail!("the topic is being moved; if that takes long, client 0 must repeat the move");
    }
    let log = service.space(route.at.cluster, LOG)?;
    // Guests also see a write that fails. So a message is handed over only if the gate has shown,
    // after it was typed, that the key is current. Until then, it can be taken back.
    let newest = locked(&session.outbox).waiting.last().map_or(0, |it| it.number);
    let gate = pass_gate(session, &log, route.gate).await?;
    settle_earlier_parts(session, topic, route.at).await?;
    let messages = hand_over(session, topic, route.at.part, newest, most)?;
    let mut batch = Batch::default().when(gate);
    for Waiting { body, .. } in &messages {
        let sealed = body.seal(route.version, &route.key, (topic, route.at.part, service.me));
        let receipt = Range::Under(key!["sent", body.id]);
        batch = batch
            .when(Test::absent(receipt.clone()))
            .then(Put { numbered: true, ..Put::new(key!["log", topic, route.at.part], sealed) })
            .then(Put::new(key!["sent", body.id], ""))
            .otherwise(Get { limit: Some(1), keys_only: true, ..Get::new(receipt) });
    }
    let result: Result<Executed, Error> =
        service.ask(|| async { Ok(log.batch(batch.clone()).await) }).await?;
    let in_vain = match &result {
        Ok(done) => !done.outcome.passed,
        Err(error) => !error.may_have_happened(),
    };
    if in_vain {
        let fresh = messages.iter().filter(|it| it.tried.is_none()).map(|it| it.number);
        locked(&session.outbox).record(Record::Tried(fresh.collect(), None))?;
    }
    let done = result.map_err(|error| match error {
        Error::Refused(Refusal::Full(Capacity::Share, _)) => {
            anyhow!(LogIsFull("your share of the chat"))
        }
        Error::Refused(Refusal::Full(Capacity::Space, _)) => anyhow!(LogIsFull("the chat")),
        Error::Refused(Refusal::Full(Capacity::Service, _)) => {
            anyhow!(LogIsFull("the chat's cluster"))
        }
        error => service.explain(error),
    })?;
    confirm(session, topic, route.at.part, &messages, &done)
}

/// Fails if the gate was replaced. Returns the test that the write must repeat.
async fn pass_gate(session: &Session, log: &Space, gate: Gate) -> Result<Test> {
    let gates = Range::Under(key!["gate"]);
    let same = Test::new(key!["gate", gate.number], Compare::Equal, Subject::Created(gate.created));
    // A new or restored cluster has no gate until client 0 makes one.
    let none = Test::absent(gates);
    let known = if gate.created == 0 { none.clone() } else { same };
    let batch = Batch::default().when(known.clone()).otherwise(Batch::default().when(none.clone()));
    let done = session.service.ask(|| log.batch(batch.clone())).await?.outcome;
    match &done.outcomes[..] {
        _ if done.passed => Ok(known),
        [Outcome::Batch(inner)] if inner.passed => Ok(none),
        _ => bail!(CHANGING),
    }
}

/// Receipts do not move with a topic. Its copied log shows which messages have arrived.
async fn settle_earlier_parts(session: &Session, topic: &str, at: Topic) -> Result<()> {
    let unsure = |it: &&Waiting| it.topic == topic && it.tried.is_some_and(|part| part != at.part);
    let mut unsure = Vec::from_iter(locked(&session.outbox).waiting.iter().filter(unsure).cloned());
    if unsure.is_empty() {
        return Ok(());
    }
    let from_me = Query { sender: Some(session.service.me), ..Query::ALL };
    let (arrived, _) = session.service.read(topic, at, from_me).await?;
    unsure.retain(|it| arrived.iter().any(|message| message.body.id == it.body.id));
    locked(&session.outbox).record(Record::Gone(unsure.iter().map(|it| it.number).collect()))
}

/// Notes that the next messages up to `newest` may arrive, and returns them as they were before.
fn hand_over(
    session: &Session,
    topic: &str,
    part: u32,
    newest: u64,
    most: usize,
) -> Result<Vec<Waiting>> {
    let mut outbox = locked(&session.outbox);
    let next =
        outbox.waiting.iter().filter(|it| it.topic == topic && it.number <= newest).take(most);
    let next: Vec<Waiting> = next.cloned().collect();
    outbox.record(Record::Tried(next.iter().map(|it| it.number).collect(), Some(part)))?;
    Ok(next)
}

/// Takes the messages that are in the log out of the outbox.
fn confirm(
    session: &Session,
    topic: &str,
    part: u32,
    messages: &[Waiting],
    done: &Executed,
) -> Result<()> {
    let (mut outbox, mut gone) = (locked(&session.outbox), Vec::new());
    for (message, outcome) in messages.iter().zip(&done.outcome.outcomes) {
        let revision = match outcome {
            Outcome::Get(found) if found.count == 0 => continue,
            Outcome::Get(found) => found
                .entries
                .first()
                .filter(|it| it.owner == session.service.me)
                .map(|it| it.created),
            _ => Some(done.revision),
        };
        if let Some(revision) = revision {
            gone.push(message.number);
            locked(&session.sent).insert(topic.to_owned(), Place::end(part, revision));
        } else {
            // Another member has forged the receipt.
            outbox.record(Record::Renamed(message.number, i64::from_le_bytes(random())))?;
        }
    }
    if gone.is_empty() && !done.outcome.passed {
        bail!(CHANGING);
    }
    outbox.record(Record::Gone(gone))
}
