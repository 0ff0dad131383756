//! Decides which committed requests are delivered, and caches their replies.
//!
//! The requests of committed batches go in. Each is skipped, or gets an order number and a delivery
//! time (C2), or concerns only a lane (M1 to M6). The result depends only on the batches, so it is
//! the same on all replicas.

mod entry;
mod invariants;
mod lanes;
mod parts;

use std::sync::Arc;

use bytes::Bytes;
use shared_registers::crypto::{ClusterId, Digest};
use shared_registers::ids::{ClientId, Micros, OrderId, OrderNumber};
use shared_registers::limits::MAX_CLIENTS;
use shared_registers::order::TICK;

use self::entry::Entry;
use self::lanes::Lanes;
pub(crate) use self::parts::{
    bodies, check_bodies, head_bytes, open_lanes_in, rewound, successor_in, without_replies,
};
use crate::canary::{Canary, broken};
use crate::lanes::{Control, FIRST_LANE, OVER, Sender, shares_from_the_start, switch};
use crate::limits::{
    CLIENTS_PER_PART, KEPT_REPLIES, KEPT_REPLY_BYTES, KEPT_REPLY_TOTAL_BYTES, SMALL_REPLY_BYTES,
};
use crate::snapshot::Part;

/// What C2 would do with a request now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Deliver it: it is its client's next.
    Next,
    /// Skip the request, because an earlier one of its client must be delivered first. It may be
    /// proposed again.
    Early,
    /// Skip it: it was delivered.
    Delivered,
    /// Skip it: a later session of its client was delivered.
    Stale,
    /// Skip it: there is no such client.
    Unknown,
}

/// A client's last delivered request: `(session, count)`, `(0, 0)` before the first.
pub type Last = (u64, u64);

/// C2: classifies a request, given its client's `last` delivered request.
pub fn judge(last: Last, id: OrderId) -> Verdict {
    let (session, count) = last;
    if id.session < session {
        Verdict::Stale
    } else if id.session == session {
        match id.count {
            c if c <= count => Verdict::Delivered,
            c if c == count + 1 => Verdict::Next,
            _ => Verdict::Early,
        }
    } else if id.count == 1 {
        Verdict::Next
    } else {
        Verdict::Early
    }
}

/// A reply that is kept for a client that asks again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeptReply {
    /// The request's count within the session.
    pub count: u64,
    /// The order number.
    pub order: OrderNumber,
    /// [`Digest::of`] the reply.
    pub digest: Digest,
    /// The reply; `None` if its bytes are no longer kept.
    pub body: Option<Bytes>,
}

impl KeptReply {
    fn large(&self) -> usize {
        large(self.body.as_ref().map_or(0, Bytes::len))
    }
}

/// Returns `bytes` for a large reply, and 0 for a small one.
pub(crate) fn large(bytes: usize) -> usize {
    if bytes > SMALL_REPLY_BYTES { bytes } else { 0 }
}

/// What the ledger holds for one key.
#[derive(Default)]
struct Client {
    /// The sessions that are no lanes.
    own: Entry,
    /// `None` before the key's first `OPEN`.
    lanes: Option<Lanes>,
    /// The lanes as a part of a snapshot, until they change.
    lanes_part: Option<Arc<Part>>,
}

impl Client {
    fn large(&self) -> usize {
        self.own.large + self.lanes.as_ref().map_or(0, |lanes| lanes.large)
    }

    /// Each entry with its lane.
    fn entries(&self) -> impl Iterator<Item = (Option<u64>, &Entry)> {
        let lanes = self.lanes.iter().flat_map(|lanes| &lanes.open);
        let lanes = lanes.map(|(session, lane)| (Some(*session), &lane.entry));
        std::iter::once((None, &self.own)).chain(lanes)
    }

    /// Whether the key exceeds its share and has a large reply other than its newest.
    fn can_evict(&self) -> bool {
        let newest = || {
            let last = self.entries().filter_map(|(_, entry)| entry.replies.back());
            last.max_by_key(|reply| reply.order).map_or(0, KeptReply::large)
        };
        self.large() > KEPT_REPLY_BYTES && self.large() > newest()
    }

    /// The lane, if any, whose entry has the key's oldest large reply.
    fn oldest_large(&self) -> Option<u64> {
        let oldest = |(lane, entry): (_, &Entry)| Some((entry.oldest_large()?.order, lane));
        self.entries().filter_map(oldest).min()?.1
    }
}

/// The client table and the delivery counters.
pub struct Ledger {
    clients: Vec<Client>,
    /// M1: whether there are lanes.
    shares_keys: bool,
    /// The switch or an `OPEN` was delivered. Until then, snapshots are those of earlier releases.
    is_marked: bool,
    /// G3: the next generation, once this one is sealed.
    successor: Option<ClusterId>,
    /// Bytes of all large replies that are kept.
    large: usize,
    /// Each group of clients as a part of a snapshot, until it changes.
    parts: Vec<Option<Arc<Part>>>,
    delivered: OrderNumber,
    time: Micros,
    skipped: u64,
}

impl Ledger {
    /// The ledger before the first delivery, of a cluster that was created with so many clients and
    /// shares no keys.
    pub fn new(clients: u32) -> Ledger {
        Ledger {
            clients: (0..clients).map(|_| Client::default()).collect(),
            shares_keys: false,
            is_marked: false,
            successor: None,
            large: 0,
            parts: vec![None; (clients as usize).div_ceil(CLIENTS_PER_PART)],
            delivered: OrderNumber(0),
            time: Micros(0),
            skipped: 0,
        }
    }

    /// M1: also shares keys if this cluster does so from its start.
    #[must_use]
    pub(crate) fn in_cluster(mut self, cluster: &ClusterId) -> Ledger {
        self.shares_keys |= shares_from_the_start(cluster) || broken(Canary::M1Unswitched);
        self
    }

    /// M1: whether processes can share a key.
    pub fn shares_keys(&self) -> bool {
        self.shares_keys
    }

    pub(crate) fn sender(&self, id: OrderId) -> Sender {
        if self.shares_keys { Sender::of(id) } else { Sender::whole(id.client) }
    }

    /// What C2 would do with a request now.
    pub fn verdict(&self, id: OrderId) -> Verdict {
        // K5: a host has admitted the request, whether or not this server knows its client.
        if id.client.index() >= MAX_CLIENTS {
            return Verdict::Unknown;
        }
        match self.last_of(self.sender(id)) {
            (_, OVER) => Verdict::Stale,
            last => judge(last, id),
        }
    }

    /// A client's last delivered request outside its lanes.
    pub fn last(&self, client: ClientId) -> Last {
        self.clients.get(client.index()).map_or((0, 0), |client| client.own.last)
    }

    /// A sender's last delivered request. The count of a lane that is over is [`OVER`].
    pub(crate) fn last_of(&self, sender: Sender) -> Last {
        let own = self.last(sender.client);
        match sender.lane() {
            None => own,
            // Such a session is from before the switch, and must not be replayed as a lane.
            Some(session) if session <= own.0 => (session, OVER),
            Some(session) => (session, self.lanes(sender.client).map_or(0, |it| it.count(session))),
        }
    }

    fn lanes(&self, client: ClientId) -> Option<&Lanes> {
        self.clients.get(client.index())?.lanes.as_ref()
    }

    /// M2: a session above which the client can open a lane.
    pub(crate) fn floor(&self, client: ClientId) -> u64 {
        self.lanes(client).map_or(0, |lanes| lanes.floor).max(self.last(client).0).max(FIRST_LANE)
    }

    /// Whether a request, given that it is next, concerns the lanes and not the application.
    fn is_control(&self, id: OrderId, payload: &[u8], cluster: &ClusterId) -> bool {
        let Some(session) = self.sender(id).lane() else {
            return id.client == ClientId(0) && payload.len() == 32 && payload == switch(cluster);
        };
        let token = || Some(self.lanes(id.client)?.open.get(&session)?.token);
        id.count == 1 || Control::decode(payload).is_some_and(|it| Some(it.token) == token())
    }

    /// Executes the request if it is next, and is the switch (M1), `OPEN`, `KEEP` or `CLOSE`. These
    /// get no order number. Returns the lanes that it has closed.
    pub(crate) fn deliver_control(
        &mut self,
        (id, payload): (OrderId, &[u8]),
        proposed: Micros,
        cluster: &ClusterId,
    ) -> Option<Vec<u64>> {
        if !self.is_control(id, payload, cluster) || self.verdict(id) != Verdict::Next {
            return None;
        }
        self.make_room_for(id.client);
        self.is_marked = true;
        let mut closed = Vec::new();
        let reply = if self.sender(id).lane().is_some() {
            let client = &mut self.clients[id.client.index()];
            self.large -= client.large();
            client.lanes_part = None;
            let lanes = client.lanes.get_or_insert_default();
            let reply = lanes.execute(id, Control::decode(payload), proposed, &mut closed);
            self.large += client.large();
            reply.map(|reply| reply.encode())
        } else {
            self.change(id.client, None, |entry, _| entry.advance(id));
            self.shares_keys = true;
            Some(Vec::new())
        };
        if let Some(reply) = reply {
            self.keep_for(self.sender(id), Digest::of(&[&reply]), reply.into());
        }
        Some(closed)
    }

    /// G3: takes a valid seal if it is next. It gets an empty reply and no order number.
    pub(crate) fn seal(&mut self, id: OrderId, next: ClusterId) -> bool {
        let sender = self.sender(id);
        let is_open = sender.lane().is_some() && id.count == 1;
        if is_open || self.verdict(id) != Verdict::Next {
            return false;
        }
        self.change(id.client, sender.lane(), |entry, _| entry.advance(id));
        self.keep_for(sender, Digest::of(&[]), Bytes::new());
        self.successor = Some(next);
        true
    }

    /// G3: the next generation, if this one is sealed.
    pub fn successor(&self) -> Option<ClusterId> {
        self.successor
    }

    /// C2: delivers a request of a batch proposed at `proposed`, or skips it. Returns its order
    /// number and delivery time.
    pub fn deliver(&mut self, id: OrderId, proposed: Micros) -> Option<(OrderNumber, Micros)> {
        let wanted = match self.verdict(id) {
            Verdict::Next => true,
            Verdict::Delivered => broken(Canary::C2Repeated),
            Verdict::Early => broken(Canary::C2Early),
            Verdict::Stale | Verdict::Unknown => false,
        };
        if !wanted {
            self.skipped += 1;
            if broken(Canary::C2Skipped) || broken(Canary::L3Numbered) && id == TICK {
                self.delivered = self.delivered.next();
            }
            return None;
        }
        self.make_room_for(id.client);
        let lane = self.sender(id).lane();
        self.change(id.client, lane, |entry, _| entry.advance(id));
        let lanes = self.clients[id.client.index()].lanes.as_mut();
        if let Some(lane) = lanes.zip(lane).and_then(|(lanes, lane)| lanes.open.get_mut(&lane)) {
            lane.used = proposed;
        }
        self.delivered = self.delivered.next();
        // One trusted clock for leases: it never goes back, even if the sequencer changes.
        self.time = self.time.max(proposed);
        Some((self.delivered, self.time))
    }

    /// K5: the table grows by deliveries alone.
    fn make_room_for(&mut self, client: ClientId) {
        if client.index() >= self.clients.len() {
            // A last group that was not full changes too.
            self.parts.truncate(self.clients.len() / CLIENTS_PER_PART);
            self.clients.resize_with(client.index() + 1, Client::default);
            self.parts.resize(self.clients.len().div_ceil(CLIENTS_PER_PART), None);
        }
    }

    /// Changes a client's own entry or that of an open lane, and keeps sums and parts up to date.
    /// `change` also gets the number of replies that the entry keeps.
    fn change(&mut self, id: ClientId, lane: Option<u64>, change: impl FnOnce(&mut Entry, usize)) {
        let client = &mut self.clients[id.index()];
        self.large -= client.large();
        match (lane, &mut client.lanes) {
            (Some(session), Some(Lanes { open, large, .. })) => {
                client.lanes_part = None;
                if let Some(lane) = open.get_mut(&session) {
                    *large -= lane.entry.large;
                    change(&mut lane.entry, lane.window);
                    *large += lane.entry.large;
                }
            }
            (Some(_), None) => {}
            (None, _) => {
                self.parts[id.index() / CLIENTS_PER_PART] = None;
                change(&mut client.own, KEPT_REPLIES);
            }
        }
        self.large += client.large();
    }

    /// Caches the reply to the request of `client` that was just delivered, outside its lanes.
    pub fn keep(&mut self, client: ClientId, digest: Digest, body: Bytes) {
        self.keep_for(Sender::whole(client), digest, body);
    }

    /// Caches the reply to the request that was just delivered. Small replies stay while they are
    /// among the sender's newest. If large replies exceed the total limit, the key with the most
    /// bytes loses its oldest one, provided that it exceeds its share.
    pub(crate) fn keep_for(&mut self, sender: Sender, digest: Digest, body: Bytes) {
        let (order, is_large) = (self.delivered, large(body.len()) > 0);
        self.change(sender.client, sender.lane(), |it, most| it.keep(order, digest, body, most));
        if self.large <= KEPT_REPLY_TOTAL_BYTES
            || !is_large && !self.clients[sender.client.index()].can_evict()
        {
            return; // There is room, or nobody has more to spare than before.
        }
        while self.large > KEPT_REPLY_TOTAL_BYTES {
            let spare = (0..).map(ClientId).zip(&self.clients).filter(|(_, it)| it.can_evict());
            let Some((id, most)) = spare.max_by_key(|(_, client)| client.large()) else { break };
            self.change(id, most.oldest_large(), |entry, _| entry.evict_oldest_body());
        }
    }

    /// S16: drops the bytes of the application's replies up to the order number `through`. A client
    /// that asks again still learns that its request was executed.
    pub(crate) fn forget_replies(&mut self, through: OrderNumber) {
        for id in (0..self.clients.len() as u32).map(ClientId) {
            self.change(id, None, |entry, _| entry.forget_bodies(through, <[u8]>::is_empty));
            let open = self.lanes(id).into_iter().flat_map(|lanes| &lanes.open);
            let open: Vec<_> = open.map(|(session, lane)| (*session, lane.token)).collect();
            for (session, token) in open {
                // A process cannot use its lane without the reply to its `OPEN` or `KEEP`.
                let is_control =
                    |body: &[u8]| Control::decode(body).is_some_and(|reply| reply.token == token);
                self.change(id, Some(session), |entry, _| entry.forget_bodies(through, is_control));
            }
        }
    }

    /// The cached reply to a request, if any.
    pub fn reply(&self, id: OrderId) -> Option<&KeptReply> {
        match self.sender(id).lane() {
            Some(session) => self.lanes(id.client)?.open.get(&session)?.entry.reply(id),
            None => self.clients.get(id.client.index())?.own.reply(id),
        }
    }

    /// The most replies that are kept for one sender.
    pub fn longest(&self) -> usize {
        let entries = self.clients.iter().flat_map(Client::entries);
        entries.map(|(_, entry)| entry.replies.len()).max().unwrap_or(0)
    }

    /// The number of open lanes of all keys.
    pub(crate) fn open_lanes(&self) -> usize {
        self.clients.iter().flat_map(|client| &client.lanes).map(|lanes| lanes.open.len()).sum()
    }

    /// The last order number.
    pub fn delivered(&self) -> OrderNumber {
        self.delivered
    }

    /// The last delivery time.
    pub fn time(&self) -> Micros {
        self.time
    }

    /// Requests that committed batches held and C2 skipped.
    pub fn skipped(&self) -> u64 {
        self.skipped
    }
}

#[cfg(test)]
mod tests;
