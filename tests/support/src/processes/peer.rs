//! A raw connection to a guest. A test uses it to send and receive single messages as a client, the
//! operator or another guest.

use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::os::fd::AsFd;
use std::time::{Duration, Instant};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use protocol::messages::{
    self, OrderMessage, ServerFrame, ToClient, ToGuest, ToServer, max_frame_bytes,
};
use protocol::tickets::{Endpoint, Opening};
use shared_registers::channel::{Channel, Event};
use shared_registers::cluster::{ClientKeys, Cluster as Description, load_keys};
use shared_registers::crypto::Secret;
use shared_registers::ids::{ClientId, ServerId};
use shared_registers::link::{Link, LinkError, Party};
use shared_registers::ticket::boot_time;

use super::{Cluster, PATIENCE, until};

/// Raw connections to the cluster's guests.
impl Cluster {
    /// Connects to a guest as a client.
    pub fn client(&self, client: u32, server: u16) -> Peer {
        let id = ClientId(client);
        let keys: ClientKeys = load_keys(&self.folder.paths().client_keys(id)).unwrap();
        Peer::dial(&self.description, Party::Client(id), server, &keys.orders[usize::from(server)])
    }

    /// Connects to a guest as the operator.
    pub fn operator(&self, server: u16) -> Peer {
        let keys = self.folder.operator_keys();
        Peer::dial(&self.description, Party::Operator, server, &keys.replies[usize::from(server)])
    }
}

/// A connection to a guest.
pub struct Peer {
    link: Link<TcpStream>,
    inbox: Vec<ToClient>,
    /// The frames that are no [`ToClient`].
    notices: Vec<ServerFrame>,
    closed: bool,
}

impl Peer {
    /// Connects to a guest as `me`, with the lasting key that it shares with the guest's host.
    pub fn dial(cluster: &Description, me: Party, server: u16, key: &Secret) -> Peer {
        let socket = connect(cluster.servers[usize::from(server)].payload);
        let max_frame = max_frame_bytes(cluster.limits.max_payload_bytes);
        let endpoint = Endpoint { me, cluster: cluster.id(), max_frame };
        let (guest, start) = (Party::Guest(ServerId(server)), Instant::now());
        let mut raw = socket.try_clone().expect("a free descriptor");
        let opening = Opening::dial(socket, endpoint, guest, ([7; 16], boot_time()));
        let opened = opening.complete(&key.mac_key(), || {
            assert!(start.elapsed() < PATIENCE, "waited in vain for a guest");
            await_socket(&raw, PollFlags::POLLIN, 1);
            true
        });
        let link = opened.unwrap_or_else(|error| {
            if let LinkError::Channel(_) = error {
                // A peer without the key forges its confirmation.
                let _ = raw.write(&[0; 32]);
            }
            Link::new(raw, Channel::accept(me, cluster.id(), [0; 16], 0), Vec::new())
        });
        Peer { link, inbox: Vec::new(), notices: Vec::new(), closed: false }
    }

    /// Whether the guest has accepted the handshake.
    pub fn is_established(&self) -> bool {
        self.link.peer().is_some()
    }

    /// Sends a client's message.
    pub fn send(&mut self, message: &ToServer) {
        self.write(|out| messages::encode_into(message, out));
    }

    /// Sends a request.
    pub fn order(&mut self, order: &OrderMessage) {
        self.send(&ToServer::Order(order.clone()));
    }

    /// Sends another guest's message.
    pub fn send_as_guest(&mut self, message: &ToGuest) {
        self.write(|out| messages::encode_into(message, out));
    }

    fn write(&mut self, message: impl FnOnce(&mut Vec<u8>)) {
        assert!(self.link.send(message), "not established");
        self.turn_until(|peer| !peer.link.wants_write());
    }

    /// The next message, or `None` if the guest has closed.
    pub fn receive(&mut self) -> Option<ToClient> {
        self.turn_until(|peer| !peer.inbox.is_empty());
        if self.inbox.is_empty() { None } else { Some(self.inbox.remove(0)) }
    }

    /// The next frame that is no [`ToClient`], or `None` if the guest has closed.
    pub fn receive_notice(&mut self) -> Option<ServerFrame> {
        self.turn_until(|peer| !peer.notices.is_empty());
        if self.notices.is_empty() { None } else { Some(self.notices.remove(0)) }
    }

    /// Waits until `wanted` selects one of the messages that [`Self::receive`] has not returned.
    pub fn await_message<T>(&mut self, what: &str, wanted: impl Fn(&ToClient) -> Option<T>) -> T {
        let mut found = None;
        until(what, || {
            found = self.inbox.iter().find_map(&wanted);
            assert!(found.is_some() || !self.closed, "closed before {what}");
            self.turn(0);
            found.is_some()
        });
        found.expect("it was waited for")
    }

    /// Waits until the guest closes.
    pub fn await_closed(&mut self) {
        self.turn_until(|_| false);
    }

    /// Whether the guest has closed by now.
    pub fn is_closed(&mut self) -> bool {
        self.turn(0);
        self.closed
    }

    fn turn_until(&mut self, done: impl Fn(&Peer) -> bool) {
        let start = Instant::now();
        while !done(self) && !self.closed {
            assert!(start.elapsed() < PATIENCE, "waited in vain for a guest");
            self.turn(10);
        }
    }

    fn turn(&mut self, ms: u8) {
        let mut flags = PollFlags::POLLIN;
        flags.set(PollFlags::POLLOUT, self.link.wants_write());
        await_socket(self.link.socket(), flags, ms);
        let (inbox, notices) = (&mut self.inbox, &mut self.notices);
        let read = self.link.read(&mut [0; 65536], &|_| None, |event| {
            if let Event::Frame(bytes) = event {
                match ServerFrame::decode(bytes).expect("a guest's frame") {
                    ServerFrame::Message(message) => inbox.push(message),
                    notice => notices.push(notice),
                }
            }
        });
        let flushed = self.link.flush();
        self.closed |=
            matches!(read, Err(LinkError::Closed | LinkError::Io(_))) || flushed.is_err();
    }
}

fn await_socket(socket: &TcpStream, flags: PollFlags, ms: u8) {
    poll(&mut [PollFd::new(socket.as_fd(), flags)], PollTimeout::from(ms)).expect("it can wait");
}

/// Connects as soon as the address accepts connections.
pub fn connect(address: SocketAddr) -> TcpStream {
    let (what, every) = (format!("{address} accepts connections"), Duration::from_micros(200));
    let stream = super::poll(&what, PATIENCE, every, || TcpStream::connect(address).ok());
    stream.set_nonblocking(true).expect("it is a socket");
    stream
}

/// Waits until the other end of a raw connection is closed.
pub fn await_raw_closed(stream: &mut TcpStream) {
    stream.set_nonblocking(false).expect("it is a socket");
    stream.set_read_timeout(Some(PATIENCE)).expect("it is a socket");
    loop {
        match stream.read(&mut [0; 1024]) {
            Ok(0) => return,
            Ok(_) => {}
            Err(error) if error.kind() == ErrorKind::ConnectionReset => return,
            Err(error) => panic!("not closed: {error}"),
        }
    }
}
