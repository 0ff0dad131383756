//! The model's entries, and what a batch does with them. Every look-up goes through all of them.

use std::collections::BTreeMap;

use super::{Checked, require};
use crate::ranges::contains;
use crate::support::*;

#[derive(Clone)]
pub(super) struct Space {
    pub(super) options: SpaceOptions,
    /// In the order in which they were written.
    pub(super) entries: Vec<Entry>,
    /// With the client and ticket for which they are held.
    pub(super) held: BTreeMap<Key, ((u32, Ticket), Entry)>,
    /// With the time of their end.
    pub(super) leases: BTreeMap<LeaseId, (u64, LeaseInfo)>,
    pub(super) revision: Revision,
    pub(super) oldest: Revision,
    pub(super) last_number: i64,
    /// U23, from level 6 on.
    pub(super) guards_overwrites: bool,
    /// The changes of the next revision.
    pub(super) changes: Vec<Event>,
}

pub(super) fn select<'a>(from: impl IntoIterator<Item = &'a Entry>, range: &Range) -> Vec<Entry> {
    let mut found = Vec::from_iter(from.into_iter().filter(|e| contains(range, &e.key)).cloned());
    found.sort_by_key(|entry| entry.key.clone());
    found
}

impl Space {
    pub(super) fn administers(&self, client: u32) -> bool {
        client == 0 || self.options.administer.includes(client)
    }

    pub(super) fn admits(&self, client: u32) -> bool {
        let SpaceOptions { read, add, take, .. } = &self.options;
        self.administers(client) || [read, add, take].iter().any(|who| who.includes(client))
    }

    pub(super) fn reads(&self, client: u32, entry: &Entry) -> bool {
        self.options.read.includes(client)
            && (entry.owner == client || entry.readers.iter().all(|list| list.contains(&client)))
    }

    pub(super) fn takes(&self, client: u32, owner: u32) -> bool {
        self.options.take.includes(client)
            && (!self.options.owner_only || client == owner || self.administers(client))
    }

    pub(super) fn used(&self, owner: Option<u32>) -> u64 {
        let all = self.entries.iter().chain(self.held.values().map(|(_, entry)| entry));
        let readers = |e: &Entry| 4 * e.readers.iter().flatten().count();
        all.filter(|entry| owner.is_none_or(|owner| owner == entry.owner))
            .map(|e| {
                ENTRY_COST_BYTES + (e.key.as_bytes().len() + e.value.len() + readers(e)) as u64
            })
            .sum()
    }

    fn find(&self, key: &Key) -> Option<Entry> {
        self.entries.iter().find(|entry| entry.key == *key).cloned()
    }

    fn is_changed(&self, key: &Key) -> bool {
        self.changes.iter().any(|change| change.key == *key)
    }

    pub(super) fn set(&mut self, key: &Key, new: Option<Entry>) {
        assert!(!self.is_changed(key), "no key changes twice in one revision");
        let at = Position { revision: self.revision + 1, index: self.changes.len() as u32 };
        self.changes.push(Event { at, key: key.clone(), new: new.clone(), old: self.find(key) });
        self.entries.retain(|entry| entry.key != *key);
        self.entries.extend(new);
        self.held.remove(key);
    }

    pub(super) fn passes(&self, client: u32, tests: &[Test], with_held: bool) -> Checked<bool> {
        tests.iter().try_fold(true, |all, test| Ok(all && self.test(client, test, with_held)?))
    }

    fn test(&self, client: u32, test: &Test, with_held: bool) -> Checked<bool> {
        use Subject::{Changed, Count, Created, Lease, Readable, Takeable, Value, Version};
        let holds = |order: std::cmp::Ordering| match test.compare {
            Compare::Equal => order.is_eq(),
            Compare::NotEqual => order.is_ne(),
            Compare::Less => order.is_lt(),
            Compare::Greater => order.is_gt(),
        };
        let mut found = select(&self.entries, &test.range);
        if matches!(test.subject, Value(_) | Readable(_) | Takeable(_)) {
            require(self.options.read.includes(client), "Denied")?;
        } else if with_held {
            found.extend(select(self.held.values().map(|(_, entry)| entry), &test.range));
        }
        let each = |of: fn(&Entry) -> i64, n: i64| match found.is_empty() {
            true => holds(0.cmp(&n)),
            false => found.iter().all(|entry| holds(of(entry).cmp(&n))),
        };
        let count = |count: usize, n: u64| holds((count as u64).cmp(&n));
        let readable = found.iter().filter(|entry| self.reads(client, entry));
        Ok(match test.subject {
            Created(n) => each(|entry| entry.created as i64, n as i64),
            Changed(n) => each(|entry| entry.changed as i64, n as i64),
            Version(n) => each(|entry| entry.version as i64, n as i64),
            Lease(n) => each(|entry| entry.lease.unwrap_or(0), n),
            Count(n) => count(found.len(), n),
            Readable(n) => count(readable.count(), n),
            Takeable(n) => count(readable.filter(|e| self.takes(client, e.owner)).count(), n),
            Value(ref value) => found.iter().try_fold(!found.is_empty(), |all, entry| {
                require(!all || (self.reads(client, entry) && !entry.secret), "Denied")
                    .map(|()| all && holds(entry.value.cmp(value)))
            })?,
        })
    }

    /// Returns the batch with only the branches that run. A test is left where the tests failed.
    pub(super) fn decide(&self, client: u32, batch: &Batch) -> Checked<Batch> {
        let mut decided = match self.passes(client, &batch.tests, true)? {
            true => all(batch.then.clone()),
            false => all(batch.otherwise.clone()).when(batch.tests[0].clone()),
        };
        for operation in &mut decided.then {
            if let Operation::Batch(inner) = operation {
                *inner = self.decide(client, inner)?;
            }
        }
        Ok(decided)
    }

    pub(super) fn run(
        &mut self,
        client: u32,
        decided: &Batch,
        past: &[Vec<Entry>],
    ) -> Checked<BatchOutcome> {
        let outcomes = decided.then.iter().map(|operation| match operation {
            Operation::Get(get) => self.get(client, get, past),
            Operation::Put(put) => self.put(client, put),
            Operation::Delete(delete) => self.delete(client, delete),
            Operation::Batch(inner) => self.run(client, inner, past).map(Outcome::Batch),
        });
        Ok(BatchOutcome {
            passed: decided.tests.is_empty(),
            outcomes: outcomes.collect::<Checked<_>>()?,
        })
    }

    fn get(&self, client: u32, get: &Get, past: &[Vec<Entry>]) -> Checked<Outcome> {
        require(self.options.read.includes(client), "Denied")?;
        let entries = match get.revision {
            Some(at) if at < self.oldest.min(self.revision) => return Err("TooOld"),
            Some(at) => past.get(at as usize).ok_or("FutureRevision")?,
            None => &self.entries,
        };
        let mut entries = select(entries, &get.range);
        if let Some(from) = &get.resume {
            entries.retain(|e| if get.backwards { e.key <= *from } else { e.key >= *from });
        }
        if get.backwards {
            entries.reverse();
        }
        let (count, limit) = (entries.len(), get.limit.unwrap_or(u64::MAX) as usize);
        entries.retain(|entry| self.reads(client, entry));
        let one = matches!(get.range, Range::Key(_)) && limit > 0;
        require(!one || entries.len() == count, "Denied")?;
        let next = entries.get(limit).map(|entry| entry.key.clone());
        entries.truncate(limit);
        entries.iter_mut().filter(|_| get.keys_only).for_each(|entry| entry.value.clear());
        Ok(Outcome::Get(Found { entries, count: count as u64, uncounted: None, next }))
    }

    fn put(&mut self, client: u32, put: &Put) -> Checked<Outcome> {
        let used =
            |k: Key| self.find(&k).is_some() || self.held.contains_key(&k) || self.is_changed(&k);
        let number = (self.last_number + 1..).find(|&n| !used(put.key.with(n)));
        let number = number.filter(|_| put.numbered);
        self.last_number = number.unwrap_or(self.last_number);
        let key = number.map_or(put.key.clone(), |number| put.key.with(number));
        require(!self.is_changed(&key), "Malformed")?;
        let old = self.find(&key);
        let allowed = match &old {
            Some(old) => self.takes(client, old.owner) && (!put.old || self.reads(client, old)),
            None => self.options.add.includes(client),
        };
        let replaces = self.held.get(&key).is_none_or(|(_, held)| self.takes(client, held.owner));
        require(allowed && replaces, "Denied")?;
        if let (true, Some(old), Some(new)) = (self.guards_overwrites, &old, &put.content) {
            require(new.secret || !old.secret, "Denied")?;
            require(new.readers.is_some() || old.readers.is_none(), "Denied")?;
            let has_others = old.readers.iter().flatten().any(|reader| *reader != client);
            require(!(has_others && new.secret && new.readers == Some(Vec::new())), "Denied")?;
        }
        let lease = match put.lease {
            LeaseChange::Clear => None,
            LeaseChange::Keep => old.as_ref().ok_or("NotFound")?.lease,
            LeaseChange::Set(lease) => Some(self.leases.get(&lease).ok_or("Expired")?.1.number),
        };
        let (changed, owner) = (self.revision + 1, client);
        let (created, version) = old.as_ref().map_or((changed, 1), |o| (o.created, o.version + 1));
        let new = match put.content.clone() {
            Some(Content { value, readers, secret }) => {
                Entry { key, value, created, changed, version, owner, readers, lease, secret }
            }
            None => Entry { changed, version, lease, ..old.clone().ok_or("NotFound")? },
        };
        self.set(&new.key.clone(), Some(new));
        Ok(Outcome::Put { number, old: old.filter(|_| put.old) })
    }

    fn delete(&mut self, client: u32, delete: &Delete) -> Checked<Outcome> {
        let SpaceOptions { read, take, .. } = &self.options;
        require(take.includes(client) && (!delete.old || read.includes(client)), "Denied")?;
        let mut old = select(&self.entries, &delete.range);
        let (count, limit) = (old.len(), delete.limit.unwrap_or(u64::MAX) as usize);
        old.retain(|e| self.takes(client, e.owner) && (!delete.old || self.reads(client, e)));
        let one = matches!(delete.range, Range::Key(_)) && limit > 0;
        require(!one || old.len() == count, "Denied")?;
        old.truncate(limit);
        for entry in &old {
            require(!self.is_changed(&entry.key), "Malformed")?;
            self.set(&entry.key, None);
        }
        Ok(Outcome::Delete {
            deleted: old.len() as u64,
            old: if delete.old { old } else { vec![] },
        })
    }

    pub(super) fn make_room(&mut self, client: u32, before: &Space) -> Checked<()> {
        for (owner, most) in [(Some(client), self.options.share()), (None, self.options.bytes)] {
            let grew = self.used(owner) > before.used(owner);
            while grew && self.used(owner) > most {
                require(self.options.drop_oldest, "Full")?;
                let mut own = self.entries.iter().filter(|e| owner.is_none_or(|o| o == e.owner));
                let oldest = own.find(|e| e.lease.is_none() && !self.is_changed(&e.key));
                self.set(&oldest.ok_or("Full")?.key.clone(), None);
            }
        }
        Ok(())
    }
}
