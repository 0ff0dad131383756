//! Decides which committed requests are delivered, and caches their replies.
//!
//! The requests of committed batches go in. Each is skipped, or gets an order number and a delivery
//! time (C2). The result depends only on the batches, so it is the same on all replicas.
//!
//! A snapshot (section 6) splits the client table into groups of [`CLIENTS_PER_PART`]. Only changed
//! groups are rebuilt. A group's bodies are the replies, and its head is little-endian:
//!
//! ```text
//! first client u32 | clients u32 | per client: session u64, count u64, replies u32,
//!   per reply: count u64, order number u64, digest, kept u8, length u32
//! ```

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use shared_registers::codec::{Malformed, Put, Reader};
use shared_registers::crypto::Digest;
use shared_registers::ids::{ClientId, Micros, OrderId, OrderNumber};
use shared_registers::limits::MAX_CLIENTS;
use shared_registers::order::TICK;

use crate::canary::{Canary, broken};
use crate::limits::{
    CLIENTS_PER_PART, KEPT_REPLIES, KEPT_REPLY_BYTES, KEPT_REPLY_TOTAL_BYTES, SMALL_REPLY_BYTES,
};
use crate::snapshot::{Kind, Part};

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

#[derive(Default)]
struct Entry {
    last: Last,
    /// Replies of the last session, oldest first.
    replies: VecDeque<KeptReply>,
    /// Bytes of those that are not small.
    large: usize,
}

impl Entry {
    /// Whether the client exceeds its share and has a large reply other than its newest.
    fn can_evict(&self) -> bool {
        self.large > KEPT_REPLY_BYTES
            && self.large > self.replies.back().map_or(0, KeptReply::large)
    }

    /// Drops the bytes of the oldest large reply. Returns their number.
    fn evict_oldest_body(&mut self) -> usize {
        let oldest = self.replies.iter_mut().find(|reply| reply.large() > 0);
        let bytes = oldest.and_then(|reply| reply.body.take()).map_or(0, |body| body.len());
        self.large -= bytes;
        bytes
    }
}

/// Returns `bytes` for a large reply, and 0 for a small one.
pub(crate) fn large(bytes: usize) -> usize {
    if bytes > SMALL_REPLY_BYTES { bytes } else { 0 }
}

/// How long the head of a group's part is.
pub(crate) fn head_bytes(part: &[u8]) -> Result<usize, Malformed> {
    let mut from = Reader::new(part);
    parse(&mut from)?;
    Ok(part.len() - from.left())
}

/// Takes a group's head off the front of `from`: its first client and all of them, with the length
/// of each body instead of the body.
#[allow(clippy::type_complexity)] // The type appears once and is destructured at once.
fn parse(
    from: &mut Reader<'_>,
) -> Result<(u32, Vec<(Last, Vec<(KeptReply, Option<usize>)>)>), Malformed> {
    let (first, clients) = (from.u32()?, from.u32()? as usize);
    if clients == 0 || clients > CLIENTS_PER_PART {
        return Err(Malformed);
    }
    let mut group = Vec::with_capacity(clients);
    for _ in 0..clients {
        let last = (from.u64()?, from.u64()?);
        let count = from.u32()? as usize;
        if count > KEPT_REPLIES {
            return Err(Malformed);
        }
        let mut reply = || {
            let (count, order) = (from.u64()?, OrderNumber(from.u64()?));
            let digest = Digest(*from.array()?);
            let len = match (from.u8()?, from.u32()? as usize) {
                (0, 0) => None,
                (1, len) => Some(len),
                _ => return Err(Malformed),
            };
            Ok((KeptReply { count, order, digest, body: None }, len))
        };
        let replies = (0..count).map(|_| reply()).collect::<Result<Vec<_>, _>>()?;
        // Lookup relies on consecutive counts that end at the last request.
        let dense = replies.iter().rev().zip(0..).all(|((reply, _), back)| {
            last.1.checked_sub(back).is_some_and(|count| reply.count == count)
        });
        if !dense {
            return Err(Malformed);
        }
        group.push((last, replies));
    }
    Ok((first, group))
}

/// The replies that follow a head. They must match the head.
pub(crate) fn bodies(head: &[u8], rest: &Bytes) -> Result<Vec<Bytes>, Malformed> {
    let mut from = Reader::new(head);
    let (_, group) = parse(&mut from)?;
    let (mut bodies, mut at) = (Vec::new(), 0);
    for (reply, len) in group.into_iter().flat_map(|(_, replies)| replies) {
        let Some(len) = len else { continue };
        let body = rest.get(at..).and_then(|rest| rest.get(..len)).ok_or(Malformed)?;
        if Digest::of(&[body]) != reply.digest {
            return Err(Malformed);
        }
        bodies.push(rest.slice(at..at + len));
        at += len;
    }
    if at == rest.len() { Ok(bodies) } else { Err(Malformed) }
}

/// The client table and the delivery counters.
pub struct Ledger {
    clients: Vec<Entry>,
    /// Bytes of all large replies that are kept.
    large: usize,
    /// Each group of clients as a part of a snapshot, until it changes.
    parts: Vec<Option<Arc<Part>>>,
    delivered: OrderNumber,
    time: Micros,
    skipped: u64,
}

impl Ledger {
    /// The ledger before the first delivery, of a cluster that was created with so many clients.
    pub fn new(clients: u32) -> Ledger {
        Ledger {
            clients: (0..clients).map(|_| Entry::default()).collect(),
            large: 0,
            parts: vec![None; (clients as usize).div_ceil(CLIENTS_PER_PART)],
            delivered: OrderNumber(0),
            time: Micros(0),
            skipped: 0,
        }
    }

    /// What C2 would do with a request now.
    pub fn verdict(&self, id: OrderId) -> Verdict {
        match self.clients.get(id.client.index()) {
            Some(entry) => judge(entry.last, id),
            // K5: a host has admitted the request, whether or not this server knows its client.
            None if id.client.index() < MAX_CLIENTS => judge((0, 0), id),
            None => Verdict::Unknown,
        }
    }

    /// A client's last delivered request.
    pub fn last(&self, client: ClientId) -> Last {
        self.clients.get(client.index()).map_or((0, 0), |entry| entry.last)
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
        if id.client.index() >= self.clients.len() {
            // K5. A last group that was not full changes too.
            self.parts.truncate(self.clients.len() / CLIENTS_PER_PART);
            self.clients.resize_with(id.client.index() + 1, Entry::default);
            self.parts.resize(self.clients.len().div_ceil(CLIENTS_PER_PART), None);
        }
        self.parts[id.client.index() / CLIENTS_PER_PART] = None;
        let entry = &mut self.clients[id.client.index()];
        if entry.last.0 != id.session {
            entry.replies.clear();
            self.large -= std::mem::take(&mut entry.large);
        }
        entry.last = (id.session, id.count);
        self.delivered = self.delivered.next();
        // One trusted clock for leases: it never goes back, even if the sequencer changes.
        self.time = self.time.max(proposed);
        Some((self.delivered, self.time))
    }

    /// Caches the reply to the request of `client` that was just delivered. Small replies stay
    /// while they are among the client's newest. If large replies exceed the total limit, the
    /// client with the most bytes loses its oldest one, provided that it exceeds its share.
    pub fn keep(&mut self, client: ClientId, digest: Digest, body: Bytes) {
        self.parts[client.index() / CLIENTS_PER_PART] = None;
        let entry = &mut self.clients[client.index()];
        let (count, order) = (entry.last.1, self.delivered);
        let reply = KeptReply { count, order, digest, body: Some(body) };
        let large = reply.large();
        self.large -= entry.large;
        entry.large += large;
        entry.replies.push_back(reply);
        if entry.replies.len() > KEPT_REPLIES
            && let Some(oldest) = entry.replies.pop_front()
        {
            entry.large -= oldest.large();
        }
        self.large += entry.large;
        if large == 0 && !entry.can_evict() {
            return; // Nobody has more to spare than before.
        }
        while self.large > KEPT_REPLY_TOTAL_BYTES {
            let spare = self.clients.iter_mut().enumerate().filter(|(_, e)| e.can_evict());
            let Some((index, most)) = spare.max_by_key(|(_, entry)| entry.large) else { break };
            self.large -= most.evict_oldest_body();
            self.parts[index / CLIENTS_PER_PART] = None;
        }
    }

    /// The cached reply to a request, if any.
    pub fn reply(&self, id: OrderId) -> Option<&KeptReply> {
        let entry = self.clients.get(id.client.index())?;
        let first = entry.replies.front()?.count;
        let index = usize::try_from(id.count.checked_sub(first)?).ok()?;
        entry.replies.get(index).filter(|_| entry.last.0 == id.session)
    }

    /// Its parts of a snapshot.
    pub fn parts(&mut self) -> Vec<Arc<Part>> {
        let groups = self.clients.chunks(CLIENTS_PER_PART).zip(&mut self.parts).enumerate();
        let part = |(at, (group, part)): (usize, (&[Entry], &mut Option<Arc<Part>>))| {
            let first = (at * CLIENTS_PER_PART) as u32;
            part.get_or_insert_with(|| Arc::new(group_part(first, group))).clone()
        };
        groups.map(part).collect()
    }

    /// Restores a ledger from snapshot parts, which must hold at least `clients` clients.
    pub fn restore(
        clients: u32,
        (delivered, time, skipped): (OrderNumber, Micros, u64),
        parts: &[Arc<Part>],
    ) -> Result<Ledger, Malformed> {
        let mut table = Vec::with_capacity(clients as usize);
        for part in parts {
            let (first, group) = parse(&mut Reader::new(part.head()))?;
            if first as usize != table.len() || !table.len().is_multiple_of(CLIENTS_PER_PART) {
                return Err(Malformed);
            }
            let mut bodies = part.bodies().iter();
            for (last, replies) in group {
                let mut entry = Entry { last, ..Entry::default() };
                for (mut reply, len) in replies {
                    reply.body = len.and_then(|_| bodies.next().cloned());
                    entry.large += reply.large();
                    entry.replies.push_back(reply);
                }
                table.push(entry);
            }
        }
        if !(clients as usize..=MAX_CLIENTS).contains(&table.len()) {
            return Err(Malformed);
        }
        let parts = parts.iter().map(|part| Some(part.clone())).collect();
        let large = table.iter().map(|entry| entry.large).sum();
        Ok(Ledger { clients: table, large, parts, delivered, time, skipped })
    }

    /// The most replies that are kept for one client.
    pub fn longest(&self) -> usize {
        self.clients.iter().map(|entry| entry.replies.len()).max().unwrap_or(0)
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

/// A group of the client table, with each client's last request but without any reply.
pub(crate) fn without_replies(part: &Part) -> Result<Part, Malformed> {
    let (first, group) = parse(&mut Reader::new(part.head()))?;
    let group = Vec::from_iter(group.iter().map(|&(last, _)| Entry { last, ..Entry::default() }));
    Ok(group_part(first, &group))
}

fn group_part(first: u32, group: &[Entry]) -> Part {
    let (mut head, mut bodies) = (Vec::new(), Vec::new());
    head.put_u32(first);
    head.put_u32(group.len() as u32);
    for entry in group {
        head.put_u64(entry.last.0);
        head.put_u64(entry.last.1);
        head.put_u32(entry.replies.len() as u32);
        for reply in &entry.replies {
            head.put_u64(reply.count);
            head.put_u64(reply.order.0);
            head.extend_from_slice(&reply.digest.0);
            head.push(u8::from(reply.body.is_some()));
            head.put_u32(reply.body.as_ref().map_or(0, Bytes::len) as u32);
            bodies.extend(reply.body.clone());
        }
    }
    Part::new(Kind::Clients, head.into(), bodies)
}

#[cfg(test)]
mod tests {
    use std::ops::RangeInclusive;

    use super::*;

    fn id(client: u32, session: u64, count: u64) -> OrderId {
        OrderId { client: ClientId(client), session, count }
    }

    fn deliver(ledger: &mut Ledger, id: OrderId) -> Option<u64> {
        ledger.deliver(id, Micros(0)).map(|(order, _)| order.0)
    }

    #[test]
    fn c2_delivers_exactly_the_next_and_numbers_densely() {
        let mut ledger = Ledger::new(2);
        assert_eq!(deliver(&mut ledger, id(0, 5, 2)), None, "too early");
        assert_eq!(deliver(&mut ledger, id(0, 5, 1)), Some(1));
        assert_eq!(deliver(&mut ledger, id(0, 5, 1)), None, "a repeat");
        assert_eq!(deliver(&mut ledger, id(1, 1, 1)), Some(2));
        assert_eq!(deliver(&mut ledger, id(0, 5, 2)), Some(3), "the early one, proposed again");
        assert_eq!(deliver(&mut ledger, id(0, 9, 2)), None, "a later session begins at 1");
        assert_eq!(deliver(&mut ledger, id(0, 9, 1)), Some(4));
        assert_eq!(deliver(&mut ledger, id(0, 5, 3)), None, "an older session");
        assert_eq!(deliver(&mut ledger, id(MAX_CLIENTS as u32, 1, 1)), None, "no such client");
        assert_eq!(ledger.skipped(), 5);
    }

    #[test]
    fn k5_the_table_grows_by_deliveries_alone() {
        let entries =
            |ledger: &mut Ledger| Vec::from_iter(ledger.parts().iter().map(|p| p.entry()));
        let (mut replayed, mut restored) = (Ledger::new(3), Ledger::new(3));
        for client in [3, 300, 5, MAX_CLIENTS as u32 - 1] {
            let before = entries(&mut restored);
            assert_eq!(restored.deliver(id(client, 1, 2), Micros(0)), None);
            assert_eq!(entries(&mut restored), before);
            answer(&mut replayed, client, 1..=1, 8);
            answer(&mut restored, client, 1..=1, 8);
            let counters = (restored.delivered(), restored.time(), restored.skipped());
            restored = Ledger::restore(3, counters, &restored.parts()).unwrap();
        }
        assert_eq!(entries(&mut restored), entries(&mut replayed));
    }

    #[test]
    fn c2_time_never_goes_back() {
        let mut ledger = Ledger::new(1);
        let mut time = |count, at| ledger.deliver(id(0, 1, count), Micros(at)).unwrap().1.0;
        assert_eq!((time(1, 50), time(2, 40), time(3, 60)), (50, 50, 60));
    }

    /// Has this many requests of a client delivered and answered with this many bytes each.
    fn answer(ledger: &mut Ledger, client: u32, counts: RangeInclusive<u64>, bytes: usize) {
        for count in counts {
            ledger.deliver(id(client, 1, count), Micros(0)).unwrap();
            ledger.keep(ClientId(client), Digest::default(), vec![0; bytes].into());
        }
    }

    /// Of how many replies the bytes are kept, and how many bytes of large ones those are.
    fn kept(ledger: &Ledger, client: usize) -> (usize, usize) {
        let entry = &ledger.clients[client];
        let large = entry.replies.iter().map(KeptReply::large).sum();
        assert_eq!(entry.large, large);
        assert_eq!(ledger.large, ledger.clients.iter().map(|e| e.large).sum::<usize>());
        (entry.replies.iter().filter(|reply| reply.body.is_some()).count(), large)
    }

    #[test]
    fn small_replies_are_kept_by_their_number_and_large_ones_while_there_is_room() {
        const MIB: usize = 1 << 20;
        const ALL: u64 = (KEPT_REPLY_TOTAL_BYTES / MIB) as u64;
        let mut ledger = Ledger::new(3);
        answer(&mut ledger, 0, 1..=KEPT_REPLIES as u64 + 9, SMALL_REPLY_BYTES);
        assert_eq!(kept(&ledger, 0), (KEPT_REPLIES, 0));
        assert_eq!(ledger.reply(id(0, 1, 9)), None);
        assert!(ledger.reply(id(0, 1, 10)).unwrap().body.is_some());
        assert_eq!(ledger.reply(id(0, 2, 10)), None, "another session");
        // One client has all the room that there is; others take it away, but not its share.
        answer(&mut ledger, 1, 1..=1, 100);
        answer(&mut ledger, 1, 2..=ALL + 6, MIB);
        assert_eq!(kept(&ledger, 1), (ALL as usize + 1, KEPT_REPLY_TOTAL_BYTES));
        assert!(ledger.reply(id(1, 1, 1)).unwrap().body.is_some(), "a small one takes no room");
        let gone = ledger.reply(id(1, 1, 2)).unwrap();
        assert!(gone.body.is_none(), "its bytes went, its digest stays");
        answer(&mut ledger, 2, 1..=ALL, MIB);
        let halves = [1, 2].map(|client| kept(&ledger, client).1);
        assert_eq!(halves, [KEPT_REPLY_TOTAL_BYTES / 2; 2]);
        answer(&mut ledger, 0, KEPT_REPLIES as u64 + 10..=KEPT_REPLIES as u64 + 10, 40 * MIB);
        assert_eq!(kept(&ledger, 0).1, 40 * MIB, "the newest is kept in any case");
        assert_eq!([1, 2].map(|client| kept(&ledger, client).1), [MIB; 2]);
        // A new session lets all of the last go.
        ledger.deliver(id(0, 2, 1), Micros(0)).unwrap();
        assert_eq!(kept(&ledger, 0), (0, 0));
    }

    #[test]
    fn a_table_comes_back_from_its_parts_and_only_what_changed_is_made_anew() {
        let clients = 2 * CLIENTS_PER_PART as u32 + 3;
        let mut ledger = Ledger::new(clients);
        let act = |ledger: &mut Ledger, client: u32, count: u64| {
            ledger.deliver(id(client, 4, count), Micros(count)).unwrap();
            let body: Bytes = vec![count as u8; 8000].into();
            ledger.keep(ClientId(client), Digest::of(&[&body]), body);
        };
        (1..=KEPT_REPLIES as u64 + 3).for_each(|count| act(&mut ledger, 1, count));
        act(&mut ledger, clients - 1, 1);
        let before = ledger.parts();
        let counters = (ledger.delivered(), ledger.time(), ledger.skipped());
        let verified: Vec<_> = before
            .iter()
            .map(|part| {
                let bytes = part.read_at(0, usize::MAX).into();
                let cluster = shared_registers::crypto::ClusterId([0; 32]);
                Arc::new(Part::verified(part.entry(), bytes, &cluster).unwrap())
            })
            .collect();
        let mut back = Ledger::restore(clients, counters, &verified).unwrap();
        for ledger in [&mut ledger, &mut back] {
            act(ledger, 1, KEPT_REPLIES as u64 + 4);
        }
        let entries = |parts: &[Arc<Part>]| parts.iter().map(|p| p.entry()).collect::<Vec<_>>();
        let after = ledger.parts();
        assert_eq!(entries(&after), entries(&back.parts()));
        assert!(!Arc::ptr_eq(&before[0], &after[0]) && Arc::ptr_eq(&before[1], &after[1]));
        assert!(Ledger::restore(clients + 1, counters, &before).is_err());
        assert!(Ledger::restore(clients, counters, &before[1..]).is_err());
    }
}
