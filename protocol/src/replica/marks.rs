//! What a replica does differently in a cluster whose hosts mark votes (Y7 to Y9).

use super::Replica;
use crate::canary::GuestCanary;

/// What the host says about marked records.
#[derive(Clone, Copy, Default)]
pub(crate) struct HostMarks {
    /// Y9: the cluster uses them.
    pub(crate) are_on: bool,
    /// R10: the host syncs each own record, with all copies, before it exposes it.
    pub(crate) syncs_first: bool,
}

impl Replica {
    pub(crate) fn set_host_marks(&mut self, marks: HostMarks) {
        self.host_marks = marks;
    }

    /// Y1: whether the host marks proposals. A sequencer then rarely needs a sync for its answers.
    pub(crate) fn host_marks_votes(&self) -> bool {
        self.host_marks.are_on && self.host_marks.syncs_first
    }

    /// Y9: see [`Application::allows_marks`](crate::application::Application::allows_marks).
    pub(crate) fn allows_marks(&self) -> bool {
        self.application.allows_marks()
    }

    /// Y7: whether a sync is coming anyway, for a frame in flight. A request for another one could
    /// reach the host after it, and delay the next write.
    pub(crate) fn expects_sync(&self) -> bool {
        self.host_marks_votes() && self.frames.in_flight() > 0
    }

    /// Y8: whether an earlier guest of this server may have answered for more than this one has
    /// executed.
    pub(crate) fn may_have_gone_back(&self) -> bool {
        self.found_at_start.is_some_and(|vote| !self.reader.has_passed(vote))
            && !GuestCanary::Y8NoGate.is_broken()
    }
}
