//! Measures throughput under steady load, and the reasons for sequencer changes (P7).
//!
//! A client sends its next request as soon as one is answered. The [`plan`](crate::plan) has only
//! the faults that the caller adds. No checker runs, and all times are virtual.

use std::collections::BTreeMap;

use rand::SeedableRng;
use rand_chacha::ChaCha8Rng;
use shared_registers::ids::{Micros, Term};
use shared_registers::limits::MAX_ORDERS_PER_BATCH;
use shared_registers::record::{Body, Reason, Record};

use crate::engine::Sim;
use crate::guest::strategies::Strategy;
use crate::history::History;
use crate::plan::{ClientPlan, Overrides, Plan, RingPlan};

/// Rings large enough that tens of seconds of load do not outrun the guests.
const RINGS: RingPlan = RingPlan {
    ring_bytes: 1 << 22,
    max_payload_bytes: 512,
    orders_per_batch: MAX_ORDERS_PER_BATCH,
    filling: 8,
    orders: u64::MAX,
    every: Micros(100),
};

/// A cluster under load.
pub struct Load {
    sim: Sim,
}

impl Load {
    /// Builds a cluster that tolerates `f` faults, with `clients` clients that each keep
    /// `in_flight` requests outstanding. `change` adjusts the timing, faults and guests of the
    /// plan.
    pub fn new(
        seed: u64,
        f: usize,
        (clients, in_flight): (usize, usize),
        change: impl FnOnce(&mut Plan),
    ) -> Load {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let overrides =
            Overrides { f: Some(f), calm: true, large_rings: true, ..Overrides::default() };
        let mut plan = Plan::draw(&mut rng, &overrides);
        plan.rings = RINGS;
        plan.duration = Micros(u64::MAX);
        let client = ClientPlan {
            lying: false,
            listens: false,
            in_flight,
            every: RINGS.every,
            crash_every: None,
            stays_down: false,
            clock_back: false,
            relapses: false,
            trick: None,
        };
        plan.clients = vec![client; clients];
        let timing = &mut plan.timing;
        // The defaults of `cluster.toml`.
        (timing.change, timing.change_cap) = (Micros::from_ms(600), Micros::from_ms(20_000));
        (timing.host_down, timing.exchange) = (Micros::from_ms(50), Micros::from_ms(25));
        (timing.resend, timing.window) = (Micros::from_ms(300), 4);
        timing.note_every = protocol::limits::note_every(clients);
        change(&mut plan);
        Load { sim: Sim::new(plan, rng, History::new(false)) }
    }

    /// Like [`Self::new`], but the first guests are Byzantine and use these strategies.
    pub fn broken_in(seed: u64, f: usize, clients: (usize, usize), guests: &[&[Strategy]]) -> Load {
        Load::new(seed, f, clients, |plan| {
            for (guest, strategies) in plan.guests.iter_mut().zip(guests) {
                *guest = Some(strategies.to_vec());
            }
        })
    }

    /// Runs for `time`. Returns the number of requests delivered in that time.
    pub fn run(&mut self, time: Micros) -> u64 {
        let (before, end) = (self.delivered(), self.sim.now().plus(time));
        while self.sim.now() < end {
            self.sim.step();
        }
        self.delivered() - before
    }

    fn delivered(&self) -> u64 {
        self.sim.servers.iter().map(|server| server.delivered.0).max().unwrap_or(0)
    }

    /// By term: the reasons why correct servers left it.
    pub fn left(&self) -> BTreeMap<Term, Vec<Reason>> {
        let mut left: BTreeMap<Term, Vec<Reason>> = BTreeMap::new();
        let n = self.sim.plan.n;
        let correct = |writer: &usize| self.sim.plan.guests[*writer].is_none();
        for bytes in (0..n).filter(correct).flat_map(|writer| &self.sim.trusted.streams[writer]) {
            let record = Record::decode(bytes, n).expect("hosts keep records only");
            if let Ok(Body::Change(change)) = Body::decode(record.body, n) {
                left.entry(change.term).or_default().push(change.reason);
            }
        }
        left
    }

    /// What correct servers have measured: a round of votes, and the mean wait, in microseconds.
    pub fn measured(&self) -> Vec<(u64, u64)> {
        let guests = self.sim.servers.iter().filter_map(|server| server.guest.as_ref());
        guests.filter_map(|guest| guest.pace()).collect()
    }
}
