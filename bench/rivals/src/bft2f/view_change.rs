//! Replaces a primary that lets a request wait. Timeouts and VIEW-CHANGEs go in, and a new view
//! comes out.
//!
//! If number `n` is committed anywhere, `f + 1` correct servers have committed `n - 1` and prepared
//! `n`. One of them is among any `2f + 1` VIEW-CHANGEs. So the new view either starts after `n`, or
//! inherits that batch.

use std::collections::BTreeMap;

use shared_registers::ids::Micros;

use super::Bft2f;
use super::disk::Record;
use super::messages::{Bft2fMessage, NewView, ViewChange};
use super::versions::Version;
use crate::crypto::Signed;
use crate::limits::MAX_DOUBLINGS;
use crate::replica::{Invalid, require};
use crate::server::{Note, Recipient};

/// The view that a server is in or waits for.
#[derive(Default)]
pub(super) struct View {
    /// Never falls.
    pub(super) number: u64,
    /// Its NEW-VIEW. View 0 needs none.
    pub(super) opening: Option<Signed<NewView>>,
    /// By server: its valid VIEW-CHANGE with the highest view.
    pub(super) changes: BTreeMap<u16, Signed<ViewChange>>,
    /// Views left since a request was last executed.
    pub(super) failures: u32,
    /// When the view was opened or, before that, when a quorum wanted it.
    since: Option<Micros>,
}

impl View {
    pub(super) fn is_active(&self) -> bool {
        self.number == 0 || self.opening.is_some()
    }

    /// The highest view that `count` servers have reached.
    fn wanted_by(&self, count: usize) -> u64 {
        let mut views: Vec<u64> = self.changes.values().map(|change| change.body.view).collect();
        views.sort_unstable();
        views.into_iter().nth_back(count - 1).unwrap_or(0)
    }
}

impl Bft2f {
    /// When this server gives up its view. One that has left alone waits for the others.
    pub(super) fn view_deadline(&self) -> Option<Micros> {
        let since = if self.view.is_active() {
            let oldest = self.replica.waiting().map(|(since, _)| *since).min()?;
            oldest.max(self.view.since.unwrap_or_default())
        } else {
            self.view.since?
        };
        let doublings = self.view.failures.saturating_sub(1).min(MAX_DOUBLINGS);
        Some(since.plus(Micros(self.replica.config.view_timeout.0 << doublings)))
    }

    pub(super) fn watch_view(&mut self) {
        let (config, now) = (self.replica.config, self.replica.now);
        let wanted = self.view.wanted_by(usize::from(config.f) + 1);
        if wanted > self.view.number {
            self.leave_for(wanted);
        } else if self.view_deadline().is_some_and(|deadline| deadline <= now) {
            match self.view.number.checked_add(1) {
                Some(next) => self.leave_for(next),
                // More than `f` faulty servers can lead a server into the last view.
                None => self.view.since = Some(now),
            }
        }
        if !self.view.is_active() && self.view.wanted_by(config.quorum()) >= self.view.number {
            let is_first_try = self.view.since.is_none();
            self.view.since.get_or_insert(now);
            if self.primary() == self.id() && !self.open_view() && is_first_try {
                self.report(Recipient::Servers, true);
            }
        }
    }

    /// Leaves the current view, and sends VIEW-CHANGE.
    pub(super) fn leave_for(&mut self, view: u64) {
        self.replica.store(&Record::LeftFor(view));
        self.slots.clear();
        (self.view.number, self.view.opening, self.view.since) = (view, None, None);
        self.view.failures = self.view.failures.saturating_add(1);
        let last = self.log.get(&self.committed()).cloned();
        let version = self.sign_version(last.as_ref().map_or(Version::default(), |l| l.version));
        let change = ViewChange { view, version, last, prepared: self.prepared.clone() };
        let change = self.replica.keys.sign(change);
        self.view.changes.insert(change.signer, change.clone());
        self.replica.send(Recipient::Servers, Bft2fMessage::ViewChange(Box::new(change)));
    }

    pub(super) fn on_view_change(&mut self, change: Signed<ViewChange>) -> Result<(), Invalid> {
        let known = self.view.changes.get(&change.signer).map_or(0, |known| known.body.view);
        if change.body.view > known {
            require(change.is_valid(&self.replica.keys))?;
            self.versions.add_checked(&change.body.version);
            self.view.changes.insert(change.signer, change);
        }
        Ok(())
    }

    /// Sends NEW-VIEW if this server has caught up with `2f + 1` VIEW-CHANGEs.
    fn open_view(&mut self) -> bool {
        // A faulty sender may be the only one with the proof of its last batch. Correct servers
        // have all earlier ones.
        loop {
            let next = self.view.changes.values().find(|c| c.number() == self.committed() + 1);
            let decision = next.and_then(|change| change.body.last.clone());
            if !decision.is_some_and(|decision| self.apply(decision)) {
                break;
            }
        }
        let (view, quorum) = (self.view.number, self.replica.config.quorum());
        let for_view = self.view.changes.values().filter(|change| change.body.view == view);
        let reached = for_view.filter(|change| change.number() <= self.committed());
        let changes: Vec<_> = reached.take(quorum).cloned().collect();
        if changes.len() < quorum {
            return false;
        }
        let opening = self.replica.keys.sign(NewView { view, changes });
        self.replica.send(Recipient::Servers, Bft2fMessage::NewView(opening.clone()));
        self.enter(opening);
        true
    }

    pub(super) fn on_new_view(&mut self, opening: Signed<NewView>) -> Result<(), Invalid> {
        let (NewView { view, changes }, keys) = (&opening.body, &self.replica.keys);
        if (*view, true) > (self.view.number, self.view.is_active()) {
            require(opening.signer == self.replica.config.primary(*view))?;
            require(keys.verify(&opening) && keys.is_quorum(changes))?;
            require(changes.iter().all(|c| c.body.view == *view && c.is_valid(keys)))?;
            self.enter(opening);
        }
        Ok(())
    }

    pub(super) fn enter(&mut self, opening: Signed<NewView>) {
        let view = opening.body.view;
        self.replica.store(&Record::Entered(opening.clone()));
        self.replica.note(Note::EnteredView(view));
        if view != self.view.number {
            self.slots.clear();
        }
        let (primary, is_behind) = (opening.signer, opening.body.committed() > self.committed());
        (self.view.number, self.view.opening) = (view, Some(opening));
        self.view.since = Some(self.replica.now);
        if is_behind {
            self.report(Recipient::Server(primary), true);
        }
    }
}
