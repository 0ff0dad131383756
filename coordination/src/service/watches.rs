//! Watches. A watch holds no changes, only places in the history of its space.

use serde::{Deserialize, Serialize};

use super::Service;
use super::space::SpaceId;
use super::tickets::{Handle, Pending, State};
use crate::{Answer, Error, LeaseId, Position, Range, Revision};

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Watch {
    pub(super) range: Range,
    pub(super) old: bool,
    /// Where the changes begin that a collect has sent and the client has not acknowledged.
    pub(super) unacknowledged: Option<Position>,
    /// Where the changes begin that no collect has sent. An idle watch has no place, so it does
    /// not matter to it how much history is dropped.
    pub(super) unsent: Option<Position>,
}

impl Watch {
    pub(super) fn new(range: Range, old: bool) -> Watch {
        Watch { range, old, unacknowledged: None, unsent: None }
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
