//! A correct client with a session and a listener. It keeps one request under way, renews its
//! connections, and is sometimes suspended. Servers' frames go in, and what it believes is checked.

use protocol::canary::{Canary, broken};
use protocol::client_session::{self as session, ClientSession, SessionConfig, Ticket};
use protocol::listener::{self, Listener, ListenerConfig};
use protocol::messages::{self, ToClient, ToServer};
use protocol::tickets::{Expiry, Opening, Progress, Renewals};
use rand::RngExt;
use shared_registers::channel::Party;
use shared_registers::ids::{ClientId, Micros, OrderNumber, ServerId};
use shared_registers::link::{Link, LinkError};
use shared_registers::ticket;
use testing::keys::{order_keys, signing_key};

use super::guest::{HANDSHAKE, TRUTH, endpoint, frames, last_delivery, send};
use super::server::lasting_key;
use super::{ATTACK, SETTLED, Scene};
use crate::cluster::CLUSTER;
use crate::pipe::Pipe;
use crate::plan::ms;

/// The client's way to one server.
#[derive(Default)]
struct Route {
    open: Option<(Link<Pipe>, Expiry)>,
    /// With its deadline, by the monotonic clock.
    opening: Option<(Opening<Pipe>, Micros)>,
    is_due_for_renewal: bool,
    /// When the next attempt may begin, by the monotonic clock.
    dial_at: Micros,
}

pub(super) struct Client {
    id: ClientId,
    session: ClientSession,
    listener: Listener,
    renewals: Renewals,
    routes: Vec<Route>,
    sent: u64,
    /// When the last request was answered.
    answered_at: Micros,
    wakes_at: Micros,
    /// The time in suspend, which the monotonic clock leaves out.
    slept: Micros,
    session_outputs: Vec<session::Output>,
    listener_outputs: Vec<listener::Output>,
}

impl Client {
    pub(super) fn new(id: ClientId, scene: &mut Scene) -> Client {
        let (n, f, fetch) = (scene.n(), scene.f, Micros::from_ms(20));
        let session = ClientSession::new(SessionConfig {
            client: id,
            n,
            f,
            cluster: CLUSTER,
            order_keys: order_keys(id, n),
            signing: signing_key(id),
            signs: false,
            session: 1,
            leap: 0,
            resend: Micros::from_ms(300),
            fetch,
            note_every: Micros(u64::MAX),
            rate: 0,
            max_in_flight: 1,
            max_payload_bytes: 0,
        });
        let config = ListenerConfig { n, f, cluster: CLUSTER, from: OrderNumber(1), fetch };
        let (mut listener, all) = (Listener::new(config), u64::MAX);
        listener.step(
            Micros(0),
            listener::Input::Room { messages: all, bytes: all },
            &mut Vec::new(),
        );
        Client {
            id,
            session,
            listener,
            renewals: Renewals::new(scene.now, n, scene.rng.random()),
            routes: (0..n).map(|_| Route::default()).collect(),
            sent: 0,
            answered_at: Micros(0),
            wakes_at: Micros(0),
            slept: Micros(0),
            session_outputs: Vec::new(),
            listener_outputs: Vec::new(),
        }
    }

    fn monotonic(&self, scene: &Scene) -> Micros {
        scene.now.since(self.slept)
    }

    fn boot_time(&self, scene: &Scene) -> Micros {
        if broken(Canary::E3ClockSleeps) { self.monotonic(scene) } else { scene.now }
    }

    pub(super) fn run(&mut self, scene: &mut Scene) {
        if scene.now < self.wakes_at {
            return;
        }
        let (now, servers) = (self.monotonic(scene), ServerId::all(scene.n()));
        if let Some(server) = self.renewals.take_due(self.boot_time(scene)) {
            self.routes[server.index()].is_due_for_renewal = true;
        }
        servers.clone().for_each(|server| self.connect(server, scene));
        // E3: all connections are checked before the frames of any are used.
        for server in servers.clone() {
            let open = &self.routes[server.index()].open;
            if open.as_ref().is_some_and(|(_, expiry)| expiry.has_passed(self.boot_time(scene))) {
                self.lose(server, scene);
            }
        }
        servers.for_each(|server| self.read(server, scene));
        if self.session.has_room() && scene.now.since(self.answered_at) > Micros::from_ms(5_000) {
            self.sent += 1;
            let request =
                session::Input::Broadcast { ticket: Ticket(self.sent), payload: Vec::new() };
            self.session.step(now, request, &mut self.session_outputs);
        }
        self.step_both(scene, session::Input::Tick, listener::Input::Tick);
        self.apply_outputs(scene);
        self.maybe_suspend(scene);
    }

    /// Often during a handshake, where it matters most.
    fn maybe_suspend(&mut self, scene: &mut Scene) {
        let chance = if self.routes.iter().any(|it| it.opening.is_some()) { 0.003 } else { 0.0003 };
        if scene.now < ATTACK && scene.rng.random_bool(chance) {
            scene.count("client suspended");
            let time = ms(&mut scene.rng, 1_000, 130_000);
            (self.wakes_at, self.slept) = (scene.now.plus(time), self.slept.plus(time));
        }
    }

    fn step_both(&mut self, scene: &Scene, session: session::Input, listener: listener::Input) {
        let now = self.monotonic(scene);
        self.session.step(now, session, &mut self.session_outputs);
        self.listener.step(now, listener, &mut self.listener_outputs);
    }

    fn connect(&mut self, server: ServerId, scene: &mut Scene) {
        let (now, boot_time) = (self.monotonic(scene), self.boot_time(scene));
        let route = &mut self.routes[server.index()];
        let is_wanted = route.open.is_none() || route.is_due_for_renewal;
        if is_wanted && route.opening.is_none() && now >= route.dial_at {
            let ([near, far], me) = (Pipe::pair(), endpoint(Party::Client(self.id)));
            let opening = Opening::dial(near, me, Party::Guest(server), scene.nonce(boot_time));
            route.opening = Some((opening, now.plus(HANDSHAKE)));
            scene.dialed.push((server, far));
        }
        let Some((mut opening, deadline)) = route.opening.take() else { return };
        match advance(&mut opening, self.id, server).ok().filter(|_| now < deadline) {
            Some(Progress::Open(opened)) => {
                let late = broken(Canary::E3AgeFromHandshake).then(|| Expiry::after(boot_time));
                let open = (opening.into_link(opened.channel), late.unwrap_or(opened.expiry));
                let old = std::mem::replace(route, Route { open: Some(open), ..Route::default() });
                self.on_open(server, old.open.is_some(), scene);
            }
            Some(_) => route.opening = Some((opening, deadline)),
            None => {
                route.dial_at = now.plus(Micros::from_ms(1_000));
                if route.open.is_none() {
                    self.lose(server, scene);
                }
            }
        }
    }

    fn on_open(&mut self, server: ServerId, is_renewal: bool, scene: &mut Scene) {
        // What was meant for the old connection is lost with it.
        self.session_outputs
            .retain(|it| !matches!(it, session::Output::Send(to, _) if *to == server));
        self.listener_outputs
            .retain(|it| !matches!(it, listener::Output::Send(to, _) if *to == server));
        if !is_renewal {
            return self.step_both(
                scene,
                session::Input::Connected(server),
                listener::Input::Connected(server),
            );
        }
        scene.count("connection renewed");
        self.session.renewed(server, &mut self.session_outputs);
        self.listener.renewed(self.monotonic(scene), server, &mut self.listener_outputs);
    }

    fn lose(&mut self, server: ServerId, scene: &mut Scene) {
        if self.routes[server.index()].open.take().is_some() && scene.now >= SETTLED {
            scene.fail(format!("client {} lost server {server} without any fault", self.id));
        }
        let inputs = (session::Input::Disconnected(server), listener::Input::Disconnected(server));
        self.step_both(scene, inputs.0, inputs.1);
    }

    fn read(&mut self, server: ServerId, scene: &mut Scene) {
        let now = self.monotonic(scene);
        let Some((link, _)) = &mut self.routes[server.index()].open else { return };
        let Some(frames) = frames(link) else { return self.lose(server, scene) };
        for frame in frames {
            scene.check_frame(link.socket(), Party::Guest(server));
            match messages::decode(&frame).expect("all servers here send valid frames") {
                message @ ToClient::Delivery(_) => {
                    let input = listener::Input::FromServer(server, message);
                    self.listener.step(now, input, &mut self.listener_outputs);
                }
                message => {
                    let input = session::Input::FromServer(server, message);
                    self.session.step(now, input, &mut self.session_outputs);
                }
            }
        }
    }

    fn apply_outputs(&mut self, scene: &mut Scene) {
        let mut send = |to: ServerId, message: &ToServer| {
            self.routes[to.index()].open.iter_mut().for_each(|(link, _)| send(link, message));
        };
        for output in self.session_outputs.drain(..) {
            match output {
                session::Output::Send(to, message) => send(to, &message),
                session::Output::Done { reply: Some(reply), .. } if reply == TRUTH => {
                    self.answered_at = scene.now;
                    scene.report.delivered += 1;
                }
                _ => scene.fail(format!("client {} believed a false reply", self.id)),
            }
        }
        for output in self.listener_outputs.drain(..) {
            match output {
                listener::Output::Send(to, message) => send(to, &message),
                listener::Output::Deliver(delivered) if delivered.payload == TRUTH => {}
                _ => scene.fail(format!("client {} believed a false delivery", self.id)),
            }
        }
    }

    /// At the end of a run, the client has recent answers and deliveries.
    pub(super) fn check_done(&self, scene: &mut Scene) {
        let is_behind = self.listener.next().0 < last_delivery(scene.now);
        if is_behind || scene.now.since(self.answered_at) > Micros::from_ms(20_000) {
            scene.fail(format!("client {} makes no progress", self.id));
        }
    }
}

fn advance(
    opening: &mut Opening<Pipe>,
    me: ClientId,
    server: ServerId,
) -> Result<Progress, LinkError> {
    let progress = opening.advance()?;
    let Some(question) = opening.question() else { return Ok(progress) };
    let key = lasting_key(Party::Client(me), server).expect("each client has a key");
    opening.use_key(&ticket::derive(&key, &CLUSTER, &question.digest).mac_key())
}
