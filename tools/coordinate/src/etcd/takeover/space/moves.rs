//! Changes the space within a move, so that the cluster refuses a run that was overtaken (O8, O10).
//!
//! A cluster below level 4 knows no moves, and gets the ordinary requests instead.

use std::collections::BTreeSet;
use std::sync::PoisonError;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use coordination_client::admin::{Import, SpaceLimits, SpaceOptions, Who};
use coordination_client::raw::{
    MOVE_LEVEL, MOVE_NOTES_LEVEL, MoveDirection, MoveInfo, MoveOutcome, MoveStep,
};
use coordination_client::{Revision, Space};
use tokio::time::timeout;

use super::{Destination, is_closed};
use crate::etcd::takeover::record::Rights;

/// How long the cluster may take to say how a move has ended.
const OUTCOME_PATIENCE: Duration = Duration::from_secs(10);
const OVERTAKEN: &str = "another run or one of etcd's machines has undone this move";

fn as_options(rights: Rights) -> SpaceOptions {
    rights.applied_to(SpaceOptions::open_to(Who::NOBODY))
}

impl Destination {
    pub(in crate::etcd::takeover) fn knows_moves(&self) -> Result<bool> {
        self.has_level(MOVE_LEVEL)
    }

    /// Whether undoing a move leaves the rights that somebody has set since it began.
    pub(in crate::etcd::takeover) fn keeps_later_rights(&self) -> Result<bool> {
        self.has_level(MOVE_NOTES_LEVEL)
    }

    fn has_level(&self, least: u32) -> Result<bool> {
        let level = self.runtime.block_on(self.space.coordination().level())?;
        Ok(level.is_some_and(|now| now.level >= least))
    }

    fn move_id(&self) -> Option<u64> {
        *self.move_id.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn set_move_id(&self, id: Option<u64>) {
        *self.move_id.lock().unwrap_or_else(PoisonError::into_inner) = id;
    }

    /// All further changes are ordinary requests.
    pub(in crate::etcd::takeover) fn leave_move(&self) {
        self.set_move_id(None);
    }

    fn ask(&self, id: u64, step: MoveStep) -> Result<Option<MoveInfo>> {
        let answer = async { timeout(OUTCOME_PATIENCE, self.space.move_step(id, step)).await };
        Ok(self.runtime.block_on(answer).ok().context("the cluster does not answer")??)
    }

    /// The cluster must know moves.
    pub(in crate::etcd::takeover) fn latest_move(&self) -> Result<Option<MoveInfo>> {
        self.ask(0, MoveStep::Show)
    }

    /// Undoes the move unless it is decided. Returns its outcome, if it is still the latest.
    pub(in crate::etcd::takeover) fn undo(&self, id: u64) -> Result<Option<MoveOutcome>> {
        Ok(self.ask(id, MoveStep::Undo)?.filter(|it| it.id == id).and_then(|it| it.outcome))
    }

    /// Undoes a move that no record names, such as the rehearsal of a hand-back that was killed.
    ///
    /// At level 4, that gives the space the rights that it had then, which may be months ago. A way
    /// back that has not closed the space has taken no right away, so the present ones are set
    /// again.
    pub(in crate::etcd::takeover) fn undo_left_over(&self, left: &MoveInfo) -> Result<()> {
        let may_revert = left.direction == MoveDirection::Outward && !self.keeps_later_rights()?;
        let before = if may_revert { self.info_if_any()? } else { None };
        self.undo(left.id)?;
        if let Some(before) = before.filter(|info| !is_closed(info)) {
            self.runtime.block_on(self.space.set_options(before.options))?;
        }
        Ok(())
    }

    pub(in crate::etcd::takeover) fn mark_settled(&self, id: u64) -> Result<()> {
        self.ask(id, MoveStep::Settled).map(drop)
    }

    /// Begins the move for all further changes, and returns its id and what `if_undone` has given.
    ///
    /// `members` must fail if this run has lost its machines. A run that takes them afterwards
    /// begins a move of its own before it changes the space, and this one is then refused.
    pub(in crate::etcd::takeover) fn begin(
        &self,
        direction: MoveDirection,
        members: impl FnOnce() -> Result<BTreeSet<u32>>,
        if_undone: impl FnOnce() -> Result<Rights>,
    ) -> Result<(Option<u64>, Rights)> {
        self.leave_move();
        if !self.knows_moves()? {
            return Ok((None, if_undone()?));
        }
        let latest = self.latest_move()?;
        let members = members()?;
        if let Some(undecided) = latest.as_ref().filter(|it| it.outcome.is_none()) {
            self.undo_left_over(undecided)?;
        }
        let rights = if_undone()?;
        let id = getrandom::u64().context("cannot get random numbers")?;
        let (after, if_undone) = (latest.map(|it| it.id), as_options(rights.clone()));
        self.set_move_id(Some(id));
        self.runtime
            .block_on(self.step(id, MoveStep::Begin { after, direction, members, if_undone }))?;
        Ok((Some(id), rights))
    }

    /// Ends the move that [`begin`](Self::begin) has returned, and gives the space those rights.
    pub(in crate::etcd::takeover) fn abandon(
        &self,
        (id, rights): (Option<u64>, Rights),
    ) -> Result<()> {
        match id {
            Some(id) => self.undo(id).and_then(|_| self.mark_settled(id)),
            None => self.admit(rights),
        }
    }

    /// Decides that the data has moved, and gives the space these rights.
    pub(in crate::etcd::takeover) fn commit(&self, id: u64, rights: Rights) -> Result<()> {
        let latest = self.ask(id, MoveStep::Commit(as_options(rights)))?;
        let outcome = latest.filter(|it| it.id == id).and_then(|it| it.outcome);
        ensure!(outcome == Some(MoveOutcome::Committed), OVERTAKEN);
        Ok(())
    }

    /// Fails unless the move is undecided afterwards, and so the step has had effect.
    async fn step(&self, id: u64, step: MoveStep) -> Result<()> {
        let latest = self.space.move_step(id, step).await?;
        ensure!(latest.is_some_and(|it| it.id == id && it.outcome.is_none()), OVERTAKEN);
        Ok(())
    }

    pub(in crate::etcd::takeover) async fn set_options(&self, options: SpaceOptions) -> Result<()> {
        match self.move_id() {
            Some(id) => self.step(id, MoveStep::Change(options)).await,
            None => Ok(self.space.set_options(options).await.map(drop)?),
        }
    }

    pub(in crate::etcd::takeover) async fn set_limits(&self, limits: SpaceLimits) -> Result<()> {
        match self.move_id() {
            Some(id) => self.step(id, MoveStep::Limit(limits)).await,
            None => Ok(self.space.set_limits(limits).await.map(drop)?),
        }
    }

    /// Drops keys, leases, users and an unfinished import, and waits until their room is free.
    pub(in crate::etcd::takeover) fn clear(&self) -> Result<()> {
        self.runtime.block_on(async {
            match self.move_id() {
                Some(id) => self.step(id, MoveStep::Clear).await?,
                None => self.create_again().await?,
            }
            // The service frees a part of a deleted space with each request.
            let mut before = u64::MAX;
            while let Some(now) = self.space.coordination().level().await?
                && now.footprint < before
            {
                before = now.footprint;
            }
            Ok(())
        })
    }

    /// What [`MoveStep::Clear`] does, in several requests.
    async fn create_again(&self) -> Result<()> {
        let (space, service) = (&self.space, self.space.coordination());
        // A new import ends any other. Otherwise the service does so after a minute.
        if let Ok(import) = space.import(0).await {
            import.abort().await;
        }
        let info = space.info().await?;
        let has_users = space.policy().await?.is_some_and(|(policy, _)| !policy.is_empty());
        if info.revision > 1 || has_users || !space.leases().await?.is_empty() {
            let limits = space.limits().await?;
            service.delete_space(space.name()).await?;
            service.create_space(space.name(), info.options).await?;
            space.set_limits(limits.map(|it| it.limits).unwrap_or_default()).await?;
        }
        Ok(())
    }

    /// Begins an import through this handle of the space.
    pub(in crate::etcd::takeover) async fn import(
        &self,
        space: &Space,
        oldest: Revision,
    ) -> Result<Import> {
        Ok(match self.move_id() {
            Some(id) => space.import_in_move(id, oldest).await?,
            None => space.import(oldest).await?,
        })
    }
}
