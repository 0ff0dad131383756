//! Receipts, from which the service rebuilds the long reply to a write (L7).
//!
//! Servers drop long replies when too many come at once, and a write cannot be sent again. A
//! receipt is the answer with references in place of its entries, which the history holds anyway.

mod table;

use protocol::application::OrderId;
use serde::{Deserialize, Serialize};

pub(super) use self::table::Receipts;
use super::Service;
use super::canary::{ServiceCanary, is_broken};
use super::items::Item;
use super::store::{ItemId, Store};
use crate::limits::{RECEIPT_FROM_BYTES, RECEIPT_US};
use crate::wire::Response;
use crate::{Answer, BatchOutcome, Entry, Error, Key, Outcome, Request, Revision};
use crate::{SpaceRequest, codec};

#[derive(Serialize, Deserialize)]
struct Receipt {
    revision: Revision,
    /// The outcome of a batch is without its entries. Any other answer is whole.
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

/// Replaces the entries of each operation, in the order in which the operations have run.
fn replace_entries(done: &mut BatchOutcome, replace: &mut impl FnMut(&[Entry]) -> Vec<Entry>) {
    for outcome in &mut done.outcomes {
        match outcome {
            Outcome::Get(page) => page.entries = replace(&page.entries),
            Outcome::Put { old, .. } => *old = replace(old.as_slice()).pop(),
            Outcome::Delete { old, .. } => *old = replace(old),
            Outcome::Batch(inner) => replace_entries(inner, replace),
        }
    }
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
    #[doc(hidden)]
    pub fn needs_receipt(&self) -> bool {
        match self {
            Request::Space(_, SpaceRequest::Batch(batch)) => !batch.only_reads(),
            Request::Space(_, SpaceRequest::Wait { .. }) | Request::Cancel { .. } => true,
            _ => false,
        }
    }
}

impl Service {
    /// Call this right after the request has run, before any wait is served.
    pub(super) fn keep_receipt(&mut self, id: OrderId, response: &Response) {
        if codec::size(&response.answer) <= RECEIPT_FROM_BYTES {
            return;
        }
        let mut answer = response.answer.clone();
        let mut lists = Vec::new();
        if let Ok(Answer::Batch(done)) = &mut answer {
            let mut items = std::mem::take(&mut self.returned_items).into_iter();
            replace_entries(done, &mut |entries| {
                lists.push(EntryList::new(entries, &mut items));
                Vec::new()
            });
        }
        let receipt = Receipt { revision: response.revision, answer, lists };
        self.receipts.insert(id, self.head.clock_us.saturating_add(RECEIPT_US), &receipt);
    }

    /// Answers [`LargeRequest::Recall`](crate::LargeRequest::Recall). `None` without a receipt.
    pub(super) fn recall(&self, client: u32, session: u64, count: u64) -> Option<Response> {
        let Receipt { revision, mut answer, lists } = self.receipts.get(client, session, count)?;
        if let Ok(Answer::Batch(done)) = &mut answer {
            match lists.iter().map(|list| list.load(&self.store)).collect::<Option<Vec<_>>>() {
                Some(loaded) => {
                    let mut loaded = loaded.into_iter();
                    replace_entries(done, &mut |_| loaded.next().unwrap_or_default());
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
