//! The [`Driver`] of a simulated guest. The core's actions go in, and [`GuestOutput`]s come out. In
//! a compromised guest, the attacker rewrites them first.

use protocol::guest::port::{Connections, Driver, Results, Watch};
use protocol::guest::{Action, Connection, Event, Guest, Note};
use protocol::messages::ToClient;
use protocol::news::News;
use protocol::queries::NamedAnswer;
use protocol::replica::Replica;
use protocol::routes::Routes;
use protocol::transfer;
use shared_registers::ids::{ClientId, Micros, Seq, ServerId};

use super::GuestOutput;
use super::byzantine::Byzantine;
use super::network::{client_of, connection_of, server_of};
use super::report::Reporter;
use super::store::Store;
use crate::history;

/// Everything of a guest but its cores.
pub(super) struct Outputs {
    pub(super) me: ServerId,
    pub(super) now: Micros,
    pub(super) attacker: Option<Box<Byzantine>>,
    pub(super) store: Option<Store>,
    pub(super) reporter: Reporter,
    /// `None` in a cluster without lanes, where a client's only connection gets all its frames.
    pub(super) routes: Option<Routes>,
    /// The last record that was written, or waits for room.
    pub(super) written: Seq,
    /// The core's notes in this turn.
    pub(super) notes: Vec<Note>,
    /// What the engine gets at the end of the step.
    pub(super) out: Vec<GuestOutput>,
}

impl Outputs {
    /// Reports the notes of a correct guest's turn.
    pub(super) fn report_notes(&mut self, core: &Guest<'_>) {
        self.notes.drain(..).for_each(|note| self.reporter.note(core, note, &mut self.out));
        // It may have restored a snapshot in this turn, and that note changes its bounds.
        if !core.is_active() {
            self.reporter.measure(core, &mut self.out);
        }
    }

    /// The attacker of a compromised guest.
    pub(super) fn attacker(&mut self) -> &mut Byzantine {
        self.attacker.as_mut().expect("this guest is compromised")
    }

    fn send_answer(&mut self, client: ClientId, answer: &ToClient) {
        let mut route = Vec::new();
        match &mut self.routes {
            Some(routes) => routes.route_answer(client, answer, &mut route),
            None => route.push(connection_of(client)),
        }
        for on in route {
            let short = self.routes.as_ref().and_then(|routes| routes.shortened(on, answer));
            let answer = short.unwrap_or_else(|| answer.clone());
            self.out.push(GuestOutput::ToClient(client_of(on), answer));
        }
    }

    fn send_news(&mut self, to: ClientId, news: &News) {
        let route = match &self.routes {
            Some(routes) => routes.route_news(to).collect(),
            None => vec![connection_of(to)],
        };
        for on in route {
            self.out.push(GuestOutput::News(client_of(on), news.clone()));
        }
    }

    fn disk(&mut self) -> &mut Store {
        self.store.as_mut().expect("the core uses a store only if there is one")
    }
}

impl Driver for Outputs {
    fn execute(&mut self, action: Action) -> Option<Event<'static>> {
        let action = match &mut self.attacker {
            Some(attacker) => attacker.rewrite_action(action)?,
            None => action,
        };
        let (now, out) = (self.now, &mut self.out);
        match action {
            Action::Write { .. } | Action::Port(_) => unreachable!("the port executes these"),
            Action::ToClient(client, answer) => self.send_answer(client, &answer),
            Action::Reply(on, answer) => out.push(GuestOutput::ToClient(client_of(on), answer)),
            Action::News(to, news) => self.send_news(to, &news),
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
            Action::Note(note) => self.notes.push(note),
        }
        None
    }

    fn answer_query(&mut self, to: Connection, answer: &NamedAnswer) -> bool {
        self.out.push(GuestOutput::Answer(client_of(to), answer.clone()));
        true
    }

    fn ring(&mut self) {
        self.out.push(GuestOutput::RingHost);
    }

    fn before_write(&mut self, body: Vec<u8>) -> Option<Vec<u8>> {
        let Some(attacker) = &mut self.attacker else { return Some(body) };
        attacker.take_frame(&body);
        None
    }

    fn after_write(&mut self, seq: Seq) {
        self.written = seq;
    }

    fn before_ring(&mut self, core: &Guest<'_>) {
        if self.attacker.is_none() && core.is_active() {
            self.reporter.measure(core, &mut self.out);
        }
    }
}

impl Watch for Outputs {
    fn after(&mut self, now: Micros, replica: &Replica, _: Results<'_, '_>) -> Micros {
        self.reporter.report_progress(replica, &mut self.out);
        now
    }

    fn on_own_votes(&mut self) {
        let (server, upto) = (self.me, self.written);
        self.out.push(GuestOutput::Note(history::Event::Foresaw { server, upto }));
    }
}

/// A connection is writable unless an attacker keeps the guest silent.
impl Connections for Outputs {
    fn is_open(&self, _: Connection) -> bool {
        true
    }

    fn has_room(&self, _: Connection) -> bool {
        !self.attacker.as_ref().is_some_and(|attacker| attacker.silent)
    }

    fn send(&mut self, to: Connection, message: ToClient) {
        self.execute(Action::Reply(to, message));
    }
}
