//! What holds in a host between two steps, whatever any guest writes.
//!
//! Only tests, the simulator and the fuzzers check this list. It is no part of the trusted code.
//!
//! `docs/internals/protocol` has the rules that labels such as R10 name, and a glossary.

use shared_registers::ids::ServerId;
use shared_registers::record::{Checkpoint, PROPOSE, Record};
use shared_registers::words::{Words, WordsMut};

use super::Host;

impl<R: WordsMut, W: Words> Host<R, W> {
    /// Panics if an invariant is broken. Production code must not call this.
    pub fn check_invariants(&self) {
        ServerId::all(self.n).for_each(|writer| self.check_stream(writer));
        self.check_own_guest();
        self.check_reclaiming();
    }

    fn check_stream(&self, writer: ServerId) {
        let registers = &self.registers;
        let (exposed, copied) = (registers.exposed(writer), registers.copied(writer));
        let appended = registers.appended(writer);

        // A record is appended, then counts, then is shown to the guest, and at last is reclaimed.
        // No record skips a stage.
        let stages = [registers.first(writer), exposed, copied, appended];
        assert!(stages.is_sorted(), "a record of stream {writer} has skipped a stage: {stages:?}");

        // Only a host that syncs first lets a record wait for the disk before it counts (R10).
        assert!(copied == appended || registers.syncs_first(), "a record waits for no sync");

        // The guest sees a record only after all that its writer had seen. So a guest cannot show
        // different pasts to different readers (R4). The newest record has the largest past.
        let mut bytes = Vec::new();
        if registers.record(writer, exposed, &mut bytes)
            && let Ok(Record { stamp, .. }) = Record::decode(&bytes, self.n)
        {
            let mut past = ServerId::all(self.n).zip(&stamp.seen);
            let has_past = past.all(|(other, seen)| *seen <= registers.exposed(other).0);
            assert!(has_past, "record {exposed} of stream {writer} is exposed before its past");
        }
    }

    fn check_own_guest(&self) {
        let registers = &self.registers;
        let is_recovering = self.recovery.is_some();

        // The file says whether the host recovers, so that a process that is killed meanwhile has a
        // successor that recovers too (R6).
        assert_eq!(is_recovering, registers.recovering(), "the file disagrees about a recovery");

        // The host stamps its guest's records with what is exposed here, so they never wait for
        // their past. Only a recovery brings records of the own stream from elsewhere (R4, R6).
        let is_exposed = registers.exposed(self.me) == registers.copied(self.me);
        assert!(is_exposed || is_recovering, "an own record waits for its past");

        if self.deferred.is_some() {
            // Only a PROPOSE waits for the next step, to get a fresh reading of the clock (L1).
            let is_timed = self.lease_clock && self.body.first() == Some(&PROPOSE);
            assert!(is_timed, "a deferred frame is no timed PROPOSE");

            // A recovery may move the end of the own stream, so no frame outlives its start (R6).
            assert!(!is_recovering, "a deferred frame has survived the start of a recovery");
        }

        // Without the lease clock, no PROPOSE is timed, so all carry an elapsed time of 0 (L1).
        assert!(self.proposed_at.is_none() || self.lease_clock, "a PROPOSE was timed");

        // A proposal leaves before its sync only in a cluster that marks its votes. So only there
        // can a host lose a proposal that others know, and need a fence (Y1, Y2).
        let has_marks = registers.marks_votes();
        assert!(self.ahead.is_none() || has_marks, "a proposal goes ahead without marks");
        assert!(!self.is_fenced || has_marks, "the host is fenced without marks");

        // Offers come only from peers. So a sequencer cannot vote for its proposal in an ECHO,
        // before that proposal is on its disk (Y3, Y5).
        assert!(self.offers[self.me.index()].is_none(), "the host offers its own proposal");
    }

    fn check_reclaiming(&self) {
        let stable = self.checkpoints.stable();

        // A checkpoint becomes stable, then is synced, and only then frees records. Otherwise a
        // power failure could leave neither the records nor the claims that replace them (R6).
        assert!(is_within(self.synced.as_ref(), stable), "the synced checkpoint is not stable");
        assert!(is_within(self.syncing.as_ref(), stable), "the syncing checkpoint is not stable");

        // A sync vouches only for the checkpoint that was stable when that sync began.
        assert!(self.syncing.is_none() || self.sync_runs, "a checkpoint waits for no sync");
    }
}

/// Whether `later` covers every record that `earlier` covers.
fn is_within(earlier: Option<&Checkpoint>, later: Option<&Checkpoint>) -> bool {
    let Some(earlier) = earlier else { return true };
    later.is_some_and(|later| earlier.cut.iter().zip(&later.cut).all(|(old, new)| old <= new))
}

#[cfg(test)]
#[path = "../../../tests/support/corruption.rs"]
mod corruption;

#[cfg(test)]
mod tests {
    use shared_registers::crypto::{ClusterId, Digest};
    use shared_registers::host_side::HostRegisters;
    use shared_registers::ids::{Batch, Micros, Seq, Term};
    use shared_registers::layout::Geometry;
    use shared_registers::limits::RegisterLimits;
    use shared_registers::words::VecWords;

    use super::corruption::assert_caught;
    use super::*;
    use crate::host::{HostConfig, Now};

    fn new_host() -> Host<VecWords, VecWords> {
        let (ring_bytes, write_ring_bytes) = (1 << 16, 1 << 16);
        let limits = RegisterLimits { max_payload_bytes: 1000, ring_bytes, write_ring_bytes };
        let geometry = Geometry { n: 3, server: ServerId(0), cluster: ClusterId([9; 32]), limits };
        let file = |bytes: u64| VecWords::new(bytes as usize / 8);
        let (read, write) = (file(geometry.read_file_bytes()), file(geometry.write_file_bytes()));
        let registers = HostRegisters::create(geometry, read, write).unwrap();
        let exchange = Micros::from_ms(25);
        let config = HostConfig { order_keys: Vec::new(), exchange, lease_clock: false };
        Host::new(config, registers, Now::default())
    }

    fn checkpoint() -> Option<Checkpoint> {
        let (term, batch, digest) = (Term(0), Batch(1), Digest::default());
        Some(Checkpoint { term, batch, digest, cut: vec![1, 0, 0] })
    }

    #[test]
    fn a_corrupt_field_is_caught() {
        let caught = |message, corrupt: fn(&mut Host<VecWords, VecWords>)| {
            assert_caught(new_host(), Host::check_invariants, corrupt, message);
        };
        caught("disagrees about a recovery", |host| host.registers.begin_recovery());
        caught("no timed PROPOSE", |host| host.deferred = Some((Seq(1), 0)));
        caught("was timed", |host| host.proposed_at = Some(Micros(1)));
        caught("ahead without marks", |host| host.ahead = Some(Vec::new()));
        caught("fenced without marks", |host| host.is_fenced = true);
        caught("synced checkpoint", |host| host.synced = checkpoint());
        caught("syncing checkpoint", |host| host.syncing = checkpoint());
    }
}
