//! Keeps a program's requests in their order when some must be sent again (S15).
//!
//! A refusal or a new key begins a new *round*. A request leaves only if the open one before it has
//! left in the present round. During a hold, only the first one tries.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use tokio::sync::Notify;

use crate::locked;

#[derive(Default)]
pub(super) struct Line(Mutex<State>);

#[derive(Default)]
struct State {
    /// One for each call that the program awaits, by arrival.
    open: BTreeMap<u64, Open>,
    arrivals: u64,
    refusals: u64,
    is_held: bool,
}

#[derive(Default)]
struct Open {
    /// The round in which others may follow it.
    round: Option<u64>,
    wake: Option<Arc<Notify>>,
}

impl State {
    fn wake_after(&self, number: u64) {
        if let Some((_, Open { wake: Some(wake), .. })) = self.open.range(number + 1..).next() {
            wake.notify_one();
        }
    }
}

impl Line {
    pub(super) fn join(&self) -> Member<'_> {
        let state = &mut *locked(&self.0);
        state.arrivals += 1;
        state.open.insert(state.arrivals, Open::default());
        Member { line: self, number: state.arrivals, round: None, wake: None }
    }
}

/// One call in the line.
pub(super) struct Member<'a> {
    line: &'a Line,
    number: u64,
    /// That of its attempt. `None` if it tries alone.
    round: Option<u64>,
    /// Present once it has waited or was refused.
    wake: Option<Arc<Notify>>,
}

impl Member<'_> {
    /// Whether it may be sent now. `switches` counts the connection's new keys.
    pub(super) fn try_leave(&mut self, switches: u64) -> bool {
        let state = &mut *locked(&self.line.0);
        let round = Some(state.refusals + switches);
        if state.open.range(..self.number).next_back().is_some_and(|(_, it)| it.round != round) {
            let wake = Some(self.wake.get_or_insert_default().clone());
            state.open.insert(self.number, Open { round: None, wake });
            return false;
        }
        self.round = round.filter(|_| !state.is_held);
        if !self.is_late() {
            self.let_others_follow(state);
        }
        true
    }

    /// Returns when [`Self::try_leave`] may have another result.
    pub(super) async fn woken(&self) {
        if let Some(wake) = &self.wake {
            wake.notified().await;
        }
    }

    /// Whether later calls may be waiting. They follow only after [`Self::has_left`].
    pub(super) fn is_late(&self) -> bool {
        self.wake.is_some()
    }

    pub(super) fn has_left(&self) {
        self.let_others_follow(&mut locked(&self.line.0));
    }

    fn let_others_follow(&self, state: &mut State) {
        state.open.insert(self.number, Open { round: self.round, wake: None });
        state.wake_after(self.number);
    }

    pub(super) fn was_refused(&mut self, is_held: bool) {
        let state = &mut *locked(&self.line.0);
        state.refusals += 1;
        state.is_held = is_held;
        self.round = None;
        self.wake.get_or_insert_default();
    }
}

impl Drop for Member<'_> {
    fn drop(&mut self) {
        let state = &mut *locked(&self.line.0);
        state.open.remove(&self.number);
        if self.round.is_none() && state.open.range(..self.number).next().is_none() {
            state.is_held = false;
        }
        state.wake_after(self.number);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn s15_only_the_first_request_tries_during_a_hold_and_the_others_then_follow_together() {
        let line = Line::default();
        let [mut first, mut second, mut third] = [(); 3].map(|()| line.join());
        assert!(first.try_leave(0) && second.try_leave(0));
        second.was_refused(true);
        assert!(!second.try_leave(0) && !third.try_leave(0));
        first.was_refused(true);
        assert!(first.try_leave(0));
        first.has_left();
        assert!(!second.try_leave(0));
        drop(first);
        assert!(second.try_leave(0) && !third.try_leave(0));
        assert!(third.woken().now_or_never().is_none());
        second.has_left();
        assert!(third.woken().now_or_never().is_some() && third.try_leave(0));
    }

    #[test]
    fn s15_a_request_with_the_new_key_passes_none_with_the_old_key() {
        let line = Line::default();
        let [mut old, mut new] = [(); 2].map(|()| line.join());
        assert!(old.try_leave(0) && !new.try_leave(1));
        drop(old);
        assert!(new.woken().now_or_never().is_some() && new.try_leave(1));
    }
}
