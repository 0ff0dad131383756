//! Bounds the work of the cores for one request in steady state, without a clock.
//!
//! A client's session, three guests and their hosts run in this thread, and each gets a turn only
//! when a message or a doorbell would wake it. A bound is what was counted, rounded up. If a change
//! needs a higher one, show with `bench/peers --builds` what it costs.

use std::collections::VecDeque;

use host_agent::Input as HostInput;
use protocol::application::EchoSized;
use protocol::client_session::{
    ClientSession, Input, MAX_IN_FLIGHT, Output, SessionConfig, Ticket,
};
use protocol::guest::port::{self, Connections, Driver, Port, Watch};
use protocol::guest::{Action, Connection, Event, Guest};
use protocol::messages::ToClient;
use shared_registers::crypto::{HASHED_BYTES, MACS};
use shared_registers::ids::{ClientId, Micros, ServerId};
use testing::guests::{config, roomy};
use testing::hosts::{Hosts, id};
use testing::keys::{CLUSTER, order_keys, signing_key};

const N: usize = 3;
const CLIENT: ClientId = ClientId(0);
/// Requests before the count, during which queues reach their sizes.
const WARM_UP: u64 = 576;
const COUNTED: u64 = 256;

#[derive(Clone, Copy, Default)]
struct Work {
    /// Each is sealed by its sender and opened by its receiver.
    messages: u64,
    /// Of a doorbell.
    rings: u64,
    macs: u64,
    hashed_bytes: u64,
    allocations: u64,
}

impl Work {
    /// Runs `step`, and adds its MACs, hashed bytes and allocations.
    fn count<T>(&mut self, step: impl FnOnce() -> T) -> T {
        let (macs, hashed_bytes, mut result) = (MACS.get(), HASHED_BYTES.get(), None);
        self.allocations += allocation_counter::measure(|| result = Some(step())).count_total;
        self.macs += MACS.get() - macs;
        self.hashed_bytes += HASHED_BYTES.get() - hashed_bytes;
        result.expect("the step has run")
    }

    fn per_request(self) -> [f64; 5] {
        let Work { messages, rings, macs, hashed_bytes, allocations } = self;
        [messages, rings, macs, hashed_bytes, allocations].map(|all| all as f64 / COUNTED as f64)
    }
}

/// What leaves a guest. Its queue is reused, so that only the core's allocations count.
#[derive(Default)]
struct Outbox {
    replies: VecDeque<ToClient>,
    rings: u64,
}

impl Driver for Outbox {
    fn execute(&mut self, action: Action) -> Option<Event<'static>> {
        match action {
            Action::ToClient(_, message) => self.replies.push_back(message),
            Action::Note(_) => {}
            other => panic!("a request in steady state has caused {other:?}"),
        }
        None
    }

    fn ring(&mut self) {
        self.rings += 1;
    }
}

impl Watch for Outbox {}

impl Connections for Outbox {
    fn is_open(&self, _: Connection) -> bool {
        true
    }

    fn has_room(&self, _: Connection) -> bool {
        true
    }

    fn send(&mut self, _: Connection, message: ToClient) {
        self.replies.push_back(message);
    }
}

struct Cluster {
    session: ClientSession,
    outputs: Vec<Output>,
    hosts: Hosts,
    guests: Vec<(Guest<'static>, Vec<Action>, Outbox)>,
    frame: Vec<u8>,
    sent: u64,
    answered: u64,
    client_work: Work,
    guest_work: Work,
    host_work: Work,
}

impl Cluster {
    /// With the defaults of a new cluster: tagged records, and MACs instead of signatures.
    fn new() -> Cluster {
        let shape = roomy(N / 2);
        let mut hosts = Hosts::connected(shape);
        let start = |i| {
            hosts.tag_records(i);
            let mut config = config(&shape);
            config.replica.me = id(i);
            let guest = port::start(config, Box::new(|| Box::new(EchoSized)), hosts.guest(i));
            (guest, Vec::new(), Outbox::default())
        };
        let guests = (0..N).map(start).collect();
        let session = ClientSession::new(SessionConfig {
            client: CLIENT,
            n: N,
            f: N / 2,
            cluster: CLUSTER,
            order_keys: order_keys(CLIENT, N),
            signing: signing_key(CLIENT),
            signs: false,
            session: 1,
            leap: 0,
            resend: Micros::from_ms(300),
            fetch: Micros::from_ms(20),
            note_every: Micros(u64::MAX),
            rate: 0,
            max_in_flight: MAX_IN_FLIGHT,
            max_payload_bytes: shape.limits.max_payload_bytes,
        });
        let (outputs, frame, sent, answered) = Default::default();
        let (client_work, guest_work, host_work) = Default::default();
        let mut this = Cluster {
            session,
            outputs,
            hosts,
            guests,
            frame,
            sent,
            answered,
            client_work,
            guest_work,
            host_work,
        };
        for server in ServerId::all(N) {
            this.step_client(Input::Connected(server));
            this.wake_guest(server.index());
        }
        this.outputs.clear();
        this
    }

    fn step_client(&mut self, input: Input) {
        let now = self.hosts.now.mono;
        self.client_work.count(|| self.session.step(now, input, &mut self.outputs));
    }

    /// Sends requests, so many at a time, and waits for their answers.
    fn run(&mut self, payload: &[u8], requests: u64, outstanding: u64) {
        let last = self.sent + requests;
        while self.sent < last {
            let upto = last.min(self.sent + outstanding);
            while self.sent < upto && self.session.has_room() {
                self.sent += 1;
                let ticket = Ticket(self.sent);
                self.step_client(Input::Broadcast { ticket, payload: payload.to_vec() });
            }
            while self.deliver_to_guests() | self.run_hosts() | self.deliver_to_client() {}
            assert_eq!(self.answered, self.sent);
        }
    }

    fn deliver_to_guests(&mut self) -> bool {
        let (now, mut is_woken) = (self.hosts.now.mono, [false; N]);
        for output in self.outputs.drain(..) {
            match output {
                Output::Send(to, message) => {
                    let (guest, actions, outbox) = &mut self.guests[to.index()];
                    let mut port = Port::new(now, guest, self.hosts.guest(to.index()), actions);
                    self.client_work.messages += 1;
                    self.guest_work
                        .count(|| port.receive(Event::Client(0, CLIENT, message), outbox));
                    is_woken[to.index()] = true;
                }
                Output::Done { .. } => self.answered += 1,
                Output::Failed { why, .. } => panic!("{why:?}"),
            }
        }
        (0..N).filter(|i| is_woken[*i]).for_each(|i| self.wake_guest(i));
        is_woken.contains(&true)
    }

    /// Gives a guest turns until it may sleep.
    fn wake_guest(&mut self, i: usize) {
        let (now, (guest, actions, outbox)) = (self.hosts.now.mono, &mut self.guests[i]);
        self.hosts.host(i).registers_mut().doze();
        let registers = self.hosts.guest(i);
        self.guest_work.count(|| {
            loop {
                registers.wake();
                let more =
                    Port::new(now, guest, registers, actions).turn(true, outbox).unwrap().more;
                let wanted = guest.wanted();
                registers.doze(wanted);
                if !more && !registers.has_news(wanted) {
                    return;
                }
            }
        });
        self.guest_work.rings += std::mem::take(&mut outbox.rings);
    }

    fn run_hosts(&mut self) -> bool {
        let (now, before) = (self.hosts.now, self.host_work.messages + self.host_work.rings);
        let Cluster { hosts, host_work: work, frame, .. } = self;
        for from in 0..N {
            while hosts.host(from).has_frames() {
                work.count(|| hosts.host(from).step(now, HostInput::Guest)).unwrap();
            }
            for to in (0..N).filter(|to| *to != from) {
                while work.count(|| hosts.host(from).next_frame(id(to), frame)) {
                    work.messages += 1;
                    let input = HostInput::PeerFrame(id(from), frame);
                    work.count(|| hosts.host(to).step(now, input)).unwrap();
                }
            }
        }
        for i in 0..N {
            if self.hosts.host(i).must_ring() {
                self.host_work.rings += 1;
                self.wake_guest(i);
            }
        }
        self.host_work.messages + self.host_work.rings > before
    }

    fn deliver_to_client(&mut self) -> bool {
        let before = self.guest_work.messages;
        for i in 0..N {
            while let Some(reply) = self.guests[i].2.replies.pop_front() {
                self.guest_work.messages += 1;
                self.step_client(Input::FromServer(id(i), reply));
            }
        }
        self.guest_work.messages > before
    }
}

/// `bounds` are for the client, all guests and all hosts. Each has messages, rings, MACs, hashed
/// bytes and allocations for one request.
#[track_caller]
fn assert_within(payload: &[u8], outstanding: u64, bounds: [[f64; 5]; 3]) {
    let mut cluster = Cluster::new();
    cluster.run(payload, WARM_UP, outstanding);
    (cluster.client_work, cluster.guest_work, cluster.host_work) = Default::default();
    cluster.run(payload, COUNTED, outstanding);
    let counted =
        [cluster.client_work, cluster.guest_work, cluster.host_work].map(Work::per_request);
    // The lower limit notices a count that has stopped, and keeps the bounds tight.
    for (counted_one, bound) in counted.as_flattened().iter().zip(bounds.as_flattened()) {
        assert!(counted_one <= bound, "more work: {counted:.2?}; the bounds are {bounds:?}");
        assert!(*counted_one >= 0.8 * bound, "less work: {counted:.2?}; lower {bounds:?}");
    }
}

#[test]
fn an_empty_request_alone() {
    let client = [1.0, 0.0, 3.0, 65.0, 4.0];
    let guests = [3.0, 3.0, 0.0, 288.0, 40.0];
    let hosts = [6.0, 3.0, 1.0, 1349.0, 26.0];
    assert_within(&[], 1, [client, guests, hosts]);
}

#[test]
fn a_request_and_a_reply_of_4_kib() {
    let client = [1.0, 0.0, 3.0, 8257.0, 6.0];
    let guests = [3.0, 3.0, 0.0, 12_576.0, 51.0];
    let hosts = [6.0, 3.0, 1.0, 5541.0, 29.0];
    let request = EchoSized::request(4096 - EchoSized::HEADER_BYTES, 4096);
    assert_within(&request, 1, [client, guests, hosts]);
}

#[test]
fn one_of_64_empty_requests_that_are_sent_together() {
    let client = [1.0, 0.0, 3.0, 65.0, 4.2];
    let guests = [3.0, 0.05, 0.0, 99.0, 0.8];
    let hosts = [0.1, 0.05, 1.0, 345.0, 0.5];
    assert_within(&[], 64, [client, guests, hosts]);
}
