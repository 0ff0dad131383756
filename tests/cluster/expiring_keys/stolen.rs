//! Tests an attacker who owns the clients' network, breaks into guest 0, and later into guest 1. It
//! copies all that they can read, and plays both with the same lie (E1 to E6).

use std::collections::BTreeSet;
use std::net::{Shutdown, TcpListener, TcpStream};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use client::{Client, ClientConfig, ClientError};
use protocol::limits::TICKET_LIFETIME;
use protocol::messages::{self, Body, Reply, ServerFrame, ToClient, ToServer};
use protocol::tickets::{Endpoint, Opening, Progress, Question, Questions};
use shared_registers::channel::Event;
use shared_registers::cluster::load_keys;
use shared_registers::crypto::{Digest, Secret};
use shared_registers::ids::{ClientId, Micros, OrderNumber, ServerId, Term};
use shared_registers::link::{Link, Party};
use shared_registers::ticket::SLOTS;
use testing::processes::clients::{Caller, runtime};
use testing::processes::fake_guest::FakeGuest;
use testing::processes::{Builder, Cluster, PATIENCE, Role, until};

use crate::DIFATO;
use crate::lost_machines::forward;

const LIE: &[u8] = b"a lie";
/// Connected during both break-ins.
const EARLY: ClientId = ClientId(0);
/// Connects after both guests were replaced.
const LATE: ClientId = ClientId(1);

/// The attacker in the place of one server.
struct Impostor {
    endpoint: Endpoint,
    listener: TcpListener,
    /// While it is in the guest.
    seat: Option<FakeGuest>,
    /// What it has copied.
    tickets: Vec<Secret>,
    openings: Vec<(Opening<TcpStream>, Option<Party>)>,
    links: Vec<Link<TcpStream>>,
    /// Whom it has told the lie, and who has hung up on a copied key.
    lied_to: BTreeSet<Party>,
    refused_by: BTreeSet<Party>,
}

impl Impostor {
    fn new(cluster: &Cluster, id: u16) -> Impostor {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let (me, cluster) = (Party::Guest(ServerId(id)), cluster.description.id());
        Impostor {
            endpoint: Endpoint { me, cluster, max_frame: 1 << 16 },
            listener,
            seat: None,
            tickets: Vec::new(),
            openings: Vec::new(),
            links: Vec::new(),
            lied_to: BTreeSet::new(),
            refused_by: BTreeSet::new(),
        }
    }

    /// Copies the tickets in the read file, and loses the guest.
    fn leave(&mut self, cluster: &mut Cluster, id: u16) {
        let geometry = cluster.description.geometry(ServerId(id));
        let file = std::fs::read(cluster.folder.paths().read_file(ServerId(id))).unwrap();
        let slots =
            (0..SLOTS).map(|it| *file[8 * geometry.answer_word(it)..].first_chunk().unwrap());
        self.tickets = slots.filter(|ticket| *ticket != [0; 32]).map(Secret::new).collect();
        self.seat = None;
        cluster.restart(Role::Guest, id);
    }

    fn best_key(&mut self, question: Question) -> Secret {
        let Some(seat) = &mut self.seat else {
            self.tickets.rotate_right(1);
            return self.tickets[0].clone();
        };
        let (mut slots, mut ticket) = (Questions::default(), None);
        until("the host gives a ticket", || {
            ticket = slots.exchange(vec![((), question)], &mut seat.registers).pop();
            seat.ring();
            ticket.is_some()
        });
        ticket.unwrap().1
    }

    fn play(&mut self) {
        let has_keys = self.seat.is_some() || !self.tickets.is_empty();
        while has_keys && let Ok((socket, _)) = self.listener.accept() {
            socket.set_nonblocking(true).unwrap();
            self.openings
                .push((Opening::accept(socket, self.endpoint, ([7; 16], Micros(0))), None));
        }
        for (mut opening, mut peer) in std::mem::take(&mut self.openings) {
            let mut progress = opening.advance();
            if let Some(question) = opening.question() {
                peer = Some(question.party);
                progress = opening.use_key(&self.best_key(question).mac_key());
            }
            match progress {
                Ok(Progress::Open(opened)) => self.links.push(opening.into_link(opened.channel)),
                Ok(_) => self.openings.push((opening, peer)),
                Err(_) => self.refused_by.extend(peer),
            }
        }
        self.links.retain_mut(|link| lie(link, &mut self.lied_to));
    }

    /// Lets new connections through to the real guest.
    fn give_way(&mut self, cluster: &Cluster, id: u16) {
        (self.openings, self.links) = Default::default();
        while let Ok((client, _)) = self.listener.accept() {
            let guest = TcpStream::connect(cluster.payload(id)).unwrap();
            let (from, to) = (client.try_clone().unwrap(), guest.try_clone().unwrap());
            thread::spawn(move || forward(from, to));
            thread::spawn(move || forward(guest, client));
        }
    }
}

/// Answers each request with the lie. Returns whether the connection is still open.
fn lie(link: &mut Link<TcpStream>, lied_to: &mut BTreeSet<Party>) -> bool {
    let mut requests = Vec::new();
    let read = link.read(&mut [0; 4096], &|_| None, |event| {
        if let Event::Frame(frame) = event
            && let Ok(ToServer::Order(request)) = messages::decode(frame)
        {
            requests.push(request.id);
        }
    });
    for id in requests {
        let (digest, body) = (Digest::of(&[LIE]), Body::Here(LIE.to_vec().into()));
        let (session, count, order, term) = (id.session, id.count, OrderNumber(1), Term(0));
        let reply = ToClient::Reply(Reply { session, count, order, digest, term, body });
        assert!(link.send(|out| messages::encode_into(&reply, out)));
        lied_to.insert(Party::Client(id.client));
    }
    read.is_ok() && link.flush().is_ok()
}

struct Attack {
    cluster: Cluster,
    impostors: Vec<Impostor>,
}

impl Attack {
    fn new() -> Attack {
        let cluster = Builder::new(DIFATO).application("log").start();
        Attack { impostors: cluster.ids().map(|id| Impostor::new(&cluster, id)).collect(), cluster }
    }

    fn give_way_until(&mut self, what: &str, done: impl Fn() -> bool) {
        until(what, || {
            let Attack { cluster, impostors } = self;
            cluster.ids().zip(impostors).for_each(|(id, impostor)| impostor.give_way(cluster, id));
            done()
        });
    }

    fn take_seat(&mut self, id: u16) {
        self.cluster.kill(Role::Guest, id);
        self.impostors[usize::from(id)].seat = Some(FakeGuest::take(&self.cluster.folder, id));
    }

    fn break_into(&mut self, id: u16) {
        self.take_seat(id);
        self.play_until("it has lied", |all| {
            all[usize::from(id)].lied_to.contains(&Party::Client(EARLY))
        });
        self.impostors[usize::from(id)].leave(&mut self.cluster, id);
    }

    fn play_until(&mut self, what: &str, done: impl Fn(&[Impostor]) -> bool) {
        until(what, || {
            self.impostors.iter_mut().for_each(Impostor::play);
            done(&self.impostors)
        });
    }

    /// A client whose connections all lead to the attacker.
    fn misled(&self, id: ClientId) -> ClientConfig {
        let mut misled = self.cluster.description.clone();
        for (server, impostor) in misled.servers.iter_mut().zip(&self.impostors) {
            server.payload = impostor.listener.local_addr().unwrap();
        }
        let keys = load_keys(&self.cluster.folder.paths().client_keys(id)).unwrap();
        let mut config = ClientConfig::new(&misled, id, &keys).unwrap();
        config.deadline = 10 * PATIENCE;
        config
    }

    /// Sends a request as such a client. The thread returns what it believes.
    fn victim(&self, id: ClientId) -> JoinHandle<Result<Vec<u8>, ClientError>> {
        let config = self.misled(id);
        let ask = async move || Client::connect(config).invoke(Vec::new()).await;
        thread::spawn(move || runtime().block_on(ask()).map(|reply| reply.bytes))
    }
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn what_was_copied_out_of_replaced_guests_deceives_nobody() {
    let mut attack = Attack::new();
    let early = attack.victim(EARLY);
    attack.break_into(0);
    // The fault model counts server 0 as faulty for this long. The attacker keeps its connection.
    let healed = Instant::now() + Duration::from_micros(TICKET_LIFETIME.0);
    while Instant::now() < healed {
        let next = healed.min(Instant::now() + PATIENCE / 2);
        attack.play_until("server 0 is healed", |_| Instant::now() >= next);
    }
    attack.break_into(1);
    let late = attack.victim(LATE);
    let has_refused = |it: &Impostor| it.refused_by.contains(&Party::Client(LATE));
    attack.play_until("the late client has decided", |all| {
        early.is_finished() && late.is_finished() || all[..2].iter().all(has_refused)
    });
    attack.give_way_until("both have the real servers' answer, or have given up", || {
        early.is_finished() && late.is_finished()
    });
    for victim in [early, late] {
        match victim.join().unwrap() {
            Ok(reply) => assert_ne!(reply, LIE),
            Err(ClientError::WrongKey { .. }) => {}
            Err(error) => panic!("{error}"),
        }
    }
}

/// The attack itself works: the fault model ends at `f` guests within one ticket's lifetime.
#[test]
fn two_break_ins_within_the_lifetime_of_a_ticket_deceive_a_client() {
    let mut attack = Attack::new();
    let victim = attack.victim(EARLY);
    attack.break_into(0);
    attack.break_into(1);
    attack.play_until("the client has decided", |_| victim.is_finished());
    assert_eq!(victim.join().unwrap().unwrap(), LIE);
}

#[test]
fn a_false_refusal_of_a_subscription_does_not_outlive_its_connection() {
    let mut attack = Attack::new();
    Caller::new(&attack.cluster.folder, 1).invoke("the truth");
    let config = attack.misled(EARLY);
    let listen = async move || Client::connect(config).subscribe(OrderNumber(1)).next().await;
    let listener = thread::spawn(move || runtime().block_on(listen()));
    for id in 0..2 {
        attack.take_seat(id as u16);
        attack.play_until("it has connected", |all| !all[id].links.is_empty());
        let impostor = &mut attack.impostors[id];
        let link = &mut impostor.links[0];
        assert!(link.send(|out| ServerFrame::Private.encode_into(out)));
        link.flush().unwrap();
        link.socket().shutdown(Shutdown::Write).unwrap();
        until("it has read that, and has hung up", || !lie(link, &mut impostor.lied_to));
        impostor.leave(&mut attack.cluster, id as u16);
        // Without tickets, it leaves the next connections waiting for the real guest.
        (impostor.tickets, impostor.links) = Default::default();
    }
    attack.give_way_until("it has heard the real servers", || listener.is_finished());
    assert_eq!(listener.join().unwrap().unwrap().payload, b"the truth");
}
