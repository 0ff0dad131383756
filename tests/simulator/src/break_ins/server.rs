//! A host with its register files, and the guest on it. Questions go in, and tickets come out.

use host_agent::{Host, HostConfig, Now};
use protocol::canary::{Canary, broken};
use protocol::guest::registers::GuestRegisters;
use protocol::tickets::{Question, Questions};
use shared_registers::channel::Party;
use shared_registers::crypto::{ClusterId, MacKey, Secret};
use shared_registers::host_side::HostRegisters;
use shared_registers::ids::{ClientId, Micros, ServerId};
use shared_registers::layout::Geometry;
use shared_registers::limits::RegisterLimits;
use shared_registers::ticket::operator_key;
use testing::keys::{host_key, link_key, order_key};

use super::guest::Guest;
use super::memory::View;
use super::{CLIENTS, Scene};
use crate::engine::Sim;

pub(super) type Registers = GuestRegisters<View, View>;

pub(super) struct Server {
    id: ServerId,
    host: Host<View, View>,
    /// The guest's side of the files.
    registers: Registers,
    /// The read file and the write file.
    files: [View; 2],
    /// `None` while the attacker is in its place.
    pub(super) guest: Option<Guest>,
}

/// The server whose keys a host shares with clients.
fn keys_of(server: ServerId) -> ServerId {
    if broken(Canary::E1SharedTicketKey) { ServerId(0) } else { server }
}

/// The key from which the tickets between a party and a server derive.
pub(super) fn lasting_key(party: Party, server: ServerId) -> Option<MacKey> {
    match party {
        Party::Client(client) => (client.0 < CLIENTS).then(|| order_key(client, keys_of(server))),
        Party::Operator => Some(operator_key(&order_key(ClientId(0), keys_of(server))).mac_key()),
        Party::Guest(other) => (other != server).then(|| link_key(server, other).mac_key()),
        Party::Host(_) => None,
    }
}

impl Server {
    pub(super) fn new(id: ServerId, cluster: ClusterId, scene: &mut Scene) -> Server {
        let limits =
            RegisterLimits { max_payload_bytes: 0, ring_bytes: 512, write_ring_bytes: 512 };
        let geometry = Geometry { n: scene.n(), server: id, cluster, limits };
        let mut file = |bytes| View::pair(bytes, Sim::derive(&mut scene.rng));
        let [hosts_read, guests_read] = file(geometry.read_file_bytes());
        let [guests_write, hosts_write] = file(geometry.write_file_bytes());
        let files = [guests_read.clone(), hosts_write.clone()];
        let registers = HostRegisters::create(geometry, hosts_read, hosts_write);
        let order_keys = (0..CLIENTS).map(|it| host_key(ClientId(it), keys_of(id))).collect();
        let config = HostConfig { order_keys, exchange: Micros::from_ms(25), lease_clock: false };
        let host = Host::new(config, registers.expect("files of the right size"), Now::default());
        files[0].settle();
        let registers = GuestRegisters::attach(geometry, guests_read, guests_write);
        let registers = registers.expect("the same files");
        Server { id, host, registers, files, guest: Some(Guest::new(id)) }
    }

    pub(super) fn run_host(&mut self) {
        self.files[1].show_some();
        self.host.give_tickets(|peer| lasting_key(Party::Guest(peer), self.id));
    }

    pub(super) fn run_guest(&mut self, scene: &mut Scene) {
        if let Some(guest) = &mut self.guest {
            self.files[0].show_some();
            guest.run(&mut self.registers, scene);
        }
    }

    pub(super) fn settle_memory(&self) {
        self.files.iter().for_each(View::settle);
    }

    /// What the host answers an attacker in its guest. The question stays in its slot.
    pub(super) fn ask(&mut self, question: Question) -> Option<Secret> {
        let mut slots = Questions::default();
        slots.exchange(vec![((), question)], &mut self.registers);
        self.settle_memory();
        self.run_host();
        self.settle_memory();
        slots.exchange(vec![((), question)], &mut self.registers).pop().map(|(_, ticket)| ticket)
    }
}
