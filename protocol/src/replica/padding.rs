//! Notices a sequencer that fills the checkpoint window with *padding*: ticks (dummy requests),
//! replays and other requests that replicas skip (C2).
//!
//! The window limits the requests since the last stable checkpoint. A full window stops a correct
//! sequencer too, so the check for slow sequencers excuses the waits that overlap with one (P7).
//! But a sequencer can make up padding at will, and could so fill the window once during every
//! wait. A leaky bucket tells the two cases apart: skipped requests fill it, and delivered ones
//! drain it.
//!
//! `docs/internals/protocol` has the rules that labels such as C2 name, and a glossary.

use super::Config;
// Tests break one rule on purpose with a canary. In a release, no canary is ever broken.
use crate::canary::{Canary, broken};
use crate::limits::WINDOW_CHECKPOINTS;

pub(super) struct Padding {
    /// By how much the term's skipped requests have lately outweighed its delivered ones.
    excess: u64,
    /// The weight of a full window, and the limit of `excess`. Without a limit, the ticks of a long
    /// idle time would count against a correct sequencer when load comes.
    window: u64,
}

impl Padding {
    pub(super) fn new(config: &Config) -> Padding {
        Padding { excess: 0, window: config.checkpoint_weight.saturating_mul(WINDOW_CHECKPOINTS) }
    }

    /// Empties the bucket, because a new sequencer does not answer for its predecessor's padding.
    pub(super) fn on_term(&mut self) {
        self.excess = 0;
    }

    /// Notes a committed request that the current term has proposed.
    pub(super) fn on_request(&mut self, weight: u64, is_delivered: bool) {
        self.excess = if is_delivered {
            self.excess.saturating_sub(weight)
        } else {
            self.excess.saturating_add(weight).min(self.window)
        };
    }

    /// Whether a full window is the sequencer's own doing. While checkpoints keep up, ticks take at
    /// most a third of the window. The real requests that then fill it drain the bucket below half.
    pub(super) fn fills_window(&self) -> bool {
        self.excess > self.window / 2 && !broken(Canary::P7AnyFullWindow)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn p7_the_ticks_of_an_idle_time_do_not_count_once_requests_fill_the_window() {
        let mut padding = Padding { excess: 0, window: 300 };
        (0..10_000).for_each(|_| padding.on_request(1, false));
        assert!(padding.fills_window());
        padding.on_request(200, true);
        assert!(!padding.fills_window());
    }
}
