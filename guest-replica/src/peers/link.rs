//! The connection that this guest dials to another. Socket events and tickets go in. An open link
//! comes out, until it fails or is due for renewal (E3, E4).

use std::io;

use nix::sys::epoll::EpollFlags;
use protocol::limits::{RENEW_AFTER, TICKET_LIFETIME};
use protocol::tickets::{Endpoint, Expiry, Opening, Progress, Question};
use shared_registers::crypto::MacKey;
use shared_registers::ids::{Micros, ServerId};
use shared_registers::link::{Link, LinkError, Party};

use crate::net::{Poll, Socket, dial, nonce, peer_token};
use crate::supply::Supply;

pub(super) enum Stage {
    Opening(Opening<Socket>),
    Open(Box<Link<Socket>>, Expiry),
}

pub(super) struct PeerLink {
    peer: ServerId,
    pub(super) stage: Stage,
    watched: EpollFlags,
}

impl PeerLink {
    pub(super) fn dial(
        endpoint: Endpoint,
        peer: ServerId,
        supply: &Supply,
        poll: &Poll,
    ) -> io::Result<PeerLink> {
        let (socket, watched) = (dial(supply, peer)?, EpollFlags::EPOLLIN | EpollFlags::EPOLLOUT);
        poll.watch(&socket, peer_token(peer), watched)?;
        let opening = Opening::dial(socket, endpoint, Party::Guest(peer), nonce()?);
        Ok(PeerLink { peer, stage: Stage::Opening(opening), watched })
    }

    pub(super) fn is_open(&self) -> bool {
        matches!(self.stage, Stage::Open(..))
    }

    pub(super) fn question(&self) -> Option<Question> {
        let Stage::Opening(opening) = &self.stage else { return None };
        opening.question()
    }

    /// Does one step of the handshake: with the `ticket` that it waits for, or else on the socket.
    pub(super) fn advance(self, ticket: Option<&MacKey>) -> Result<Self, LinkError> {
        let Stage::Opening(mut opening) = self.stage else { return Ok(self) };
        opening.socket().reset_budget();
        let progress = match ticket {
            Some(ticket) => opening.use_key(ticket)?,
            None => opening.advance()?,
        };
        let stage = match progress {
            Progress::Open(opened) => {
                Stage::Open(Box::new(opening.into_link(opened.channel)), opened.expiry)
            }
            Progress::NoHost(_) => return Err(LinkError::Closed),
            _ => Stage::Opening(opening),
        };
        Ok(PeerLink { stage, ..self })
    }

    /// Whether the link takes no more messages, because its next one is due.
    pub(super) fn is_old(&self, boot_time: Micros) -> bool {
        let Stage::Open(_, expiry) = self.stage else { return false };
        expiry.left(boot_time).is_some_and(|left| left <= TICKET_LIFETIME.since(RENEW_AFTER))
    }

    pub(super) fn wants_write(&self) -> bool {
        match &self.stage {
            Stage::Opening(opening) => opening.wants_write(),
            Stage::Open(link, _) => link.wants_write(),
        }
    }

    /// Watches for writability while bytes wait.
    pub(super) fn watch(&mut self, poll: &Poll) -> io::Result<()> {
        let mut wanted = EpollFlags::EPOLLIN;
        wanted.set(EpollFlags::EPOLLOUT, self.wants_write());
        if wanted != std::mem::replace(&mut self.watched, wanted) {
            let socket = match &self.stage {
                Stage::Opening(opening) => opening.socket(),
                Stage::Open(link, _) => link.socket(),
            };
            poll.change(socket, peer_token(self.peer), wanted)?;
        }
        Ok(())
    }
}
