//! A correct guest: the production [core](protocol::guest) without sockets. It takes [`GuestInput`]
//! and returns [`GuestOutput`], which includes events for the history.
//!
//! A turn matches a turn of `guest-replica`. Before the guest sleeps, it sets its bell word and
//! checks the registers once more.

use protocol::guest::registers::GuestRegisters;
use protocol::guest::{Action, Event as CoreEvent, Guest, Note, Watch};
use protocol::limits::FRAMES_QUEUED;
use protocol::messages::{Body, ToClient, ToGuest, ToServer};
use protocol::replica::{Lookup, Replica};
use protocol::transfer;
use shared_registers::crypto::Digest;
use shared_registers::ids::{Micros, OrderNumber, Seq, ServerId};
use shared_registers::record::Checkpoint;

use super::network::{Network, client_of, connection_of, server_of, subscribers};
use super::store::Store;
use super::{GuestConfig, GuestInput, GuestOutput};
use crate::application;
use crate::history::{Event, HighWaterMarks};
use testing::memory::Memory;

/// The interval between reads of the hints (R8), and the longest sleep.
const HINTS_EVERY: Micros = Micros::from_ms(25);
/// Maximum number of turns before a guest sleeps. A correct guest needs far fewer.
const TURNS: usize = 10_000;

/// A correct guest process.
pub struct Correct {
    me: ServerId,
    n: usize,
    clients: usize,
    window: u64,
    registers: GuestRegisters<Memory, Memory>,
    core: Guest<'static>,
    store: Option<Store>,
    /// The longest that each queue has been.
    longest: HighWaterMarks,
    hints_at: Micros,
    /// The last record that was written, or waits for room.
    written: Seq,
    noted: Reported,
    out: Vec<Action>,
}

/// The progress already reported to the history.
#[derive(Default)]
struct Reported {
    delivered: OrderNumber,
    committed: (u64, Digest),
    stable: Option<Checkpoint>,
    /// The cut of the latest stable checkpoint that is fully delivered.
    settled: Option<Vec<u64>>,
}

/// Reports the effects of each record to the history.
struct Reporter<'a> {
    server: ServerId,
    noted: &'a mut Reported,
    out: &'a mut Vec<GuestOutput>,
}

impl Watch for Reporter<'_> {
    fn after(&mut self, now: Micros, replica: &Replica, _: &[Action]) -> Micros {
        let Reporter { server, noted, out } = self;
        let server = *server;
        while noted.delivered < replica.last_delivered() {
            noted.delivered = noted.delivered.next();
            let Lookup::Found(ToClient::Delivery(delivery)) =
                replica.delivery(noted.delivered, true)
            else {
                // Leave the gap for the checkers to find.
                continue;
            };
            let Body::Here(payload) = delivery.payload else { panic!("its bytes were asked for") };
            let (order, id, digest, time) =
                (delivery.order, delivery.id, delivery.digest, delivery.time);
            let note =
                Event::Delivered { server, order, id, digest, time, payload: payload.into() };
            out.push(GuestOutput::Note(note));
        }
        let (batch, (_, chain)) = (replica.reader().committed(), replica.reader().taken());
        if noted.committed != (batch.0, chain) {
            noted.committed = (batch.0, chain);
            out.push(GuestOutput::Note(Event::Committed { server, batch, chain }));
        }
        if let Some(stable) = replica.stable().filter(|s| noted.stable.as_ref() != Some(*s)) {
            noted.stable = Some(stable.clone());
            let checkpoint = stable.clone();
            out.push(GuestOutput::Note(Event::Stable { server, checkpoint }));
        }
        if let Some(stable) = replica.stable()
            && replica.reader().taken().0 >= stable.batch
            && noted.settled.as_ref() != Some(&stable.cut)
        {
            noted.settled = Some(stable.cut.clone());
        }
        now
    }
}

impl Correct {
    /// Starts on the files of its host.
    pub fn start(now: Micros, config: &GuestConfig, read: Memory, write: Memory) -> Correct {
        let registers = GuestRegisters::attach(config.geometry, read, write);
        let registers = registers.expect("the engine made the files for this geometry");
        let coordination = config.coordination;
        Correct {
            me: config.me,
            n: config.n,
            clients: config.core.replica.clients as usize,
            window: config.core.replica.window,
            core: Guest::start(
                config.core.clone(),
                Box::new(move || application::new(coordination)),
                &registers,
            ),
            registers,
            store: config.store.clone().map(|(disk, takes)| Store::new(disk, takes)),
            longest: HighWaterMarks::default(),
            hints_at: now,
            written: Seq(0),
            noted: Reported::default(),
            out: Vec::new(),
        }
    }

    /// Handles an input and appends the resulting actions to `out`.
    pub fn step(&mut self, now: Micros, input: GuestInput, out: &mut Vec<GuestOutput>) {
        self.registers.wake();
        let mut rung = false;
        let happens = match input {
            GuestInput::FromClient(client, ToServer::Status) => {
                let status = self.core.status(now, &self.registers);
                out.push(GuestOutput::ToClient(client, ToClient::Status(Box::new(status))));
                None
            }
            GuestInput::FromClient(client, ToServer::Order(order)) => {
                let (id, message) = (order.id, ToServer::Order(order));
                let before = self.taken_and_forwarded();
                let order = CoreEvent::Client(connection_of(client), client, message);
                self.core.step(now, order, &mut self.out);
                let after = self.taken_and_forwarded();
                // P3: a request from a client must be forwarded to the sequencer at once.
                if after.0 > before.0 && after.1 == before.1 && self.sequencer() != Some(self.me) {
                    out.push(GuestOutput::Note(Event::KeptBack { server: self.me, id }));
                }
                None
            }
            GuestInput::FromClient(client, message) => {
                Some(CoreEvent::Client(connection_of(client), client, message))
            }
            GuestInput::FromGuest(server, order) => {
                Some(CoreEvent::Guest(u64::from(server.0), server, ToGuest::Forward(order)))
            }
            GuestInput::Transfer(server, question @ ToGuest::Fetch { .. }) => {
                Some(CoreEvent::Guest(u64::from(server.0), server, question))
            }
            GuestInput::Transfer(server, answer) => Some(CoreEvent::Answer(server, answer)),
            GuestInput::SourceLost(source) => Some(CoreEvent::SourceLost(source)),
            GuestInput::ClientConnected(client) => Some(CoreEvent::Connected(client)),
            GuestInput::ClientLost(client) => {
                self.core.step(now, CoreEvent::Disconnected(client), &mut self.out);
                Some(CoreEvent::Closed(connection_of(client)))
            }
            GuestInput::Registers => {
                rung = true;
                None
            }
            GuestInput::Timer => None,
        };
        if let Some(happens) = happens {
            self.core.step(now, happens, &mut self.out);
        }
        for _ in 0..TURNS {
            let more = self.turn(now, std::mem::take(&mut rung), out);
            let wanted = self.core.wanted();
            self.registers.doze(wanted);
            if !more && !self.registers.has_news(wanted) {
                return;
            }
            self.registers.wake();
        }
        // R4: a guest can read every exposed record, so it always becomes idle.
        panic!("the guest of server {} never becomes idle", self.me);
    }

    /// When the next [`GuestInput::Timer`] is due.
    pub fn next_deadline(&self) -> Option<Micros> {
        let stored = self.store.as_ref().and_then(Store::next_deadline);
        [self.core.next_deadline(), stored, Some(self.hints_at)].into_iter().flatten().min()
    }

    #[cfg(test)]
    pub(super) fn term(&self) -> Option<shared_registers::ids::Term> {
        self.core.replica().map(|replica| replica.status().term)
    }

    /// See [`Guest::pace`](super::Guest::pace).
    pub fn pace(&self) -> Option<(u64, u64)> {
        let replica = self.core.replica()?;
        Some((counter(replica, "register_round_us"), counter(replica, "order_wait_us")))
    }

    /// Whether it takes connections yet (P6).
    pub fn serves(&self) -> bool {
        self.core.is_active()
    }

    fn sequencer(&self) -> Option<ServerId> {
        self.core.replica().map(|replica| replica.status().term.sequencer(self.n))
    }

    fn taken_and_forwarded(&self) -> (u64, u64) {
        let count = |name| self.core.replica().map_or(0, |replica| counter(replica, name));
        (count("orders_taken"), count("orders_forwarded"))
    }

    /// One turn. Returns whether there is more to do at once.
    fn turn(&mut self, now: Micros, rung: bool, out: &mut Vec<GuestOutput>) -> bool {
        if let Some(store) = &mut self.store {
            for news in store.take_completions(now) {
                self.core.step(now, news, &mut self.out);
            }
        }
        let mut notes = Reporter { server: self.me, noted: &mut self.noted, out };
        let read = self.core.read(now, &mut self.registers, &mut notes, &mut self.out);
        let read = read.expect("a snapshot with f + 1 claims is valid");
        assert_eq!(read.damaged, None, "a host exposed a damaged record");
        let look = rung || now >= self.hints_at;
        if look {
            self.hints_at = now.plus(HINTS_EVERY);
        }
        self.core.act(now, &mut self.registers, look, &mut self.out);
        self.apply_actions(now, out);
        self.core.deliver(&mut Network(out)) || read.more || !self.out.is_empty()
    }

    fn apply_actions(&mut self, now: Micros, out: &mut Vec<GuestOutput>) {
        for action in std::mem::take(&mut self.out) {
            match action {
                Action::Write { seq, body } => {
                    self.written = seq;
                    self.core.write((seq, body), &mut self.registers);
                }
                Action::ToClient(client, answer) => {
                    out.push(GuestOutput::ToClient(client, answer));
                }
                Action::Reply(on, answer) => {
                    out.push(GuestOutput::ToClient(client_of(on), answer));
                }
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
                Action::Settle(at) => {
                    self.store.iter_mut().for_each(|store| store.settle(at));
                }
                Action::Load { digest, size } => self.disk().load(now, digest, size),
                Action::Checked { whole, .. } => assert!(whole, "the disk altered a snapshot"),
                Action::Note(note) => self.note(note, out),
            }
        }
        self.core.write_waiting(&mut self.registers);
        self.measure(out);
        if self.registers.must_ring() {
            out.push(GuestOutput::RingHost);
        }
        let mut concluded = Vec::new();
        let mut notes = Reporter { server: self.me, noted: &mut self.noted, out: &mut concluded };
        self.core.count_written(now, &self.registers, &mut notes, &mut self.out);
        if !concluded.is_empty() {
            let (server, upto) = (self.me, self.written);
            out.push(GuestOutput::Note(Event::Foresaw { server, upto }));
            out.append(&mut concluded);
        }
    }

    fn disk(&mut self) -> &mut Store {
        self.store.as_mut().expect("the core uses a store only if there is one")
    }

    /// Reports the loss or restoration of the replica to the history.
    fn note(&mut self, note: Note, out: &mut Vec<GuestOutput>) {
        let server = self.me;
        match note {
            Note::FellBehind { .. } => {
                out.push(GuestOutput::Note(Event::FellBehind { server }));
            }
            Note::Restored { checkpoint, delivered: order } => {
                let replica = self.core.replica().expect("it was restored just now");
                let (batch, chain) = (replica.reader().committed(), replica.reader().taken().1);
                self.noted = Reported {
                    delivered: order,
                    committed: (batch.0, chain),
                    stable: Some((*checkpoint).clone()),
                    settled: Some(checkpoint.cut.clone()),
                };
                let checkpoint = *checkpoint;
                out.push(GuestOutput::Note(Event::Restored { server, checkpoint, order, chain }));
            }
            _ => {}
        }
    }

    /// What a reader keeps is bounded by the records since the stable cut (section 6).
    fn reader_queues(&self, replica: &Replica) -> [(&'static str, usize, usize); 5] {
        let reader = replica.reader();
        let [votes, changes, terms, batches] = reader.held();
        let settled = |writer: ServerId| {
            self.noted.settled.as_ref().map_or(0, |settled| settled[writer.index()])
        };
        let since = |writer| reader.read_count(writer).0.saturating_sub(settled(writer)) as usize;
        let since: usize = ServerId::all(self.n).map(since).sum();
        let rings = self.n * self.registers.geometry().max_records();
        [
            ("records since the stable cut", since, rings),
            // Of what lies before the cut: the last vote, and two CHANGEs.
            ("votes kept of one writer", votes, since + 1),
            ("CHANGEs kept of one writer", changes, since + 2),
            // The checkpoint's term and the next term, which may be dead.
            ("terms kept", terms, since + 2),
            ("batches kept", batches, since + self.window as usize + 1),
        ]
    }

    /// Reports every queue that has reached a new maximum length.
    fn measure(&mut self, out: &mut Vec<GuestOutput>) {
        let frames =
            ("frames that wait for the write file", self.core.frames_waiting(), FRAMES_QUEUED);
        let replicas = self.core.replica().map(Replica::queues).into_iter().flatten();
        let replicas = replicas.map(|queue| (queue.name, queue.length, queue.bound));
        let reader = self.core.replica().map(|replica| self.reader_queues(replica));
        let subscribers = subscribers(&self.core, self.clients);
        // The manifest bounds it, which f + 1 claims vouch for.
        let fetched = self.core.transfer().map(|(progress, _)| {
            let (got, all) = progress.bytes;
            ("bytes of a snapshot that is fetched", got as usize, all as usize)
        });
        let all = replicas.chain(reader.into_iter().flatten()).chain(subscribers);
        for queue in all.chain([frames]).chain(fetched) {
            let news = self.longest.update(u32::from(self.me.0), queue);
            out.extend(news.map(GuestOutput::Note));
        }
    }
}

fn counter(replica: &Replica, name: &str) -> u64 {
    let counters = replica.status().counters;
    counters.iter().find(|(n, _)| n == name).map_or(0, |(_, value)| *value)
}
