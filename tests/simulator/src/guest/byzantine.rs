//! The attacker in a Byzantine guest. The driver shows it the inputs and actions of the cores, and
//! it rewrites them according to its strategies. It holds the write file and the doorbell.
//!
//! The cores' frames pass through `rewrite`. `schemes` watches the registers and adds frames of
//! its own. The cores number their frames without knowing of the added ones, so they act only
//! while this guest has no frame in flight. A suppressed frame is reported to them as a drop, and
//! they then produce a new one.

use std::collections::VecDeque;

use protocol::guest::registers::{DropNotice, GuestRegisters, HostHint, Next};
use protocol::guest::{Action, Event, Read};
use protocol::messages::{ToGuest, ToServer};
use protocol::replica::Replica;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use shared_registers::crypto::MacKey;
use shared_registers::ids::{ClientId, Micros, Seq, ServerId, Term};
use shared_registers::record::Body;
use shared_registers::words::News;

use super::script::Script;
use super::strategies::{Attack, Strategy, When};
use super::view::View;
use super::{GuestConfig, GuestInput, GuestOutput};
use testing::bodies::encoded;
use testing::memory::Memory;

/// The polling interval of a Byzantine guest when no doorbell rings.
const POLL_EVERY: Micros = Micros::from_ms(5);
/// Maximum number of delayed frames or requests. Further ones are dropped.
const WAITING: usize = 256;
/// Maximum number of turns that an attacker allows per input.
const TURNS: usize = 16;
/// Occasions of one strategy that are remembered as used.
const USED: usize = 64;

/// A strategy and the occasions on which it was used.
struct Armed {
    strategy: Strategy,
    used: VecDeque<(u64, u64)>,
}

/// The strategies of a compromised guest, and their state.
pub(super) struct Byzantine {
    pub(super) me: ServerId,
    pub(super) n: usize,
    pub(super) registers: GuestRegisters<Memory, Memory>,
    /// The write file, for direct stores.
    pub(super) file: Memory,
    /// The read file.
    pub(super) shown: Memory,
    /// Frames to overwrite once they are consumed: end of the frame, word index, new value.
    pub(super) used_up: Vec<(u64, usize, u64)>,
    pub(super) view: View,
    /// The guest missed records. Its view is invalid until a core has a snapshot.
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
    /// The host has consumed the frames of the previous guest.
    pub(super) ready: bool,
    /// No frame of this guest keeps a restored core from acting (P6).
    drained: bool,
    /// Nothing is sent or written in response to the current input.
    pub(super) silent: bool,
    /// The turns since the current input.
    turns: usize,
    /// The view was valid and no frame was in flight after this turn's read.
    settled: bool,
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
    neglected: Vec<(Micros, GuestInput)>,
    /// A core's frame was suppressed, or another frame was inserted.
    pub(super) tampered: bool,
    resync: bool,
    poll_at: Micros,
}

impl Byzantine {
    /// Takes over the files of its host.
    pub(super) fn new(now: Micros, config: &GuestConfig, read: Memory, write: Memory) -> Byzantine {
        let registers = GuestRegisters::attach(config.geometry, read.clone(), write.clone());
        let armed = |strategy: &Strategy| Armed { strategy: *strategy, used: VecDeque::new() };
        Byzantine {
            me: config.me,
            n: config.n,
            registers: registers.expect("the engine made the files for this geometry"),
            file: write,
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
            drained: false,
            silent: false,
            turns: 0,
            settled: false,
            next: Seq(1),
            segment: Term(0),
            opened: None,
            claims: 0,
            claimed: Vec::new(),
            outbox: Vec::new(),
            later: VecDeque::new(),
            neglected: Vec::new(),
            tampered: false,
            resync: false,
            poll_at: now,
        }
    }

    /// When the next [`GuestInput::Timer`] is due, given the cores' deadline.
    pub(super) fn rewrite_deadline(&self, core: Option<Micros>) -> Option<Micros> {
        let later = self.later.front().map(|(at, _)| *at);
        let neglected = self.neglected.iter().map(|(at, ..)| *at).min();
        // A stalled core keeps an expired deadline. The minimum delay prevents a busy loop.
        let core = core.map(|at| at.max(self.now.plus(Micros(1_000))));
        [later, neglected, core, Some(self.poll_at)].into_iter().flatten().min()
    }

    /// Returns what the cores get in place of `input`, including delayed requests that are due.
    pub(super) fn rewrite_input(
        &mut self,
        now: Micros,
        input: GuestInput,
        out: &mut Vec<GuestOutput>,
    ) -> Vec<GuestInput> {
        (self.now, self.turns) = (now, 0);
        self.registers.wake();
        self.silent = self.active_attack(|attack| *attack == Attack::Silent).is_some();
        if !self.ready {
            return Vec::new();
        }
        let input = self.filter_input(input, out);
        let due = self.neglected.extract_if(.., |(at, _)| *at <= now);
        input.into_iter().chain(due.map(|(_, input)| input)).collect()
    }

    fn filter_input(
        &mut self,
        input: GuestInput,
        out: &mut Vec<GuestOutput>,
    ) -> Option<GuestInput> {
        if let GuestInput::FromClient(client, message) = &input {
            self.lie_unasked(*client, message, out);
        }
        let (client, order, direct) = match &input {
            GuestInput::FromClient(client, ToServer::Order(order)) => (*client, order, true),
            GuestInput::FromGuest(_, order) => (order.id.client, order, false),
            _ => return Some(input),
        };
        self.view.learn(order);
        if self.active_attack(|attack| *attack == Attack::Starve(client)).is_some() {
            return None;
        }
        if direct && let Some(delay) = self.neglects(client) {
            if self.neglected.len() < WAITING {
                self.neglected.push((self.now.plus(delay), input));
            }
            return None;
        }
        Some(input)
    }

    /// The delay to apply to this client's requests, if any.
    fn neglects(&mut self, client: ClientId) -> Option<Micros> {
        let its = |whom: &Option<ClientId>| whom.is_none_or(|whom| whom == client);
        match self.active_attack(|attack| matches!(attack, Attack::Neglect(whom, _) if its(whom))) {
            Some(Attack::Neglect(_, delay)) => Some(delay),
            _ => None,
        }
    }

    /// Returns whether the cores may have a turn. `active` says that all of them may act (P6).
    pub(super) fn begin_turn(&mut self, active: bool) -> bool {
        self.turns += 1;
        self.drained = active || self.registers.drained();
        if !self.ready {
            (self.ready, self.poll_at) = (self.drained, self.now.plus(POLL_EVERY));
        }
        self.ready
    }

    /// Returns what the cores are told in place of the host's state. They learn nothing of the room
    /// in the ring. `replica` is the first core's, and `hints` is a buffer.
    pub(super) fn host_events<'a>(
        &mut self,
        replica: Option<&Replica>,
        hints: &'a mut Vec<HostHint>,
    ) -> Vec<Event<'a>> {
        let mut events = vec![Event::Read { read: Read::default(), drained: self.drained }];
        self.update_view(replica);
        self.settled = !self.lost && !self.in_flight();
        if !self.lost {
            events.extend(self.drop_notice().map(Event::Dropped));
        }
        if self.settled && self.now >= self.poll_at {
            self.poll_at = self.now.plus(POLL_EVERY);
            hints.extend(self.registers.hints());
            events.push(Event::Hints(hints));
        }
        if self.settled && !self.hesitates() {
            events.push(Event::Idle);
        }
        events
    }

    /// Returns what the driver does in place of `action`. Frames wait for [`Self::write_frames`].
    pub(super) fn rewrite_action(&mut self, mut action: Action) -> Option<Action> {
        match action {
            Action::ToClient(_, ref mut answer) | Action::Reply(_, ref mut answer) => {
                self.corrupt_message(answer);
            }
            Action::Forward(_, ref mut order) => {
                let garbles = self.active_attack(|attack| *attack == Attack::Garble);
                order.payload.extend(garbles.map(|_| b'?'));
            }
            Action::Piece(on, piece) => action = Action::Piece(on, self.corrupt_piece(piece)?),
            Action::StoredPiece(on, digest, _) => {
                action = Action::Piece(on, self.corrupt_piece(ToGuest::Gone { digest })?);
            }
            _ => {}
        }
        (!matches!(action, Action::Note(_))).then_some(action)
    }

    /// Takes a frame of the core, and queues whatever the attacker writes in its place.
    pub(super) fn take_frame(&mut self, body: &[u8]) {
        match self.silent {
            true => self.resync = true,
            false => self.rewrite(body),
        }
    }

    /// Writes the rewritten frames and those of the schemes.
    pub(super) fn write_frames(&mut self) {
        if self.silent {
            return self.outbox.clear();
        }
        if self.settled {
            self.run_schemes();
        }
        self.flush();
        self.abuse();
    }

    /// Returns whether the guest sleeps after this turn. If so, it rings, or silences `out`.
    pub(super) fn sleeps(&mut self, out: &mut Vec<GuestOutput>) -> bool {
        self.registers.doze(News::ALL);
        if self.ready && self.registers.has_news(News::ALL) {
            self.registers.wake();
            if self.turns < TURNS {
                return false;
            }
        }
        if self.silent {
            out.clear();
        } else if self.registers.must_ring() {
            out.push(GuestOutput::RingHost);
        }
        true
    }

    /// Whether something that this guest wrote, or will write, was not read back.
    fn in_flight(&self) -> bool {
        self.view.read_count(self.me).next() < self.next || !self.later.is_empty()
    }

    fn update_view(&mut self, replica: Option<&Replica>) {
        if self.lost && !self.resume_from_snapshot(replica) {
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

    /// Resumes from a core's snapshot, if there is one. Returns whether it did.
    fn resume_from_snapshot(&mut self, replica: Option<&Replica>) -> bool {
        let Some(snapshot) = replica.and_then(Replica::snapshot) else { return false };
        let mut cuts = ServerId::all(self.n).zip(&snapshot.checkpoint().cut);
        if cuts.any(|(writer, cut)| self.registers.seek(writer, Seq(*cut)).is_err()) {
            return false;
        }
        self.view.start_from(snapshot);
        self.lost = false;
        true
    }

    /// The host's drop notice, or one for a suppressed frame.
    fn drop_notice(&mut self) -> Option<DropNotice> {
        let notice = self.registers.drop_notice();
        if notice.is_none() && (!self.resync || self.in_flight()) {
            return None;
        }
        self.resync = false;
        let invented = DropNotice { drops: 0, seq: self.next, reason: None, orders: Vec::new() };
        let mut notice = notice.unwrap_or(invented);
        // The dropped frame may not be the core's. All frames in flight are lost with it.
        if self.tampered {
            notice.orders.clear();
        }
        self.next = self.view.read_count(self.me).next();
        self.segment = self.view.reader.segment(self.me);
        notice.seq = notice.seq.min(self.next);
        Some(notice)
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
        if let Body::Change(change) = body {
            self.segment = self.segment.max(change.term.next());
        }
        self.outbox.push(encoded(body));
    }

    /// Queues a frame for writing after a delay.
    pub(super) fn postpone(&mut self, after: Micros, bytes: Vec<u8>) {
        let at = self.later.back().map_or(Micros(0), |(at, _)| *at).max(self.now.plus(after));
        if self.later.len() < WAITING {
            self.later.push_back((at, bytes));
        }
    }

    /// Suppresses a core's frame. The core gets a drop notice later.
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

    /// Writes a frame at once, before all that are queued or delayed.
    pub(super) fn write(&mut self, body: &[u8]) {
        let at = self.head();
        if self.registers.write(self.next, body).is_ok() {
            self.next = self.next.next();
            self.corrupt_frame(at, body);
        } else {
            self.suppress_frame();
        }
    }
}
