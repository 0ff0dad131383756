//! The driver of every simulated guest: the production [core](protocol::guest) without sockets. It
//! takes [`GuestInput`] and returns [`GuestOutput`], which includes events for the history.
//!
//! It runs the same turn as `guest-replica`. Before the guest sleeps, it sets its bell word and
//! checks the registers once more. In a compromised guest, what goes into the core and what comes
//! out passes through a [`Byzantine`] attacker.

use std::sync::Arc;

use protocol::guest::port::{self, Port};
use protocol::guest::registers::GuestRegisters;
use protocol::guest::{self as core, Action, Event, Receipt};
use protocol::lanes;
use protocol::messages::{ToClient, ToGuest, ToServer};
use protocol::replica::Replica;
use protocol::roster::slots::Standing;
use protocol::routes::Routes;
use protocol::tickets::{Question, Questions};
use shared_registers::crypto::Secret;
use shared_registers::ids::{Batch, ClientId, Micros, OrderNumber, Seq, ServerId, Term};
use testing::invariants::CheckSchedule;
use testing::memory::{FaultyWords, Memory};

use super::byzantine::Byzantine;
use super::network::connection_of;
use super::outputs::Outputs;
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
    n: usize,
    /// One core, or two under [`Attack::Twin`], each with its registers.
    cores: Vec<(core::Guest<'static>, GuestRegisters<Memory, Memory>)>,
    pub(super) io: Outputs,
    hints_at: Micros,
    start_pause: Option<Micros>,
    actions: Vec<Action>,
    questions: Questions,
    /// P6: a term of this server that another had left before this guest began to act.
    deserted: Option<Term>,
    checks: CheckSchedule,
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
            let (coordination, cluster) = (config.coordination, config.cluster);
            let application = Box::new(move || application::new(coordination, &cluster));
            let settings = core::Config { stores: store.is_some(), ..config.core.clone() };
            let mut core = port::start(settings, application, &registers);
            core.tick_every(config.tick_every);
            if !correct {
                core.withhold_ticks();
            }
            (core, registers)
        };
        let cores = Vec::from_iter((0..=usize::from(twin)).map(start));
        let has_lanes = lanes::shares_from_the_start(&config.cluster);
        let io = Outputs {
            me: config.me,
            now,
            attacker: attacker.map(Box::new),
            store: store.map(|(disk, takes)| Store::new(disk, takes)),
            reporter: Reporter::new(config),
            routes: has_lanes.then(|| Routes::new(cores[0].0.has_news_by_lane())),
            written: Seq(0),
            notes: Vec::new(),
            out: Vec::new(),
        };
        let (n, start_pause) = (config.n, config.start_pause.filter(|_| correct));
        Guest {
            n,
            cores,
            io,
            hints_at: now,
            start_pause,
            actions: Vec::new(),
            questions: Questions::default(),
            deserted: None,
            checks: CheckSchedule::default(),
        }
    }

    /// Handles an input and appends the resulting outputs to `out`, in execution order.
    pub fn step(&mut self, now: Micros, input: GuestInput, out: &mut Vec<GuestOutput>) {
        self.io.now = now;
        let mut rung = matches!(input, GuestInput::Registers);
        match &mut self.io.attacker {
            Some(attacker) => {
                let inputs = attacker.rewrite_input(now, input, &mut self.io.out);
                inputs.into_iter().for_each(|input| self.take(input));
            }
            None => self.take(input),
        }
        for _ in 0..TURNS {
            self.cores[0].1.wake();
            let sleeps = match self.io.attacker {
                Some(_) => self.attacker_turn(),
                None => self.correct_turn(std::mem::take(&mut rung)),
            };
            if sleeps || self.pauses(now) {
                return out.append(&mut self.io.out);
            }
        }
        // R4: a guest can read every exposed record, so it always becomes idle.
        panic!("the guest of server {} never becomes idle", self.io.me);
    }

    /// Whether a guest that catches up leaves its next turn for later, so that queries come between.
    fn pauses(&mut self, now: Micros) -> bool {
        let pause = self.start_pause.filter(|_| !self.cores[0].0.is_active());
        pause.inspect(|pause| self.hints_at = now.plus(*pause)).is_some()
    }

    /// K3: takes what the host says about the clients. A step must follow.
    pub(crate) fn set_clients(&mut self, now: Micros, standings: Arc<[Standing]>) {
        self.io.now = now;
        self.tell_all(&Event::Clients(standings));
    }

    /// When the next [`GuestInput::Timer`] is due.
    pub fn next_deadline(&self) -> Option<Micros> {
        let core = self.cores.iter().filter_map(|(core, _)| core.next_deadline()).min();
        let stored = self.io.store.as_ref().and_then(Store::next_deadline);
        match &self.io.attacker {
            Some(attacker) => attacker.rewrite_deadline(core),
            None => [core, stored, Some(self.hints_at)].into_iter().flatten().min(),
        }
    }

    /// The replica of a correct guest, if it has one.
    fn replica(&self) -> Option<&Replica> {
        self.cores[0].0.replica().filter(|_| self.io.attacker.is_none())
    }

    /// The last batch and the last delivery of a correct guest that is active.
    pub(crate) fn progress(&self) -> Option<(Batch, OrderNumber)> {
        let replica = self.replica().filter(|_| self.cores[0].0.is_active())?;
        Some((replica.reader().taken().0, replica.last_delivered()))
    }

    /// Whether a correct guest takes part in the present term.
    pub(crate) fn votes(&self) -> bool {
        let votes = |replica: &Replica| crate::guard::votes(replica.reader(), self.io.me);
        self.cores[0].0.may_write() && self.replica().is_some_and(votes)
    }

    /// Whether the guest's ring is too full for many beats (U4).
    pub(crate) fn lacks_room(&self) -> bool {
        let registers = &self.cores[0].1;
        registers.room(self.io.me) < registers.geometry().limits.ring_bytes / 4
    }

    /// Takes the wish of a new guard (L3).
    pub(crate) fn tick_every(&mut self, period: Option<Micros>) {
        self.cores.iter_mut().for_each(|(core, _)| core.tick_every(period));
    }

    /// The current term of a correct guest, if it has a replica.
    pub(crate) fn term(&self) -> Option<Term> {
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
        self.io.attacker.as_ref().is_some_and(|attacker| attacker.is_armed(Attack::Refuse))
    }

    /// Whether the guest accepts connections yet (P6).
    pub fn serves(&self) -> bool {
        let active = self.cores[0].0.is_active();
        self.io.attacker.as_ref().map_or(active, |attacker| attacker.ready) && !self.refuses()
    }

    /// Whether a client can connect.
    pub(crate) fn accepts(&self) -> bool {
        self.start_pause.is_some() || self.serves()
    }

    /// Q12: whether a core waits for its host's voucher.
    pub(crate) fn awaits_voucher(&self) -> bool {
        self.cores.iter().any(|(core, _)| core.awaits_voucher())
    }

    /// E2: asks the host for the tickets of these handshakes, and returns those that have come.
    pub(crate) fn exchange_tickets(
        &mut self,
        waiting: Vec<(ClientId, Question)>,
    ) -> Vec<(ClientId, Secret)> {
        let registers = match &mut self.io.attacker {
            Some(attacker) => &mut attacker.registers,
            None => &mut self.cores[0].1,
        };
        self.questions.exchange(waiting, registers)
    }

    fn take(&mut self, input: GuestInput) {
        let from_guest = |from: ServerId, message| Event::Guest(u64::from(from.0), from, message);
        match input {
            GuestInput::FromClient(client, ToServer::Status) => {
                let (core, registers) = &self.cores[self.core_of(client)];
                let status = Box::new(port::status(self.io.now, core, registers));
                self.io.out.push(GuestOutput::ToClient(client, ToClient::Status(status)));
            }
            GuestInput::FromClient(client, message) => self.take_from_client(client, message),
            GuestInput::Query(client, query) => {
                let (mut port, io) = self.split(self.core_of(client));
                port.query((connection_of(client), client), (&query, true), io);
            }
            GuestInput::FromGuest(from, order) => {
                let core = self.core_of(order.id.client);
                self.receive(core, from_guest(from, ToGuest::Forward(order)));
            }
            GuestInput::Transfer(from, question @ ToGuest::Fetch { .. }) => {
                self.receive(0, from_guest(from, question));
            }
            GuestInput::Transfer(from, answer) => self.tell_all(&Event::Answer(from, answer)),
            GuestInput::SourceLost(source) => self.tell_all(&Event::SourceLost(source)),
            GuestInput::ClientConnected(client) => match &mut self.io.routes {
                Some(routes) => routes.open(connection_of(client), client),
                None => self.tell_all(&Event::Connected(client)),
            },
            GuestInput::ClientLost(client) => {
                match &mut self.io.routes {
                    Some(routes) => routes.close(connection_of(client)),
                    None => self.tell_all(&Event::Disconnected(client)),
                }
                self.tell_all(&Event::Closed(connection_of(client)));
            }
            GuestInput::Registers | GuestInput::Timer => {}
        }
        while let Some(event) = self.io.routes.as_mut().and_then(Routes::next_event) {
            self.tell_all(&event);
        }
    }

    fn take_from_client(&mut self, client: ClientId, message: ToServer) {
        if let Some(routes) = &mut self.io.routes {
            routes.on_message(connection_of(client), &message);
        }
        let id = if let ToServer::Order(order) = &message { Some(order.id) } else { None };
        let (server, from) = (self.io.me, self.io.out.len());
        let event = Event::Client(connection_of(client), client, message);
        // P3: a request from a client must be forwarded to the sequencer at once.
        if let (Receipt::Taken, Some(id)) = (self.receive(self.core_of(client), event), id)
            && !self.io.out[from..].iter().any(|output| matches!(output, GuestOutput::ToGuest(..)))
            && self.term().is_some_and(|term| term.sequencer(self.n) != server)
        {
            self.io.out.push(GuestOutput::Note(history::Event::KeptBack { server, id }));
        }
    }

    /// The core that serves this client.
    fn core_of(&self, client: ClientId) -> usize {
        client.index() % self.cores.len()
    }

    fn tell(&mut self, core: usize, event: Event<'_>) {
        self.cores[core].0.step(self.io.now, event, &mut self.actions);
    }

    fn tell_all(&mut self, event: &Event<'_>) {
        (0..self.cores.len()).for_each(|core| self.tell(core, event.clone()));
    }

    fn receive(&mut self, core: usize, event: Event<'_>) -> Receipt {
        let (mut port, io) = self.split(core);
        port.receive(event, io)
    }

    fn split(&mut self, core: usize) -> (Port<'_, 'static, Memory, Memory>, &mut Outputs) {
        let (core, registers) = &mut self.cores[core];
        (Port::new(self.io.now, core, registers, &mut self.actions), &mut self.io)
    }

    /// One turn of a correct guest. Returns whether the guest goes to sleep.
    fn correct_turn(&mut self, rung: bool) -> bool {
        let now = self.io.now;
        let stored = self.io.store.as_mut().map(|store| store.take_completions(now));
        stored.into_iter().flatten().for_each(|event| self.tell(0, event));
        let look = rung || now >= self.hints_at;
        if look {
            self.hints_at = now.plus(HINTS_EVERY);
        }
        self.check_deserted_term();
        let (mut port, io) = self.split(0);
        let turn = port.turn(look, io).expect("a snapshot with f + 1 claims is valid");
        assert_eq!(turn.damaged, None, "a host exposed a damaged record");
        let (core, registers) = &mut self.cores[0];
        assert_eq!(core.replica().and_then(Replica::state_fault), None, "of a correct guest");
        let reports = core.replica().is_some_and(Replica::snapshots_differ);
        assert!(!reports, "J9: a correct guest reports that the snapshots differ");
        if self.checks.is_due() {
            core.check_invariants();
        }
        self.io.report_notes(core);
        let wanted = core.wanted();
        registers.doze(wanted);
        !turn.more && !registers.has_news(wanted)
    }

    /// P6: the guest proposes nothing in such a term, so the server that has left is not left out.
    fn check_deserted_term(&mut self) {
        let Some(replica) = self.replica() else { return };
        let (reader, term) = (replica.reader(), replica.reader().entered());
        if !self.cores[0].0.is_active() {
            let has_left = |server| reader.segment(server) > term;
            let is_own = term.sequencer(self.n) == self.io.me;
            self.deserted = (is_own && ServerId::all(self.n).any(has_left)).then_some(term);
        } else if self.deserted == Some(term) {
            let proposed = counter(replica, "batches_proposed");
            assert_eq!(proposed, 0, "a new guest stays in term {term}, which a server has left");
        }
    }

    /// One turn of an attacker, who stands between the cores and the host. The cores read all that
    /// it will read itself, and learn about the host only from it. Returns whether it sleeps.
    fn attacker_turn(&mut self) -> bool {
        let active = self.cores.iter().all(|(core, _)| core.is_active());
        if self.io.attacker().begin_turn(active) {
            for core in 0..self.cores.len() {
                let mut port = self.split(core).0;
                loop {
                    let read = port.read(&mut ()).expect("a snapshot with f + 1 claims is valid");
                    assert_eq!(read.damaged, None, "a host exposed a damaged record");
                    if !read.more {
                        break;
                    }
                }
            }
            let mut hints = Vec::new();
            let events = self.io.attacker().host_events(self.cores[0].0.replica(), &mut hints);
            events.iter().for_each(|event| self.tell_all(event));
            for core in 0..self.cores.len() {
                let (mut port, io) = self.split(core);
                port.finish_turn(io);
            }
            self.io.attacker().write_frames();
        }
        let Outputs { attacker, out, .. } = &mut self.io;
        attacker.as_mut().is_some_and(|attacker| attacker.sleeps(out))
    }
}
