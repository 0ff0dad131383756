//! The port between a guest and its registers, when the write file or a connection is full.

use protocol::application::Log;
use protocol::guest::port::{self, Connections, Port};
use protocol::guest::registers::GuestRegisters;
use protocol::guest::{Connection, Event, Guest};
use protocol::limits::FRAMES_QUEUED;
use protocol::messages::{ToClient, ToServer};
use shared_registers::host_side::{HostRegisters, Taken};
use shared_registers::ids::{ClientId, Micros, OrderNumber, Seq};
use testing::guests::{Guests, config, roomy};
use testing::keys::order;
use testing::memory::{FaultyWords, Memory};

const NOW: Micros = Micros(0);

fn start(registers: &GuestRegisters<Memory, Memory>) -> Guest<'static> {
    port::start(config(&roomy(1)), Box::new(|| Box::new(Log)), registers)
}

#[test]
fn frames_wait_in_order_and_none_overtakes_one_that_was_given_up() {
    let mut geometry = roomy(1).geometry(0);
    geometry.limits.ring_bytes = 1 << 26;
    let sizes = [geometry.read_file_bytes(), geometry.write_file_bytes()];
    let [read, write] = sizes.map(|bytes| Memory::new(FaultyWords::new(bytes)));
    let mut host = HostRegisters::create(geometry, read.clone(), write.clone()).unwrap();
    let mut files = GuestRegisters::attach(geometry, read, write).unwrap();
    let (mut guest, mut out) = (start(&files), Vec::new());
    let mut port = Port::new(NOW, &mut guest, &mut files, &mut out);
    let mut taken = || {
        let mut seqs = Vec::new();
        while let Taken::Frame(frame) = host.take() {
            seqs.push(frame.seq.0);
            host.consume();
        }
        seqs
    };
    // The file holds three large frames, and the queue its bound.
    let kept = 3 + FRAMES_QUEUED as u64;
    (1..=kept + 1)
        .for_each(|seq| port.write(Seq(seq), vec![7; if seq <= 4 { 1 << 20 } else { 1 }]));
    port.act(false);
    assert_eq!(taken(), [1, 2, 3]);
    port.write(Seq(kept + 2), vec![7]);
    assert_eq!(taken(), (4..=kept).collect::<Vec<_>>());
    // The guest notices the loss, and may write the frame again.
    port.act(false);
    port.write(Seq(kept + 1), vec![7]);
    assert_eq!((taken(), guest.counters().frames_given_up), (vec![kept + 1], 2));
}

/// A connection that takes `room` deliveries in all.
struct Narrow {
    open: bool,
    room: usize,
    sent: Vec<u64>,
}

impl Connections for Narrow {
    fn is_open(&self, _: Connection) -> bool {
        self.open
    }

    fn has_room(&self, _: Connection) -> bool {
        self.open && self.sent.len() < self.room
    }

    fn send(&mut self, _: Connection, message: ToClient) {
        let ToClient::Delivery(delivery) = message else { panic!("unexpected {message:?}") };
        self.sent.push(delivery.order.0);
    }
}

#[test]
fn a_subscriber_waits_for_room_and_is_forgotten_when_it_is_gone() {
    let mut cluster = Guests::new(1);
    (1..=3).for_each(|count| cluster.send_all(&order(3, 0, 1, count, b"x")));
    cluster.pass_until(100, |cluster| cluster.delivered(3));
    cluster.hosts.restart_guest(0);
    let (mut guest, mut out) = (start(cluster.hosts.guest(0)), Vec::new());
    let subscribe = ToServer::Subscribe { from: OrderNumber(1), messages: 9, bytes: u64::MAX };
    guest.step(NOW, Event::Client(7, ClientId(0), subscribe), &mut out);
    let mut port = Port::new(NOW, &mut guest, cluster.hosts.guest(0), &mut out);
    port.read(&mut ()).unwrap();
    let mut to = Narrow { open: true, room: 2, sent: Vec::new() };
    assert_eq!((port.deliver(&mut to), &to.sent[..]), (false, &[1, 2][..]));
    to.room = 9;
    assert_eq!((port.deliver(&mut to), &to.sent[..]), (false, &[1, 2, 3][..]));
    to.open = false;
    port.deliver(&mut to);
    assert_eq!(guest.credits().count(), 0);
}
