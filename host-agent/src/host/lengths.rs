//! Handles a peer's LENGTHS frame, the gossip by which hosts tell each other how many records of
//! each server's log (its *stream*) they hold.
//!
//! LENGTHS also fence off hosts that have lost records (R6). Each recovery gives a host a higher
//! *incarnation*, and a *floor* is the lowest incarnation of a host from which records are
//! accepted. Floors never fall, and are on the disk before they are announced. Otherwise a late
//! record of an earlier incarnation could arrive after a recovery has fixed the end of its stream.
//!
//! Histories are compared first, because nothing may be adopted from a host that has other records
//! at the same positions (R12, R13).
//!
//! `docs/internals/protocol` has the rules that labels such as R6 name, and a glossary.

// Tests break one rule on purpose with a canary. In a release, no canary is ever broken.
use shared_registers::canary::{Canary, broken};
use shared_registers::ids::{Seq, ServerId};
use shared_registers::layout::is_retired;
use shared_registers::words::{News, Words, WordsMut};

use super::{Host, Now, PeerFault, Turn};
use crate::peers::Lengths;
use crate::recovery::{Recovery, Step};

impl<R: WordsMut, W: Words> Host<R, W> {
    pub(super) fn on_lengths(
        &mut self,
        now: Now,
        peer: ServerId,
        said: &Lengths,
    ) -> Result<Turn, PeerFault> {
        let (state_before, _) = self.peers.hint(peer, now.mono);
        self.compare_histories(peer, said);
        self.check_outdated(now, peer, said);
        self.agree_on_marks(peer, said);
        if !self.differs_from(peer) && !self.must_await_comparison(peer, said) {
            self.adopt_lengths(now, peer, said)?;
        }
        if self.peers.hint(peer, now.mono).0 != state_before {
            self.publish_hints(now);
            self.news |= News::ELSE;
        }
        self.advance_recovery();
        self.note_answer(peer);
        self.confirm_if_all_answered(now.mono);
        self.check_sync_mode(now);
        Ok(self.take_resumed())
    }

    /// Whether these LENGTHS must be ignored, because they raise another host's floor before the
    /// peer has compared histories (R12). An incarnation from another history would stop a host of
    /// this one. The peer may be the only one who can see the difference, and its next LENGTHS will
    /// tell.
    fn must_await_comparison(&self, peer: ServerId, said: &Lengths) -> bool {
        let is_early = !said.comparison.has_compared;
        let is_never_compared =
            is_retired(self.registers.floor(peer).max(said.floors[peer.index()]));
        let has_records =
            ServerId::all(self.n).any(|writer| self.registers.exposed(writer) > Seq(0));
        let ends_an_incarnation = |(server, floor): (ServerId, &u32)| {
            server != peer && *floor > self.registers.floor(server) && !is_retired(*floor)
        };
        (is_early || is_never_compared)
            && has_records
            && ServerId::all(self.n).zip(&said.floors).any(ends_an_incarnation)
            && !broken(Canary::R12EarlyFloors)
    }

    fn adopt_lengths(&mut self, now: Now, peer: ServerId, said: &Lengths) -> Result<(), PeerFault> {
        for (server, floor) in ServerId::all(self.n).zip(&said.floors) {
            self.raise_floor(server, *floor)?;
        }
        let is_current = self.peers.note_incarnation(peer, said, self.registers.floor(peer));
        if let Some(recovery) = &mut self.recovery {
            let before = recovery.knows_floors();
            recovery.answer(peer, said, now.wall);
            if recovery.knows_floors() != before {
                self.peers.announce();
            }
        }
        self.apply_retirements()?;
        if is_current {
            self.registers.hint_held(peer, Seq(said.counts[self.me.index()]));
            self.peers.note_activity(peer, now.mono);
            self.peers.lengths(peer, said, self.registers.exposed_all(), now.mono);
            self.note_confirmation(peer, said);
        }
        Ok(())
    }

    /// Adopts a higher floor and announces it to all peers (R6). Fails if that ends this host.
    pub(super) fn raise_floor(&mut self, server: ServerId, floor: u32) -> Result<(), PeerFault> {
        if floor <= self.registers.floor(server) {
            return Ok(());
        }
        // A floor above this host's own incarnation stops it, unless it is recovering and will
        // choose a higher one. A retired host with old records stops even then, because those may
        // differ from what the others have by now.
        let keeps = |recovery: &Recovery| recovery.keeps && is_retired(floor);
        if server == self.me && self.recovery.as_ref().is_none_or(keeps) {
            return Err(PeerFault::Over { floor });
        }
        // Records that only wait for their sync are exposed first, so that they are not forgotten.
        self.commit();
        self.forget_unexposed();
        // The floor is synced before it is announced. That sync also covers the forgotten records.
        self.registers.set_floor(server, floor);
        if is_retired(floor) {
            self.end_comparison(server);
        }
        self.peers.announce();
        Ok(())
    }

    /// Discards the records that still wait for their causal past, which may be lost everywhere. An
    /// answer to a recovery counts exposed records only, so no others may turn up later (R6).
    fn forget_unexposed(&mut self) {
        for writer in self.registers.forget_unexposed() {
            self.peers.refuse(writer);
        }
    }

    /// Applies the operator's retirements, once the host can tell whether they are current (R6).
    pub(super) fn apply_retirements(&mut self) -> Result<(), PeerFault> {
        let retired = self.recovery.as_mut().map(Recovery::take_retired).unwrap_or_default();
        retired.into_iter().try_for_each(|(server, floor)| self.raise_floor(server, floor))
    }

    /// Takes the next step of the recovery, if there is one (R6).
    pub(super) fn advance_recovery(&mut self) {
        let registers = &self.registers;
        let me = self.me;
        let Some(recovery) = &mut self.recovery else { return };
        let differing = if broken(Canary::R12WaitsForAll) { 0 } else { registers.differing() };
        let exposed = registers.exposed_all();
        match recovery.step(&registers.floors(), differing, registers.copied(me), &exposed) {
            Step::Wait(hosts) => self.registers.set_waits(hosts),
            Step::Ask(incarnation) => {
                self.registers.set_floor(me, incarnation);
                self.peers.reset_sessions();
                // A host that the simulator has killed stores nothing, and would ask without end.
                if self.registers.floor(me) == incarnation {
                    self.advance_recovery();
                }
            }
            Step::Done(incarnation) => {
                self.registers.recovered(incarnation, recovery.lost_at(&registers.floors()));
                self.recovery = None;
                self.peers.announce();
                self.resumed = true;
                self.news |= News::ELSE;
            }
        }
    }
}
