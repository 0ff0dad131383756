//! Changes the space within a move, so that the cluster refuses a run that was overtaken (O8, O10).

use std::collections::BTreeSet;
use std::sync::PoisonError;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use coordination_client::admin::{Import, SAFE_DEFAULTS_LEVEL, SpaceChange, SpaceOptions, Who};
use coordination_client::raw::{MoveDirection, MoveInfo, MoveOutcome, MoveStep};
use coordination_client::{Revision, Space};
use tokio::time::timeout;

use super::Destination;
use crate::etcd::takeover::record::Rights;

/// How long the cluster may take to say how a move has ended.
const OUTCOME_PATIENCE: Duration = Duration::from_secs(10);
const OVERTAKEN: &str = "another run or one of etcd's machines has undone this move";

fn as_options(rights: Rights) -> SpaceOptions {
    rights.applied_to(SpaceOptions::open_to(Who::NOBODY))
}

impl Destination {
    fn move_id(&self) -> Result<u64> {
        self.move_id.lock().unwrap_or_else(PoisonError::into_inner).context("no move has begun")
    }

    fn ask(&self, id: u64, step: MoveStep) -> Result<Option<MoveInfo>> {
        let answer = async { timeout(OUTCOME_PATIENCE, self.space.move_step(id, step)).await };
        Ok(self.runtime.block_on(answer).ok().context("the cluster does not answer")??)
    }

    pub(in crate::etcd::takeover) fn latest_move(&self) -> Result<Option<MoveInfo>> {
        self.ask(0, MoveStep::Show)
    }

    /// Undoes the move unless it is decided. Returns its outcome, if it is still the latest.
    pub(in crate::etcd::takeover) fn undo(&self, id: u64) -> Result<Option<MoveOutcome>> {
        Ok(self.ask(id, MoveStep::Undo)?.filter(|it| it.id == id).and_then(|it| it.outcome))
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
    ) -> Result<(u64, Rights)> {
        let latest = self.latest_move()?;
        let members = members()?;
        if let Some(undecided) = latest.as_ref().filter(|it| it.outcome.is_none()) {
            self.undo(undecided.id)?;
        }
        let rights = if_undone()?;
        let id = getrandom::u64().context("cannot get random numbers")?;
        let (after, if_undone) = (latest.map(|it| it.id), as_options(rights.clone()));
        *self.move_id.lock().unwrap_or_else(PoisonError::into_inner) = Some(id);
        self.runtime
            .block_on(self.step(id, MoveStep::Begin { after, direction, members, if_undone }))?;
        Ok((id, rights))
    }

    /// Ends a move that [`begin`](Self::begin) has returned. The space gets the rights of
    /// `if_undone`.
    pub(in crate::etcd::takeover) fn abandon(&self, id: u64) -> Result<()> {
        self.undo(id)?;
        self.mark_settled(id)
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

    /// Sets only the named fields, so that a right which somebody withdraws meanwhile stays
    /// withdrawn. Level 5 has only the steps that replace all fields.
    pub(in crate::etcd::takeover) async fn change(&self, change: SpaceChange) -> Result<()> {
        let id = self.move_id()?;
        if self.space.coordination().capacity().await?.level >= SAFE_DEFAULTS_LEVEL {
            return self.step(id, MoveStep::ChangeFields(Box::new(change))).await;
        }
        let options = change.applied_to(&self.space.info().await?.options)?;
        self.step(id, MoveStep::Change(options)).await?;
        if change.names_limits() {
            let limits = change.applied_to_limits(self.space.limits().await?.limits);
            self.step(id, MoveStep::Limit(limits)).await?;
        }
        Ok(())
    }

    /// Drops keys, leases, users and an unfinished import, and waits until their room is free.
    pub(in crate::etcd::takeover) fn clear(&self) -> Result<()> {
        self.runtime.block_on(async {
            self.step(self.move_id()?, MoveStep::Clear).await?;
            // The service frees a part of a deleted space with each request.
            let mut before = u64::MAX;
            loop {
                let footprint = self.space.coordination().capacity().await?.footprint;
                if footprint >= before {
                    return Ok(());
                }
                before = footprint;
            }
        })
    }

    /// Begins an import through this handle of the space.
    pub(in crate::etcd::takeover) async fn import(
        &self,
        space: &Space,
        oldest: Revision,
    ) -> Result<Import> {
        Ok(space.import_in_move(self.move_id()?, oldest).await?)
    }
}
