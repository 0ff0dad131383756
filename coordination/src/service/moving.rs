//! Runs the steps of a move, and keeps the latest move of each space (O8).

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::Service;
use super::canary::{ServiceCanary, is_broken};
use super::items::Item;
use super::protection::Caller;
use super::retention::Retention;
use super::rights::require;
use super::space::SpaceId;
use super::store::ItemId;
use crate::limits::{MAX_LISTED_CLIENTS, MAX_SPACES, REPORTED_SPACES};
use crate::usage::{Dissent, Unfinished};
use crate::validation::{self, at_most};
use crate::{
    Action, Capacity, Error, ImportStep, Measure, MoveInfo, MoveOutcome, MoveStep, Request,
    SpaceOptions, SpaceRequest, Who,
};

/// The latest move of a space. It belongs to the name, because a move replaces the space.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Move {
    info: MoveInfo,
    if_undone: SpaceOptions,
    /// The shown id of its space. One that was made anew under that name is not the move's.
    space: SpaceId,
    /// Whether all that the space holds is from this move.
    has_cleared: bool,
    /// They are stored beside the move, so that its item keeps the bytes of level 4.
    #[serde(skip)]
    notes: Notes,
}

/// What a move keeps from level 5 on.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Notes {
    /// The options as the move has found them, or has left them last. A right that differs from
    /// these was set by somebody else. `None` in a move that began below level 5.
    known: Option<SpaceOptions>,
    /// The members that serve the side that the outcome has not chosen.
    dissenters: BTreeSet<u32>,
}

impl Move {
    pub(super) fn with(self, notes: Notes) -> Move {
        Move { notes, ..self }
    }

    /// O8: makes each right that somebody else has set the one that an undoing leaves.
    fn adopt_others_rights(&mut self, now: &SpaceOptions) {
        let Some(known) = &self.notes.known else {
            // What such a move has changed is not on record. It has taken rights away only if the
            // space is closed, so an open space keeps all that it has.
            if now.take != Who::NOBODY {
                self.if_undone = now.clone();
            }
            return;
        };
        let rights = [
            (&mut self.if_undone.read, &known.read, &now.read),
            (&mut self.if_undone.add, &known.add, &now.add),
            (&mut self.if_undone.take, &known.take, &now.take),
            (&mut self.if_undone.administer, &known.administer, &now.administer),
        ];
        for (if_undone, known, now) in rights {
            if now != known {
                *if_undone = now.clone();
            }
        }
    }
}

/// At most [`MAX_SPACES`], each with its item.
pub(super) type Moves = BTreeMap<String, (ItemId, Move)>;

impl Service {
    /// Returns the latest move afterwards, from which the sender sees whether the step had effect.
    pub(super) fn move_step(
        &mut self,
        caller: Caller<'_>,
        (name, id): (&str, u64),
        step: MoveStep,
    ) -> Result<Option<MoveInfo>, Error> {
        validation::name(name)?;
        let client = caller.client;
        let latest = self.moves.get(name).map(|(_, it)| it.clone());
        let is_member = latest.as_ref().is_some_and(|it| it.info.members.contains(&client));
        let is_for_members =
            matches!(step, MoveStep::Show | MoveStep::Undo | MoveStep::Settled | MoveStep::Dissent);
        require(client, client == 0 || (is_member && is_for_members), Action::Administer)?;
        match (step, latest) {
            (MoveStep::Show, _) => {}
            (MoveStep::Begin { after, direction, members, if_undone }, latest) => {
                let is_next = latest.as_ref().map(|it| it.info.id) == after
                    && latest.is_none_or(|it| it.info.outcome.is_some());
                if is_next {
                    let unsettled = members.clone();
                    let info = MoveInfo { id, direction, outcome: None, members, unsettled };
                    let space = self.spaces.get(self.visible_space(0, name)?);
                    let known = self.rules.keeps_move_notes.then(|| space.options.clone());
                    let notes = Notes { known, ..Notes::default() };
                    let space = space.shown_id();
                    let new = Move { info, if_undone, space, has_cleared: false, notes };
                    self.begin_move(name, new)?;
                }
            }
            (step, Some(mut own)) if own.info.id == id => {
                self.continue_move(caller, name, &mut own, step)?;
                self.keep_move(name, own);
            }
            _ => {}
        }
        Ok(self.moves.get(name).map(|(_, it)| it.info.clone()))
    }

    /// It needs no room, because the data must be able to leave a service that is full.
    fn begin_move(&mut self, name: &str, new: Move) -> Result<(), Error> {
        at_most(new.info.members.len() as u64, MAX_LISTED_CLIENTS as u64, Measure::Clients)?;
        self.validate_options(name, &new.if_undone)?;
        if self.moves.len() >= MAX_SPACES && !self.moves.contains_key(name) {
            return Err(Error::Full(Capacity::Spaces, MAX_SPACES as u64));
        }
        self.keep_move(name, new);
        Ok(())
    }

    fn continue_move(
        &mut self,
        caller: Caller<'_>,
        name: &str,
        own: &mut Move,
        step: MoveStep,
    ) -> Result<(), Error> {
        let space =
            self.spaces.find(name).filter(|id| self.spaces.get(*id).shown_id() == own.space);
        let space = space.ok_or_else(|| Error::NoSpace(name.to_owned()));
        let is_decided = own.info.outcome.is_some();
        match step {
            MoveStep::Settled if is_decided => {
                let is_left = |other: &u32| caller.client != 0 && *other != caller.client;
                own.info.unsettled.retain(is_left);
                own.notes.dissenters.retain(is_left);
            }
            // After a run has settled the move for everybody, a report that comes late is outdated.
            MoveStep::Dissent if is_decided && own.info.unsettled.contains(&caller.client) => {
                if is_broken(ServiceCanary::DissentSettles) {
                    own.info.unsettled.remove(&caller.client);
                } else if caller.client != 0 {
                    own.notes.dissenters.insert(caller.client);
                }
            }
            _ if is_decided => {}
            MoveStep::Change(options) => {
                self.validate_options(name, &options)?;
                let id = space?;
                if self.rules.keeps_move_notes {
                    if !is_broken(ServiceCanary::ForgetsOthersRights) {
                        own.adopt_others_rights(&self.spaces.get(id).options);
                    }
                    own.notes.known = Some(options.clone());
                }
                self.apply_options((id, name), options);
            }
            MoveStep::ChangeFields(change) => {
                let id = space?;
                let options = change.applied_to(&self.spaces.get(id).options)?;
                let limits = change.applied_to_limits(self.spaces.get(id).limits());
                // The limits are checked first, so that either all fields change, or none does.
                self.check_limits(0, id, limits)?;
                self.continue_move(caller, name, own, MoveStep::Change(options))?;
                if change.names_limits() {
                    self.change_limits(0, id, limits)?;
                }
            }
            MoveStep::Limit(limits) => self.change_limits(0, space?, limits)?,
            MoveStep::Clear => {
                let empty = self.clear_space((space?, name))?;
                own.space = self.spaces.get(empty).shown_id();
                own.has_cleared = true;
            }
            MoveStep::Import { run, oldest } => {
                let id = space?;
                self.check_envelope(id, caller)?;
                self.import_step(0, (id, name), (run, 0), ImportStep::Begin { oldest })?;
            }
            MoveStep::Commit(rights) => {
                self.validate_options(name, &rights)?;
                self.give_rights((space?, name), rights);
                own.info.outcome = Some(MoveOutcome::Committed);
                own.info.unsettled.insert(0);
            }
            MoveStep::Undo => {
                space.into_iter().for_each(|id| self.undo_move((id, name), own));
                own.info.outcome = Some(MoveOutcome::Undone);
            }
            MoveStep::Show | MoveStep::Begin { .. } | MoveStep::Settled | MoveStep::Dissent => {}
        }
        Ok(())
    }

    /// Nobody may use an outdated copy, so a space that cannot be cleared stays closed. One that
    /// somebody has opened by hand is no copy any more, and stays as it is.
    fn undo_move(&mut self, (mut id, name): (SpaceId, &str), own: &mut Move) {
        if self.rules.keeps_move_notes && !is_broken(ServiceCanary::RevertsOthersRights) {
            own.adopt_others_rights(&self.spaces.get(id).options);
        }
        if own.has_cleared {
            let is_closed = self.spaces.get(id).options.take == Who::NOBODY;
            let Some(Ok(empty)) = is_closed.then(|| self.clear_space((id, name))) else { return };
            id = empty;
        }
        self.give_rights((id, name), own.if_undone.clone());
    }

    fn give_rights(&mut self, (id, name): (SpaceId, &str), rights: SpaceOptions) {
        let SpaceOptions { read, add, take, administer, .. } = rights;
        let old = self.spaces.get(id).options.clone();
        self.apply_options((id, name), SpaceOptions { read, add, take, administer, ..old });
    }

    /// Only a new space takes the revisions of an import as they are, so a used one is replaced.
    fn clear_space(&mut self, (id, name): (SpaceId, &str)) -> Result<SpaceId, Error> {
        let import = self.spaces.all().find(|space| space.is_import_into(id));
        if let Some(hidden) = import.map(|space| space.head.id) {
            self.abandon(hidden);
        }
        let old = self.spaces.get(id);
        let has_leases = self.leases.of_space(id, None).next().is_some();
        if old.head.revision == 1 && !has_leases && self.policy(id).is_empty() {
            return Ok(id);
        }
        let (options, key) = (old.options.clone(), old.protected.map(|it| it.key));
        let retention = Retention { limits: old.limits(), ..Retention::default() };
        let origin = old.origin;
        let new = self.add_space(name, options, Some(retention))?;
        key.inspect(|&key| self.protect(new, key, &[]));
        self.delete_for_good(id, name);
        self.spaces.reveal(name, new);
        self.spaces.get_mut(new).origin = origin;
        self.begin_above_floor((new, name));
        Ok(new)
    }

    /// Whether an undecided move has cleared this space.
    pub(super) fn is_cleared_by_move(&self, (id, name): (SpaceId, &str)) -> bool {
        self.moves.get(name).is_some_and(|(_, latest)| {
            let is_its_space = latest.space == self.spaces.get(id).shown_id();
            is_its_space && latest.has_cleared && latest.info.outcome.is_none()
        })
    }

    pub(super) fn validate_options(&self, name: &str, options: &SpaceOptions) -> Result<(), Error> {
        self.validate(&Request::Space(name.to_owned(), SpaceRequest::Change(options.clone())))
    }

    fn keep_move(&mut self, name: &str, new: Move) {
        let item = if self.rules.keeps_move_notes {
            Item::NotedMove(name, Cow::Borrowed(&new), Cow::Borrowed(&new.notes))
        } else {
            Item::Move(name, Cow::Borrowed(&new))
        };
        let item = self.store.insert(&item);
        if let Some((old, _)) = self.moves.insert(name.to_owned(), (item, new)) {
            self.store.remove(old);
        }
    }

    /// Takes a move from a snapshot. Returns `None` if the snapshot has two for one space.
    pub(super) fn index_move(&mut self, name: &str, item: ItemId, latest: Move) -> Option<()> {
        self.moves.insert(name.to_owned(), (item, latest)).is_none().then_some(())
    }

    /// A backup does not know how its moves have ended.
    pub(super) fn forget_moves(&mut self) {
        for (item, _) in std::mem::take(&mut self.moves).into_values() {
            self.store.remove(item);
        }
    }

    pub(super) fn move_gauges(&self) -> impl Iterator<Item = (String, u64)> {
        let unfinished = self.moves.iter().filter_map(|(name, (_, it))| {
            Unfinished::of(&it.info).map(|state| state.to_gauge(name))
        });
        let dissents = self.moves.iter().filter_map(|(name, (_, it))| {
            Dissent::of(&it.info, &it.notes.dissenters).map(|dissent| dissent.to_gauge(name))
        });
        unfinished.take(REPORTED_SPACES).chain(dissents.take(REPORTED_SPACES))
    }
}
