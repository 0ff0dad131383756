//! The driver of every simulated guest: the production [core](protocol::guest) without sockets. It
//! takes [`GuestInput`] and returns [`GuestOutput`], which includes events for the history.
//!
//! A turn matches a turn of `guest-replica`. Before the guest sleeps, it sets its bell word and
//! checks the registers once more. In a compromised guest, what goes into the core and what comes
//! out passes through a [`Byzantine`] attacker.

use protocol::guest::port::{self, Port};
use protocol::guest::registers::GuestRegisters;
use protocol::guest::{self as core, Action, Event};
use protocol::messages::{ToClient, ToGuest, ToServer};
use protocol::transfer;
use shared_registers::ids::{ClientId, Micros, Seq, ServerId};
use testing::memory::{FaultyWords, Memory};

use super::byzantine::Byzantine;
use super::network::{Network, client_of, connection_of, server_of};
use super::report::{Reporter, counter};
use super::store::Store;
use super::strategies::Attack;
use super::{GuestConfig, GuestInput, GuestOutput};
use crate::{application, history};

/// The interval between reads of the hints (R8), and the longest sleep.
const HINTS_EVERY: Micros = Micros::from_ms(25);
/// Maximum number of turns before a guest sleeps. A guest needs far fewer.
const TURNS: usize = 10_000;

/// A running guest process.
pub struct Guest {
    me: ServerId,
    n: usize,
    /// One core, or two under [`Attack::Twin`], each with its registers.
    cores: Vec<(core::Guest<'static>, GuestRegisters<Memory, Memory>)>,
    pub(super) attacker: Option<Box<Byzantine>>,
    store: Option<Store>,
    reporter: Reporter,
    now: Micros,
    hints_at: Micros,
    /// The last record that was written, or waits for room.
    written: Seq,
    actions: Vec<Action>,
}

impl Guest {
    /// Starts on the files of its host: `read`, which only the host may write, and `write`.
    pub fn start(now: Micros, config: &GuestConfig, read: Memory, write: Memory) -> Guest {
        let correct = config.strategies.is_empty();
        let attacker = (!correct).then(|| Byzantine::new(now, config, read.clone(), write.clone()));
        let twin = attacker.as_ref().is_some_and(|attacker| attacker.is_armed(Attack::Twin));
        // An attacker takes the write file and the disk away from the core.
        let store = config.store.clone().filter(|_| correct);
        let start = |_| {
            let unread = || Memory::new(FaultyWords::new(config.geometry.write_file_bytes()));
            let write = if correct { write.clone() } else { unread() };
            let registers = GuestRegisters::attach(config.geometry, read.clone(), write);
            let registers = registers.expect("the engine made the files for this geometry");
            let coordination = config.coordination;
            let application = Box::new(move || application::new(coordination));
            let config = core::Config { stores: store.is_some(), ..config.core.clone() };
            (port::start(config, application, &registers), registers)
        };
        Guest {
            me: config.me,
            n: config.n,
            cores: (0..=usize::from(twin)).map(start).collect(),
            attacker: attacker.map(Box::new),
            store: store.map(|(disk, takes)| Store::new(disk, takes)),
            reporter: Reporter::new(config),
            now,
            hints_at: now,
            written: Seq(0),
            actions: Vec::new(),
        }
    }

    /// Handles an input and appends the resulting outputs to `out`, in execution order.
    pub fn step(&mut self, now: Micros, input: GuestInput, out: &mut Vec<GuestOutput>) {
        self.now = now;
        let mut rung = matches!(input, GuestInput::Registers);
        match &mut self.attacker {
            Some(attacker) => {
                let inputs = attacker.rewrite_input(now, input, out);
                inputs.into_iter().for_each(|input| self.take(input, out));
            }
            None => self.take(input, out),
        }
        for _ in 0..TURNS {
            self.cores[0].1.wake();
            let more = self.turn(std::mem::take(&mut rung), out);
            let (core, registers) = &mut self.cores[0];
            let wanted = core.wanted();
            registers.doze(wanted);
            let idle = !more && !registers.has_news(wanted);
            if self.attacker.as_mut().map_or(idle, |attacker| attacker.sleeps(out)) {
                return;
            }
        }
        // R4: a guest can read every exposed record, so it always becomes idle.
        panic!("the guest of server {} never becomes idle", self.me);
    }

    /// When the next [`GuestInput::Timer`] is due.
    pub fn next_deadline(&self) -> Option<Micros> {
        let core = self.cores.iter().filter_map(|(core, _)| core.next_deadline()).min();
        let stored = self.store.as_ref().and_then(Store::next_deadline);
        match &self.attacker {
            Some(attacker) => attacker.rewrite_deadline(core),
            None => [core, stored, Some(self.hints_at)].into_iter().flatten().min(),
        }
    }

    /// The replica of a correct guest, if it has one.
    fn replica(&self) -> Option<&protocol::replica::Replica> {
        self.cores[0].0.replica().filter(|_| self.attacker.is_none())
    }

    /// The current term of a correct guest, if it has a replica.
    pub(crate) fn term(&self) -> Option<shared_registers::ids::Term> {
        self.replica().map(|replica| replica.status().term)
    }

    /// A correct guest's measurements of the sequencer (P7): the duration of a voting round and the
    /// mean wait, in microseconds.
    pub fn pace(&self) -> Option<(u64, u64)> {
        let replica = self.replica()?;
        Some((counter(replica, "register_round_us"), counter(replica, "order_wait_us")))
    }

    /// Whether the guest refuses all client connections.
    pub fn refuses(&self) -> bool {
        self.attacker.as_ref().is_some_and(|attacker| attacker.is_armed(Attack::Refuse))
    }

    /// Whether it takes connections yet (P6).
    pub fn serves(&self) -> bool {
        let active = self.cores[0].0.is_active();
        self.attacker.as_ref().map_or(active, |attacker| attacker.ready) && !self.refuses()
    }

    fn take(&mut self, input: GuestInput, out: &mut Vec<GuestOutput>) {
        let from_guest = |from: ServerId, message| Event::Guest(u64::from(from.0), from, message);
        match input {
            GuestInput::FromClient(client, ToServer::Status) => {
                let (core, registers) = &self.cores[self.core_of(client)];
                let status = Box::new(port::status(self.now, core, registers));
                out.push(GuestOutput::ToClient(client, ToClient::Status(status)));
            }
            GuestInput::FromClient(client, message) => {
                let id = if let ToServer::Order(order) = &message { Some(order.id) } else { None };
                let before = id.and_then(|_| self.taken_and_forwarded());
                let event = Event::Client(connection_of(client), client, message);
                self.tell(self.core_of(client), event);
                // P3: a request from a client must be forwarded to the sequencer at once.
                if let (Some(id), Some(before)) = (id, before)
                    && self.taken_and_forwarded().is_some_and(|n| n.0 > before.0 && n.1 == before.1)
                    && self.term().map(|term| term.sequencer(self.n)) != Some(self.me)
                {
                    out.push(GuestOutput::Note(history::Event::KeptBack { server: self.me, id }));
                }
            }
            GuestInput::FromGuest(from, order) => {
                self.tell(self.core_of(order.id.client), from_guest(from, ToGuest::Forward(order)));
            }
            GuestInput::Transfer(from, question @ ToGuest::Fetch { .. }) => {
                self.tell(0, from_guest(from, question));
            }
            GuestInput::Transfer(from, answer) => self.tell_all(&Event::Answer(from, answer)),
            GuestInput::SourceLost(source) => self.tell_all(&Event::SourceLost(source)),
            GuestInput::ClientConnected(client) => self.tell_all(&Event::Connected(client)),
            GuestInput::ClientLost(client) => {
                self.tell_all(&Event::Disconnected(client));
                self.tell_all(&Event::Closed(connection_of(client)));
            }
            GuestInput::Registers | GuestInput::Timer => {}
        }
    }

    fn taken_and_forwarded(&self) -> Option<(u64, u64)> {
        self.replica().map(|replica| (replica.orders_taken(), counter(replica, "orders_forwarded")))
    }

    /// The core that serves this client.
    fn core_of(&self, client: ClientId) -> usize {
        client.index() % self.cores.len()
    }

    fn tell(&mut self, core: usize, event: Event<'_>) {
        self.cores[core].0.step(self.now, event, &mut self.actions);
    }

    fn tell_all(&mut self, event: &Event<'_>) {
        (0..self.cores.len()).for_each(|core| self.tell(core, event.clone()));
    }

    fn port(&mut self, core: usize) -> Port<'_, 'static, Memory, Memory> {
        let (core, registers) = &mut self.cores[core];
        Port::new(self.now, core, registers, &mut self.actions)
    }

    /// One turn. Returns whether there is more to do at once.
    fn turn(&mut self, rung: bool, out: &mut Vec<GuestOutput>) -> bool {
        let active = self.cores.iter().all(|(core, _)| core.is_active());
        if self.attacker.as_mut().is_some_and(|attacker| !attacker.begin_turn(active)) {
            return false;
        }
        let stored = self.store.as_mut().map(|store| store.take_completions(self.now));
        stored.into_iter().flatten().for_each(|event| self.tell(0, event));
        let mut more = self.read(out);
        self.act(rung);
        std::mem::take(&mut self.actions).into_iter().for_each(|action| self.apply(action, out));
        self.publish(out);
        let full = self.attacker.as_ref().is_some_and(|attacker| attacker.silent);
        let mut network = Network { full, sent: Vec::new() };
        (0..self.cores.len()).for_each(|core| more |= self.port(core).deliver(&mut network));
        network.sent.into_iter().for_each(|action| self.apply(action, out));
        more || !self.actions.is_empty()
    }

    /// Returns whether there is more to read. An attacker first lets its cores read all that it
    /// will read itself.
    fn read(&mut self, out: &mut Vec<GuestOutput>) -> bool {
        let mut more = false;
        for (core, registers) in &mut self.cores {
            let mut port = Port::new(self.now, core, registers, &mut self.actions);
            loop {
                let read = port.read(&mut self.reporter);
                let read = read.expect("a snapshot with f + 1 claims is valid");
                assert_eq!(read.damaged, None, "a host exposed a damaged record");
                more = read.more;
                if !more || self.attacker.is_none() {
                    break;
                }
            }
        }
        out.append(&mut self.reporter.notes);
        more
    }

    fn act(&mut self, rung: bool) {
        let look = rung || self.now >= self.hints_at;
        if look {
            self.hints_at = self.now.plus(HINTS_EVERY);
        }
        let Some(attacker) = &mut self.attacker else { return self.port(0).act(look) };
        let mut hints = Vec::new();
        let events = attacker.host_events(self.cores[0].0.replica(), &mut hints);
        events.iter().for_each(|event| self.tell_all(event));
    }

    fn apply(&mut self, action: Action, out: &mut Vec<GuestOutput>) {
        let action = match &mut self.attacker {
            Some(attacker) => attacker.rewrite_action(action),
            None => Some(action),
        };
        let (now, Some(action)) = (self.now, action) else { return };
        match action {
            Action::Write { seq, body } => {
                self.written = seq;
                self.port(0).write(seq, body);
            }
            Action::ToClient(client, answer) => out.push(GuestOutput::ToClient(client, answer)),
            Action::Reply(on, answer) => out.push(GuestOutput::ToClient(client_of(on), answer)),
            Action::News(client, news) => out.push(GuestOutput::News(client, news)),
            Action::Private(_) => unreachable!("no client listens to a private order"),
            Action::Forward(to, order) => out.push(GuestOutput::ToGuest(to, order)),
            Action::Ask(to, question) => out.push(GuestOutput::Transfer(to, question)),
            Action::Piece(on, piece) => out.push(GuestOutput::Transfer(server_of(on), piece)),
            Action::StoredPiece(on, digest, from) => {
                let found = self.store.as_ref().and_then(|s| s.disk().piece_of(&digest, from));
                let piece = transfer::answer(digest, from, found);
                out.push(GuestOutput::Transfer(server_of(on), piece));
            }
            Action::Store(snapshot) => self.disk().put(now, snapshot),
            Action::Settle(at) => self.store.iter_mut().for_each(|store| store.settle(at)),
            Action::Load { digest, size } => self.disk().load(now, digest, size),
            Action::Checked { whole, .. } => assert!(whole, "the disk altered a snapshot"),
            Action::Note(note) => self.reporter.note(&self.cores[0].0, note, out),
            Action::Port(_) => unreachable!("the port carries out its commands"),
        }
    }

    /// Writes the frames that wait, and rings.
    fn publish(&mut self, out: &mut Vec<GuestOutput>) {
        if let Some(attacker) = &mut self.attacker {
            return attacker.write_frames();
        }
        self.port(0).write_waiting();
        let (core, registers) = &mut self.cores[0];
        self.reporter.measure(core, out);
        if registers.must_ring() {
            out.push(GuestOutput::RingHost);
        }
        Port::new(self.now, core, registers, &mut self.actions).rung(&mut self.reporter);
        if !self.reporter.notes.is_empty() {
            let (server, upto) = (self.me, self.written);
            out.push(GuestOutput::Note(history::Event::Foresaw { server, upto }));
            out.append(&mut self.reporter.notes);
        }
    }

    fn disk(&mut self) -> &mut Store {
        self.store.as_mut().expect("the core uses a store only if there is one")
    }
}
