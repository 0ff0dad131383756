//! A server's TCP connections. It dials the servers that it sends to, and accepts those that it
//! hears from. All clients share one connection.

use std::collections::BTreeMap;
use std::io;
use std::iter::from_fn;
use std::mem::take;
use std::net::TcpListener;
use std::os::fd::AsFd;

use bytes::Bytes;
use shared_registers::ids::Micros;
use subtle::ConstantTimeEq;

use super::control::Hello;
use super::link::{Link, exchange};
use crate::crypto::KeySeed;
use crate::limits::{MAX_HELLO_BYTES, MAX_STRANGERS};
use crate::message::decode;
use crate::server::Recipient;

pub(super) struct Sockets {
    listener: TcpListener,
    hello: Hello,
    /// Connections that have not shown the token yet, the oldest first.
    strangers: Vec<Link>,
    /// One from each server that has dialled.
    incoming: Vec<Link>,
    /// By server: its port and the connection to it.
    outgoing: BTreeMap<u16, (u16, Link)>,
    clients: Option<Link>,
    /// The number of messages sent.
    pub(super) sent: u64,
}

impl Sockets {
    pub(super) fn new(listener: TcpListener, token: KeySeed) -> Sockets {
        let hello = Hello { token, clients: false };
        let (strangers, incoming, outgoing) = Default::default();
        Sockets { listener, hello, strangers, incoming, outgoing, clients: None, sent: 0 }
    }

    /// Connects to exactly these servers. One that has died meanwhile is announced again when it
    /// is back.
    pub(super) fn set_peers(&mut self, peers: &[(u16, u16)]) {
        let mut old = take(&mut self.outgoing);
        for &(id, port) in peers {
            let kept = old.remove(&id).filter(|(known, link)| *known == port && !link.closed);
            let link = kept.or_else(|| Some((port, Link::dial(port, &self.hello).ok()?)));
            self.outgoing.extend(link.map(|link| (id, link)));
        }
    }

    /// Queues a message for a single recipient.
    pub(super) fn send(&mut self, to: Recipient, bytes: &[u8]) {
        let link = match to {
            Recipient::Server(id) => self.outgoing.get_mut(&id).map(|(_, link)| link),
            _ => self.clients.as_mut(),
        };
        if let Some(link) = link.filter(|link| !link.closed) {
            link.send(bytes);
            self.sent += 1;
        }
    }

    /// Sends, waits until `deadline` at most, and returns the messages that have arrived.
    pub(super) fn turn(&mut self, parent: &mut Link, deadline: Micros) -> io::Result<Vec<Bytes>> {
        let links = self.outgoing.values_mut().map(|(_, link)| link).chain(&mut self.clients);
        let links = links.chain(&mut self.incoming).chain(&mut self.strangers).chain([parent]);
        if exchange(links, Some(self.listener.as_fd()), deadline)? {
            self.strangers.extend(self.listener.accept().and_then(|(new, _)| Link::tcp(new)));
        }
        self.greet_strangers();
        let mut frames = Vec::new();
        for link in self.clients.iter_mut().chain(&mut self.incoming) {
            frames.extend(from_fn(|| link.receive()));
        }
        self.incoming.retain(|link| !link.closed);
        Ok(frames)
    }

    fn greet_strangers(&mut self) {
        for mut link in take(&mut self.strangers) {
            match link.receive_up_to(MAX_HELLO_BYTES).map(|frame| decode::<Hello>(&frame)) {
                Some(Ok(hello)) if bool::from(hello.token.0.ct_eq(&self.hello.token.0)) => {
                    match hello.clients {
                        true => self.clients = Some(link),
                        false => self.incoming.push(link),
                    }
                }
                None if !link.closed => self.strangers.push(link),
                _ => {}
            }
        }
        if self.strangers.len() > MAX_STRANGERS {
            self.strangers.remove(0);
        }
    }
}
