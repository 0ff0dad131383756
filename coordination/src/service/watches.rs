//! Watches. A watch holds no changes, only places in the history of its space.

use protocol::canary::{Canary, broken};
use serde::{Deserialize, Serialize};

use super::Service;
use super::space::SpaceId;
use super::tickets::{Handle, Pending, State};
use crate::{Answer, Changes, Error, LeaseId, Objection, Position, Range, Revision};

/// The watch includes previous entries. Alone, this bit is stored as a `bool` was.
const OLD: u8 = 1;
/// It was started under a stamp of the space's policy.
const STAMPED: u8 = 2;
/// That policy has been replaced.
const OUTDATED: u8 = 4;
/// Its space has got a new key.
const OLD_KEY: u8 = 8;
/// It had sent all its changes by then, and has yet to tell its client so.
const COMPLETE: u8 = 16;

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Watch {
    pub(super) range: Range,
    flags: u8,
    /// Where the changes begin that a collect has sent and the client has not acknowledged.
    pub(super) unacknowledged: Option<Position>,
    /// Where the changes begin that no collect has sent. An idle watch has no place, so it does
    /// not matter to it how much history is dropped.
    pub(super) unsent: Option<Position>,
}

impl Watch {
    pub(super) fn new(range: Range, old: bool, is_stamped: bool) -> Watch {
        let flags = u8::from(old) * OLD + u8::from(is_stamped) * STAMPED;
        Watch { range, flags, unacknowledged: None, unsent: None }
    }

    pub(super) fn wants_old(&self) -> bool {
        self.flags & OLD != 0
    }

    /// S13: makes it fail. The history under the new key begins at `first`.
    pub(super) fn end_for_new_key(&mut self, first: Position) {
        let is_complete = self.unsent.is_none() || broken(Canary::S13SkipsChanges);
        if is_complete {
            self.flags |= COMPLETE;
            self.unsent = Some(first);
        }
        self.flags |= OLD_KEY;
    }

    /// What it reports in place of changes, if it has ended. A client that has missed nothing first
    /// learns where it can go on under the new key.
    pub(super) fn ending(&self) -> Option<Result<Changes, Objection>> {
        if self.flags & COMPLETE != 0 && self.unacknowledged.is_none() {
            Some(Ok(Changes { events: Vec::new(), next: self.unsent?, more: true }))
        } else if self.flags & OLD_KEY != 0 {
            Some(Err(Objection::NewerKey))
        } else {
            (self.flags & OUTDATED != 0).then_some(Err(Objection::OldPolicy))
        }
    }

    pub(super) fn on_sent(&mut self) {
        self.flags &= !COMPLETE;
    }

    /// Where the client has to read on, if there is anything to read.
    pub(super) fn start(&self) -> Option<Position> {
        self.unacknowledged.or(self.unsent)
    }
}

impl Service {
    pub(super) fn watch(
        &mut self,
        handle: Handle,
        (space, lease): (SpaceId, LeaseId),
        mut watch: Watch,
        after: Option<Revision>,
    ) -> Result<Answer, Error> {
        self.check_ticket(handle, space, lease)?;
        let current = self.spaces.get(space).head.revision;
        let from = Position::after(after.unwrap_or(current));
        self.rights(space, handle.client).to_read()?;
        self.spaces.get(space).check_history(from)?;
        let behind = from.revision <= current;
        watch.unsent = behind.then_some(from);
        self.admit(handle, Pending { space, lease, sent_at: 0, state: State::Watching(watch) })?;
        if behind {
            self.announce(handle);
        }
        Ok(Answer::Pending)
    }

    /// A4: makes the watches fail that were started under the previous policy.
    pub(super) fn outdate_watches(&mut self, id: SpaceId) {
        let now = Position::after(self.spaces.get(id).head.revision);
        for handle in self.spaces.get(id).watches.all() {
            let State::Watching(Watch { flags, .. }) = self.tickets.get(handle).state else {
                continue;
            };
            if flags & (STAMPED | OUTDATED) != STAMPED || broken(Canary::A4WatchGoesOn) {
                continue;
            }
            self.tickets.update(&mut self.store, handle, |pending| {
                if let State::Watching(watch) = &mut pending.state {
                    watch.flags |= OUTDATED;
                }
            });
            self.alert(handle, now);
        }
    }

    /// Notes that the history concerns a watch from `at` on.
    pub(super) fn alert(&mut self, handle: Handle, at: Position) {
        if matches!(self.tickets.get(handle).state, State::Watching(Watch { unsent: None, .. })) {
            self.tickets.update(&mut self.store, handle, |pending| {
                if let State::Watching(watch) = &mut pending.state {
                    watch.unsent = Some(at);
                }
            });
        }
        self.announce(handle);
    }
}
