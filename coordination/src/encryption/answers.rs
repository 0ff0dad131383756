//! Checks and decrypts the entries of an answer (S6).
//!
//! A value proves only that it was written for its key. So each entry must also be one that the
//! request has asked for. Otherwise servers could answer with another key's value.

use bytes::Bytes;
use protocol::canary::{Canary, broken};

use super::{Forgery, SpaceKey};
use crate::wire::list::List;
use crate::{
    Answer, Batch, BatchOutcome, Entry, Event, Get, Operation, Outcome, QueryReply, Range,
    SpaceRequest,
};

type Checked = Result<(), Forgery>;

impl SpaceKey {
    /// Decrypts the answer to a request.
    ///
    /// # Errors
    ///
    /// See [`Forgery`]. No part of the answer may be used then.
    pub fn open_answer(&self, request: &SpaceRequest, answer: &mut Answer) -> Checked {
        match (request, answer) {
            (SpaceRequest::Batch(batch), Answer::Batch(done)) => self.open_batch(batch, done),
            (SpaceRequest::Wait { then, .. }, Answer::Batch(done)) => {
                self.open_outcome([then, &[]], done)
            }
            (SpaceRequest::Changes { range, .. }, Answer::Changes(page)) => {
                self.open_events(range, &mut page.events).map_err(|(_, forgery)| forgery)
            }
            (
                _,
                Answer::Batch(_) | Answer::Changes(_) | Answer::Collected(_) | Answer::Cancelled(_),
            ) => Err(Forgery::Form),
            _ => Ok(()),
        }
    }

    /// Decodes and decrypts the result of a query. Its values may [share their
    /// memory](QueryReply::decode_shared). `None` if it is malformed or a [`Forgery`].
    pub fn open_result(&self, request: &SpaceRequest, bytes: Vec<u8>) -> Option<QueryReply> {
        if let Some(get) = request.lone_get().filter(|get| !get.keys_only)
            && let Some(list) = List::parse(&bytes)
        {
            return self.open_list(&get.range, list, bytes);
        }
        let mut result = QueryReply::decode(&bytes)?;
        if let Ok(answer) = &mut result.reply.answer {
            self.open_answer(request, answer).ok()?;
        }
        Some(result)
    }

    fn open_list(&self, range: &Range, mut list: List, mut bytes: Vec<u8>) -> Option<QueryReply> {
        let selection = range.selection();
        let mut scratch = Vec::new();
        for (entry, place) in list.values() {
            if !selection.contains(&entry.key) && !broken(Canary::S6AnyEntry) {
                return None;
            }
            let plain = self.open_value(entry, &mut bytes[place.clone()], &mut scratch)?;
            *place = place.start + plain.start..place.start + plain.end;
        }
        Some(list.into_reply(bytes))
    }

    /// Decrypts what a batch has done.
    ///
    /// # Errors
    ///
    /// See [`Forgery`].
    pub fn open_batch(&self, batch: &Batch, done: &mut BatchOutcome) -> Checked {
        self.open_outcome([&batch.then, &batch.otherwise], done)
    }

    /// Decrypts the changes of a range.
    ///
    /// # Errors
    ///
    /// The index of the first that does not open, and why. Those before it are decrypted.
    pub fn open_events(&self, range: &Range, events: &mut [Event]) -> Result<(), (usize, Forgery)> {
        let selection = range.selection();
        let open = |Event { key, new, old, .. }: &mut Event| {
            if !selection.contains(key) && !broken(Canary::S6AnyEntry) {
                return Err(Forgery::Entry(key.clone()));
            }
            self.open_all(new.iter_mut().chain(old), |entry| entry.key == *key)
        };
        events.iter_mut().enumerate().try_for_each(|(at, it)| open(it).map_err(|why| (at, why)))
    }

    /// Decrypts one page of a read.
    ///
    /// # Errors
    ///
    /// See [`Forgery`].
    pub fn open_page(&self, get: &Get, entries: &mut [Entry]) -> Checked {
        if get.keys_only {
            // Only the request says this. A server that sends a value anyway is not heard.
            entries.iter_mut().for_each(|entry| entry.value = Bytes::new());
            // The caller may go on to read these keys.
            let selection = get.range.selection();
            let other = entries.iter().find(|entry| !selection.contains(&entry.key));
            return other.map_or(Ok(()), |entry| Err(Forgery::Entry(entry.key.clone())));
        }
        self.open_in(&get.range, entries)
    }

    fn open_outcome(
        &self,
        [then, otherwise]: [&[Operation]; 2],
        done: &mut BatchOutcome,
    ) -> Checked {
        let branch = if done.passed { then } else { otherwise };
        if branch.len() != done.outcomes.len() {
            return Err(Forgery::Form);
        }
        branch.iter().zip(&mut done.outcomes).try_for_each(|both| match both {
            (Operation::Get(get), Outcome::Get(found)) => self.open_page(get, &mut found.entries),
            (Operation::Put(put), Outcome::Put { old, .. }) => {
                self.open_all(old, |entry| entry.key == put.key && !put.numbered)
            }
            (Operation::Delete(delete), Outcome::Delete { old, .. }) => {
                self.open_in(&delete.range, old)
            }
            (Operation::Batch(inner), Outcome::Batch(done)) => self.open_batch(inner, done),
            _ => Err(Forgery::Form),
        })
    }

    fn open_in(&self, range: &Range, entries: &mut [Entry]) -> Checked {
        if let Range::Key(key) = range {
            return self.open_all(entries, |entry| entry.key == *key);
        }
        let selection = range.selection();
        self.open_all(entries, |entry| selection.contains(&entry.key))
    }

    fn open_all<'a>(
        &self,
        entries: impl IntoIterator<Item = &'a mut Entry>,
        is_asked_for: impl Fn(&Entry) -> bool,
    ) -> Checked {
        entries.into_iter().try_for_each(|entry| {
            match is_asked_for(entry) || broken(Canary::S6AnyEntry) {
                true => self.open_entry(entry),
                false => Err(Forgery::Entry(entry.key.clone())),
            }
        })
    }
}
