//! Decides how a handshake goes on (E6, K3). A party and the kind of its key go in, and a
//! [`Choice`] comes out.

use protocol::tickets::KeyKind;
use ring::rand::{SecureRandom, SystemRandom};
use shared_registers::channel::Party;
use shared_registers::cluster::GuestKeys;
use shared_registers::crypto::{MacKey, Secret};
use shared_registers::ids::{ClientId, ServerId};

use crate::legacy::fixed_keys::FixedKeys;

/// The key for a handshake.
pub(crate) enum Choice {
    /// The party's fixed key.
    Fixed(MacKey),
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
    fixed: Option<FixedKeys>,
}

impl Keys {
    /// Admits the initial `clients`. Without `fixed` keys, it accepts only tickets.
    pub(crate) fn new(me: ServerId, n: usize, clients: usize, fixed: Option<&GuestKeys>) -> Keys {
        let fixed = fixed.map(|keys| FixedKeys::new(keys, n));
        Keys { me, n, admitted: vec![true; clients], fixed }
    }

    /// The number of servers.
    pub(crate) fn servers(&self) -> usize {
        self.n
    }

    /// The number of client ids.
    pub(crate) fn clients(&self) -> usize {
        self.admitted.len()
    }

    pub(crate) fn admits(&self, client: ClientId) -> bool {
        self.admitted.get(client.index()) == Some(&true)
    }

    pub(crate) fn has_fixed(&self) -> bool {
        self.fixed.is_some()
    }

    /// From now on, accepts only tickets.
    pub(crate) fn drop_fixed(&mut self) {
        self.fixed = None;
    }

    /// Admits or refuses a known client, or the next new one.
    pub(crate) fn set_client(&mut self, client: ClientId, admitted: bool, reply: Option<&Secret>) {
        let clients = self.admitted.len().max(client.index() + 1);
        self.admitted.resize(clients, false);
        self.admitted[client.index()] = admitted;
        if let Some(fixed) = &mut self.fixed {
            fixed.set_client(client, clients, reply);
        }
    }

    pub(crate) fn choose(&self, party: Party, kind: KeyKind) -> Choice {
        let fixed = self.fixed.as_ref();
        let key = match party {
            Party::Client(client) => match self.admitted.get(client.index()) {
                Some(true) => fixed.and_then(|keys| keys.of_client(client)),
                Some(false) => return wrong_key(),
                None => return Choice::Unknown,
            },
            Party::Guest(server) if server != self.me && server.index() < self.n => {
                fixed.and_then(|keys| keys.of_guest(server))
            }
            Party::Operator => fixed.map(FixedKeys::of_operator),
            // Hosts speak on the trusted network alone.
            Party::Guest(_) | Party::Host(_) => return Choice::Unknown,
        };
        match kind {
            KeyKind::Ticket => Choice::Ticket,
            KeyKind::Fixed => key.cloned().map_or_else(wrong_key, Choice::Fixed),
        }
    }
}

fn wrong_key() -> Choice {
    let mut random = [0; 32];
    let filled = SystemRandom::new().fill(&mut random);
    filled.map_or(Choice::Unknown, |()| Choice::Wrong(Secret::new(random).mac_key()))
}
