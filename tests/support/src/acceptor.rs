//! Accepts connections in the place of a guest, for tests that play a compromised one.
//!
//! A guest needs a ticket from its host for each connection. This stand-in has the host's key file
//! instead, and derives the tickets itself (E1).

use std::net::{TcpListener, TcpStream};

use protocol::messages::max_frame_bytes;
use protocol::tickets::{Endpoint, Opening, Progress};
use shared_registers::cluster::{Cluster, HostKeys, Paths, load_keys};
use shared_registers::crypto::{MacKey, Secret};
use shared_registers::ids::{Micros, ServerId};
use shared_registers::link::{Link, Party};
use shared_registers::ticket;

/// A guest's port, and the handshakes that are under way on it. Nothing here blocks.
pub struct Acceptor {
    listener: TcpListener,
    endpoint: Endpoint,
    keys: HostKeys,
    openings: Vec<Opening<TcpStream>>,
}

impl Acceptor {
    /// Plays the guest of server `me`, whose folder has these `paths`.
    pub fn new(listener: TcpListener, paths: &Paths, me: ServerId) -> Acceptor {
        listener.set_nonblocking(true).unwrap();
        let cluster = Cluster::load(paths).unwrap();
        let max_frame = max_frame_bytes(cluster.limits.max_payload_bytes);
        Acceptor {
            listener,
            endpoint: Endpoint { me: Party::Guest(me), cluster: cluster.id(), max_frame },
            keys: load_keys(&paths.host_keys(me)).unwrap(),
            openings: Vec::new(),
        }
    }

    /// Advances all handshakes. Returns the links of the clients and guests that are now connected.
    pub fn accept(&mut self) -> Vec<Link<TcpStream>> {
        while let Ok((socket, _)) = self.listener.accept() {
            socket.set_nonblocking(true).unwrap();
            self.openings.push(Opening::accept(socket, self.endpoint, ([9; 16], Micros(0))));
        }
        let mut links = Vec::new();
        for mut opening in std::mem::take(&mut self.openings) {
            let mut progress = opening.advance();
            if let Some(question) = opening.question() {
                let Some(key) = self.lasting_key(question.party) else { continue };
                let ticket = ticket::derive(&key, &self.endpoint.cluster, &question.digest);
                progress = opening.use_key(&ticket.mac_key());
            }
            match progress {
                Ok(Progress::Open(opened)) => links.push(opening.into_link(opened.channel)),
                Ok(_) => self.openings.push(opening),
                Err(_) => {}
            }
        }
        links
    }

    fn lasting_key(&self, party: Party) -> Option<MacKey> {
        match party {
            Party::Client(client) => self.keys.orders.get(client.index()).map(Secret::mac_key),
            Party::Guest(peer) => {
                let link = self.keys.links.iter().find(|link| link.server == peer.0)?;
                Some(link.key.mac_key())
            }
            Party::Operator | Party::Host(_) => None,
        }
    }
}
