//! Reads a topic's log from its end. Entries go in, and messages come out in the service's order.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use coordination_client::Field::Int;
use coordination_client::batch::{Compare, Found, Get, Outcome, Subject, Test};
use coordination_client::{
    Batch, Entry, Error, Field, Key, Range, Refusal, Revision, Space, key, pattern,
};

use crate::directory::{Directory, Topic, is_permanent};
use crate::limits::SEALED_BYTES;
use crate::message::{Body, Message, Place, key_version};
use crate::service::{LOG, MOVED, Service};

/// Which messages are wanted: the `last` ones, and all `after` a place.
#[derive(Clone, Copy)]
pub(crate) struct Query {
    pub(crate) last: usize,
    pub(crate) after: Option<Place>,
    pub(crate) sender: Option<u32>,
}

impl Query {
    pub(crate) const ALL: Query = Query { last: usize::MAX, after: None, sender: None };

    /// Drops what is not wanted. If there was any, returns the last place that was dropped.
    fn trim(&self, found: &mut BTreeMap<Place, Message>) -> Option<Place> {
        let mut dropped = None;
        while found.len() > self.last
            && let Some(first) = found.first_entry()
            && self.after.is_none_or(|after| *first.key() <= after)
        {
            dropped = Some(first.remove().place);
        }
        dropped
    }
}

/// The messages that were written in a part of a topic.
pub(crate) fn written(topic: &str, part: u32) -> Range {
    Range::Under(key!["log", topic, part])
}

/// The spaces and ranges that hold a topic's log, newest first.
pub(crate) fn sources(topic: &str, part: u32) -> Vec<(&'static str, Range)> {
    let moved = Range::Between(Some(key!["log", topic, 0]), Some(key!["log", topic, part]));
    let mut sources = vec![(LOG, written(topic, part))];
    sources.extend((part > 0).then_some((MOVED, moved)));
    sources
}

/// The key of a copy. Client 0 vouches for the place and the sender in it.
pub(crate) fn copy_key(topic: &str, place: Place, sender: u32) -> Key {
    key!["log", topic, place.part, place.revision as i64, place.number, sender]
}

/// The place and the sender of a message or of a copy.
pub(crate) fn origin(entry: &Entry) -> Option<(Place, u32)> {
    let fields: Vec<Field> = entry.key.fields().skip(2).collect();
    let (part, revision, number, sender) = match fields[..] {
        [Int(part), Int(number)] => (part, entry.created, number, entry.owner),
        [Int(part), Int(revision), Int(number), Int(sender)] if entry.owner == 0 => {
            (part, revision as Revision, number, sender as u32)
        }
        _ => return None,
    };
    let place = Place { part: u32::try_from(part).ok()?, revision, number };
    (is_permanent(entry) && entry.value.len() <= SEALED_BYTES).then_some((place, sender))
}

fn open(all: &Directory, topic: &str, entry: &Entry) -> Option<Message> {
    let (place, sender) = origin(entry)?;
    let key = all.keys.get(&key_version(&entry.value)?)?;
    let body = Body::open(&entry.value, key, (topic, place.part, sender))?;
    Some(Message { place, sender, name: all.people.get(&sender)?.name.clone(), body })
}

impl Service {
    /// One page of a range.
    pub(crate) async fn page(&self, space: &Space, get: &Get) -> Result<Found> {
        let mut done = self.ask(|| space.batch(Batch::default().then(get.clone()))).await?;
        match done.outcome.outcomes.pop() {
            Some(Outcome::Get(found)) => Ok(found),
            _ => Err(Error::WrongApplication.into()),
        }
    }

    /// Decrypts entries, and leaves out those that are no messages.
    pub(crate) async fn decrypt(&self, topic: &str, entries: &[Entry]) -> Result<Vec<Message>> {
        self.fetch_keys_and_names(entries).await?;
        let mut messages: Vec<Message> =
            self.look(|all| entries.iter().filter_map(|entry| open(all, topic, entry)).collect());
        messages.sort_by_key(|message| message.place);
        Ok(messages)
    }

    /// A message can arrive before its key or its sender's name. Only single entries are read,
    /// because a member can fill any range of the directory.
    async fn fetch_keys_and_names(&self, entries: &[Entry]) -> Result<()> {
        // Unlike `Range::Key`, this is no error for an entry that a member has made unreadable.
        let only = |key: Key| Range::Between(Some(key.clone()), Some(key.with(false)));
        let wanted = entries.iter().filter_map(|entry| key_version(&entry.value)).max();
        let newest = || self.look(|all| all.keys.keys().next_back().copied());
        // Versions have no gaps, so any number of invented ones costs one read.
        while let Some(version) = newest()
            && Some(version) < wanted
        {
            self.refresh(only(key!["key", version + 1, self.me])).await?;
            if newest() == Some(version) {
                break;
            }
        }
        let senders: BTreeSet<u32> = entries.iter().filter_map(origin).map(|it| it.1).collect();
        for sender in senders {
            if !self.look(|all| all.people.contains_key(&sender)) {
                self.refresh(only(key!["name", sender])).await?;
            }
        }
        Ok(())
    }

    /// The wanted messages, oldest first, and the place up to which they are complete.
    pub(crate) async fn read(
        &self,
        topic: &str,
        at: Topic,
        query: Query,
    ) -> Result<(Vec<Message>, Place)> {
        let log = self.space(at.cluster, LOG)?;
        let end = Place::end(at.part, self.ask(|| log.info()).await?.revision);
        let mut found = BTreeMap::new();
        for (name, range) in sources(topic, at.part) {
            let space = self.space(at.cluster, name)?;
            let limit = Some((query.last as u64).saturating_add(8));
            let mut get = Get { backwards: true, limit, ..Get::new(range) };
            let mut dropped: Option<Place> = None;
            loop {
                let page = self.page(&space, &get).await?;
                for message in self.decrypt(topic, &page.entries).await? {
                    if message.place <= end && query.sender.is_none_or(|it| it == message.sender) {
                        found.insert(message.place, message);
                    }
                }
                let before = dropped;
                dropped = dropped.max(query.trim(&mut found));
                let Some(next) = page.next else { break };
                // If this check fails once, the whole part is read.
                if let (None, Some(place)) = (before, dropped)
                    && (name == MOVED || self.is_rest_older(&log, topic, &next, place).await?)
                {
                    break;
                }
                (get.resume, get.limit) = (Some(next), None);
            }
            if dropped.is_some() {
                break;
            }
        }
        Ok((found.into_values().collect(), end))
    }

    /// Whether no entry up to the key `last` is newer than `place`. One can be, if a member has
    /// chosen numbers itself. The servers test this, as many entries at a time as they examine.
    async fn is_rest_older(
        &self,
        log: &Space,
        topic: &str,
        last: &Key,
        place: Place,
    ) -> Result<bool> {
        let (mut start, end) = (key!["log", topic, place.part], last.with(false));
        let mut count = Get { limit: Some(0), ..Get::new(pattern!["log", topic, place.part, any]) };
        while start < end {
            count.resume = self.page(log, &count).await?.uncounted;
            let stop = count.resume.clone().filter(|stop| *stop < end).unwrap_or(end.clone());
            let slice = Range::Between(Some(start), Some(stop.clone()));
            let test = Test::new(slice, Compare::Less, Subject::Created(place.revision + 1));
            let tested = self.ask(|| log.batch(Batch::default().when(test.clone()))).await;
            let error = tested.as_ref().err().and_then(|error| error.downcast_ref::<Error>());
            let has_grown = matches!(error, Some(Error::Refused(Refusal::TooLarge(..))));
            if has_grown || !tested?.outcome.passed {
                return Ok(false);
            }
            start = stop;
        }
        Ok(true)
    }

    /// The last messages of a topic, of everybody or of one person.
    pub(crate) async fn last(
        &self,
        topic: &str,
        last: usize,
        name: Option<&str>,
    ) -> Result<Vec<Message>> {
        let at = self.open_topic(topic).await?;
        let sender = self.look(|all| name.map(|name| all.client(name)).transpose())?;
        Ok(self.read(topic, at, Query { last, after: None, sender }).await?.0)
    }
}
