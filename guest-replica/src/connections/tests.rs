use std::net::{TcpListener, TcpStream};

use protocol::queries::{AnswerFrame, QueryResult};
use protocol::tickets::Progress;
use shared_registers::crypto::{ClusterId, Secret};
use shared_registers::ids::OrderNumber;

use super::*;

const CLUSTER: ClusterId = ClusterId([1; 32]);

struct Bench {
    listener: TcpListener,
    poll: Poll,
    connections: Connections,
    counters: ProcessCounters,
}

impl Bench {
    fn new(bounds: Bounds) -> Bench {
        let keys = Keys::new(ServerId(0), 3, 4);
        let endpoint =
            Endpoint { me: Party::Guest(ServerId(0)), cluster: CLUSTER, max_frame: 1000 };
        Bench {
            listener: TcpListener::bind("127.0.0.1:0").unwrap(),
            poll: Poll::new().unwrap(),
            connections: Connections::new(endpoint, keys, bounds, Routes::new(false)),
            counters: ProcessCounters::default(),
        }
    }

    /// A new connection, accepted at `now`; returns the other end.
    fn open(&mut self, now: Micros) -> TcpStream {
        let stream = TcpStream::connect(self.listener.local_addr().unwrap()).unwrap();
        let accepted = self.listener.accept().unwrap();
        self.connections.open(accepted, now, &self.poll, &mut self.counters).unwrap();
        stream
    }

    /// A connection of `client`, as far as the guest lets it come.
    fn connect(&mut self, client: u32) -> Link<Socket> {
        self.connect_as(Party::Client(ClientId(client)))
    }

    fn connect_as(&mut self, me: Party) -> Link<Socket> {
        let socket = Socket::new(self.open(Micros(0))).unwrap();
        let endpoint = Endpoint { me, cluster: CLUSTER, max_frame: 1000 };
        let guest = Party::Guest(ServerId(0));
        let mut opening = Opening::dial(socket, endpoint, guest, ([7; 16], Micros(0)));
        // There is no host, so both ends are simply given the same ticket.
        let ticket = Secret::new([5; 32]).mac_key();
        let before = self.connections.of(me).count();
        let dropped = self.counters.connections_dropped;
        let channel = loop {
            opening.socket().reset_budget();
            let mut progress = opening.advance().unwrap();
            if let Progress::NeedsKey(_) = progress {
                progress = opening.use_key(&ticket).unwrap();
            }
            if let Progress::Open(opened) = progress {
                break opened.channel;
            }
            self.turn();
            let waiting: Vec<_> = self.connections.wanted_tickets().collect();
            for (token, _) in waiting {
                self.connections.use_ticket(token, &ticket, &mut self.counters);
            }
        };
        while self.connections.of(me).count() == before
            && self.counters.connections_dropped == dropped
        {
            self.turn();
        }
        opening.into_link(channel)
    }

    fn turn(&mut self) {
        let mut ready = Vec::new();
        self.poll.wait(Micros(1000), &mut ready).unwrap();
        for (token, flags) in ready {
            self.connections.on_event(token, flags, &mut self.counters);
        }
        self.connections.flush(&self.poll);
    }

    fn count(&self, client: u32) -> usize {
        self.connections.of(Party::Client(ClientId(client))).count()
    }
}

#[test]
fn when_clients_have_all_connections_who_has_most_gives_one() {
    let mut bench = Bench::new(Bounds { of_clients: 3, ..Bounds::default() });
    let mut links: Vec<_> = (0..3).map(|_| bench.connect(0)).collect();
    links.push(bench.connect(1));
    assert_eq!((bench.count(0), bench.count(1)), (2, 1));
    links.push(bench.connect(2));
    assert_eq!((bench.count(0), bench.count(1), bench.count(2)), (1, 1, 1));
    // Now nobody has more than a newcomer would.
    links.push(bench.connect(3));
    assert_eq!((bench.connections.len(), bench.count(3)), (3, 0));
    assert_eq!((bench.counters.connections_dropped, bench.counters.refused_connections), (3, 0));
}

#[test]
fn of_those_who_have_proved_nothing_the_oldest_goes_first() {
    let mut bench = Bench::new(Bounds { unproven: 3, ..Bounds::default() });
    let proven = bench.connect(0);
    let _strangers: Vec<_> = (1..=5).map(|at| bench.open(Micros(at))).collect();
    assert_eq!((bench.connections.len(), bench.count(0)), (4, 1));
    let oldest = bench.connections.next_deadline();
    assert_eq!(oldest, Some(Micros(3).plus(limits::HANDSHAKE)));
    drop(proven);
}

#[test]
fn strangers_do_not_crowd_out_a_renewal() {
    let mut bench = Bench::new(Bounds { unproven: 3, ..Bounds::default() });
    let (_proven, _renewal) = (bench.connect(0), bench.open(Micros(1)));
    for at in 2..10 {
        let _stranger = TcpStream::connect(bench.listener.local_addr().unwrap()).unwrap();
        let accepted = (bench.listener.accept().unwrap().0, "192.0.2.1:1".parse().unwrap());
        bench.connections.open(accepted, Micros(at), &bench.poll, &mut bench.counters).unwrap();
    }
    assert_eq!(bench.connections.next_deadline(), Some(Micros(1).plus(limits::HANDSHAKE)));
    assert_eq!(bench.counters.connections_dropped, 6);
}

#[test]
fn who_does_not_prove_itself_in_time_is_refused() {
    let mut bench = Bench::new(Bounds::default());
    let _silent = bench.open(Micros(0));
    let _proven = bench.connect(1);
    let until = bench.connections.next_deadline().unwrap();
    bench.connections.run_timers(Micros(until.0 - 1), &mut bench.counters);
    assert_eq!(bench.connections.len(), 2);
    bench.connections.run_timers(until, &mut bench.counters);
    assert_eq!((bench.connections.len(), bench.count(1)), (1, 1));
    assert_eq!((bench.counters.handshake_timeouts, bench.counters.refused_connections), (1, 0));
    assert_eq!(bench.connections.next_deadline(), None);
}

#[test]
fn answers_to_queries_leave_room_for_other_frames() {
    let mut bench = Bench::new(Bounds::default());
    let _slow = bench.connect(0);
    let connections = &mut bench.connections;
    let slow = connections.of(Party::Client(ClientId(0))).next().unwrap();
    let result = Some(QueryResult::new(OrderNumber(1), vec![7; 900], true));
    let answer = NamedAnswer::from(AnswerFrame { number: 1, result });
    while connections.send_answer(slow, &answer) {}
    assert!(connections.has_room(slow));
    let status = ToClient::Status(Box::default());
    assert!(connections.send(slow, &status).is_some());
    while connections.send(slow, &status).is_some() {}
    assert!(!connections.has_room(slow));
}

#[test]
fn who_does_not_read_its_answers_loses_them_and_holds_up_nobody() {
    let mut bench = Bench::new(Bounds::default());
    let (_deaf, mut other) = (bench.connect(0), bench.connect(1));
    let of = |bench: &Bench, client| bench.connections.of(Party::Client(ClientId(client))).next();
    let (deaf, heard) = (of(&bench, 0).unwrap(), of(&bench, 1).unwrap());
    let answer = |bench: &mut Bench, token| {
        bench.connections.send(token, &ToClient::Status(Box::default())).is_some()
    };
    while answer(&mut bench, deaf) {}
    assert!(!bench.connections.has_room(deaf) && answer(&mut bench, heard));
    let mut came = 0;
    while came == 0 {
        bench.turn();
        other.socket().reset_budget();
        other.read(&mut [0; 1000], &|_| None, |_| came += 1).unwrap();
    }
}

#[test]
fn more_messages_than_fit_a_turn_wait_their_turn_and_nothing_is_read_meanwhile() {
    let mut bench = Bench::new(Bounds::default());
    let mut link = bench.connect(0);
    let question = messages::encode(&ToServer::Status);
    let sent = limits::MESSAGES_PER_TURN * 3;
    for _ in 0..sent {
        assert!(link.send(|out| out.extend_from_slice(&question)));
    }
    let mut got = 0;
    while got < sent {
        let _ = link.flush();
        bench.turn();
        let most = bench.connections.table.values().map(|c| c.inbox.len()).max().unwrap();
        for token in bench.connections.take_ready() {
            if bench.connections.next_message(token).is_some() {
                got += 1;
            }
            bench.turn();
            let now = bench.connections.table[&token].inbox.len();
            assert!(now < most, "read more while messages waited");
            bench.connections.served(token);
        }
    }
    assert!(!bench.connections.has_ready());
}

#[test]
fn who_was_passed_over_comes_first_in_the_next_turn() {
    let mut bench = Bench::new(Bounds::default());
    let mut links = [bench.connect(0), bench.connect(1)];
    for link in &mut links {
        for _ in 0..2 {
            assert!(link.send(|out| messages::encode_into(&ToServer::Status, out)));
        }
        let _ = link.flush();
        bench.turn();
    }
    let turn = bench.connections.take_ready();
    let [greedy, waits] = turn[..] else { panic!("both have something: {turn:?}") };
    assert!(bench.connections.next_message(greedy).is_some());
    bench.connections.served(greedy);
    bench.connections.passed_over(waits);
    assert_eq!(bench.connections.take_ready(), [waits, greedy]);
}

#[test]
fn who_is_passed_over_has_its_turn_before_anybody_has_another() {
    let mut bench = Bench::new(Bounds::default());
    let mut links = [0, 1, 2, 3].map(|client| bench.connect(client));
    for link in &mut links {
        for _ in 0..8 {
            assert!(link.send(|out| messages::encode_into(&ToServer::Status, out)));
        }
        link.flush().unwrap();
        bench.turn();
    }
    // Each turn has time for one of them alone.
    let served: BTreeSet<_> = (0..4)
        .map(|_| {
            let turn = bench.connections.take_ready();
            assert!(bench.connections.next_message(turn[0]).is_some());
            bench.connections.served(turn[0]);
            turn[1..].iter().for_each(|token| bench.connections.passed_over(*token));
            turn[0]
        })
        .collect();
    assert_eq!(served.len(), 4);
}

#[test]
fn the_buffers_of_a_client_that_does_not_read_are_bounded_together() {
    let mut bench = Bench::new(Bounds::default());
    let _links = Vec::from_iter((0..100).map(|_| bench.connect(1)));
    let _other = bench.connect(2);
    for token in Vec::from_iter(bench.connections.of(Party::Client(ClientId(1)))) {
        while bench.connections.send_with(token, |out| out.extend([0; 1000])).is_some() {}
        bench.turn();
        assert!(bench.connections.accounts[1].bytes <= limits::CLIENT_BUFFER_BYTES);
    }
    assert!((32..100).contains(&bench.count(1)) && bench.count(2) == 1, "{}", bench.count(1));
}

#[test]
fn the_operator_has_the_connections_and_buffers_of_one_client() {
    let mut bench = Bench::new(Bounds { per_client: 100, ..Bounds::default() });
    let _links = Vec::from_iter((0..101).map(|_| bench.connect_as(Party::Operator)));
    let tokens = Vec::from_iter(bench.connections.of(Party::Operator));
    assert_eq!(tokens.len(), 100);
    for token in tokens {
        while bench.connections.send_with(token, |out| out.extend([0; 1000])).is_some() {}
        bench.turn();
        assert!(bench.connections.operator.bytes <= limits::CLIENT_BUFFER_BYTES);
    }
    assert!((32..100).contains(&bench.connections.len()), "{}", bench.connections.len());
}
