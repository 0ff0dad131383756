//! Receipts, from which the service rebuilds the long reply to a write (L7).
//!
//! Servers drop long replies when too many come at once, and a write cannot be sent again. A
//! receipt is the answer with references in place of its entries, which the history holds anyway.

mod table;

use protocol::application::OrderId;
use serde::{Deserialize, Serialize};

pub(super) use self::table::Receipts;
use super::Service;
use super::budget::Budget;
use super::canary::{ServiceCanary, is_broken};
use super::items::Item;
use super::space::SpaceId;
use super::store::{ItemId, Store};
use super::tickets::Handle;
use crate::limits::{RECEIPT_FROM_BYTES, RECEIPT_US};
use crate::wire::{Command, Response};
use crate::{Answer, BatchOutcome, Entry, Error, Key, Outcome, Request, Revision};
use crate::{Grant, Measure, SpaceRequest, codec};

#[derive(Serialize, Deserialize)]
struct Receipt {
    revision: Revision,
    /// If there are lists, the outcome of its batch is without entries.
    answer: Result<Answer, Error>,
    /// One for each operation that has run.
    lists: Vec<EntryList>,
}

/// The entries that one operation has returned.
#[derive(Serialize, Deserialize)]
struct EntryList {
    has_values: bool,
    /// The distance of each item from the one before, which takes fewer bytes than its id.
    deltas: Vec<i64>,
}

impl EntryList {
    fn new(entries: &[Entry], items: impl Iterator<Item = ItemId>) -> EntryList {
        let mut last = 0;
        let delta = |id: ItemId| id.wrapping_sub(std::mem::replace(&mut last, id)) as i64;
        EntryList {
            has_values: entries.iter().any(|entry| !entry.value.is_empty()),
            deltas: items.take(entries.len()).map(delta).collect(),
        }
    }

    /// `None` if one of them has been freed.
    fn load(&self, store: &Store) -> Option<Vec<Entry>> {
        let mut id: ItemId = 0;
        let entry = |delta: &i64| {
            id = id.wrapping_add_signed(*delta);
            let Item::Written(_, _, mut version) = codec::parse(store.try_get(id)?)? else {
                return None;
            };
            if !self.has_values {
                version.value = &[];
            }
            let key = Key::from_bytes(version.key)?;
            Some(version.into_entry(&key))
        };
        self.deltas.iter().map(entry).collect()
    }
}

/// The entries of each operation, in the order in which the operations have run.
fn entries_of(done: &BatchOutcome) -> Vec<&[Entry]> {
    let mut lists = Vec::new();
    for outcome in &done.outcomes {
        match outcome {
            Outcome::Get(page) => lists.push(page.entries.as_slice()),
            Outcome::Put { old, .. } => lists.push(old.as_slice()),
            Outcome::Delete { old, .. } => lists.push(old.as_slice()),
            Outcome::Batch(inner) => lists.extend(entries_of(inner)),
        }
    }
    lists
}

/// Gives each operation the next list, in the order of [`entries_of`].
fn replace_entries(done: &mut BatchOutcome, next: &mut impl FnMut() -> Vec<Entry>) {
    for outcome in &mut done.outcomes {
        match outcome {
            Outcome::Get(page) => page.entries = next(),
            Outcome::Put { old, .. } => *old = next().pop(),
            Outcome::Delete { old, .. } => *old = next(),
            Outcome::Batch(inner) => replace_entries(inner, next),
        }
    }
}

/// The outcome of the batch that has run, also if a cancel reports it.
fn outcome_of(answer: &mut Result<Answer, Error>) -> Option<&mut BatchOutcome> {
    match answer {
        Ok(Answer::Batch(done) | Answer::Cancelled(Some(Grant { outcome: Ok(done), .. }))) => {
            Some(done)
        }
        _ => None,
    }
}

/// Whether a batch has returned any value.
pub(super) fn has_values(done: &BatchOutcome) -> bool {
    entries_of(done).into_iter().flatten().any(|entry| !entry.value.is_empty())
}

fn has_changed(done: &BatchOutcome) -> bool {
    done.outcomes.iter().any(|outcome| match outcome {
        Outcome::Get(_) => false,
        Outcome::Put { .. } => true,
        Outcome::Delete { deleted, .. } => *deleted > 0,
        Outcome::Batch(inner) => has_changed(inner),
    })
}

impl Request {
    /// Whether its reply can be long, and sending it again would not give that reply (L7).
    pub fn needs_receipt(&self) -> bool {
        match self {
            Request::Space(_, SpaceRequest::Batch(batch)) => !batch.only_reads(),
            Request::Space(_, SpaceRequest::Wait { .. }) | Request::Cancel { .. } => true,
            _ => false,
        }
    }
}

impl Service {
    /// The space of the ticket that a command is about to cancel.
    pub(super) fn space_of_cancel(&self, client: u32, command: &Command) -> Option<SpaceId> {
        let Command::Basic { request: Request::Cancel { ticket, .. }, .. } = command else {
            return None;
        };
        let handle = Handle { client, ticket: *ticket };
        self.tickets.contains(handle).then(|| self.tickets.get(handle).space)
    }

    /// Call this right after the request has run, before any wait is served.
    pub(super) fn keep_receipt(
        &mut self,
        id: OrderId,
        response: &Response,
        cancelled_in: Option<SpaceId>,
    ) {
        if codec::size(&response.answer) <= RECEIPT_FROM_BYTES {
            return;
        }
        let mut answer = response.answer.clone();
        let mut lists = Vec::new();
        if let Some(done) = outcome_of(&mut answer) {
            lists = match cancelled_in {
                Some(space) => self.find_granted(space, id.client.0, done).unwrap_or_default(),
                None => self.returned_lists(done),
            };
            if !lists.is_empty() {
                replace_entries(done, &mut Vec::new);
            }
        }
        let receipt = Receipt { revision: response.revision, answer, lists };
        self.receipts.insert(id, self.head.clock_us.saturating_add(RECEIPT_US), &receipt);
    }

    /// The entries of the batch that has just run.
    fn returned_lists(&mut self, done: &BatchOutcome) -> Vec<EntryList> {
        let mut items = std::mem::take(&mut self.returned_items).into_iter();
        entries_of(done).into_iter().map(|entries| EntryList::new(entries, &mut items)).collect()
    }

    /// A grant has run earlier, so its entries are looked up. `None` if the history lacks one.
    fn find_granted(
        &self,
        space: SpaceId,
        client: u32,
        done: &BatchOutcome,
    ) -> Option<Vec<EntryList>> {
        if is_broken(ServiceCanary::KeepsWholeGrants) {
            return None;
        }
        let mut no_work = Budget::of(Measure::Examined, 0);
        let view = self.view(space, client, &mut no_work);
        let find = |entries: &[Entry]| {
            let items = entries.iter().map_while(|entry| view.item_at(&entry.key, entry.changed));
            let list = EntryList::new(entries, items);
            (list.load(&self.store)? == entries).then_some(list)
        };
        entries_of(done).into_iter().map(find).collect()
    }

    /// Answers [`LargeRequest::Recall`](crate::LargeRequest::Recall). `None` without a receipt.
    pub(super) fn recall(&self, client: u32, session: u64, count: u64) -> Option<Response> {
        let Receipt { revision, mut answer, lists } = self.receipts.get(client, session, count)?;
        if let Some(done) = outcome_of(&mut answer).filter(|_| !lists.is_empty()) {
            match lists.iter().map(|list| list.load(&self.store)).collect::<Option<Vec<_>>>() {
                Some(loaded) => {
                    let mut loaded = loaded.into_iter();
                    replace_entries(done, &mut || loaded.next().unwrap_or_default());
                }
                None if has_changed(done) && !is_broken(ServiceCanary::DeniesEffect) => {
                    answer = Ok(Answer::Done);
                }
                None => answer = Err(Error::TooOld { oldest: revision.saturating_add(1) }),
            }
        }
        Some(Response { answer, revision, appendix: None })
    }
}
