//! Converts a recording of real processes into a history and runs the checkers on it.
//!
//! A recording has two sources. Clients log their submissions, replies and deliveries, all with one
//! clock. The register files determine each server's part: the production reader derives its
//! deliveries and commits from that server's copy of the streams. The commits that the server
//! reported in its status (`Committed`) must agree with the result.
//!
//! * A delivery has no recorded time. It is placed as late as possible: just before the first
//!   observation of it or of a later delivery.
//! * A request is authentic if its client submitted exactly that payload. Payloads are unique.
//! * Register events come last, in causal order.
//! * A host that was away jumps over reclaimed records, and its guest resumes from a snapshot
//!   (section 6). The result must equal that of reading all records, so the reader gets the missing
//!   records from other hosts.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use protocol::ledger::Ledger;
use protocol::reader::{CommittedBatch, Reader};
use shared_registers::crypto::{ClusterId, Digest};
use shared_registers::ids::{Batch, ClientId, Micros, OrderId, OrderNumber, Seq, ServerId, Term};
use shared_registers::record::{Body, Record};

use crate::checkers::{self, Facts};
use crate::history::{BodySummary, Event};
use crate::records;

/// A record's bytes. Empty if the host jumped over the record.
pub type Bytes = Arc<[u8]>;

/// What was recorded of a run.
#[derive(Clone, Debug)]
pub struct Recorded {
    /// The cluster id.
    pub cluster: ClusterId,
    /// The number of servers.
    pub n: usize,
    /// How many clients hold keys.
    pub clients: u32,
    /// `W` (V2).
    pub window: u64,
    /// All requests must complete within this time after the fault phase.
    pub liveness_bound: Micros,
    /// The events of clients and listeners, the commits that servers reported (`Committed`), and
    /// the fault-free periods. They may be unsorted, because only their times matter.
    pub noted: Vec<(Micros, Event)>,
    /// By host and stream: the records that the host has exposed to its guest, or jumped over, from
    /// the first one.
    pub streams: Vec<Vec<Vec<Bytes>>>,
}

impl Recorded {
    /// Runs all checkers and returns their violations.
    pub fn check(self) -> Vec<String> {
        let (cluster, n) = (self.cluster, self.n);
        let lying = vec![false; self.clients as usize];
        let liveness_bound = self.liveness_bound;
        let facts = Facts {
            held_up: Micros(0),
            cluster,
            n,
            f: n / 2,
            lying,
            liveness_bound,
            complaint: None,
            coordination: false,
        };
        match self.into_events() {
            Ok(events) => checkers::check(&events, &facts),
            Err(why) => vec![why],
        }
    }

    /// Builds the history that the checkers read.
    ///
    /// # Errors
    ///
    /// Fails if the records have no causal order, for example if two claim to have seen each other.
    fn into_events(mut self) -> Result<Vec<(Micros, Event)>, String> {
        self.noted.sort_by_key(|(at, _)| *at);
        let end = self.noted.last().map(|(at, _)| *at).unwrap_or_default();
        let known = known_at(&self.noted, end);
        let mut replay = Replay::new(&self);
        let mut noted = std::mem::take(&mut self.noted);
        noted.retain(|(_, event)| !matches!(event, Event::Committed { .. }));
        replay.run(&self.streams)?;
        let Replay { mut sent, delivered, events: registers, .. } = replay;
        let delivered = delivered.into_iter().map(|(order, event)| {
            let at = known.range(order..).next().map_or(end, |(_, at)| *at);
            (at, event)
        });
        let mut all: Vec<(Micros, Event)> = delivered.collect();
        for (at, event) in noted {
            let orders = match &event {
                Event::Broadcast { client, payload, .. } => {
                    sent.remove(&(*client, Digest::of(&[payload]))).unwrap_or_default()
                }
                _ => BTreeSet::new(),
            };
            all.push((at, event));
            let orders = orders.into_iter();
            all.extend(orders.map(|(id, digest)| (at, Event::Sent { id, digest })));
        }
        // Of two simultaneous events, the possible cause comes first.
        all.sort_by_key(|(at, event)| (*at, rank(event)));
        all.extend(registers.into_iter().map(|event| (end, event)));
        Ok(all)
    }
}

fn rank(event: &Event) -> u8 {
    match event {
        Event::ClientStarted { .. } | Event::Broadcast { .. } | Event::Sent { .. } => 0,
        Event::Delivered { .. } => 1,
        _ => 2,
    }
}

/// By order number: the latest possible delivery time. This is the first observation of that
/// delivery or of a later one.
fn known_at(noted: &[(Micros, Event)], end: Micros) -> BTreeMap<OrderNumber, Micros> {
    let mut known = BTreeMap::new();
    for (at, event) in noted {
        if let Event::ServerReported { order, .. }
        | Event::Answered { order, .. }
        | Event::ListenerDelivered { order, .. } = event
        {
            known.entry(*order).or_insert(*at);
        }
    }
    let mut earliest = end;
    for at in known.values_mut().rev() {
        earliest = earliest.min(*at);
        *at = earliest;
    }
    known
}

/// Ids and digests of requests.
type Orders = BTreeSet<(OrderId, Digest)>;

/// Reads all hosts' copies of the streams, as their guests would.
struct Replay {
    n: usize,
    cluster: ClusterId,
    readers: Vec<Reader>,
    ledgers: Vec<Ledger>,
    /// Commits that servers reported and the replay has not reached yet.
    claimed: Vec<BTreeMap<Batch, BTreeSet<Digest>>>,
    /// By client and payload digest: the matching requests in any stream.
    sent: BTreeMap<(ClientId, Digest), Orders>,
    delivered: Vec<(OrderNumber, Event)>,
    /// By writer, the highest term of its CHANGEs so far.
    changes: Vec<Option<Term>>,
    events: Vec<Event>,
}

impl Replay {
    fn new(recorded: &Recorded) -> Replay {
        let Recorded { cluster, n, clients, window, .. } = *recorded;
        let mut claimed = vec![BTreeMap::<Batch, BTreeSet<Digest>>::new(); n];
        for (_, event) in &recorded.noted {
            if let Event::Committed { server, batch, chain } = event {
                claimed[server.index()].entry(*batch).or_default().insert(*chain);
            }
        }
        let mut this = Replay {
            n,
            cluster,
            readers: (0..n).map(|_| Reader::new(cluster, n, window, u64::MAX)).collect(),
            ledgers: (0..n).map(|_| Ledger::new(clients)).collect(),
            claimed,
            sent: BTreeMap::new(),
            delivered: Vec::new(),
            changes: vec![None; n],
            events: Vec::new(),
        };
        for server in ServerId::all(n) {
            this.emit_reported_commits(server, Batch(0));
        }
        this
    }

    fn run(&mut self, streams: &[Vec<Vec<Bytes>>]) -> Result<(), String> {
        let longest = |writer: usize| streams.iter().map(|host| host[writer].len()).max();
        let lengths: Vec<u64> = (0..self.n).map(|w| longest(w).unwrap_or(0) as u64).collect();
        let mut read = vec![0; self.n];
        while read != lengths {
            let before = read.clone();
            for writer in ServerId::all(self.n) {
                let w = writer.index();
                while read[w] < lengths[w] && self.take(streams, writer, Seq(read[w] + 1), &read) {
                    read[w] += 1;
                }
            }
            if read == before {
                return Err(format!(
                    "registers: R4: every record after {read:?} lacks part of its causal past; the \
                     stream lengths are {lengths:?}"
                ));
            }
        }
        let held = |host: &Vec<Vec<Bytes>>| host.iter().map(|stream| stream.len() as u64).collect();
        let held: Vec<Vec<u64>> = streams.iter().map(held).collect();
        for (host, upto) in ServerId::all(self.n).zip(&held) {
            self.events.push(Event::Exposed { host, upto: upto.clone() });
        }
        self.events.push(Event::Over { copied: held.into_iter().map(Some).collect() });
        for server in ServerId::all(self.n) {
            self.emit_reported_commits(server, Batch(u64::MAX));
        }
        Ok(())
    }

    /// Replays a record at every host that has it, starting with the writer's host. Returns false
    /// if its causal past has not been read yet.
    fn take(
        &mut self,
        streams: &[Vec<Vec<Bytes>>],
        writer: ServerId,
        seq: Seq,
        read: &[u64],
    ) -> bool {
        let place =
            |host: ServerId, seq: u64| streams[host.index()][writer.index()].get(seq as usize - 1);
        let at = |host| place(host, seq.0).filter(|bytes| !bytes.is_empty());
        let jumped = |host, seq| place(host, seq).is_some_and(|bytes| bytes.is_empty());
        let others = ServerId::all(self.n).filter(|host| *host != writer);
        let hosts: Vec<ServerId> = std::iter::once(writer).chain(others).collect();
        let Some(first) = hosts.iter().find_map(|host| at(*host)) else { return true };
        let (n, cluster) = (self.n, self.cluster);
        let about = |bytes: &Bytes| Arc::new(records::describe(writer, seq, bytes, n, &cluster));
        let record = about(first);
        if record.seen.iter().zip(read).any(|(seen, read)| seen > read) {
            return false;
        }
        if at(writer).is_some() {
            let (host, seen) = (writer, record.seen.clone());
            let says = records::statement(first, self.n, &self.cluster);
            self.events.push(Event::Exposed { host, upto: seen.clone() });
            self.events.push(Event::Admitted { host, seq, seen, says });
        }
        if let BodySummary::Change(term) = record.said {
            let last = &mut self.changes[writer.index()];
            *last = Some(term).max(*last);
        }
        for host in hosts {
            if let Some(bytes) = at(host) {
                let record = if bytes == first { record.clone() } else { about(bytes) };
                self.events.push(Event::Copied { host, record });
                self.note_orders(bytes);
                self.read(host, bytes);
            } else if jumped(host, seq.0) {
                // The gap may begin with records that the host held, and that its own have seen.
                let (to, change) = (seq.0, self.changes[writer.index()]);
                self.events.push(Event::Jumped { host, writer, to, change });
                self.read(host, first);
            }
        }
        true
    }

    fn note_orders(&mut self, bytes: &Bytes) {
        let Ok(record) = Record::decode(bytes, self.n) else { return };
        if let Ok(Body::Propose(propose)) = Body::decode(records::carried(&record), self.n) {
            for order in propose.orders {
                let digest =
                    shared_registers::order::digest(&self.cluster, order.id, order.payload);
                let payload = (order.id.client, Digest::of(&[order.payload]));
                self.sent.entry(payload).or_default().insert((order.id, digest));
            }
        }
    }

    /// A server's reader reads a record, if it has what comes before it.
    fn read(&mut self, server: ServerId, bytes: &Bytes) {
        let Ok(record) = Record::decode(bytes, self.n) else { return };
        let reader = &mut self.readers[server.index()];
        if !reader.can_read(&record.stamp) {
            return;
        }
        reader.read(&record);
        while let Some(batch) = self.readers[server.index()].take_committed() {
            self.deliver(server, &batch);
            let (batch, chain) = (batch.batch, batch.chain);
            self.events.push(Event::Committed { server, batch, chain });
            self.emit_reported_commits(server, batch);
        }
    }

    fn deliver(&mut self, server: ServerId, batch: &CommittedBatch) {
        for order in batch.orders.iter() {
            let (id, digest, payload) = (order.id, order.digest, order.payload.to_vec());
            let ledger = &mut self.ledgers[server.index()];
            if let Some((order, time)) = ledger.deliver(id, batch.time) {
                let event = Event::Delivered { server, order, id, digest, time, payload };
                self.delivered.push((order, event));
            }
        }
    }

    /// Adds the commits that a server reported, up to `upto`, at the current point of the replay.
    fn emit_reported_commits(&mut self, server: ServerId, upto: Batch) {
        let claimed = &mut self.claimed[server.index()];
        while let Some(entry) = claimed.first_entry().filter(|entry| *entry.key() <= upto) {
            let (batch, chains) = entry.remove_entry();
            let claims = chains.into_iter();
            self.events.extend(claims.map(|chain| Event::Committed { server, batch, chain }));
        }
    }
}

#[cfg(test)]
mod tests;
