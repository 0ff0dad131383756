//! Holds the receipts of all clients, within bounds on their age and their bytes.

use std::collections::{BTreeMap, BTreeSet};

use protocol::application::OrderId;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{Receipt, has_values, outcome_of};
use crate::codec::Encoded;
use crate::limits::{RECEIPT_COST_BYTES, RECEIPTS_BYTES};
use crate::service::canary::{ServiceCanary, is_broken};

/// A request's client, session and count.
type RequestId = (u32, u64, u64);

#[derive(Serialize, Deserialize)]
struct Kept {
    /// It is dropped when the lease clock reaches this.
    ends_us: u64,
    receipt: Encoded<Receipt>,
}

impl Kept {
    fn cost(&self) -> usize {
        RECEIPT_COST_BYTES + self.receipt.size()
    }
}

#[derive(Default)]
struct ClientReceipts {
    bytes: usize,
    /// Never empty.
    by_end: BTreeSet<(u64, RequestId)>,
}

/// A snapshot holds only `all`.
#[derive(Default)]
pub(in crate::service) struct Receipts {
    all: BTreeMap<RequestId, Kept>,
    by_end: BTreeSet<(u64, RequestId)>,
    by_client: BTreeMap<u32, ClientReceipts>,
    bytes: usize,
}

impl Receipts {
    pub(super) fn get(&self, client: u32, session: u64, count: u64) -> Option<Receipt> {
        if is_broken(ServiceCanary::AnyClientRecalls) {
            return self.all.values().next().map(|kept| kept.receipt.decode());
        }
        self.all.get(&(client, session, count)).map(|kept| kept.receipt.decode())
    }

    /// Beyond the bound, the client with the most bytes loses its oldest receipts.
    pub(super) fn insert(&mut self, id: OrderId, ends_us: u64, receipt: &Receipt) {
        let id = (id.client.0, id.session, id.count);
        self.remove(id);
        self.index(id, Kept { ends_us, receipt: Encoded::new(receipt) });
        while self.bytes > RECEIPTS_BYTES
            && let Some(id) = self.next_to_evict()
        {
            self.remove(id);
        }
    }

    fn next_to_evict(&self) -> Option<RequestId> {
        if is_broken(ServiceCanary::EvictsAnyClient) {
            return self.by_end.first().map(|(_, id)| *id);
        }
        let largest = self.by_client.values().max_by_key(|client| client.bytes)?;
        largest.by_end.first().map(|(_, id)| *id)
    }

    pub(in crate::service) fn expire(&mut self, now_us: u64) {
        while let Some(&(ends_us, id)) = self.by_end.first()
            && ends_us <= now_us
        {
            self.remove(id);
        }
    }

    /// Drops the receipts that hold an answer whole, with values instead of references (S16).
    pub(in crate::service) fn drop_those_with_values(&mut self) {
        let is_whole = |kept: &Kept| {
            outcome_of(&mut kept.receipt.decode().answer).is_some_and(|done| has_values(done))
        };
        let whole = self.all.iter().filter(|(_, kept)| is_whole(kept));
        for id in whole.map(|(id, _)| *id).collect::<Vec<_>>() {
            self.remove(id);
        }
    }

    fn index(&mut self, id: RequestId, kept: Kept) {
        let client = self.by_client.entry(id.0).or_default();
        client.bytes += kept.cost();
        client.by_end.insert((kept.ends_us, id));
        self.bytes += kept.cost();
        self.by_end.insert((kept.ends_us, id));
        self.all.insert(id, kept);
    }

    fn remove(&mut self, id: RequestId) {
        let Some(kept) = self.all.remove(&id) else { return };
        self.bytes -= kept.cost();
        self.by_end.remove(&(kept.ends_us, id));
        let client = self.by_client.get_mut(&id.0).expect("each receipt is in both indexes");
        client.bytes -= kept.cost();
        client.by_end.remove(&(kept.ends_us, id));
        if client.by_end.is_empty() {
            self.by_client.remove(&id.0);
        }
    }
}

impl Serialize for Receipts {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        self.all.serialize(to)
    }
}

impl<'de> Deserialize<'de> for Receipts {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Receipts, D::Error> {
        let mut receipts = Receipts::default();
        for (id, kept) in BTreeMap::deserialize(from)? {
            receipts.index(id, kept);
        }
        Ok(receipts)
    }
}
