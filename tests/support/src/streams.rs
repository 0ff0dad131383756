//! Scripted registers: a seed goes in, and stamped streams come out, as guests might write them
//! that are slow, suspect early and sometimes break the rules.

use protocol::application::{Application, KeyValue};
use protocol::replica::{Config, Input, Replica};
use shared_registers::crypto::Digest;
use shared_registers::ids::{Batch, ClientId, Micros, OrderId, Position, Seq, ServerId, Term};
use shared_registers::order::{self, OrderView, Proof};
use shared_registers::record::{Accept, Body, Change, Propose, Reason, Record, Stamp, Vote};

use crate::bodies::encoded;
use crate::guests::{self, roomy};
use crate::hosts::Shape;
use crate::invariants::CheckSchedule;
use crate::keys::CLUSTER;

const CLIENTS: u32 = 3;

/// The configuration of the replicas that write and read the streams.
pub fn config(n: usize) -> Config {
    let shape = Shape { clients: CLIENTS, ..roomy(n / 2) };
    // Three requests or so.
    let checkpoint_weight = 1600;
    Config { window: 3, checkpoint_weight, retain_messages: 5, ..guests::config(&shape).replica }
}

/// Their application.
pub fn application() -> Box<dyn Application> {
    Box::new(KeyValue::default())
}

/// A small generator: splitmix64.
pub struct Random(pub u64);

impl Random {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let z = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// A number below `bound`, or 0.
    pub fn below(&mut self, bound: usize) -> usize {
        (self.next() % bound.max(1) as u64) as usize
    }

    /// True once in `times`.
    fn once_in(&mut self, times: usize) -> bool {
        self.below(times) == 0
    }
}

/// A cluster whose guests mostly follow the rules, each as far as its host has exposed records.
struct Writers {
    n: usize,
    random: Random,
    streams: Vec<Vec<Vec<u8>>>,
    /// What each guest concludes. Its `me` is of no matter: it never acts.
    guests: Vec<Replica>,
    last: [(u64, u64); CLIENTS as usize],
    /// How often guests break rules: once in this many records.
    mischief: usize,
    patience: usize,
    checks: CheckSchedule,
}

/// The streams of `2f + 1` guests, with about `records` records in all.
pub fn random_streams(f: usize, seed: u64, records: usize) -> Vec<Vec<Vec<u8>>> {
    let n = 2 * f + 1;
    let mut random = Random(seed);
    let (mischief, patience) = (4 + random.below(30), 4 + random.below(60));
    let guests = (0..n).map(|_| Replica::new(config(n), application())).collect();
    let (streams, last) = (vec![Vec::new(); n], [(1, 0); CLIENTS as usize]);
    let checks = CheckSchedule::default();
    Writers { n, random, streams, guests, last, mischief, patience, checks }.run(records)
}

impl Writers {
    fn append(&mut self, i: usize, body: &Body<'_>) {
        let bytes = encoded(body);
        let reader = self.guests[i].reader();
        let seen = ServerId::all(self.n).map(|writer| reader.read_count(writer).0).collect();
        let (writer, seq) = (ServerId(i as u16), Seq(self.streams[i].len() as u64 + 1));
        let time = Micros(self.random.below(1000) as u64);
        let stamp = Stamp { writer, seq, time, elapsed: 0, incarnation: 0, seen };
        let mut record = Vec::new();
        Record::encode(&stamp, &bytes, &mut record);
        self.streams[i].push(record);
        self.expose(i, i);
    }

    /// Host `i` exposes the next record of stream `of` to its guest, if it may (R4).
    fn expose(&mut self, i: usize, of: usize) -> bool {
        let read = self.guests[i].reader().read_count(ServerId(of as u16)).0 as usize;
        let Some(record) = self.streams[of].get(read) else { return false };
        let record = Record::decode(record, self.n).unwrap();
        if !self.guests[i].can_read(&record.stamp) {
            return false;
        }
        self.guests[i].step(Micros(0), Input::Record(record), &mut Vec::new());
        if self.checks.is_due() {
            self.guests[i].check_invariants();
        }
        true
    }

    fn run(mut self, records: usize) -> Vec<Vec<Vec<u8>>> {
        // Some servers are slow to be shown anything, for some time.
        let mut slow = self.random.below(self.n);
        for step in 0..records * 3 {
            let i = self.random.below(self.n);
            if step % 50 == 0 {
                slow = self.random.below(2 * self.n);
            }
            let shown = if i == slow { 1 } else { 6 };
            for _ in 0..self.random.below(shown) {
                let of = self.random.below(self.n);
                self.expose(i, of);
            }
            self.act(i);
        }
        self.streams
    }

    fn act(&mut self, i: usize) {
        let me = ServerId(i as u16);
        let reader = self.guests[i].reader();
        let (segment, entered) = (reader.segment(me), reader.entered());
        if segment < entered && !self.random.once_in(4) {
            return self.change(i, Term(entered.0 - 1));
        }
        if self.random.once_in(self.patience * self.n) {
            return self.change(i, segment); // It suspects, perhaps early.
        }
        if segment.sequencer(self.n) == me {
            self.propose(i, segment);
        } else {
            self.vote(i, segment);
        }
        if self.random.once_in(3) {
            self.claim(i, segment);
        }
    }

    // R1
    fn change(&mut self, i: usize, term: Term) {
        let reader = self.guests[i].reader();
        let done = |t: Term| ServerId::all(self.n).filter(move |w| reader.segment(*w) >= t);
        let admitted = term.0 == 0 || done(term).count() > self.n / 2;
        if term >= reader.segment(ServerId(i as u16)) && admitted {
            self.append(i, &Body::Change(Change { term, reason: Reason::Dead }));
        }
    }

    fn propose(&mut self, i: usize, term: Term) {
        let wrong = self.random.once_in(self.mischief);
        let reader = self.guests[i].reader();
        let (evidence, next) = match reader.term(term) {
            Some(state) if state.is_dead() && !wrong => return,
            Some(state) => {
                let from = state.committed().unwrap_or(state.base().batch);
                if state.last().0 >= from.0 + config(self.n).window && !wrong {
                    return;
                }
                (Vec::new(), state.last().next())
            }
            None => match reader.evidence_for(term) {
                Some(evidence) => {
                    let base = reader.base_of(term, &evidence).expect("it is evidence");
                    (evidence, base.batch.next())
                }
                // An opening before its time is dead.
                None if !wrong => return,
                None => (vec![Position { writer: ServerId(0), seq: Seq(1) }], Batch(1)),
            },
        };
        let empty = !evidence.is_empty() && self.random.once_in(2);
        let batch = match () {
            () if empty => Batch(0),
            () if wrong && self.random.once_in(3) => Batch(next.0 + 1),
            () => next,
        };
        let ids: Vec<_> = (0..usize::from(!empty) * (1 + self.random.below(2)))
            .map(|_| self.order_id())
            .collect();
        let payload = KeyValue::put(&[self.random.below(5) as u8], &[self.random.below(99) as u8]);
        let orders = ids.into_iter().map(|id| OrderView {
            id,
            digest: order::digest(&CLUSTER, id, &payload),
            proof: Proof::Mac(&[0; 32]),
            payload: &payload,
        });
        let orders = orders.collect();
        self.append(i, &Body::Propose(Propose { term, batch, evidence, orders }));
    }

    fn order_id(&mut self) -> OrderId {
        let client = self.random.below(CLIENTS as usize);
        // Batches get lost, so a session goes on but seldom; some requests are skipped.
        let (session, count) = &mut self.last[client];
        (*session, *count) = match self.random.below(4) {
            0 => (*session, *count + 1),
            _ => (*session + 1, 1),
        };
        OrderId { client: ClientId(client as u32), session: *session, count: *count }
    }

    fn vote(&mut self, i: usize, term: Term) {
        let me = ServerId(i as u16);
        let wrong = self.random.once_in(self.mischief);
        let reader = self.guests[i].reader();
        let Some(state) = reader.term(term) else { return };
        let (base, last) = (state.base().batch.0, state.last().0);
        let voted = reader.vote(me, term);
        // Often vote for an earlier batch, because snapshots must handle late and low votes.
        let mut upto = match voted {
            Some(voted) if !wrong => {
                voted.0 + self.random.below((last - voted.0) as usize + 1) as u64
            }
            _ => base + self.random.below((last - base) as usize + 1) as u64,
        };
        if self.random.once_in(2) {
            upto = upto.max(last);
        }
        if voted >= Some(Batch(upto)) && !wrong {
            return;
        }
        let chain = state.chain_at(Batch(upto)).unwrap_or_default();
        let chain = if wrong && self.random.once_in(3) { Digest([1; 32]) } else { chain };
        let vote = Some(Vote { upto: Batch(upto), chain });
        self.append(i, &Body::Accept(Accept { term, vote, checkpoint: None }));
    }

    fn claim(&mut self, i: usize, term: Term) {
        let Some(snapshot) = self.guests[i].claimable_snapshot() else { return };
        let claim = snapshot.checkpoint().clone();
        let again = self.streams[i].iter().any(|record| {
            let record = Record::decode(record, self.n).unwrap();
            let Ok(Body::Accept(accept)) = Body::decode(record.body, self.n) else { return false };
            accept.checkpoint.as_ref() == Some(&claim)
        });
        if !again {
            self.append(i, &Body::Accept(Accept { term, vote: None, checkpoint: Some(claim) }));
        }
    }
}
