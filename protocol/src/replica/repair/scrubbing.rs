//! Scrubs memory: hashes the unchanged parts of the state again, to find flipped bits (U8).
//!
//! A part's digest is computed once and cached. If bad memory damages the part later, snapshots and
//! heartbeats still show the old digest, and the replica would look healthy with wrong data. A
//! mismatch here is a [`StateFault`], for which the guest is replaced.
//!
//! Scrubbing runs on the thread that serves requests, so it must not delay them or hold on to
//! memory. A pass goes in short steps at a limited rate, and refers to waiting parts only weakly.
//!
//! `docs/internals/protocol` has the rules that labels such as U8 name, and a glossary.

use std::sync::{Arc, Weak};

use shared_registers::crypto::ClusterId;
use shared_registers::ids::Micros;

// Tests break one rule on purpose with a canary. In a release, no canary is ever broken.
use crate::canary::{Canary, broken};
use crate::limits::{SCRUB_BYTES_PER_US, SCRUB_EVERY, SCRUB_STEP_BYTES};
use crate::replica::StateFault;
use crate::snapshot::{Part, PartCheck};

#[derive(Default)]
pub(super) struct Scrubbing {
    /// The parts that this pass has yet to check. One that was replaced meanwhile is not kept
    /// alive.
    parts: Vec<Weak<Part>>,
    /// The part that the last step did not finish.
    current: Option<PartCheck>,
    /// When the last pass began, or the replica first acted.
    began: Option<Micros>,
    next_step: Micros,
    parts_checked: u64,
}

impl Scrubbing {
    /// The unfinished check, or else that of the next part that still exists.
    fn next_check(&mut self) -> Option<PartCheck> {
        let mut alive = std::iter::from_fn(|| self.parts.pop()).filter_map(|part| part.upgrade());
        self.current.take().or_else(|| alive.next().map(PartCheck::new))
    }

    /// Hashes about [`SCRUB_STEP_BYTES`], and schedules the next step so as to keep the rate.
    fn step(&mut self, now: Micros, cluster: &ClusterId) -> Result<(), StateFault> {
        let mut hashed = 0;
        while hashed < SCRUB_STEP_BYTES
            && let Some(mut check) = self.next_check()
        {
            hashed += check.hash_head(SCRUB_STEP_BYTES - hashed);
            // A part's head is the bytes that it holds itself, and can be long. If the step's
            // budget has ended within them, the next step continues there.
            if !check.has_whole_head() {
                self.current = Some(check);
                break;
            }
            hashed += check.finish(cluster).map_err(|_| StateFault::Damaged)?;
            self.parts_checked += 1;
        }
        self.next_step = now.plus(Micros((hashed as u64).div_ceil(SCRUB_BYTES_PER_US)));
        Ok(())
    }

    /// Takes a step if one is due. A new pass gets its parts from `all_parts`.
    pub(super) fn step_if_due(
        &mut self,
        now: Micros,
        cluster: &ClusterId,
        all_parts: impl FnOnce() -> Vec<Arc<Part>>,
    ) -> Result<(), StateFault> {
        if now < self.next_step || broken(Canary::U8Unchecked) {
            return Ok(());
        }
        // No pass is running. The next one begins `SCRUB_EVERY` after the last one began.
        if self.parts.is_empty() && self.current.is_none() {
            self.next_step = self.began.get_or_insert(now).plus(SCRUB_EVERY);
            if now < self.next_step {
                return Ok(());
            }
            self.began = Some(now);
            self.parts = all_parts().iter().map(Arc::downgrade).collect();
        }
        self.step(now, cluster)
    }

    pub(super) fn parts_checked(&self) -> u64 {
        self.parts_checked
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::snapshot::Kind;

    const CLUSTER: ClusterId = ClusterId([1; 32]);

    fn chunk(bytes: usize) -> Part {
        Part::new(Kind::Application, vec![7; bytes].into(), Vec::new())
    }

    /// Returns the number of steps in a pass, and its time.
    fn pass(parts: &[Arc<Part>]) -> Result<(usize, Micros), StateFault> {
        let weak = parts.iter().map(Arc::downgrade).collect();
        let mut scrubbing = Scrubbing { parts: weak, ..Scrubbing::default() };
        let mut steps = 0;
        while scrubbing.parts_checked < parts.len() as u64 {
            scrubbing.step(scrubbing.next_step, &CLUSTER)?;
            steps += 1;
        }
        Ok((steps, scrubbing.next_step))
    }

    #[test]
    fn u8_large_and_small_parts_take_short_steps_and_50_mb_a_second() {
        for (count, bytes) in [(1, 5_000_000), (5_000, 1_000)] {
            let parts = Vec::from_iter((0..count).map(|_| Arc::new(chunk(bytes))));
            let (steps, time) = pass(&parts).unwrap();
            assert_eq!(steps, 5_000_000_usize.div_ceil(SCRUB_STEP_BYTES));
            assert_eq!(time.0 / 1000, 100);
        }
    }

    #[test]
    fn u8_a_flipped_bit_is_found() {
        let parts = [chunk(0), chunk(1_000_000).damaged(), chunk(10)].map(Arc::new);
        assert_eq!(pass(&parts), Err(StateFault::Damaged));
    }
}
