//! Deletes the old messages of a topic, which is the only way in which a message leaves the chat.
//!
//! A full log refuses new messages, so this must free all that the old ones take: their receipts,
//! their copies, and what a move has left behind on other clusters.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use coordination_client::admin::{RightChange, SpaceChange};
use coordination_client::batch::{Delete, Get};
use coordination_client::limits::{MAX_MESSAGE_BYTES, MAX_OPERATIONS};
use coordination_client::{Batch, Entry, Error, Key, Range, Refusal, Revision, Space, key};

use crate::admin::on_each_cluster;
use crate::log::{self, Query};
use crate::message::Place;
use crate::service::{LOG, MOVED, Service};

/// Keeps the last `keep` messages of a topic, and deletes all earlier ones. Returns how many
/// messages it has deleted.
pub(crate) async fn trim(service: &Service, topic: &str, keep: usize) -> Result<usize> {
    service.load().await?;
    let at = service.topic(topic)?;
    ensure!(!at.closed, "the topic {topic} is being moved; complete the move, and trim it then");
    let (messages, end) = service.read(topic, at, Query::ALL).await?;
    let deleted = messages.len().saturating_sub(keep);
    // What people write from here on lies beyond `end`, and stays.
    let first_kept = match messages.get(deleted) {
        Some(message) => message.place,
        None => Place { revision: end.revision + 1, number: i64::MIN, ..end },
    };
    on_each_cluster(service, async |cluster| {
        let log = service.space(cluster, LOG)?;
        // In a log from release 0.7.0, nobody may delete.
        let mut change = SpaceChange::default();
        change.take = RightChange::Add([0].into());
        log.change(change).await?;
        trim_log(service, &log, topic, first_kept).await?;
        let moved = service.space(cluster, MOVED)?;
        match moved.info().await {
            Err(Error::Refused(Refusal::NoSpace(_))) => return Ok(()),
            info => drop(info?),
        }
        let copies = list_keys(service, &moved, key!["log", topic]).await?;
        let old = copies.into_iter().filter(|copy| is_before(copy, first_kept));
        delete(&moved, old.map(|copy| copy.key).collect()).await
    })
    .await?;
    Ok(deleted)
}

/// An entry without a place is no message, and only takes room.
fn is_before(entry: &Entry, first_kept: Place) -> bool {
    log::origin(entry).is_none_or(|(place, _)| place < first_kept)
}

async fn trim_log(service: &Service, log: &Space, topic: &str, first_kept: Place) -> Result<()> {
    let entries = list_keys(service, log, key!["log", topic]).await?;
    let (old, kept): (Vec<Entry>, Vec<Entry>) =
        entries.into_iter().partition(|entry| is_before(entry, first_kept));

    // A receipt has the revision of its message, and nothing else ties it to a topic. One request
    // can write several messages, so its receipts stay until the last of those goes.
    let revisions = |entries: &[Entry]| -> BTreeSet<Revision> {
        entries.iter().map(|entry| entry.created).collect()
    };
    let emptied = &revisions(&old) - &revisions(&kept);
    let mut receipts = list_keys(service, log, key!["sent"]).await?;
    receipts.retain(|receipt| emptied.contains(&receipt.created));

    // The receipts go first, because a second run could not find them without their messages.
    delete(log, receipts.into_iter().chain(old).map(|entry| entry.key).collect()).await
}

/// The entries under a key, without their values.
async fn list_keys(service: &Service, space: &Space, under: Key) -> Result<Vec<Entry>> {
    let mut get = Get { keys_only: true, ..Get::new(Range::Under(under)) };
    let mut entries = Vec::new();
    loop {
        let page = service.page(space, &get).await?;
        entries.extend(page.entries);
        get.resume = page.next;
        if get.resume.is_none() {
            return Ok(entries);
        }
    }
}

async fn delete(space: &Space, keys: Vec<Key>) -> Result<()> {
    let mut keys = keys.into_iter().peekable();
    while keys.peek().is_some() {
        let mut batch = Batch::default();
        // A member can write keys so long that a full batch of them would exceed a request.
        let mut bytes = 0;
        while batch.then.len() < MAX_OPERATIONS
            && bytes < MAX_MESSAGE_BYTES / 2
            && let Some(key) = keys.next()
        {
            bytes += key.as_bytes().len();
            batch = batch.then(Delete::new(key));
        }
        space.batch(batch).await?;
    }
    Ok(())
}
