//! How long revisions have been known here. `Compact` waits only for a young one.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use coordination_client::Revision;
use tokio::time::Instant;

use crate::limits::{AGE_STEP, COMPACTION_DELAY};
use crate::locked;

#[derive(Default)]
pub(crate) struct Ages {
    newest: AtomicU64,
    /// A revision that was seen before each time. The times are at least [`AGE_STEP`] apart, and
    /// only the first is older than [`COMPACTION_DELAY`].
    seen: Mutex<VecDeque<(Instant, Revision)>>,
}

impl Ages {
    pub(crate) fn note(&self, revision: Revision) {
        if self.newest.fetch_max(revision, Ordering::Relaxed) < revision {
            self.note_at(revision, Instant::now());
        }
    }

    fn note_at(&self, revision: Revision, now: Instant) {
        let seen = &mut *locked(&self.seen);
        match seen.back_mut() {
            Some((before, last)) if now < *before => *last = revision.max(*last),
            _ => seen.push_back((now + AGE_STEP, revision)),
        }
        while seen.get(1).is_some_and(|(before, _)| *before + COMPACTION_DELAY <= now) {
            seen.pop_front();
        }
    }

    /// When a revision that exists is [`COMPACTION_DELAY`] old, at the latest.
    pub(crate) fn old_at(&self, revision: Revision, now: Instant) -> Instant {
        let first = locked(&self.seen).iter().find(|(_, seen)| *seen >= revision).copied();
        first.map_or(now, |(before, _)| before.min(now)) + COMPACTION_DELAY
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn only_a_young_revision_is_waited_for() {
        let (ages, start) = (Ages::default(), Instant::now());
        let at = |milliseconds| start + Duration::from_millis(milliseconds);
        (1..=5000).for_each(|revision| ages.note_at(revision, at(revision)));
        let now = at(5000);
        for revision in 1..=5001 {
            let (due, told) =
                (at(revision.min(5000)) + COMPACTION_DELAY, ages.old_at(revision, now));
            assert!(due <= told && told <= now.max(due + AGE_STEP), "{revision}");
        }
        assert!(
            locked(&ages.seen).len() as u32
                <= 2 + COMPACTION_DELAY.div_duration_f32(AGE_STEP) as u32
        );
    }
}
