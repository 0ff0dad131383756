//! What the messages that a guest keeps for listeners need (P5), and the warnings if they cannot fit.
//!
//! All guests keep the same messages. With a retention that is too large, they therefore run out of
//! memory together, and perhaps weeks after the set-up. So the set-up, the guest's log and `status`
//! judge the settings, and do not wait for the messages.

use guard::limits::BASE_MEMORY;
use protocol::limits::{MAX_PARTS, MAX_SNAPSHOT_BYTES, SEGMENT_BYTES, SEGMENT_MESSAGES};
use shared_registers::cluster::Limits;

use super::HIGHEST;

/// The memory that a kept message takes besides its payload. The history's entry has 96 bytes. The
/// part of a snapshot has 64 in its head, and 32 that point to the payload. The rest is for the
/// payload's buffer and its reference count, which only the small messages of one batch share.
/// docs/reference/performance.md has measurements.
const MEMORY_PER_MESSAGE: u64 = 260;
/// A segment that its payload fills may leave half of its vector of entries unused. That costs most
/// with payloads of 2 KiB: 96 bytes each, which is less than this percentage.
const UNUSED_PERCENT: u64 = 5;
/// What a snapshot stores for a message besides its payload.
const SNAPSHOT_BYTES_PER_MESSAGE: u64 = 64;
/// Messages that take less than this are not the reason why a guest's memory is too small.
const NEGLIGIBLE_MEMORY: u64 = 1 << 20;
/// The messages may fill this much of a snapshot. The rest is for the application and the replies.
const SNAPSHOT_PERCENT: u64 = 75;

const ADVICE: &str = "lower --retain-messages or --retain-bytes with `difato cluster change`";
const PAGE: &str = "see \"Retention\" in docs/reference/sizing-and-ports.md";

/// The most that a guest keeps for listeners.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retention {
    messages: u64,
    payload_bytes: u64,
}

impl Retention {
    /// The retention of a cluster with these `[limits]`.
    pub fn of(limits: &Limits) -> Retention {
        let messages = (limits.retain_messages as u64).min(HIGHEST);
        let of_largest_messages = messages.saturating_mul(limits.max_payload_bytes as u64);
        let payload_bytes = (limits.retain_bytes as u64).min(of_largest_messages).min(HIGHEST);
        Retention { messages, payload_bytes }
    }

    /// The memory that a guest needs once it keeps all these messages, without the state of its
    /// application.
    pub fn guest_memory(self) -> u64 {
        self.memory_of_messages() + BASE_MEMORY
    }

    fn memory_of_messages(self) -> u64 {
        self.payload_bytes * (100 + UNUSED_PERCENT) / 100 + self.messages * MEMORY_PER_MESSAGE
    }

    /// Whether the messages fit into a guest with this much memory. 0 means that it is unknown.
    pub fn fits(self, memory: u64) -> bool {
        memory == 0
            || self.guest_memory() <= memory
            || self.memory_of_messages() < NEGLIGIBLE_MEMORY
    }

    /// The warning unless the messages [fit](Self::fits). `who` has that `memory`, and is one
    /// guest, such as "guest 1".
    pub fn memory_warning(self, who: &str, memory: u64) -> Option<String> {
        if self.fits(memory) {
            return None;
        }
        Some(format!(
            "the retention needs {}MiB of memory in each guest, but {who} gets {}MiB, so it can \
             run out of memory as the log grows; {ADVICE}, or add memory; {PAGE}",
            self.guest_memory().div_ceil(1 << 20),
            memory >> 20
        ))
    }

    /// The warning if the messages near a snapshot's limits. No guest can load a larger snapshot.
    pub fn snapshot_warning(self) -> Option<String> {
        // Each part but the newest is full by one of the two measures. The oldest may have begun
        // with messages that have expired.
        let parts =
            self.messages / SEGMENT_MESSAGES as u64 + self.payload_bytes / SEGMENT_BYTES as u64 + 2;
        let bytes = self.payload_bytes + self.messages * SNAPSHOT_BYTES_PER_MESSAGE;
        let nears = |used: u64, limit: u64| used > limit * SNAPSHOT_PERCENT / 100;
        if !nears(parts, MAX_PARTS as u64) && !nears(bytes, MAX_SNAPSHOT_BYTES) {
            return None;
        }
        Some(format!(
            "the retention can take {parts} parts and {}GiB of a snapshot, but no guest can load \
             more than {MAX_PARTS} parts or {}GiB, with the application's state; {ADVICE}; {PAGE}",
            bytes.div_ceil(1 << 30),
            MAX_SNAPSHOT_BYTES >> 30
        ))
    }

    /// Both warnings, as far as they apply.
    pub fn warnings(self, who: &str, memory: u64) -> impl Iterator<Item = String> + use<> {
        self.memory_warning(who, memory).into_iter().chain(self.snapshot_warning())
    }
}

#[cfg(test)]
mod tests {
    use protocol::history::{History, Kept};
    use shared_registers::crypto::Digest;
    use shared_registers::ids::{ClientId, Micros, OrderId};

    use super::*;

    fn retention(retain_messages: usize, retain_bytes: usize) -> Retention {
        Retention::of(&Limits { retain_messages, retain_bytes, ..Limits::default() })
    }

    #[test]
    fn either_setting_can_exceed_the_memory() {
        assert!(Retention::of(&Limits::default()).fits(600 << 20));
        assert!(!retention(250_000, 1 << 30).fits(1 << 30));
        assert!(!retention(5_000_000, 1 << 20).fits(1 << 30));
        assert!(retention(100, usize::MAX).fits(1 << 30), "100 messages have at most 100 MiB");
        assert!(retention(16, 64 << 10).fits(100 << 20), "the retention is not to blame");
        assert_eq!(retention(usize::MAX, usize::MAX).warnings("guest 0", 1 << 40).count(), 2);
    }

    #[test]
    fn either_setting_can_near_the_limits_of_a_snapshot() {
        assert_eq!(retention(50_000_000, 16 << 30).snapshot_warning(), None);
        assert!(retention(110_000_000, 1 << 20).snapshot_warning().is_some());
        assert!(retention(250_000, 50 << 30).snapshot_warning().is_some());
    }

    #[test]
    fn a_snapshot_stores_no_more_for_a_message_than_is_assumed() {
        let mut history = History::new(usize::MAX, usize::MAX);
        let mut size_with_one_more = || {
            let id = OrderId { client: ClientId(0), session: 1, count: 1 };
            let (digest, payload) = (Digest::default(), Default::default());
            history.push(Kept { id, digest, time: Micros(0), payload });
            history.parts().map(|part| part.entry().size).sum::<u64>()
        };
        let first = size_with_one_more();
        assert_eq!(size_with_one_more() - first, SNAPSHOT_BYTES_PER_MESSAGE);
    }
}
