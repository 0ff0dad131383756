//! Decides when a session signs, and whether requests share a signature (section 7).

use shared_registers::ids::Micros;

use crate::limits::SIGN_ALONE_FOR;

pub(super) struct Signing {
    /// Whether every request is signed from the start.
    is_always: bool,
    /// Whether a server has asked for signatures.
    is_asked: bool,
    /// New requests are signed together, at the end of their group.
    is_deferred: bool,
    /// Until then, no requests share a signature.
    alone_until: Micros,
}

impl Signing {
    pub(super) fn new(is_always: bool) -> Signing {
        Signing { is_always, is_asked: false, is_deferred: false, alone_until: Micros(0) }
    }

    pub(super) fn signs_all(&self) -> bool {
        self.is_always
    }

    pub(super) fn signs_resends(&self) -> bool {
        self.is_always || self.is_asked
    }

    pub(super) fn on_asked(&mut self) {
        self.is_asked = true;
    }

    /// G8: the servers of the next generation have not asked.
    pub(super) fn forget_servers(&mut self) {
        self.is_asked = false;
    }

    /// A request with a shared signature was not answered in time.
    pub(super) fn pause_sharing(&mut self, now: Micros) {
        self.alone_until = now.plus(SIGN_ALONE_FOR);
    }

    pub(super) fn begin_group(&mut self, now: Micros) {
        self.is_deferred = self.is_always && now >= self.alone_until;
    }

    pub(super) fn is_deferred(&self) -> bool {
        self.is_deferred
    }

    /// Returns whether the group's requests have yet to be signed.
    pub(super) fn end_group(&mut self) -> bool {
        std::mem::take(&mut self.is_deferred)
    }
}
