//! A cluster with snapshot stores. It moves in steps of 200 ms, and its networks have no delay.

use protocol::leftovers::Leftovers;
use protocol::reader::Reader;
use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use shared_registers::ids::Micros;
use shared_registers::record::{Body, Checkpoint, Record};
use testing::guests::{self, Guests};
use testing::hosts::id;
use testing::keys::order;

use super::attacker::FALSE_DIGEST;
use crate::Report;
use crate::application::Tally;

const STEP: Micros = Micros::from_ms(200);

/// A violation that ends the run.
pub(super) type Checked = Result<(), String>;

pub(super) const fn seconds(count: u64) -> Micros {
    Micros::from_ms(1000 * count)
}

/// When a guest's disk writes the snapshots that wait.
#[derive(Clone, Copy, Default)]
struct Store {
    next: Micros,
    every: Micros,
}

pub(super) struct World {
    pub(super) guests: Guests,
    pub(super) rng: ChaCha8Rng,
    stores: Vec<Store>,
    /// A client sends a request once in so many steps.
    load: Option<u64>,
    requests: u64,
    report: Report,
}

impl World {
    pub(super) fn new(f: usize, rng: ChaCha8Rng) -> World {
        let mut shape = guests::roomy(f);
        shape.limits.ring_bytes = 1 << 17;
        shape.limits.write_ring_bytes = 1 << 17;
        shape.exchange = STEP;
        let mut config = guests::config(&shape);
        config.stores = true;
        config.replica.change = seconds(1);
        config.replica.window = 4;
        config.replica.orders_per_batch = 100;
        config.replica.retain_messages = 10;
        World {
            guests: Guests::running(shape, config, || Box::new(Tally::default())),
            rng,
            stores: vec![Store::default(); shape.n],
            load: None,
            requests: 0,
            report: Report::default(),
        }
    }

    pub(super) fn count(&mut self, what: &'static str) {
        *self.report.faults.entry(what.into()).or_default() += 1;
    }

    pub(super) fn fail(&mut self, why: &str) {
        let at = self.guests.now().0 / 1_000_000;
        self.report.failures.push(format!("leftovers: at {at} s, {why}"));
    }

    pub(super) fn into_report(self) -> Report {
        let status = self.guests.live().map(|server| self.guests.report(server)).next();
        let status = status.unwrap_or_default();
        Report {
            hash: u64::from_le_bytes(status.chain.0.as_chunks().0[0]) ^ self.report.steps,
            time: self.guests.now(),
            delivered: status.delivered.0,
            sequencer_changes: status.term.0,
            ..self.report
        }
    }

    /// The reader of the most advanced replica.
    pub(super) fn reader(&self) -> &Reader {
        let replicas = self.guests.live().filter_map(|server| self.guests.guest(server).replica());
        let readers = replicas.map(|replica| replica.reader());
        readers.max_by_key(|it| (it.entered(), it.committed())).expect("some guest has the state")
    }

    /// The claims in a server's stream that a count could take: their records have seen the cut.
    pub(super) fn claims_of(&self, server: usize) -> Vec<Checkpoint> {
        let n = self.guests.n();
        let claim_in = |(_, bytes): (u64, Vec<u8>)| {
            let record = Record::decode(&bytes, n).ok()?;
            let Ok(Body::Accept(accept)) = Body::decode(record.body, n) else { return None };
            let claim = accept.checkpoint?;
            claim.cut.iter().zip(&record.stamp.seen).all(|(cut, seen)| cut <= seen).then_some(claim)
        };
        self.guests.hosts.records(server, server).filter_map(claim_in).collect()
    }

    pub(super) fn draw_backup(&mut self) -> usize {
        let n = self.guests.n();
        (self.reader().entered().sequencer(n).index() + self.rng.random_range(1..n)) % n
    }

    pub(super) fn draw_load_and_stores(&mut self) {
        self.load = [None, None, Some(60), Some(2)][self.rng.random_range(0..4)];
        self.count(if self.is_idle() { "idle cluster attacked" } else { "busy cluster attacked" });
        if self.rng.random_bool(0.4) {
            for store in &mut self.stores {
                store.every = seconds(self.rng.random_range(0..25));
            }
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.load.is_none()
    }

    pub(super) fn stall_store(&mut self, server: usize, time: Micros) {
        self.stores[server].next = self.guests.now().plus(time);
    }

    /// Whether nothing of this server's earlier guests counts any more, by the guests' reports.
    pub(super) fn is_clean(&self, server: usize) -> bool {
        let reports = Vec::from_iter((0..self.guests.n()).map(|it| self.guests.report(it)));
        Leftovers::of(id(server), &Vec::from_iter(reports.iter().map(Some))) == Leftovers::Gone
    }

    /// Sends a request of a new session to all guests.
    pub(super) fn request(&mut self, bytes: usize) {
        self.requests += 1;
        self.guests.send_all(&order(self.guests.n(), 0, self.requests, 1, &vec![7; bytes]));
    }

    /// Orders requests until every host has reclaimed records, so that a guest needs a snapshot.
    pub(super) fn wrap_rings(&mut self) -> Checked {
        while (0..self.guests.n()).any(|host| self.guests.hosts.first(host)[0] == 0) {
            self.request(4000);
            self.step()?;
        }
        self.run_for(seconds(1))
    }

    /// Every host and guest counts the claims anew.
    pub(super) fn restart_all(&mut self) -> Checked {
        self.count("all servers restarted");
        let servers = 0..self.guests.n();
        let before = servers.clone().map(|server| self.guests.status(server).1).max();
        servers.clone().for_each(|server| self.guests.kill_host(server));
        servers.clone().for_each(|server| self.guests.hosts.restart(server));
        self.guests.hosts.connect_all();
        servers.clone().for_each(|server| self.guests.restart_guest(server));
        self.within(seconds(60), "all servers are active after a restart", |it| {
            servers.clone().all(|server| it.guests.guest(server).is_active())
        })?;
        self.request(4);
        self.within(seconds(60), "all servers deliver the same after a restart", |it| {
            let first = it.guests.report(0);
            let agrees = |server| it.guests.report(server).chain == first.chain;
            Some(first.delivered) > before && servers.clone().all(agrees)
        })
    }

    pub(super) fn step(&mut self) -> Checked {
        self.report.steps += 1;
        self.guests.hosts.pass(STEP);
        if self.load.is_some_and(|every| self.report.steps.is_multiple_of(every)) {
            self.request(4);
        }
        let now = self.guests.now();
        for (server, store) in self.stores.iter_mut().enumerate() {
            if now >= store.next {
                store.next = now.plus(store.every);
                while self.guests.store(server) {}
            }
        }
        self.guests.settle();
        self.guests.received.clear();
        self.guests.live().try_for_each(|server| self.check_guest(server))
    }

    fn check_guest(&self, server: usize) -> Checked {
        let Some(replica) = self.guests.guest(server).replica() else { return Ok(()) };
        if replica.stable().is_some_and(|stable| stable.digest == FALSE_DIGEST) {
            return Err(format!("a false checkpoint is stable at server {server}"));
        }
        if replica.snapshots_differ() {
            return Err(format!("the correct guest {server} reports that the snapshots differ"));
        }
        match replica.state_fault() {
            Some(fault) => Err(format!("the correct guest {server} exits, saying: {fault}")),
            None => Ok(()),
        }
    }

    pub(super) fn run_for(&mut self, time: Micros) -> Checked {
        (0..time.0 / STEP.0).try_for_each(|_| self.step())
    }

    /// Runs until `done`, which is asked every second.
    pub(super) fn within(
        &mut self,
        time: Micros,
        what: &str,
        done: impl Fn(&World) -> bool,
    ) -> Checked {
        let limit = time.0 / seconds(1).0;
        for _ in 0..limit {
            if done(self) {
                return Ok(());
            }
            self.run_for(seconds(1))?;
        }
        Err(format!("not within {limit} s: {what}"))
    }
}
