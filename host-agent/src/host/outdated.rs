//! Handles a file that is intact but outdated, as on a machine that was rolled back to a snapshot
//! (R13). Only the peers (the other hosts) can reveal that. So a host asks them at each start (see
//! `confirmation`), and recovers (R6) if one knows more about it than its own file does: more
//! records of its stream, or a later *incarnation*, the number that grows with each recovery.
//!
//! A recovery continues the stream from the peers' copies. So it may begin only if this host cannot
//! have put new records at the lost positions unnoticed. Otherwise the stream has two histories,
//! and the host keeps apart from that peer (R12).
//!
//! `docs/internals/protocol` has the rules that labels such as R13 name, and a glossary.

// Tests break one rule on purpose with a canary. In a release, no canary is ever broken.
use shared_registers::canary::{Canary, broken};
use shared_registers::ids::{Seq, ServerId};
use shared_registers::layout::{SET, is_retired, read};
use shared_registers::words::{News, Words, WordsMut};

use super::{Host, Now};
use crate::peers::Lengths;
use crate::recovery::Recovery;

/// The incarnation with which this process started, and what has happened to its stream since.
pub(super) struct Start {
    incarnation: u32,
    pub(super) has_admitted: bool,
    /// The peer that has shown the file to be outdated, until that is logged.
    outdated_by: Option<ServerId>,
}

impl Start {
    pub(super) fn new(incarnation: u32) -> Start {
        Start { incarnation, has_admitted: false, outdated_by: None }
    }
}

impl<R: WordsMut, W: Words> Host<R, W> {
    /// The peer whose word has begun a recovery, for the log. Later calls return `None`.
    pub(crate) fn take_outdated_by(&mut self) -> Option<ServerId> {
        self.start.outdated_by.take()
    }

    /// Acts if a peer knows of later records or of a later incarnation of this host.
    pub(super) fn check_outdated(&mut self, now: Now, peer: ServerId, said: &Lengths) {
        let incarnation = self.registers.floor(self.me);
        let floor = said.floors[self.me.index()].max(incarnation);
        if self.recovery.is_some() || self.differs_from(peer) || is_retired(floor) {
            return;
        }
        let theirs = Seq(said.counts[self.me.index()]);
        let ours = self.registers.copied(self.me);
        // A retired host that comes back with its old files may hold what this one lost since.
        if theirs > ours && said.floors[peer.index()] >= self.registers.floor(peer) {
            return self.on_missing_records(now, peer);
        }
        // A later incarnation means that this file is an old copy, or that a second machine runs
        // with the same keys. A process that has recovered already must not do so again, or the two
        // machines would displace each other for ever. It stops when it adopts the floor.
        let is_old_copy = incarnation == self.start.incarnation
            && (theirs >= ours || self.has_only_waited_since_reboot());
        if floor > incarnation && is_old_copy && self.may_recover() {
            self.recover_after_all(now, peer);
        }
    }

    /// Recovers or separates, because `peer` holds more records of this host's stream than it does.
    pub(super) fn on_missing_records(&mut self, now: Now, peer: ServerId) {
        if self.may_recover() {
            self.recover_after_all(now, peer);
        } else {
            // This process has used positions at which the peer holds earlier records.
            self.note_difference(peer);
        }
    }

    /// Whether a recovery cannot join two histories unnoticed. This process must have admitted
    /// nothing. The comparison of histories reveals what an earlier process has admitted (R12).
    fn may_recover(&self) -> bool {
        !self.start.has_admitted || broken(Canary::R13AfterAdmitting)
    }

    /// Whether no process has admitted a record since the machine booted. The wait after a start
    /// without a reboot does not show that, because it says nothing about the earlier processes.
    fn has_only_waited_since_reboot(&self) -> bool {
        self.registers.header(read::UNCONFIRMED) == SET
            || (self.is_unconfirmed() && broken(Canary::R13StartIsReboot))
    }

    /// Begins a recovery in a running host, whose file had looked intact at the start.
    fn recover_after_all(&mut self, now: Now, peer: ServerId) {
        self.commit();
        self.registers.note_damage(now.wall);
        self.registers.begin_recovery();
        self.deferred = None;
        self.set_fenced(true);
        self.registers.forget_unexposed();
        // A recovery begins by ignoring records, so the peers must send those again.
        ServerId::all(self.n).for_each(|writer| self.peers.refuse(writer));
        self.recovery = Some(Recovery::new(self.me, self.n, true));
        self.start.outdated_by = Some(peer);
        self.news |= News::ELSE;
    }
}
