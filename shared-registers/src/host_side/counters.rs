//! Counts what a host admits, drops and sends, for `difato status` and the metrics.
//!
//! The host answers no client, so it keeps each counter in the read file, where its guest finds it.
//! No decision of the protocol depends on a counter.
//!
//! `docs/internals/protocol` has the rules that labels such as R6 name, and a glossary.

use std::sync::atomic::Ordering;

use super::HostRegisters;
use crate::layout::{DropReason, read};
use crate::words::{Words, WordsMut};

/// A host's counters. Each is a word of the read file, so that the guest can report it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(usize)]
pub enum Counter {
    /// PROPOSEs admitted from this host's guest.
    Proposes,
    /// ACCEPTs admitted, and ECHOs, which are votes in place of an ACCEPT (Y4).
    Accepts,
    /// CHANGEs admitted.
    Changes,
    /// Bytes of the records admitted.
    AdmittedBytes,
    /// Requests whose MAC or digest failed verification here.
    OrderMacFailed,
    /// Frames dropped because they came after a drop that they do not acknowledge.
    DroppedUnacknowledged,
    /// Frames that were admitted before and came again.
    DroppedStale,
    /// Polls of the write file that found an invalid head.
    BadHead,
    /// Record frames sent to peers.
    RecordFramesSent,
    /// Record frames received from peers.
    RecordFramesReceived,
    /// Records from peers that were here already.
    RecordsDuplicate,
    /// Records from peers that cannot follow what is here.
    RecordsOutOfOrder,
    /// Bytes sent to peers.
    LinkBytesSent,
    /// Bytes received from peers.
    LinkBytesReceived,
    /// Connections or frames on the trusted network that do not authenticate or decode.
    LinkRefused,
    /// Times that a peer's link came up.
    LinkUps,
    /// Checkpoints that became stable here (section 6).
    Checkpoints,
    /// Times that this host jumped over records that were reclaimed elsewhere.
    Jumps,
    /// Frames ignored because they came from an earlier incarnation of a host (R6).
    EarlierIncarnation,
    /// Frames dropped, by [`DropReason`]: this counter plus the reason.
    Dropped,
}

impl Counter {
    fn word(self) -> usize {
        read::COUNTERS + self as usize
    }

    /// The words of [`Counter::Dropped`] for one reason, relative to the counters.
    pub fn dropped(reason: DropReason) -> usize {
        Counter::Dropped as usize + reason as usize
    }
}

const _: () = assert!(Counter::Dropped as usize + 8 <= read::COUNTERS_LEN);

impl<R: WordsMut, W: Words> HostRegisters<R, W> {
    /// Adds to a counter.
    pub fn count(&self, counter: Counter, by: u64) {
        self.add(counter as usize, by);
    }

    pub(super) fn add(&self, index: usize, by: u64) {
        let word = read::COUNTERS + index;
        let value = self.read.load(word, Ordering::Relaxed).wrapping_add(by);
        self.read.store(word, value, Ordering::Relaxed);
    }

    /// A counter's value.
    pub fn counter(&self, counter: Counter) -> u64 {
        self.read.load(counter.word(), Ordering::Relaxed)
    }
}
