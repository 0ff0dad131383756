//! Runs the steps of an import in a hidden space, and puts that in the place of the empty one.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::Service;
use super::execution::check_total;
use super::footprint::{ITEM_BYTES, LEASE_CHARGE, options_bytes, put_bytes};
use super::items::Version;
use super::retention::Retention;
use super::space::{Space, SpaceId};
use crate::limits::IMPORT_PAUSE_US;
use crate::{
    Capacity, CopyPage, Error, ImportStep, ImportedChange, KeyId, LeaseId, Mistake, Revision, Taken,
};

/// What the hidden space of a running import has in addition.
#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Import {
    /// The space whose place it is to take.
    target: SpaceId,
    client: u32,
    run: u64,
    next_index: u64,
    /// See [`ImportStep::Begin`].
    oldest: Revision,
    /// It ends when the lease clock reaches this.
    ends_us: u64,
}

impl Space {
    pub(super) fn import(&self) -> Option<Import> {
        self.retention.as_ref()?.import
    }

    pub(super) fn is_import_into(&self, target: SpaceId) -> bool {
        self.import().is_some_and(|import| import.target == target)
    }

    fn set_import(&mut self, import: Option<Import>) {
        self.retention.iter_mut().for_each(|retention| retention.import = import);
    }

    pub(super) fn has_stalled_import(&self, now_us: u64) -> bool {
        self.import().is_some_and(|import| import.ends_us <= now_us)
    }
}

impl Service {
    pub(super) fn import_step(
        &mut self,
        client: u32,
        (target, name): (SpaceId, &str),
        (run, index): (u64, u64),
        step: ImportStep,
    ) -> Result<Option<CopyPage>, Error> {
        self.rights(target, client).to_administer()?;
        let of_target = |space: &Space| Some((space.head.id, space.import()?));
        let running = self.spaces.all().filter_map(of_target).find(|(_, it)| it.target == target);
        let ends_us = self.head.clock_us.saturating_add(IMPORT_PAUSE_US);
        let key = self.spaces.get(target).protected.map(|it| it.key);
        let beginning = match step {
            ImportStep::Begin { oldest } => {
                step.validate().and_then(|()| self.check_empty(target, name))?;
                Some((oldest, key))
            }
            ImportStep::BeginConversion(new) if Some(new) == key => Err(Mistake::Encoding)?,
            ImportStep::BeginConversion(new) => Some((0, Some(new))),
            _ => None,
        };
        if let Some((oldest, key)) = beginning {
            let import = Import { target, client, run, next_index: 1, oldest, ends_us };
            self.begin_import(import, name, key)?;
            running.inspect(|&(hidden, _)| self.abandon(hidden));
            return Ok(None);
        }
        let gone = Error::Expired(run as LeaseId);
        let own = running.filter(|(_, import)| (import.client, import.run) == (client, run));
        let (hidden, import) = own.ok_or(gone.clone())?;
        let next = Import { next_index: import.next_index + 1, ends_us, ..import };
        self.spaces.get_mut(hidden).set_import(Some(next));
        let converts = self.converts(hidden, target);
        let is_empty = if converts { Ok(()) } else { self.check_empty(target, name) };
        let checked = step.validate().and(is_empty);
        let done = match step {
            ImportStep::Abort => {
                self.abandon(hidden);
                return Ok(None);
            }
            _ if index != import.next_index => Err(gone),
            ImportStep::Policy(policy) => {
                checked.and_then(|()| self.store_policy(hidden, client, &policy))
            }
            ImportStep::Entries { written, deleted } if converts => checked
                .and_then(|()| self.convert_entries((hidden, target), client, written, deleted)),
            ImportStep::FinishConversion(revision) if converts => {
                self.check_copy((hidden, target), client, revision)?;
                self.finish_conversion((hidden, target), name);
                Ok(())
            }
            ImportStep::Copy(step) if converts => {
                let copy = |()| self.copy_step((hidden, target), name, client, &step);
                return checked.and_then(copy).map(Some).inspect_err(|_| self.abandon(hidden));
            }
            ImportStep::Changes(changes) if !converts => {
                checked.and_then(|()| self.import_changes(hidden, import, changes))
            }
            ImportStep::Leases(leases) if !converts => {
                checked.and_then(|()| self.import_leases(hidden, import, &leases))
            }
            ImportStep::Finish { revision, leases } if !converts => {
                checked.and_then(|()| self.finish_import((hidden, name), import, revision, &leases))
            }
            _ => Err(Mistake::Encoding.into()),
        };
        done.map(|()| None).inspect_err(|_| self.abandon(hidden))
    }

    fn check_empty(&self, target: SpaceId, name: &str) -> Result<(), Error> {
        match self.spaces.get(target).entries.used(None) {
            0 => Ok(()),
            _ => Err(Error::Exists(Taken::Space(name.to_owned()))),
        }
    }

    fn begin_import(
        &mut self,
        import: Import,
        name: &str,
        key: Option<KeyId>,
    ) -> Result<(), Error> {
        let target = self.spaces.get(import.target);
        let (limits, shown_id) = (target.limits(), Some(target.shown_id()));
        let retention =
            Retention { limits, import: Some(import), shown_id, ..Retention::default() };
        let id = self.add_space(name, target.options.clone(), Some(retention))?;
        let head = &mut self.spaces.get_mut(id).head;
        (head.revision, head.oldest) = (1, 0);
        key.inspect(|&key| self.protect(id, key, &[]));
        if self.converts(id, import.target) {
            self.spaces.get_mut(id).begin_without_history(1);
        }
        self.spaces.note_upkeep(id);
        Ok(())
    }

    /// Ends an import without effect. Its space is freed in steps.
    pub(super) fn abandon(&mut self, hidden: SpaceId) {
        if let Some(import) = self.spaces.get(hidden).import() {
            self.end_hold(import.target);
        }
        self.spaces.get_mut(hidden).set_import(None);
        self.leases.remove_all(&mut self.store, hidden);
        self.retire(hidden);
    }

    fn import_changes(
        &mut self,
        hidden: SpaceId,
        Import { target, client, oldest, .. }: Import,
        changes: Vec<ImportedChange>,
    ) -> Result<(), Error> {
        check_total(&self.store, self.rules)?;
        let value = |it: &ImportedChange| it.new.as_ref().map_or(0, |new| new.value.len());
        self.make_room_for(changes.iter().map(|it| put_bytes(&it.key, value(it))).sum());
        let limit = self.entry_limit(target);
        let count = changes.len();
        let space = self.spaces.get_mut(hidden);
        for ImportedChange { key, revision, new } in changes {
            limit.check(&key, new.as_ref().map_or(0, |new| new.value.len()))?;
            if revision < space.head.revision {
                return Err(Error::TooOld { oldest: space.head.revision });
            }
            // A space writes into its next revision.
            space.head.revision = revision - 1;
            if let Some(new) = &new {
                let version = Version {
                    key: key.as_bytes(),
                    value: &new.value,
                    created: new.created,
                    changed: revision,
                    version: new.version,
                    owner: client,
                    readers: None,
                    lease: new.lease,
                    secret: false,
                };
                space.write(&mut self.store, &key, version);
            } else if space.entries.get(&key).is_some() {
                space.delete(&mut self.store, key);
            }
            space.head.revision = revision;
        }
        space.compact(oldest);
        self.retain_history(hidden, count);
        self.admit_bytes(0)?;
        self.check_room(hidden, target)
    }

    fn check_room(&self, hidden: SpaceId, target: SpaceId) -> Result<(), Error> {
        let used = self.spaces.get(hidden).entries.used(None);
        let options = &self.spaces.get(target).options;
        let quotas = [(Capacity::Space, options.bytes), (Capacity::Share, options.share())];
        let exceeded = quotas.into_iter().find(|&(_, most)| used > most);
        exceeded.map_or(Ok(()), |(what, most)| Err(Error::Full(what, most)))
    }

    fn check_new_leases(
        &self,
        (hidden, target): (SpaceId, SpaceId),
        client: u32,
        leases: &[(LeaseId, u64)],
    ) -> Result<(), Error> {
        let mut numbers = BTreeSet::new();
        for &(number, _) in leases {
            if !numbers.insert(number) || self.leases.get(hidden, number).is_ok() {
                return Err(Error::Exists(Taken::Lease(number)));
            }
        }
        self.check_lease_limit(target, client, leases.len(), self.leases.count_of(target, client))
    }

    fn import_leases(
        &mut self,
        hidden: SpaceId,
        Import { target, client, .. }: Import,
        leases: &[(LeaseId, u64)],
    ) -> Result<(), Error> {
        check_total(&self.store, self.rules)?;
        self.check_new_leases((hidden, target), client, leases)?;
        self.admit_bytes(leases.len() as u64 * (LEASE_CHARGE + ITEM_BYTES))?;
        for &(number, ttl_ms) in leases {
            self.hold_lease(hidden, client, number, ttl_ms);
        }
        Ok(())
    }

    fn finish_import(
        &mut self,
        (hidden, name): (SpaceId, &str),
        Import { target, client, oldest, .. }: Import,
        revision: Revision,
        leases: &[(LeaseId, u64)],
    ) -> Result<(), Error> {
        self.check_room(hidden, target)?;
        self.check_new_leases((hidden, target), client, leases)?;
        let (filled, options) = (self.spaces.get(hidden), &self.spaces.get(target).options);
        let [old, new] =
            [&filled.options, options].map(|it| options_bytes(it, filled.entries.len()));
        let for_leases = leases.len() as u64 * (LEASE_CHARGE + ITEM_BYTES);
        self.admit_bytes(new.saturating_sub(old) + for_leases)?;

        if self.policy(hidden).is_empty() && !self.policy(target).is_empty() {
            // The items change places, so the state does not grow.
            let (key, policy) = (self.spaces.get(target).protected, self.policy(target).to_vec());
            let key = key.expect("only an encrypted space has a policy").key;
            self.protect(target, key, &[]);
            self.protect(hidden, key, &policy);
        }
        let before = self.spaces.get(target).head;
        let last = self.spaces.get(hidden).head.revision.max(revision);
        // Clients may know revisions of the empty space. A watch from one of those would miss
        // entries, so it must find its history gone. No client uses a space that a move has just
        // cleared, so there only the revisions of its predecessors count (U25).
        let is_continued =
            self.is_cleared_by_move((target, name)) && self.continues_floor((target, name), last);
        let floor = if before.revision > 1 && !is_continued { before.revision + 2 } else { 0 };
        let space = self.spaces.get_mut(hidden);
        space.head.revision = last.max(floor);
        space.compact(oldest.max(floor));
        self.take_place((hidden, target), name);
        self.start_held_leases(hidden);
        for &(number, ttl_ms) in leases {
            self.start_lease(hidden, client, number, ttl_ms);
        }
        Ok(())
    }

    /// Deletes the target, and gives its name and its settings to the hidden space.
    pub(super) fn take_place(&mut self, (hidden, target): (SpaceId, SpaceId), name: &str) {
        let old = self.spaces.get(target);
        let (before, options, limits) = (old.head, old.options.clone(), old.limits());
        let has_default_rights = old.origin.has_default_rights;
        self.delete_space(target, name);
        let space = self.spaces.get_mut(hidden);
        space.origin.has_default_rights = has_default_rights;
        space.set_import(None);
        space.retention.iter_mut().for_each(|retention| retention.limits = limits);
        space.head.last_number = before.last_number;
        self.spaces.reveal(name, hidden);
        self.replace_options((hidden, name), options);
    }
}
