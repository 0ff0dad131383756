//! Decides who may connect to this guest (K3). The guest holds no key of any party, so it can only
//! ask its host for a ticket, or refuse (E6).

use ring::rand::{SecureRandom, SystemRandom};
use shared_registers::channel::Party;
use shared_registers::crypto::{MacKey, Secret};
use shared_registers::ids::{ClientId, ServerId};

/// The key for a handshake.
pub(crate) enum Choice {
    /// A ticket, which the host must give.
    Ticket,
    /// A key that nobody has. It fails the handshake in a way that a client reports at once.
    Wrong(MacKey),
    /// There is no such party.
    Unknown,
}

/// Who may connect to this guest.
pub(crate) struct Keys {
    me: ServerId,
    n: usize,
    /// By client.
    admitted: Vec<bool>,
}

impl Keys {
    /// Admits the initial `clients`.
    pub(crate) fn new(me: ServerId, n: usize, clients: usize) -> Keys {
        Keys { me, n, admitted: vec![true; clients] }
    }

    /// The number of servers.
    pub(crate) fn servers(&self) -> usize {
        self.n
    }

    /// The number of client ids.
    pub(crate) fn clients(&self) -> usize {
        self.admitted.len()
    }

    /// Admits or refuses a known client, or the next new one.
    pub(crate) fn set_client(&mut self, client: ClientId, admitted: bool) {
        let clients = self.admitted.len().max(client.index() + 1);
        self.admitted.resize(clients, false);
        self.admitted[client.index()] = admitted;
    }

    pub(crate) fn choose(&self, party: Party) -> Choice {
        match party {
            Party::Client(client) => match self.admitted.get(client.index()) {
                Some(true) => Choice::Ticket,
                Some(false) => wrong_key(),
                None => Choice::Unknown,
            },
            Party::Guest(server) if server != self.me && server.index() < self.n => Choice::Ticket,
            Party::Operator => Choice::Ticket,
            // Hosts speak on the trusted network alone.
            Party::Guest(_) | Party::Host(_) => Choice::Unknown,
        }
    }
}

fn wrong_key() -> Choice {
    let mut random = [0; 32];
    let filled = SystemRandom::new().fill(&mut random);
    filled.map_or(Choice::Unknown, |()| Choice::Wrong(Secret::new(random).mac_key()))
}
