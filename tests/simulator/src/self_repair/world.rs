//! A cluster with guards, in which a mishap can pause or take over any guest.

use std::cell::Cell;

use guard::notice::Cause;
use protocol::application::{Application, Bytes, Delivered, Malformed};
use protocol::beat::Beat;
use protocol::reader::Reader;
use protocol::replica::Replica;
use rand::RngExt;
use rand_chacha::ChaCha8Rng;
use shared_registers::ids::{Micros, Term};
use testing::guests::{self, Guests};
use testing::hosts::id;
use testing::keys::order;

use crate::application::Tally;
use crate::guard::{Guard, votes};

pub(super) const STEP: Micros = Micros::from_ms(100);
const STEPS_PER_SECOND: u64 = 10;
/// One server's part of the guards' period, in seconds.
pub(super) const TURN: u64 = 30;

/// The first violation ends a run.
pub(super) type Checked = Result<(), String>;

thread_local! {
    /// Makes the application that runs next execute a request wrongly.
    static GOES_WRONG: Cell<bool> = const { Cell::new(false) };
    /// What the application that runs next adds to its snapshots, although it is no part of the
    /// state. It stands for the order of a hash table.
    static HASH_ORDER: Cell<Option<u8>> = const { Cell::new(None) };
}

#[derive(Default)]
struct Unreliable(Tally);

impl Application for Unreliable {
    fn order_is_public(&self) -> bool {
        true
    }

    fn execute(&mut self, message: &Delivered<'_>) -> Vec<u8> {
        let payload = if GOES_WRONG.take() { b"wrong" } else { message.payload };
        self.0.execute(&Delivered { payload, ..*message });
        Vec::new()
    }

    fn snapshot(&mut self) -> Vec<Bytes> {
        let mut chunks = self.0.snapshot();
        chunks.extend(HASH_ORDER.get().map(|order| Bytes::from(vec![order])));
        chunks
    }

    fn restore(&mut self, chunks: &[Bytes]) -> Result<(), Malformed> {
        self.0.restore(&chunks[..chunks.len().min(1)])
    }
}

/// What is wrong with a server. A replacement ends it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Trouble {
    /// Its guest gets no turn.
    Paused,
    /// Its host takes no frames.
    HostStalls,
    /// Its guest will execute the next request wrongly.
    GoesWrong,
    /// The attacker writes for its guest: beats with a false digest, and what the mishap adds.
    Compromised,
    /// The attacker writes no record, but keeps raising the wait word.
    Silent,
    /// Neither its guest nor its guard runs.
    Dead,
}

pub(super) struct World {
    pub(super) guests: Guests,
    pub(super) rng: ChaCha8Rng,
    pub(super) guards: Vec<Guard>,
    pub(super) troubles: Vec<Option<Trouble>>,
    /// The only replacement out of turn that may occur.
    pub(super) expected: Option<(usize, Cause)>,
    /// The servers whose guests were replaced, since the list was cleared.
    pub(super) replaced: Vec<usize>,
    /// A client sends a request once in so many steps.
    pub(super) load: Option<u64>,
    pub(super) steps: u64,
    /// Each server's application writes its snapshots in an order of its own.
    pub(super) has_hash_order: bool,
    /// J9: guests may report that the snapshots differ. Otherwise no liar may bring them to it.
    pub(super) may_report: bool,
}

impl World {
    pub(super) fn new(f: usize, rng: ChaCha8Rng) -> World {
        let mut shape = guests::roomy(f);
        (shape.limits.ring_bytes, shape.limits.write_ring_bytes) = (1 << 17, 1 << 17);
        shape.exchange = STEP;
        let (mut config, change) = (guests::config(&shape), Micros::from_ms(600));
        (config.replica.change, config.replica.change_cap) = (change, change);
        (config.replica.window, config.replica.orders_per_batch) = (4, 100);
        HASH_ORDER.set(None);
        let guests = Guests::running(shape, config, || Box::new(Unreliable::default()));
        let (guards, expected, replaced, load, steps) = Default::default();
        World {
            guests,
            rng,
            guards,
            troubles: vec![None; shape.n],
            expected,
            replaced,
            load,
            steps,
            has_hash_order: false,
            may_report: false,
        }
    }

    /// Starts the guards. Their guests start at different times, so that the beats are out of step.
    pub(super) fn begin(&mut self) -> Checked {
        self.start_guards(None);
        for server in 0..self.guests.n() {
            self.start_guest(server);
            self.request();
            (0..self.rng.random_range(1..20)).try_for_each(|_| self.step())?;
        }
        Ok(())
    }

    /// The mishap is over, and a compromised guest is clean again.
    pub(super) fn finish(&mut self) -> Checked {
        (self.expected, self.load) = (None, None);
        self.guests.hosts.connect_all();
        for server in 0..self.guests.n() {
            if matches!(self.troubles[server].take(), Some(Trouble::Compromised | Trouble::Dead)) {
                self.start_guest(server);
            }
        }
        self.await_votes()?;
        self.draw_load();
        self.await_turns()?;
        self.load = Some(1);
        let delivered = self.replica().last_delivered();
        self.within(5, "a request is delivered", |it| it.replica().last_delivered() > delivered)?;
        self.await_votes()
    }

    pub(super) fn draw_load(&mut self) {
        self.load = self.rng.random_bool(0.6).then(|| self.rng.random_range(10..120));
    }

    /// The most advanced replica.
    pub(super) fn replica(&self) -> &Replica {
        let all = self.guests.live().filter_map(|server| self.guests.guest(server).replica());
        let best = all.max_by_key(|it| (it.reader().entered(), it.reader().committed()));
        best.expect("some guest has the state")
    }

    pub(super) fn reader(&self) -> &Reader {
        self.replica().reader()
    }

    pub(super) fn term(&self) -> Term {
        self.reader().entered()
    }

    pub(super) fn sequencer(&self) -> usize {
        self.term().sequencer(self.guests.n()).index()
    }

    pub(super) fn draw_backup(&mut self) -> usize {
        (self.sequencer() + self.rng.random_range(1..self.guests.n())) % self.guests.n()
    }

    /// Sends a request of a new session to all guests.
    pub(super) fn request(&mut self) {
        self.guests.send_all(&order(self.guests.n(), 0, self.steps + 1, 1, b"work"));
    }

    pub(super) fn compromise(&mut self, server: usize) {
        self.guests.kill_guest(server);
        self.troubles[server] = Some(Trouble::Compromised);
    }

    pub(super) fn start_guards(&mut self, period: Option<Micros>) {
        let (hosts, now) = (&self.guests.hosts, self.guests.now());
        let guard = |server| {
            let mut guard = Guard::new(hosts.shape.geometry(server), period, now);
            guard.on_start(now, hosts.files(server));
            guard
        };
        self.guards = (0..self.guests.n()).map(guard).collect();
    }

    pub(super) fn start_guest(&mut self, server: usize) {
        self.troubles[server] = None;
        self.guards[server].on_start(self.guests.now(), self.guests.hosts.files(server));
        self.set_hash_order(server);
        self.guests.restart_guest(server);
    }

    fn set_hash_order(&self, server: usize) {
        HASH_ORDER.set(self.has_hash_order.then_some(server as u8));
    }

    /// How many guests report that the snapshots differ.
    pub(super) fn reports(&self) -> usize {
        let replicas = self.guests.live().filter_map(|server| self.guests.guest(server).replica());
        replicas.filter(|replica| replica.snapshots_differ()).count()
    }

    /// The guards look first, so they also notice a suspend of their machine before their guests.
    pub(super) fn step(&mut self) -> Checked {
        self.steps += 1;
        self.guests.hosts.pass(STEP);
        (0..self.guests.n()).try_for_each(|server| self.supervise(server))?;
        // The guards have just replaced each guest whose own state was wrong.
        if !self.may_report && self.reports() > 0 {
            return Err("a correct guest reports that the snapshots differ".to_owned());
        }
        if self.load.is_some_and(|every| self.steps.is_multiple_of(every)) {
            self.request();
        }
        while (0..self.guests.n()).fold(false, |any, server| self.turn(server) | any) {}
        let lie = Beat(Some((self.reader().committed(), [1; 16]))).to_body(self.term());
        for server in 0..self.guests.n() {
            let is_due = self.steps.is_multiple_of(5 * STEPS_PER_SECOND);
            if is_due && self.troubles[server] == Some(Trouble::Compromised) {
                self.guests.forge(server, &lie);
            }
        }
        Ok(())
    }

    /// Runs a server's guest and host once. Returns whether anything happened.
    pub(super) fn turn(&mut self, server: usize) -> bool {
        let trouble = self.troubles[server];
        let spread = self.guests.hosts.spread();
        self.set_hash_order(server);
        GOES_WRONG.set(trouble == Some(Trouble::GoesWrong));
        let acted = trouble != Some(Trouble::Paused) && self.guests.turn(server);
        if trouble == Some(Trouble::GoesWrong) && !GOES_WRONG.take() {
            self.troubles[server] = None;
        }
        let admitted = trouble != Some(Trouble::HostStalls) && self.guests.hosts.admit(server);
        spread || acted || admitted
    }

    fn supervise(&mut self, server: usize) -> Checked {
        match self.troubles[server] {
            Some(Trouble::Dead) => return Ok(()),
            Some(Trouble::Silent) => self.guests.hosts.guest(server).raise_wait_word(false),
            _ => {}
        }
        let live = self.guests.live().find(|live| *live == server);
        let fault = live.and_then(|_| self.guests.guest(server).replica()?.state_fault());
        let verdict = self.guards[server].step(self.guests.now(), self.guests.hosts.files(server));
        let Some(cause) = verdict.or(fault.map(|_| Cause::StateDiffers)) else { return Ok(()) };
        if cause != Cause::Turn && self.expected != Some((server, cause)) {
            return Err(format!("guest {server} was replaced as {cause:?} without need"));
        }
        self.replaced.push(server);
        self.start_guest(server);
        Ok(())
    }

    pub(super) fn run_for(&mut self, seconds: u64) -> Checked {
        (0..seconds * STEPS_PER_SECOND).try_for_each(|_| self.step())
    }

    /// Runs until `done`, which may also act after each step.
    pub(super) fn within(
        &mut self,
        seconds: u64,
        what: &str,
        mut done: impl FnMut(&mut World) -> bool,
    ) -> Checked {
        for _ in 0..seconds * STEPS_PER_SECOND {
            self.step()?;
            if done(self) {
                return Ok(());
            }
        }
        Err(format!("not within {seconds} s: {what}"))
    }

    pub(super) fn await_votes(&mut self) -> Checked {
        self.within(90, "every correct server votes", |it| {
            let works = |server| it.guests.guest(server).is_active();
            it.guests.live().all(|server| works(server) && votes(it.reader(), id(server)))
        })
    }

    pub(super) fn await_replacement(&mut self, seconds: u64, server: usize, why: Cause) -> Checked {
        (self.expected, self.replaced) = (Some((server, why)), Vec::new());
        self.within(seconds, "the bad guest is replaced", |it| !it.replaced.is_empty())?;
        self.expected = None;
        Ok(())
    }

    /// Gives the guards a schedule for one period. They skip the turn in which they start.
    pub(super) fn await_turns(&mut self) -> Checked {
        let n = self.guests.n();
        let period = TURN * n as u64;
        self.start_guards(Some(Micros::from_ms(1000 * period)));
        self.replaced.clear();
        let all = |it: &mut World| (0..n).all(|server| it.replaced.contains(&server));
        self.within(period + TURN / 2, "every guest is replaced in turn", all)
    }
}
