//! Accepted connections until their peer has proved a key. Sockets and tickets go in. Proven
//! connections go to the table of [`Connections`].

use std::io::{self, Write};
use std::net::{IpAddr, SocketAddr, TcpStream};

use nix::sys::epoll::EpollFlags;
use protocol::counters::ProcessCounters;
use protocol::tickets::{NoHost, Opening, Progress, Question};
use shared_registers::channel::ChannelError;
use shared_registers::crypto::MacKey;
use shared_registers::ids::Micros;
use shared_registers::link::LinkError;

use super::Connections;
use crate::keys::Choice;
use crate::limits::SLOW_HANDSHAKE;
use crate::net::{Poll, Socket, Token, nonce};

/// A connection whose handshake is under way.
pub(super) struct Unproven {
    opening: Opening<Socket>,
    from: IpAddr,
    pub(super) deadline: Micros,
}

impl Connections {
    /// Takes an accepted connection.
    pub(crate) fn open(
        &mut self,
        (stream, from): (TcpStream, SocketAddr),
        now: Micros,
        poll: &Poll,
        counters: &mut ProcessCounters,
    ) -> io::Result<()> {
        counters.connections_accepted += 1;
        if self.unproven.len() >= self.bounds.unproven {
            // Strangers go first, or a flood would keep clients from renewing their connections.
            let is_stranger = |it: &Unproven| !self.addresses.contains_key(&it.from);
            let first = self.unproven.iter().min_by_key(|(_, it)| !is_stranger(it));
            first.map(|(token, _)| *token).and_then(|token| self.unproven.remove(&token));
            counters.connections_dropped += 1;
        }
        let mut opening = Opening::accept(Socket::new(stream)?, self.endpoint, nonce()?);
        opening.set_succession(self.succession.clone());
        let token = self.next;
        self.next += 1;
        poll.watch(opening.socket(), token, EpollFlags::EPOLLIN)?;
        let (from, deadline) = (from.ip(), now.plus(self.bounds.handshake));
        self.unproven.insert(token, Unproven { opening, from, deadline });
        Ok(())
    }

    /// Closes the connections whose handshake has timed out.
    pub(super) fn time_out_handshakes(&mut self, now: Micros, counters: &mut ProcessCounters) {
        let before = self.unproven.len();
        self.unproven.retain(|_, it| now < it.deadline);
        counters.handshake_timeouts += (before - self.unproven.len()) as u64;
    }

    /// The handshakes that wait for a ticket, oldest first.
    pub(crate) fn wanted_tickets(&self) -> impl Iterator<Item = (Token, Question)> {
        self.unproven.iter().filter_map(|(token, it)| Some((*token, it.opening.question()?)))
    }

    /// Continues a handshake with the ticket that it waits for.
    pub(crate) fn use_ticket(
        &mut self,
        token: Token,
        ticket: &MacKey,
        counters: &mut ProcessCounters,
    ) {
        self.continue_handshake(token, |opening| opening.use_key(ticket), counters);
    }

    /// Ends a handshake for which there will be no ticket, and tells the peer why.
    pub(crate) fn say_no_host(
        &mut self,
        token: Token,
        notice: NoHost,
        counters: &mut ProcessCounters,
    ) {
        if let Some(Unproven { opening, .. }) = self.unproven.remove(&token) {
            // The peer may have gone.
            let _ = opening.into_socket().write(&notice.encode());
            counters.connections_dropped += 1;
        }
    }

    /// Does one step of the handshake, if this connection has one under way.
    pub(super) fn continue_handshake(
        &mut self,
        token: Token,
        step: impl FnOnce(&mut Opening<Socket>) -> Result<Progress, LinkError>,
        counters: &mut ProcessCounters,
    ) {
        let Some(Unproven { mut opening, from, mut deadline }) = self.unproven.remove(&token)
        else {
            return;
        };
        opening.socket().reset_budget();
        let mut progress = step(&mut opening);
        if let Ok(Progress::NeedsKey(party)) = progress {
            deadline = deadline.plus(SLOW_HANDSHAKE);
            progress = match self.keys.choose(party) {
                Choice::Wrong(key) => opening.use_key(&key),
                Choice::Ticket => Ok(Progress::Incomplete),
                Choice::Unknown => Err(ChannelError::Unknown.into()),
            };
        }
        match progress {
            Ok(Progress::Open(opened)) => {
                let link = opening.into_link(opened.channel);
                self.admit(token, link, (opened.peer, from, opened.expiry), counters);
            }
            // The peer may have gone.
            Ok(Progress::Outdated(notice)) => _ = opening.into_socket().write(&notice),
            Ok(_) => _ = self.unproven.insert(token, Unproven { opening, from, deadline }),
            Err(LinkError::Channel(_)) => counters.refused_connections += 1,
            // Whoever waited for this guest while it was paused has hung up by now.
            Err(_) => counters.handshakes_abandoned += 1,
        }
    }
}
