//! What a session knows of one server.

use shared_registers::ids::Term;

use crate::ignored::Ignored;
use crate::limits::HELD_BYTES_PER_SERVER;

/// A request's session and count.
type Key = (u64, u64);

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Connection {
    /// Neither made nor failed yet.
    #[default]
    Unknown,
    Up,
    Down,
}

/// The default is a server of which nothing is known.
#[derive(Clone, Default)]
pub(super) struct Server {
    connection: Connection,
    /// The highest term that it has named.
    term: Term,
    /// The later session of this client that it has reported.
    stale: Option<Key>,
    /// The bytes of its replies that the session holds.
    held_bytes: usize,
    /// The latest of the requests that it has replied to.
    replied: Key,
    /// The session's last count when it said that the session is over.
    doubted: Option<u64>,
    ignored: Ignored,
    /// It is slow, and has been told to send no long bodies (Z9).
    pub(super) is_spared: bool,
}

impl Server {
    pub(super) fn connection(&self) -> Connection {
        self.connection
    }

    pub(super) fn is_up(&self) -> bool {
        self.connection == Connection::Up
    }

    pub(super) fn set_connection(&mut self, connection: Connection) {
        self.connection = connection;
    }

    pub(super) fn term(&self) -> Term {
        self.term
    }

    /// Returns whether the term is higher than any that it has named.
    pub(super) fn raise_term(&mut self, term: Term) -> bool {
        let is_higher = term > self.term;
        self.term = self.term.max(term);
        is_higher
    }

    pub(super) fn lower_term(&mut self, at_most: Term) {
        self.term = self.term.min(at_most);
    }

    pub(super) fn stale(&self) -> Option<Key> {
        self.stale
    }

    pub(super) fn set_stale(&mut self, newest: Option<Key>) {
        self.stale = newest;
    }

    pub(super) fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    /// Returns whether the bytes of a reply may be held. Those that `f + 1` agree on always may.
    pub(super) fn try_hold(&mut self, bytes: usize, is_agreed: bool) -> bool {
        let fits = is_agreed || self.held_bytes + bytes <= HELD_BYTES_PER_SERVER;
        if fits {
            self.held_bytes += bytes;
        }
        fits
    }

    pub(super) fn release(&mut self, bytes: usize) {
        self.held_bytes -= bytes;
    }

    pub(super) fn replied(&self) -> Key {
        self.replied
    }

    pub(super) fn on_reply(&mut self, key: Key) {
        self.replied = self.replied.max(key);
    }

    /// It calls the session over. Another process may have ended it, so that is a lie only if a
    /// request after `last_count` gets an answer.
    pub(super) fn doubt(&mut self, last_count: u64) {
        self.ignored.stray += 1;
        self.doubted.get_or_insert(last_count);
    }

    /// This request has got its answer. `session` is the present one.
    pub(super) fn judge_doubt(&mut self, answered: Key, session: u64) {
        let refuted = self.doubted.take_if(|count| answered > (session, *count));
        self.ignored.unconfirmed += u64::from(refuted.is_some());
    }

    pub(super) fn forget_doubt(&mut self) {
        self.doubted = None;
    }

    pub(super) fn ignored(&self) -> Ignored {
        self.ignored
    }

    pub(super) fn ignored_mut(&mut self) -> &mut Ignored {
        &mut self.ignored
    }
}
