//! Keeps a program's requests in their order when some must be sent again (S15).
//!
//! A refusal or a new key begins a new *round*. A request leaves only if the open one before it has
//! left in the present round. During a hold, only the first one tries.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use tokio::sync::Notify;

use crate::locked;

/// What may follow a call before it has ended.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) enum Kind {
    /// It is one request, which all calls may follow.
    #[default]
    Single,
    /// It compares encrypted values (S7), and loses its turn at a refusal. So only equal ones may
    /// follow, which get that refusal too.
    Comparing { space: Arc<str>, only_reads: bool },
}

#[derive(Default)]
pub(super) struct Line(Mutex<State>);

#[derive(Default)]
struct State {
    /// One for each call that the program awaits, by arrival.
    open: BTreeMap<u64, Open>,
    arrivals: u64,
    refusals: u64,
    is_held: bool,
    late_members: usize,
    /// A canary: a call leaves whatever is before it.
    #[cfg(test)]
    ignores_order: bool,
}

#[derive(Default)]
struct Open {
    /// The round in which others may follow it.
    round: Option<u64>,
    kind: Kind,
    wake: Option<Arc<Notify>>,
}

impl State {
    fn may_follow(&self, number: u64, round: Option<u64>, kind: &Kind) -> bool {
        #[cfg(test)]
        if self.ignores_order {
            return true;
        }
        self.open.range(..number).next_back().is_none_or(|(_, before)| {
            before.round == round && (before.kind == Kind::Single || before.kind == *kind)
        })
    }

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
        Member { line: self, number: state.arrivals, round: None, kind: Kind::Single, wake: None }
    }

    pub(super) fn has_late_members(&self) -> bool {
        locked(&self.0).late_members > 0
    }
}

/// One call in the line.
pub(super) struct Member<'a> {
    line: &'a Line,
    number: u64,
    /// That of its attempt. `None` if it tries alone.
    round: Option<u64>,
    kind: Kind,
    /// Present once it has waited or was refused.
    wake: Option<Arc<Notify>>,
}

impl Member<'_> {
    /// Whether it may be sent now. `switches` counts the connection's new keys.
    pub(super) fn try_leave(&mut self, switches: u64, kind: Kind) -> bool {
        let state = &mut *locked(&self.line.0);
        let round = Some(state.refusals + switches);
        if !state.may_follow(self.number, round, &kind) {
            let wake = Some(self.become_late(state));
            state.open.insert(self.number, Open { round: None, kind, wake });
            return false;
        }
        self.kind = kind;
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
        let open = Open { round: self.round, kind: self.kind.clone(), wake: None };
        state.open.insert(self.number, open);
        state.wake_after(self.number);
    }

    pub(super) fn was_refused(&mut self, is_held: bool) {
        let state = &mut *locked(&self.line.0);
        state.refusals += 1;
        state.is_held = is_held;
        self.round = None;
        self.become_late(state);
    }

    fn become_late(&mut self, state: &mut State) -> Arc<Notify> {
        state.late_members += usize::from(!self.is_late());
        self.wake.get_or_insert_default().clone()
    }
}

impl Drop for Member<'_> {
    fn drop(&mut self) {
        let state = &mut *locked(&self.line.0);
        state.open.remove(&self.number);
        state.late_members -= usize::from(self.is_late());
        if self.round.is_none() && state.open.range(..self.number).next().is_none() {
            state.is_held = false;
        }
        state.wake_after(self.number);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::Kind::Single;
    use super::*;

    #[test]
    fn s15_no_request_passes_a_refused_one() {
        let passes = |ignores_order| {
            let line = Line(Mutex::new(State { ignores_order, ..State::default() }));
            let [mut first, mut second] = [(); 2].map(|()| line.join());
            assert!(first.try_leave(0, Single));
            first.was_refused(true);
            second.try_leave(0, Single)
        };
        assert!(!passes(false));
        assert!(passes(true), "the canary survived");
    }

    #[test]
    fn s15_only_an_equal_comparison_follows_an_open_one() {
        let kind = |space: &str, only_reads| Kind::Comparing { space: space.into(), only_reads };
        let line = Line::default();
        for other in [Single, kind("a", true), kind("b", false)] {
            let [mut first, mut second, mut third] = [(); 3].map(|()| line.join());
            assert!(first.try_leave(0, kind("a", false)) && second.try_leave(0, kind("a", false)));
            drop(second);
            assert!(!third.try_leave(0, other.clone()) && line.has_late_members());
            drop(first);
            assert!(third.woken().now_or_never().is_some() && third.try_leave(0, other));
        }
        assert!(!line.has_late_members());
    }

    #[test]
    fn s15_only_the_first_request_tries_during_a_hold_and_the_others_then_follow_together() {
        let line = Line::default();
        let [mut first, mut second, mut third] = [(); 3].map(|()| line.join());
        assert!(first.try_leave(0, Single) && second.try_leave(0, Single));
        second.was_refused(true);
        assert!(!second.try_leave(0, Single) && !third.try_leave(0, Single));
        first.was_refused(true);
        assert!(first.try_leave(0, Single));
        first.has_left();
        assert!(!second.try_leave(0, Single));
        drop(first);
        assert!(second.try_leave(0, Single) && !third.try_leave(0, Single));
        assert!(third.woken().now_or_never().is_none());
        second.has_left();
        assert!(third.woken().now_or_never().is_some() && third.try_leave(0, Single));
    }

    #[test]
    fn s15_a_request_with_the_new_key_passes_none_with_the_old_key() {
        let line = Line::default();
        let [mut old, mut new] = [(); 2].map(|()| line.join());
        assert!(old.try_leave(0, Single) && !new.try_leave(1, Single));
        drop(old);
        assert!(new.woken().now_or_never().is_some() && new.try_leave(1, Single));
    }
}
