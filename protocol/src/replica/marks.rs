//! What a replica does differently in a cluster whose hosts mark votes (Y1 to Y9).

use shared_registers::ids::{Batch, ServerId, Term};
use shared_registers::limits::AHEAD_BYTES;
use shared_registers::record::{ECHO, offer};

use super::frames::Frames;
use crate::bodies::encode_echo;
use crate::canary::GuestCanary;
use crate::reader::{Reader, RecordEffect};

/// What the host says about marked records.
#[derive(Clone, Copy, Default)]
pub(crate) struct HostMarks {
    /// Y9: the cluster uses them.
    pub(crate) are_on: bool,
    /// R10: the host syncs each own record, with all copies, before it exposes it.
    pub(crate) syncs_first: bool,
    /// Y1: its syncs take so long that it sends proposals ahead.
    pub(crate) sends_ahead: bool,
    /// Y2: it drops PROPOSEs until it has admitted a CHANGE.
    pub(crate) is_fenced: bool,
    /// Y3: what it offers of the sequencer.
    pub(crate) offer: u64,
}

#[derive(Default)]
pub(crate) struct Marks {
    pub(super) host: HostMarks,
    /// Y4: the last offer that the replica has answered.
    echoed: u64,
    /// Y4: an own ECHO has not counted, and no own vote has counted since.
    has_echoed_in_vain: bool,
    /// Y8: the highest marked vote at the guest's start, until a commit has passed it.
    found_at_start: Option<(Term, Batch)>,
}

impl Marks {
    /// Y1: whether the host marks proposals. A sequencer then rarely needs a sync for its answers.
    pub(crate) fn host_marks_votes(&self) -> bool {
        self.host.are_on && self.host.syncs_first
    }

    /// Y1: whether the sequencer waits until it has read its small proposals back. The next batch
    /// then has all that came during the sync, and goes ahead.
    pub(super) fn gathers_requests(&self, frames: &Frames, term: Term) -> bool {
        self.host_marks_votes()
            && self.host.sends_ahead
            && frames.proposals(term).next().is_some()
            && frames.bytes() <= AHEAD_BYTES as u64
    }

    /// Y2: whether the host would drop a proposal. A CHANGE in flight will end the fence.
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

    /// Y4: the term's next batch, if the host seems to offer it and the replica may echo it. The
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
        // after another, a sequencer could thus keep this backup from voting at all.
        if self.has_echoed_in_vain && !GuestCanary::Y4EchoesOn.is_broken() {
            return None;
        }
        let next = reader.term(term).filter(|state| state.is_open())?.last_original().next();
        (self.host.offer == offer(term, next, reader.read_count(sequencer).next())).then_some(next)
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

    /// Y8: whether an earlier guest of this server may have answered for more than this one has
    /// executed.
    pub(super) fn may_have_gone_back(&self) -> bool {
        self.found_at_start.is_some() && !GuestCanary::Y8NoGate.is_broken()
    }
}
