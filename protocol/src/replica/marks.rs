//! The replica's part in making a write durable with one disk sync instead of three (Y1 to Y9).
//!
//! Normally the proposal, the votes and the copies of the votes are synced one after another. To
//! overlap them, the sequencer's host sends a proposal *ahead* of its own sync. Each follower's
//! host *offers* it to its guest, which votes with an ECHO record, and the host copies the proposal
//! into that record. ECHO is a fourth kind of record beside the paper's PROPOSE, ACCEPT and CHANGE,
//! and stands in for an ACCEPT. A vote that holds its whole batch, an ECHO or a PROPOSE that its
//! host has marked, is a *marked vote*. One of them on the disk is enough to answer for a committed
//! batch.
//!
//! What must always hold:
//!
//! * An offer is only a hint, which a lying sequencer can fake. The replica relies on an ECHO only
//!   once it has read it back and the reader has counted it (Y4).
//! * A restarted guest answers no query from a state older than its predecessor's answers (Y8).
//!
//! `docs/internals/protocol` has the rules that labels such as Y9 name, and a glossary.

use shared_registers::ids::{Batch, ServerId, Term};
use shared_registers::limits::AHEAD_BYTES;
use shared_registers::record::{ECHO, offer};

use super::frames::Frames;
use crate::bodies::encode_echo;
// Tests break one rule on purpose with a canary. In a release, no canary is ever broken.
use crate::canary::{Canary, broken};
use crate::reader::{Reader, RecordEffect};

/// What the host says about marked records.
#[derive(Clone, Copy, Default)]
pub(crate) struct HostMarks {
    /// Whether the cluster uses marked records (Y9).
    pub(crate) are_on: bool,
    /// Whether the host syncs each own record, with all copies, before it shows it to the guest
    /// (R10).
    pub(crate) syncs_first: bool,
    /// Whether the host's syncs take so long that it sends proposals ahead (Y1).
    pub(crate) sends_ahead: bool,
    /// Whether the host drops PROPOSEs until it has admitted a CHANGE. It does so after a start,
    /// because it may have lost a proposal that it had sent ahead (Y2).
    pub(crate) is_fenced: bool,
    /// The word that identifies the sequencer's proposal which the host offers for an ECHO (Y3).
    pub(crate) offer: u64,
}

#[derive(Default)]
pub(crate) struct Marks {
    pub(super) host: HostMarks,
    /// The last offer that the replica has echoed, so that it echoes none twice (Y4).
    echoed: u64,
    /// Whether an own ECHO has not counted, and no own vote has counted since (Y4).
    has_echoed_in_vain: bool,
    /// The highest marked vote at the guest's start, until a commit has passed it (Y8).
    found_at_start: Option<(Term, Batch)>,
}

impl Marks {
    /// Whether the host marks proposals. A sequencer then rarely needs a sync for its answers (Y1).
    pub(crate) fn host_marks_votes(&self) -> bool {
        self.host.are_on && self.host.syncs_first
    }

    /// Whether the sequencer should read its small proposals back before it proposes again. The
    /// next batch then has all requests that came during the sync, and can be sent ahead (Y1).
    pub(super) fn gathers_requests(&self, frames: &Frames, term: Term) -> bool {
        self.host_marks_votes()
            && self.host.sends_ahead
            && frames.proposals(term).next().is_some()
            && frames.bytes() <= AHEAD_BYTES as u64
    }

    /// Whether the host would drop a proposal (Y2). A CHANGE in flight will end the fence, and
    /// `frames.segment()` is term 0 only if there is none.
    pub(super) fn is_fenced(&self, frames: &Frames) -> bool {
        self.host.is_fenced && frames.segment() == Term(0)
    }

    /// Notes whether an own record, which was just read, has counted as a vote.
    pub(super) fn on_own_record(&mut self, body: &[u8], effect: RecordEffect) {
        if matches!(effect, RecordEffect::Voted(_)) {
            self.has_echoed_in_vain = false;
        } else if body.first() == Some(&ECHO) {
            self.has_echoed_in_vain = true;
        }
    }

    /// The term's next batch, if the host seems to offer it and the replica may echo it (Y4). The
    /// [`offer`] has too few bits to be sure of that.
    pub(super) fn offered(
        &self,
        reader: &Reader,
        term: Term,
        sequencer: ServerId,
    ) -> Option<Batch> {
        if !self.host.are_on || self.host.offer == self.echoed {
            return None;
        }
        // An ECHO in flight holds back the ACCEPT for all earlier batches. With one false offer
        // after another, a sequencer could thus keep this follower from voting at all.
        if self.has_echoed_in_vain && !broken(Canary::Y4EchoesOn) {
            return None;
        }
        let next = reader.term(term).filter(|state| state.is_open())?.last_original().next();
        let expected = offer(term, next, reader.read_count(sequencer).next());
        (self.host.offer == expected).then_some(next)
    }

    /// Returns the ECHO for what is [offered](Self::offered).
    pub(super) fn take_offer(&mut self, sequencer: ServerId) -> Vec<u8> {
        self.echoed = self.host.offer;
        encode_echo(sequencer, self.echoed)
    }

    pub(super) fn on_start(&mut self, reader: &Reader) {
        self.found_at_start = reader.highest_marked();
        self.on_executed(reader);
    }

    pub(super) fn on_executed(&mut self, reader: &Reader) {
        self.found_at_start.take_if(|vote| reader.has_passed(*vote));
    }

    /// Whether an earlier guest of this server may have answered for more than this one has
    /// executed. After a power failure, the disk can have a marked vote but lack the other votes
    /// (Y8).
    pub(super) fn may_have_gone_back(&self) -> bool {
        self.found_at_start.is_some() && !broken(Canary::Y8NoGate)
    }
}
