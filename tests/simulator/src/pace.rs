//! Measures throughput under steady load, and the reasons for sequencer changes (P7).
//!
//! A client sends its next request as soon as one is answered. The [`plan`](crate::plan) has only
//! the faults that the caller adds. The history's checkers do not run, and all times are virtual.
//! [`Load::check_slow_terms`] bounds how long a slow sequencer stays, and [`scenes`] has the tricks
//! that need exact steps.

pub mod scenes;

use std::collections::BTreeMap;

use protocol::limits::PACE_SPAN;
use rand::SeedableRng;
use rand_chacha::ChaCha8Rng;
use shared_registers::ids::{Micros, Term};
use shared_registers::limits::MAX_ORDERS_PER_BATCH;
use shared_registers::record::{Body, Reason, Record};

use crate::engine::Sim;
use crate::guest::strategies::{Attack, Decoy, Strategy, When};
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

/// How long a sequencer may stay that delays every request by far too much. P7 needs waits over
/// [`PACE_SPAN`], and the clients need a moment until they report often enough.
pub const LONGEST_SLOW_TERM: Micros = Micros(2 * PACE_SPAN.0);

/// Lets all hosts of a plan send proposals ahead of their sync (Y1), from the start.
pub fn send_ahead(plan: &mut Plan) {
    let hosts = &mut plan.hosts;
    (hosts.durable, hosts.marks_from) = (true, Some(Micros(0)));
    (hosts.always_first, hosts.sending_ahead) = (u32::MAX, u32::MAX);
}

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

    /// A cluster whose hosts send proposals ahead (Y1). Its first `f` sequencers write decoys for
    /// each proposal, and then hold it for `delay`.
    pub fn with_decoys(seed: u64, f: usize, decoy: Decoy, delay: Micros) -> Load {
        let attacks = [Attack::Decoy(decoy), Attack::Delay(delay)];
        let strategies = attacks.map(|attack| Strategy { attack, when: When::Always });
        Load::new(seed, f, (4, 1), |plan| {
            plan.guests[..f].fill(Some(strategies.to_vec()));
            send_ahead(plan);
        })
    }

    /// Runs through the terms of the first `f` sequencers, which must be slow ones.
    ///
    /// # Errors
    ///
    /// If one stays for longer than [`LONGEST_SLOW_TERM`], or is not replaced for being slow.
    pub fn check_slow_terms(&mut self) -> Result<(), String> {
        let (f, step) = (self.sim.plan.f, Micros::from_ms(250));
        for term in (0..f as u64).map(Term) {
            let deadline = self.sim.now().plus(LONGEST_SLOW_TERM);
            while self.left().get(&term).is_none_or(|reasons| reasons.len() <= f) {
                if self.sim.now() >= deadline {
                    let measured = self.measured();
                    return Err(format!("slow term {term} goes on; rounds, waits: {measured:?}"));
                }
                self.run(step);
            }
            let reasons = &self.left()[&term];
            if !reasons.contains(&Reason::Slow) {
                return Err(format!("slow term {term} has ended for other reasons: {reasons:?}"));
            }
        }
        Ok(())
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
