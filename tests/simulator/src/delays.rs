//! A cluster whose disks and links have lasting delays of up to 3 s (P9). A seed goes in, and a
//! [`Report`] comes out.
//!
//! The timing is that of a coordination cluster, and hosts sync first. Requests must be delivered
//! and the terms must settle, even if `f` guests are silent. Before and after the delays, a
//! sequencer that stops working must be replaced as quickly as ever.

mod machines;

use host_agent::Input;
use protocol::application::Log;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use shared_registers::ids::Micros;
use testing::guests::{self, Guests};
use testing::hosts::Hosts;
use testing::keys::{order, signed};

use crate::stepped::journal::Journal;
use crate::{Options, Report};
use machines::{Delays, Machines};

const STEP_MS: u64 = 25;
const CHANGE_MS: u64 = 600;
const RESEND_MS: u64 = 1_000;
const LONGEST_DELAY_MS: u64 = 3_000;
/// A lease of 32 lags is renewed after a third of its time, so it outlasts this.
const LAGS_PER_FAILOVER: u64 = 16;
const MINUTE_MS: u64 = 60_000;

type Checked = Result<(), String>;

struct World {
    guests: Guests,
    machines: Machines,
    rng: ChaCha8Rng,
    journal: Journal,
    /// How many requests the client has made. It waits for each.
    requests: u64,
}

impl World {
    fn new(seed: u64) -> World {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let mut shape = guests::roomy([0, 1, 1, 1, 2, 2][rng.random_range(0..6)]);
        shape.limits.ring_bytes = 1 << 20;
        shape.limits.write_ring_bytes = 1 << 17;
        shape.exchange = Micros::from_ms(STEP_MS);
        shape.durable = true;
        let mut config = guests::config(&shape);
        config.replica.change = Micros::from_ms(CHANGE_MS);
        config.replica.change_cap = config.replica.change;
        config.replica.window = 4;
        config.replica.orders_per_batch = 24;
        let mut guests = Guests::down(Hosts::connected(shape), config, || Box::new(Log));
        for server in 0..shape.n {
            guests.hosts.host(server).always_sync_first();
            guests.hosts.step(server, Input::Greet);
            guests.restart_guest(server);
        }
        guests.settle();
        let journal = Journal::new("delays", seed);
        World { guests, machines: Machines::new(shape.n), rng, journal, requests: 0 }
    }

    fn pass(&mut self, ms: u64) {
        for _ in 0..ms / STEP_MS {
            let now = &mut self.guests.hosts.now;
            for clock in [&mut now.wall, &mut now.mono, &mut now.raw] {
                *clock = clock.plus(Micros::from_ms(STEP_MS));
            }
            for server in 0..self.guests.n() {
                self.machines.turn(&mut self.guests.hosts, server);
                self.guests.turn(server);
            }
        }
    }

    fn term(&self) -> u64 {
        self.guests.live().map(|server| self.guests.status(server).0.0).max().unwrap_or(0)
    }

    fn is_answered(&self) -> bool {
        let replicas = self.guests.live().filter_map(|it| self.guests.guest(it).replica());
        replicas.filter(|it| it.last_delivered().0 == self.requests).count() > self.guests.n() / 2
    }

    /// Makes a request, which `f + 1` servers must deliver in time.
    fn request(&mut self, within_ms: u64, when: &str) -> Checked {
        self.requests += 1;
        let mut request = order(self.guests.n(), 0, 1, self.requests, b"");
        if self.guests.live().any(|it| self.guests.counter(it, "clients_on_probation") > 0) {
            request = signed(self.guests.n(), 0, 1, self.requests, b"");
        }
        for ms in (0..within_ms).step_by(STEP_MS as usize) {
            if ms > 0 && ms.is_multiple_of(10 * RESEND_MS) {
                request = signed(self.guests.n(), 0, 1, self.requests, b"");
            }
            if ms.is_multiple_of(RESEND_MS) {
                self.guests.send_all(&request);
            }
            self.pass(STEP_MS);
            if self.is_answered() {
                return Ok(());
            }
        }
        Err(format!("a request takes over {within_ms} ms {when}; {:?}", self.machines.delays))
    }

    /// Makes requests for a while, with pauses between them.
    fn work(&mut self, for_ms: u64, within_ms: u64, when: &str) -> Checked {
        let end = self.guests.now().plus(Micros::from_ms(for_ms));
        while self.guests.now() < end {
            self.request(within_ms, when)?;
            let pause = self.rng.random_range(0..3_000);
            self.pass(pause);
        }
        Ok(())
    }

    fn draw_delays(&mut self) -> Delays {
        let mut draw = || Micros::from_ms(self.rng.random_range(100..=LONGEST_DELAY_MS));
        let both = Delays { disk: draw(), link: draw() };
        let (what, delays) = match self.rng.random_range(0..3) {
            0 => ("slow disks", Delays { link: Micros(0), ..both }),
            1 => ("slow links", Delays { disk: Micros(0), ..both }),
            _ => ("slow disks and links", both),
        };
        self.journal.count(self.guests.now(), what);
        delays
    }

    /// The sequencer ignores the client. Its host goes on, so only a time-out can end its term.
    fn replace_sequencer(&mut self, extra_ms: u64, when: &str) -> Checked {
        if self.guests.n() > 1 {
            self.guests.ignored = Some((self.term() as usize % self.guests.n(), 1));
        }
        self.request(2 * CHANGE_MS + extra_ms, when)?;
        self.guests.ignored = None;
        Ok(())
    }

    /// With five servers, the others do not need the slow one. With three, they need it to replace
    /// a sequencer, within the bound that the manual gives for leases.
    fn slow_one_backup(&mut self) -> Checked {
        let n = self.guests.n();
        if n > 1 {
            self.machines.delays[n - 1] = self.draw_delays();
        }
        self.work(MINUTE_MS / 2, CHANGE_MS, "with a quick majority")?;
        let Delays { disk, link } = self.machines.delays[n - 1];
        let lag_ms = if n == 3 { 2 * disk.plus(link).0 / 1_000 } else { 0 };
        self.replace_sequencer(
            LAGS_PER_FAILOVER * lag_ms,
            "with a quick majority and a faulty sequencer",
        )
    }

    /// Returns the servers whose guests are silent.
    fn begin_delays(&mut self) -> Vec<usize> {
        let n = self.guests.n();
        let delays = self.draw_delays();
        let share = if self.rng.random_bool(0.5) { 1.0 } else { 0.4 };
        for machine in &mut self.machines.delays {
            if self.rng.random_bool(share) {
                *machine = delays;
            }
        }
        let first = self.rng.random_range(0..n);
        let silent = Vec::from_iter((0..self.rng.random_range(0..=n / 2)).map(|i| (first + i) % n));
        for server in &silent {
            self.journal.count(self.guests.now(), "a silent guest");
            self.guests.kill_guest(*server);
        }
        silent
    }

    fn settle(&mut self) -> Checked {
        self.work(4 * MINUTE_MS, 3 * MINUTE_MS, "after the delays have begun")?;
        let first = self.term();
        self.work(4 * MINUTE_MS, 2 * MINUTE_MS, "under lasting delays")?;
        let terms = self.term() - first;
        // U1 may still bring a server back, and the next sequencers may be slow or silent.
        if terms > self.guests.n() as u64 {
            return Err(format!("{terms} terms end in four minutes; {:?}", self.machines.delays));
        }
        Ok(())
    }

    fn run(&mut self) -> Checked {
        self.slow_one_backup()?;
        let silent = self.begin_delays();
        self.settle()?;
        self.machines.delays.fill(Delays::default());
        self.work(MINUTE_MS, MINUTE_MS, "after the delays")?;
        if silent.is_empty() {
            self.replace_sequencer(0, "after the delays, with a faulty sequencer")?;
        }
        self.pass(RESEND_MS);
        self.guests.one_order();
        Ok(())
    }
}

/// Runs one seed.
pub fn run(seed: u64, _: &Options) -> Report {
    crate::guarded(seed, || {
        let mut world = World::new(seed);
        if let Err(why) = world.run() {
            world.journal.fail(world.guests.now(), &why);
        }
        let end = world.guests.live().next().map(|server| world.guests.report(server));
        world.journal.finish(world.guests.now(), end)
    })
}
