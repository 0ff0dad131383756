//! A Byzantine guest. It runs one or two correct guests, called puppets, and alters their inputs
//! and outputs according to its strategies.
//!
//! The puppets' frames pass through `rewrite`. `schemes` watches the registers and adds frames of
//! its own. The puppets number their frames without knowing of the added ones, so they act only
//! while this guest has no frame in flight. A suppressed frame is reported to them as a drop, and
//! they then produce a new one.

use std::collections::VecDeque;

use protocol::bodies::EncodeBody;
use protocol::guest::registers::{DropNotice, GuestRegisters, Next};
use protocol::guest::{Action, Event};
use protocol::messages::{ToClient, ToGuest, ToServer};
use protocol::replica::Replica;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use shared_registers::crypto::MacKey;
use shared_registers::ids::{ClientId, Micros, Seq, ServerId, Term};
use shared_registers::record::Body;
use shared_registers::words::News;

use super::network::{Network, client_of, connection_of};
use super::puppet::Puppet;
use super::script::Script;
use super::strategies::{Attack, Strategy, When};
use super::view::View;
use super::{GuestConfig, GuestInput, GuestOutput};
use testing::memory::Memory;

/// The polling interval of a Byzantine guest when no doorbell rings.
const POLL_EVERY: Micros = Micros::from_ms(5);
/// Maximum number of delayed frames or requests. Further ones are dropped.
const WAITING: usize = 256;
/// Maximum number of turns per step.
const TURNS: usize = 16;
/// Occasions of one strategy that are remembered as used.
const USED: usize = 64;

/// A strategy and the occasions on which it was used.
struct Armed {
    strategy: Strategy,
    used: VecDeque<(u64, u64)>,
}

/// A Byzantine guest process.
pub struct Byzantine {
    pub(super) me: ServerId,
    pub(super) n: usize,
    pub(super) registers: GuestRegisters<Memory, Memory>,
    /// The write file, for direct stores.
    pub(super) file: Memory,
    /// The read file.
    pub(super) shown: Memory,
    /// Frames to overwrite once they are consumed: end of the frame, word index, new value.
    pub(super) used_up: Vec<(u64, usize, u64)>,
    pub(super) puppets: Vec<Puppet>,
    pub(super) view: View,
    /// The guest missed records. Its view is invalid until a puppet has a snapshot.
    lost: bool,
    armed: Vec<Armed>,
    pub(super) rng: ChaCha8Rng,
    pub(super) script: Script,
    /// Keys that lying clients gave away, by host.
    pub(super) lying: Vec<(ClientId, Vec<MacKey>)>,
    started: Micros,
    pub(super) now: Micros,
    pub(super) change_timeout: Micros,
    pub(super) window: u64,
    ready: bool,
    /// The position of the next frame.
    pub(super) next: Seq,
    /// The own segment, with the CHANGEs in flight.
    pub(super) segment: Term,
    /// The last term for which it wrote its own opening.
    pub(super) opened: Option<Term>,
    /// Claims that its replicas wanted written.
    pub(super) claims: u64,
    /// The cut that it claimed last, whatever became of that.
    pub(super) claimed: Vec<u64>,
    /// Bodies to write now.
    pub(super) outbox: Vec<Vec<u8>>,
    /// Delayed bodies, with their due times.
    later: VecDeque<(Micros, Vec<u8>)>,
    /// Delayed client requests, with their due times.
    neglected: VecDeque<(Micros, ClientId, ToServer)>,
    /// A puppet's frame was suppressed, or another frame was inserted.
    pub(super) tampered: bool,
    resync: bool,
    poll_at: Micros,
}

impl Byzantine {
    /// Starts on the files of its host.
    pub fn start(now: Micros, config: &GuestConfig, read: Memory, write: Memory) -> Byzantine {
        let registers = GuestRegisters::attach(config.geometry, read.clone(), write.clone());
        let puppet = |_| Puppet::start(config, read.clone());
        let twin = config.strategies.iter().any(|strategy| strategy.attack == Attack::Twin);
        let armed = |strategy: &Strategy| Armed { strategy: *strategy, used: VecDeque::new() };
        Byzantine {
            me: config.me,
            n: config.n,
            registers: registers.expect("the engine made the files for this geometry"),
            file: write,
            puppets: (0..1 + usize::from(twin)).map(puppet).collect(),
            shown: read,
            used_up: Vec::new(),
            view: View::new(config),
            lost: false,
            armed: config.strategies.iter().map(armed).collect(),
            rng: ChaCha8Rng::seed_from_u64(config.seed),
            script: config.script.clone(),
            lying: config.lying.clone(),
            started: now,
            now,
            change_timeout: config.core.replica.change,
            window: config.core.replica.window,
            ready: false,
            next: Seq(1),
            segment: Term(0),
            opened: None,
            claims: 0,
            claimed: Vec::new(),
            outbox: Vec::new(),
            later: VecDeque::new(),
            neglected: VecDeque::new(),
            tampered: false,
            resync: false,
            poll_at: now,
        }
    }

    /// When the next [`GuestInput::Timer`] is due.
    pub fn next_deadline(&self) -> Option<Micros> {
        let later = self.later.front().map(|(at, _)| *at);
        let neglected = self.neglected.iter().map(|(at, ..)| *at).min();
        let core = self.puppets.iter().filter_map(|puppet| puppet.core.next_deadline()).min();
        // A stalled puppet keeps an expired deadline. The minimum delay prevents a busy loop.
        let core = core.map(|at| at.max(self.now.plus(Micros(1_000))));
        [later, neglected, core, Some(self.poll_at)].into_iter().flatten().min()
    }

    /// Whether it takes connections yet.
    pub fn serves(&self) -> bool {
        self.ready && !self.refuses()
    }

    /// Whether the guest refuses all client connections.
    pub fn refuses(&self) -> bool {
        self.armed.iter().any(|armed| armed.strategy.attack == Attack::Refuse)
    }

    /// Handles an input and appends the resulting actions to `out`.
    pub fn step(&mut self, now: Micros, input: GuestInput, out: &mut Vec<GuestOutput>) {
        self.now = self.now.max(now);
        self.registers.wake();
        let silent = self.active_attack(|attack| *attack == Attack::Silent).is_some();
        let mut wanted = Vec::new();
        if self.ready {
            self.take(input, &mut wanted, out);
            self.take_neglected(&mut wanted);
        }
        for _ in 0..TURNS {
            self.turn(silent, &mut wanted, out);
            self.registers.doze(News::ALL);
            if !self.ready || !self.registers.has_news(News::ALL) {
                break;
            }
            self.registers.wake();
        }
        if silent {
            out.clear();
        } else if self.registers.must_ring() {
            out.push(GuestOutput::RingHost);
        }
    }

    fn take(&mut self, input: GuestInput, wanted: &mut Vec<Action>, out: &mut Vec<GuestOutput>) {
        match input {
            GuestInput::FromClient(client, message) => {
                self.lie_unasked(client, &message, out);
                if let ToServer::Order(order) = &message {
                    self.view.learn(order);
                    if self.active_attack(|attack| *attack == Attack::Starve(client)).is_some() {
                        return;
                    }
                    if let Some(delay) = self.neglects(client) {
                        if self.neglected.len() < WAITING {
                            self.neglected.push_back((self.now.plus(delay), client, message));
                        }
                        return;
                    }
                }
                self.pass_to_puppet(client, message, wanted);
            }
            GuestInput::FromGuest(server, order) => {
                self.view.learn(&order);
                let client = order.id.client;
                if self.active_attack(|attack| *attack == Attack::Starve(client)).is_none() {
                    let forward =
                        Event::Guest(u64::from(server.0), server, ToGuest::Forward(order));
                    let now = self.now;
                    self.puppet_of(client).step(now, forward, wanted);
                }
            }
            GuestInput::Transfer(server, message) => {
                self.on_transfer(server, message, wanted, out);
            }
            GuestInput::SourceLost(source) => {
                self.step_puppets(|| Event::SourceLost(source), wanted);
            }
            GuestInput::ClientConnected(client) => {
                self.step_puppets(|| Event::Connected(client), wanted);
            }
            GuestInput::ClientLost(client) => {
                self.step_puppets(|| Event::Disconnected(client), wanted);
                self.step_puppets(|| Event::Closed(connection_of(client)), wanted);
            }
            GuestInput::Registers | GuestInput::Timer => {}
        }
    }

    /// The puppet that serves this client.
    fn puppet_of(&mut self, client: ClientId) -> &mut Puppet {
        let puppet = client.index() % self.puppets.len();
        &mut self.puppets[puppet]
    }

    fn pass_to_puppet(&mut self, client: ClientId, message: ToServer, wanted: &mut Vec<Action>) {
        let (now, on) = (self.now, connection_of(client));
        let puppet = self.puppet_of(client);
        if message == ToServer::Status {
            let status = ToClient::Status(Box::new(puppet.status(now)));
            wanted.push(Action::Reply(on, status));
        }
        puppet.step(now, Event::Client(on, client, message), wanted);
    }

    pub(super) fn step_puppets<'a>(
        &mut self,
        event: impl Fn() -> Event<'a>,
        wanted: &mut Vec<Action>,
    ) {
        let now = self.now;
        self.puppets.iter_mut().for_each(|puppet| puppet.step(now, event(), wanted));
    }

    /// The delay to apply to this client's requests, if any.
    fn neglects(&mut self, client: ClientId) -> Option<Micros> {
        let its = |whom: &Option<ClientId>| whom.is_none_or(|whom| whom == client);
        match self.active_attack(|attack| matches!(attack, Attack::Neglect(whom, _) if its(whom))) {
            Some(Attack::Neglect(_, delay)) => Some(delay),
            _ => None,
        }
    }

    fn take_neglected(&mut self, wanted: &mut Vec<Action>) {
        let now = self.now;
        let due = self.neglected.iter().filter(|(at, ..)| *at <= now).cloned().collect::<Vec<_>>();
        self.neglected.retain(|(at, ..)| *at > now);
        for (_, client, message) in due {
            self.pass_to_puppet(client, message, wanted);
        }
    }

    fn turn(&mut self, silent: bool, wanted: &mut Vec<Action>, out: &mut Vec<GuestOutput>) {
        if !self.ready {
            self.poll_at = self.now.plus(POLL_EVERY);
            if !self.registers.drained() {
                return;
            }
            self.ready = true;
        }
        self.read_records(wanted);
        let in_flight = self.in_flight();
        if !self.lost {
            self.on_drops(wanted);
            if !in_flight {
                self.act(wanted);
            }
        }
        for action in std::mem::take(wanted) {
            match action {
                Action::Write { .. } if silent => self.resync = true,
                Action::Write { body, .. } => self.rewrite(&body),
                Action::ToClient(client, answer) => self.answer(client, answer, out),
                Action::Reply(on, answer) => self.answer(client_of(on), answer, out),
                Action::News(client, news) => out.push(GuestOutput::News(client, news)),
                Action::Forward(to, mut order) => {
                    if self.active_attack(|attack| *attack == Attack::Garble).is_some() {
                        order.payload.push(b'?');
                    }
                    out.push(GuestOutput::ToGuest(to, order));
                }
                Action::Ask(to, question) => out.push(GuestOutput::Transfer(to, question)),
                // It has no store, and its logs mean nothing.
                _ => {}
            }
        }
        if silent {
            self.outbox.clear();
            return;
        }
        if !in_flight && !self.lost {
            self.run_schemes();
        }
        self.flush();
        self.abuse();
        let mut deliveries = Vec::new();
        for puppet in &mut self.puppets {
            puppet.core.deliver(&mut Network(&mut deliveries));
        }
        for delivery in deliveries {
            match delivery {
                GuestOutput::ToClient(client, delivery) => self.answer(client, delivery, out),
                other => out.push(other),
            }
        }
    }

    /// Whether something that this guest wrote, or will write, was not read back.
    fn in_flight(&self) -> bool {
        self.view.read_count(self.me).next() < self.next || !self.later.is_empty()
    }

    fn read_records(&mut self, wanted: &mut Vec<Action>) {
        let all_at_work = self.puppets.iter().all(|puppet| puppet.core.is_active());
        let drained = all_at_work || self.registers.drained();
        let now = self.now;
        self.puppets.iter_mut().for_each(|puppet| puppet.read(now, drained, wanted));
        if self.lost && !self.resume_from_snapshot() {
            self.poll_at = self.now.plus(POLL_EVERY);
            return;
        }
        loop {
            let mut progress = false;
            for writer in ServerId::all(self.n) {
                loop {
                    let record = match self.registers.next(writer) {
                        Next::Record(record) => record,
                        Next::Reclaimed => {
                            self.lost = true;
                            return;
                        }
                        Next::Nothing | Next::Damaged => break,
                    };
                    if !self.view.reader.can_read(&record.stamp) {
                        break;
                    }
                    self.view.read(&record);
                    self.registers.advance(writer);
                    progress = true;
                }
            }
            if !progress {
                break;
            }
        }
        self.next = self.next.max(self.view.read_count(self.me).next());
        self.segment = self.segment.max(self.view.reader.segment(self.me));
    }

    /// Resumes from a puppet's snapshot, if there is one. Returns whether it did.
    fn resume_from_snapshot(&mut self) -> bool {
        let snapshot = self.puppets[0].core.replica().and_then(Replica::snapshot).cloned();
        let Some(snapshot) = snapshot else { return false };
        let mut cuts = ServerId::all(self.n).zip(&snapshot.checkpoint().cut);
        if cuts.any(|(writer, cut)| self.registers.seek(writer, Seq(*cut)).is_err()) {
            return false;
        }
        self.view.start_from(&snapshot);
        self.lost = false;
        true
    }

    fn on_drops(&mut self, wanted: &mut Vec<Action>) {
        let notice = self.registers.drop_notice();
        if notice.is_none() && (!self.resync || self.in_flight()) {
            return;
        }
        self.resync = false;
        let own = DropNotice { drops: 0, seq: self.next, reason: None, orders: Vec::new() };
        let mut notice = notice.unwrap_or(own);
        // The dropped frame may not be the puppet's. All frames in flight are lost with it.
        if self.tampered {
            notice.orders.clear();
        }
        self.next = self.view.read_count(self.me).next();
        self.segment = self.view.reader.segment(self.me);
        notice.seq = notice.seq.min(self.next);
        self.step_puppets(|| Event::Dropped(notice.clone()), wanted);
    }

    fn act(&mut self, wanted: &mut Vec<Action>) {
        if self.now >= self.poll_at {
            self.poll_at = self.now.plus(POLL_EVERY);
            let hints: Vec<_> = self.registers.hints().collect();
            self.step_puppets(|| Event::Hints(&hints), wanted);
        }
        if self.hesitates() {
            return;
        }
        self.step_puppets(|| Event::Idle, wanted);
    }

    /// Whether the guest has a strategy with this attack. This draws no random number.
    pub(super) fn is_armed(&self, attack: Attack) -> bool {
        self.armed.iter().any(|armed| armed.strategy.attack == attack)
    }

    /// Returns a matching attack that is active now.
    pub(super) fn active_attack(&mut self, which: impl Fn(&Attack) -> bool) -> Option<Attack> {
        let passed = self.now.since(self.started);
        let delivered = self.view.delivered_count();
        let rng = &mut self.rng;
        let mut works = |when: When| match when {
            When::Never => false,
            When::Always => true,
            When::Chance(chance) => rng.random_range(0..1000) < chance,
            When::FromOrder(order) => delivered >= order.0,
            When::Between(from, to) => from <= passed && passed < to,
        };
        let found = self.armed.iter().find(|a| which(&a.strategy.attack) && works(a.strategy.when));
        found.map(|armed| armed.strategy.attack)
    }

    /// Like [`Self::active_attack`], but at most once per occasion.
    pub(super) fn attack_once(
        &mut self,
        which: impl Fn(&Attack) -> bool,
        occasion: (u64, u64),
    ) -> Option<Attack> {
        let fresh = |a: &Armed| which(&a.strategy.attack) && !a.used.contains(&occasion);
        let index = self.armed.iter().position(fresh)?;
        let attack = self.armed[index].strategy.attack;
        self.active_attack(|d| *d == attack)?;
        let used = &mut self.armed[index].used;
        if used.len() == USED {
            used.pop_front();
        }
        used.push_back(occasion);
        Some(attack)
    }

    /// Queues a body for writing, whether it is valid or not.
    pub(super) fn queue_body(&mut self, body: &Body<'_>) {
        let mut bytes = Vec::new();
        body.encode(&mut bytes);
        if let Body::Change(change) = body {
            self.segment = self.segment.max(change.term.next());
        }
        self.outbox.push(bytes);
    }

    /// Queues a body for writing after a delay.
    pub(super) fn queue_body_after(&mut self, after: Micros, body: &Body<'_>) {
        let mut bytes = Vec::new();
        body.encode(&mut bytes);
        self.postpone(after, bytes);
    }

    fn postpone(&mut self, after: Micros, bytes: Vec<u8>) {
        let at = self.later.back().map_or(Micros(0), |(at, _)| *at).max(self.now.plus(after));
        if self.later.len() < WAITING {
            self.later.push_back((at, bytes));
        }
    }

    /// Suppresses a puppet's frame. The puppet gets a drop notice later.
    pub(super) fn suppress_frame(&mut self) {
        (self.resync, self.tampered) = (true, true);
    }

    fn flush(&mut self) {
        let slow = self.active_attack(|attack| *attack == Attack::Slow).is_some();
        for body in std::mem::take(&mut self.outbox) {
            // Frames keep their order, so a delayed frame delays all later ones.
            if slow || !self.later.is_empty() {
                let delay = if slow { Micros(self.change_timeout.0 * 9 / 10) } else { Micros(0) };
                self.postpone(delay, body);
            } else {
                self.write(&body);
            }
        }
        while self.later.front().is_some_and(|(at, _)| *at <= self.now) {
            let (_, body) = self.later.pop_front().expect("there is one");
            self.write(&body);
        }
    }

    fn write(&mut self, body: &[u8]) {
        let at = self.head();
        if self.registers.write(self.next, body).is_ok() {
            self.next = self.next.next();
            self.corrupt_frame(at, body);
        } else {
            self.suppress_frame();
        }
    }
}
