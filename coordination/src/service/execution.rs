//! Runs the operations of a batch. Either all their changes become one revision, or none does.

use super::Service;
use super::budget::Budget;
use super::canary::{ServiceCanary, is_broken};
use super::capacity::Allowance;
use super::entries::HELD_CHARGE;
use super::footprint::ITEM_BYTES;
use super::items::{Doomed, Item, Version};
use super::large::Room;
use super::leases::Leases;
use super::reading::View;
use super::rights::Rights;
use super::space::{Space, SpaceId};
use super::store::{ItemId, Store};
use super::tickets::Handle;
use crate::limits::{
    BYTES_PER_EXAMINED, EXAMINED_PER_LATE_OPERATION, EXAMINED_PER_REQUEST, LARGE_ENTRY_BYTES,
    MAX_STEPS, SMALLEST_MASS_PART,
};
use crate::rules::Rules;
use crate::{
    Batch, BatchOutcome, Capacity, Content, Delete, Error, Key, LeaseChange, Measure, Mistake,
    Operation, Outcome, Put, Range, codec,
};

/// Who runs a batch, and within which bounds.
pub(super) struct Run {
    pub(super) space: SpaceId,
    pub(super) client: u32,
    /// The waiting batch that is being served. What it deletes is held for it.
    pub(super) grant: Option<Handle>,
    /// The data that its wait had. So much may be added even to a full service.
    pub(super) credit: u64,
    pub(super) work: Budget,
    pub(super) reply: Budget,
    room: Room,
    /// The batch is a request of its own, and not part of a wait.
    is_ordered_batch: bool,
}

impl Run {
    pub(super) fn new(space: SpaceId, client: u32, room: Room) -> Run {
        let work = Budget::of(Measure::Examined, EXAMINED_PER_REQUEST);
        let reply = Budget::of(Measure::Reply, room.reply_bytes);
        Run { space, client, grant: None, credit: 0, work, reply, room, is_ordered_batch: false }
    }
}

impl Service {
    pub(super) fn run_batch(&mut self, mut run: Run, batch: &Batch) -> Result<BatchOutcome, Error> {
        run.is_ordered_batch = true;
        let passed = self.view_for_tests(&mut run).passes(&batch.tests)?;
        let outcomes = self.run_branch(run, if passed { &batch.then } else { &batch.otherwise })?;
        Ok(BatchOutcome { passed, outcomes })
    }

    /// U22: the batch of a wait may run within another client's request, so its tests stay short.
    /// They also do if it runs at once, or its result would depend on whether it had to wait.
    fn view_for_tests<'a>(&'a self, run: &'a mut Run) -> View<'a> {
        let mut view = self.view(run.space, run.client, &mut run.work);
        if run.is_ordered_batch || is_broken(ServiceCanary::LongTestsInWaits) {
            view.examined_per_test = self.rules.examined_per_test();
        }
        view
    }

    pub(super) fn run_branch(
        &mut self,
        mut run: Run,
        branch: &[Operation],
    ) -> Result<Vec<Outcome>, Error> {
        let id = run.space;
        let grant = run.grant;
        let mut verdicts = Vec::new();
        self.view_for_tests(&mut run).decide(branch, &mut verdicts)?;
        if let [Operation::Get(_)] = branch {
            run.room = run.room.for_lone_read();
        }
        let allowance = self.allow(&run, branch);
        let entry_limit = self.entry_limit(id);
        // What a grant deletes is held for it, entry by entry.
        let mass_deletion_keys = self.mass_deletion_keys(id).filter(|_| grant.is_none());
        let space = self.spaces.get_mut(id);
        let head = space.head;
        let one_pass = space.entries.len() + space.entries.used(None) as usize / BYTES_PER_EXAMINED;
        self.returned_items.clear();
        let mut execution = Execution {
            returned_items: &mut self.returned_items,
            rules: self.rules,
            rights: Rights::of(run.client, &space.options),
            deleting: Budget::of(Measure::Examined, EXAMINED_PER_REQUEST + one_pass),
            entry_limit,
            allowance,
            mass_deletion_keys,
            first_item: self.store.next_id(),
            verdicts: verdicts.into_iter(),
            operations: 0,
            mass_deletions: 0,
            to_hold: Vec::new(),
            to_release: Vec::new(),
            store: &mut self.store,
            leases: &self.leases,
            space,
            run,
        };
        let outcomes = execution.run(branch);
        if outcomes.is_err() {
            space.undo(&mut self.store);
            space.head = head;
        } else if grant.is_some() {
            self.commit(id);
        } else {
            self.commit_if_changed(id);
        }
        outcomes
    }
}

/// The most bytes of a value with its key. What encryption adds does not count.
#[derive(Clone, Copy)]
pub(super) struct EntryLimit {
    pub(super) most: u64,
    pub(super) overhead: usize,
}

impl EntryLimit {
    /// For entries that are stored already. The space's limit may have been lowered since.
    pub(super) fn of_stored(space: &Space) -> EntryLimit {
        EntryLimit { most: LARGE_ENTRY_BYTES, overhead: space.overhead() }
    }

    pub(super) fn check(self, key: &Key, value_bytes: usize) -> Result<(), Error> {
        let for_key = (self.most as usize).checked_sub(value_bytes.saturating_sub(self.overhead));
        let fits = for_key.is_some_and(|for_key| key.fits(for_key));
        if fits { Ok(()) } else { Err(Error::TooLarge(Measure::Entry, self.most)) }
    }

    pub(super) fn check_put(self, put: &Put) -> Result<(), Error> {
        let value = put.content.as_ref().map_or(self.overhead, |content| content.value.len());
        self.check(&put.key, value + if put.numbered { size_of::<i64>() } else { 0 })
    }
}

pub(super) fn check_total(store: &Store, rules: &Rules) -> Result<(), Error> {
    let has_room = store.counted_bytes(rules) < rules.total_bytes;
    if has_room { Ok(()) } else { Err(Error::Full(Capacity::Service, rules.total_bytes)) }
}

struct Execution<'a> {
    rules: &'static Rules,
    store: &'a mut Store,
    space: &'a mut Space,
    leases: &'a Leases,
    run: Run,
    rights: Rights,
    /// The work of deletes. It allows one pass over the space, however large that is.
    deleting: Budget,
    entry_limit: EntryLimit,
    /// From level 1 on.
    allowance: Option<Allowance>,
    mass_deletion_keys: Option<usize>,
    /// The results of the nested batches' tests.
    verdicts: std::vec::IntoIter<bool>,
    /// This batch has written the items from here on.
    first_item: ItemId,
    /// How many operations have begun, and how many of them were mass deletions.
    operations: usize,
    mass_deletions: usize,
    to_hold: Vec<(Key, ItemId)>,
    /// The held entries whose keys this batch has written. The commit discards them.
    to_release: Vec<ItemId>,
    /// The items of the entries in the outcomes, in their order.
    returned_items: &'a mut Vec<ItemId>,
}

impl Execution<'_> {
    fn run(&mut self, branch: &[Operation]) -> Result<Vec<Outcome>, Error> {
        let (options, entries) = (&self.space.options, &self.space.entries);
        let quotas = [
            (Some(self.run.client), options.share(), Capacity::Share),
            (None, options.bytes, Capacity::Space),
        ]
        .map(|quota| (quota, entries.used(quota.0)));
        let outcomes = self.branch(branch)?;
        for ((owner, most, what), before) in quotas {
            self.make_room(owner, most, before).ok_or(Error::Full(what, most))?;
        }
        if let Some(allowance) = &self.allowance {
            allowance.check_data(self.store, self.space)?;
            let copy = |(key, id): &(Key, ItemId)| {
                (key.as_bytes().len() + self.store.get(*id).len()) as u64 + ITEM_BYTES + HELD_CHARGE
            };
            allowance.check_held(self.store, self.space, self.to_hold.iter().map(copy).sum())?;
        }
        if let Some(grant) = self.run.grant {
            for (key, id) in self.to_hold.drain(..) {
                let entry = Version::load(self.store, id).into_entry(&key);
                let id = self.store.insert(&Item::Held(self.run.space, grant, Version::of(&entry)));
                self.space.entries.hold(self.store, key, grant, id);
            }
        }
        Ok(outcomes)
    }

    /// Brings the entries of one owner, or of all, down to `most` bytes. A batch that adds nothing
    /// always passes, so that a space stays usable after its limits were lowered.
    fn make_room(&mut self, owner: Option<u32>, most: u64, before: u64) -> Option<()> {
        let cost = |id: &ItemId| {
            let entry = Version::load(self.store, *id);
            if owner.is_none_or(|owner| owner == entry.owner) { entry.cost() } else { 0 }
        };
        let held: u64 = self.to_hold.iter().map(|(_, id)| cost(id)).sum();
        let freed: u64 = self.to_release.iter().map(cost).sum();
        if self.space.entries.used(owner) + held - freed <= before {
            return Some(());
        }
        while self.space.entries.used(owner) + held - freed > most {
            let oldest = self.space.entries.oldest(owner, self.first_item)?;
            self.space.delete(self.store, oldest);
        }
        Some(())
    }

    fn branch(&mut self, branch: &[Operation]) -> Result<Vec<Outcome>, Error> {
        let mut outcomes = Vec::with_capacity(branch.len());
        for operation in branch {
            outcomes.push(self.operation(operation)?);
        }
        Ok(outcomes)
    }

    /// U22: the operations that only a long batch can have are paid from the request's work, so
    /// that such a batch takes no longer than the slowest short one. A put looks its key up in
    /// each mass deletion of the batch.
    fn pay_for_operation(&mut self) -> Result<(), Error> {
        self.operations += 1;
        if self.operations <= MAX_STEPS || is_broken(ServiceCanary::FreeLateOperations) {
            return Ok(());
        }
        self.run.work.spend(EXAMINED_PER_LATE_OPERATION + self.mass_deletions)
    }

    fn operation(&mut self, operation: &Operation) -> Result<Outcome, Error> {
        self.pay_for_operation()?;
        let outcome = match operation {
            Operation::Get(get) => {
                let work = &mut self.run.work;
                let mut view = View::new(self.rules, self.store, self.space, self.rights, work);
                let page = view.page(get, None, self.run.room, |version, key, id| {
                    self.returned_items.push(id);
                    version.into_entry(key)
                });
                Outcome::Get(page?.into_found())
            }
            Operation::Put(put) => self.put(put)?,
            // These two pay for their parts of the reply as they go.
            Operation::Delete(delete) => return self.delete(delete),
            Operation::Batch(batch) => {
                let passed = self.verdicts.next().expect("each batch that runs was decided");
                let outcomes = self.branch(if passed { &batch.then } else { &batch.otherwise })?;
                return Ok(Outcome::Batch(BatchOutcome { passed, outcomes }));
            }
        };
        self.run.reply.spend(codec::size(&outcome))?;
        Ok(outcome)
    }

    /// Whether this batch has deleted or overwritten an entry with this key.
    fn has_replaced(&self, key: &Key) -> bool {
        let has_changed_any = self.store.next_id() > self.first_item;
        has_changed_any && self.space.history.is_replaced_from(self.first_item, key)
    }

    /// Passes over numbers that a client has written by hand.
    fn next_number(&mut self, prefix: &Key) -> Result<i64, Error> {
        loop {
            self.space.head.last_number += 1;
            let (key, entries) = (prefix.with(self.space.head.last_number), &self.space.entries);
            if entries.get(&key).or(entries.held(&key)).is_none() && !self.has_replaced(&key) {
                return Ok(self.space.head.last_number);
            }
            self.deleting.spend(1)?;
        }
    }

    fn put(&mut self, put: &Put) -> Result<Outcome, Error> {
        self.entry_limit.check_put(put)?;
        check_total(self.store, self.rules)?;
        let number = put.numbered.then(|| self.next_number(&put.key)).transpose()?;
        let key = number.map_or_else(|| put.key.clone(), |number| put.key.with(number));
        let current = self.space.entries.get(&key);
        if current.map_or_else(|| self.has_replaced(&key), |id| id >= self.first_item) {
            return Err(Mistake::ChangedTwice(key).into());
        }
        let old = current.map(|id| Version::load(self.store, id));
        self.check_put_rights(put, &key, old.as_ref())?;
        let existing = || old.as_ref().ok_or_else(|| Error::NotFound(key.clone()));
        let lease = match put.lease {
            LeaseChange::Clear => None,
            LeaseChange::Keep => existing()?.lease,
            LeaseChange::Set(lease) => {
                self.leases.get(self.run.space, lease).map(|_| Some(lease))?
            }
        };
        let kept;
        let (Content { value, readers, secret }, owner) = match &put.content {
            Some(content) => (content, self.run.client),
            None => {
                let &Version { value, ref readers, secret, owner, .. } = existing()?;
                self.run.work.scan(value.len())?;
                kept = Content { value: value.to_vec().into(), readers: readers.clone(), secret };
                (&kept, owner)
            }
        };
        let changed = self.space.next_revision();
        let (created, version) = old.as_ref().map_or((changed, 1), |o| (o.created, o.version + 1));
        let old = old.filter(|_| put.old).map(|old| old.into_entry(&key));
        self.returned_items.extend(current.filter(|_| put.old));
        let new = Version {
            key: key.as_bytes(),
            value,
            created,
            changed,
            version,
            owner,
            readers: readers.clone(),
            lease,
            secret: *secret,
        };
        self.to_release.extend(self.space.entries.held(&key));
        self.space.write(self.store, &key, new);
        self.allowance.iter().try_for_each(|it| it.check_put(self.store, self.space))?;
        Ok(Outcome::Put { number, old })
    }

    fn check_put_rights(
        &self,
        put: &Put,
        key: &Key,
        old: Option<&Version<'_>>,
    ) -> Result<(), Error> {
        let Some(old) = old else {
            // The new entry would keep a held one from returning, which is to take it.
            if let Some(held) = self.space.entries.held(key) {
                self.rights.to_take_from(Version::load(self.store, held).owner)?;
            }
            return self.rights.to_add();
        };
        self.rights.to_take_from(old.owner)?;
        if let Some(new) = put.content.as_ref().filter(|_| self.rules.guards_overwrites) {
            self.rights.to_overwrite(key, old, new)?;
        }
        if put.old { self.rights.to_read_entry(key, old) } else { Ok(()) }
    }

    fn delete(&mut self, delete: &Delete) -> Result<Outcome, Error> {
        let space = &*self.space;
        let rights = self.rights;
        rights.to_take()?;
        if delete.old {
            rights.to_read()?;
        }
        let mut view = View::new(self.rules, self.store, space, rights, &mut self.deleting);
        // Many small deletes in one batch must not add up either.
        let mass = self.mass_deletion_keys.map_or(usize::MAX, |least| {
            least.saturating_sub(space.count_uncommitted()).max(least.div_ceil(SMALLEST_MASS_PART))
        });
        let selection = delete.range.selection();
        let mut doomed = Vec::new();
        let mut old = Vec::new();
        let mut deleted = 0;
        let mut last = None;
        let mut keeps_unreadable = false;
        let is_one_key = matches!(delete.range, Range::Key(_));
        for (key, entry) in space.entries.within(&selection.span) {
            if delete.limit == Some(deleted) {
                break;
            }
            view.examine(key)?;
            if !selection.admits_counted(key, entry.fields) {
                continue;
            }
            let must_load = delete.old || self.rules.delete_pays_for_readers;
            let version = must_load.then(|| view.load(entry.id)).transpose()?;
            let version = version.filter(|_| delete.old);
            let is_takeable = rights.only_owner().is_none_or(|owner| owner == entry.owner);
            let is_readable = version.as_ref().is_none_or(|version| rights.reads(version));
            if !(is_takeable && is_readable) {
                if is_one_key {
                    rights.to_take_from(entry.owner)?;
                    version.iter().try_for_each(|version| rights.to_read_entry(key, version))?;
                }
                keeps_unreadable |= is_takeable;
                continue;
            }
            if entry.id >= self.first_item {
                return Err(Mistake::ChangedTwice(key.clone()).into());
            }
            if doomed.len() < mass || delete.old {
                doomed.push((key.clone(), entry.id));
            }
            deleted += 1;
            last = Some(key);
            if let Some(version) = version {
                self.run.reply.spend(codec::size(&version))?;
                old.push(version.into_entry(key));
                self.returned_items.push(entry.id);
            }
        }
        if let Some(last) = last.filter(|_| doomed.len() >= mass && !keeps_unreadable).cloned() {
            let range = delete.range.clone();
            let owner = rights.only_owner();
            self.space.delete_all(self.store, &Doomed::Range { range, last, owner });
            self.mass_deletions += 1;
            return Ok(Outcome::Delete { deleted, old });
        }
        for (key, _) in &doomed {
            self.space.delete(self.store, key.clone());
        }
        if self.run.grant.is_some() {
            self.to_hold.append(&mut doomed);
        }
        Ok(Outcome::Delete { deleted, old })
    }
}
