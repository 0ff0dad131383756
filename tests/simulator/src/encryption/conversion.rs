//! Gives a space a new key, with the steps that `difato space encrypt` sends at level 2 (S8).

use std::collections::BTreeMap;
use std::rc::Rc;

use coordination::encryption::SpaceKey;
use coordination::{
    Answer, CopyStage, Entry, ImportStep, Key, Objection, Put, Revision, SpaceOptions,
    SpaceRequest, key,
};

use super::client::{Client, objection, only};
use super::dice::Dice;
use super::servers::Servers;
use super::switching::Copier;
use super::{Checked, MARKER, same};

pub(super) struct Conversion {
    /// With the old key.
    client: Client,
    new: Rc<SpaceKey>,
    pub(super) next_index: u64,
    /// The entries of the copy, each with the revision that last changed it.
    copied: BTreeMap<Key, Revision>,
}

impl Conversion {
    pub(super) fn begin(servers: &mut Servers, client: Client, new: Rc<SpaceKey>) -> Checked<Self> {
        let first = ImportStep::BeginConversion(new.id());
        let mut conversion = Conversion { client, new, next_index: 0, copied: BTreeMap::new() };
        conversion.step(servers, first).map(|()| conversion)
    }

    pub(super) fn step(&mut self, servers: &mut Servers, step: ImportStep) -> Checked {
        self.next_index += 1;
        let answer = self.client.import(servers, self.next_index - 1, step)?;
        same("a step of a conversion", answer, Ok(Answer::Done))
    }

    /// Copies what differs. Returns the revision of the copy, and the number of its entries.
    pub(super) fn copy(
        &mut self,
        servers: &mut Servers,
        dice: &mut Dice,
    ) -> Checked<(Revision, u64)> {
        let (revision, mut entries) = self.client.list(servers, dice)?;
        let current = entries.iter().map(|entry| (entry.key.clone(), entry.changed)).collect();
        let before = std::mem::replace(&mut self.copied, current);
        let deleted =
            before.keys().filter(|key| !self.copied.contains_key(*key)).cloned().collect();
        self.step(servers, ImportStep::Entries { written: Vec::new(), deleted })?;
        entries.retain(|entry| before.get(&entry.key) != Some(&entry.changed));
        entries.sort_by_key(|entry| entry.changed);
        for Entry { key, value, secret, .. } in &mut entries {
            *value = self.new.seal_value(key, *secret, value, &mut dice.nonces());
        }
        for some in entries.chunks(1 + dice.below(8)) {
            self.step(servers, ImportStep::Entries { written: some.into(), deleted: Vec::new() })?;
        }
        Ok((revision, self.copied.len() as u64))
    }

    /// Returns whether it has taken effect.
    pub(super) fn finish(&mut self, servers: &mut Servers, revision: Revision) -> Checked<bool> {
        self.next_index += 1;
        let step = ImportStep::FinishConversion(revision);
        match self.client.import(servers, self.next_index - 1, step)? {
            Ok(_) => Ok(true),
            refused if objection(&refused) == Some(Objection::Stale) => Ok(false),
            Err(error) => Err(format!("the end of a conversion fails: {error}")),
        }
    }
}

/// A space with `drop_oldest` drops its entries in the same order after a conversion.
pub(super) fn keep_the_ages(dice: &mut Dice) -> Checked {
    let (old, new) = (dice.maybe(2, |dice| dice.space_key(1)), dice.space_key(2));
    let client = Client::new(0, old);
    let (servers, mut by_age) = (&mut client.create(dice)?, Vec::<Key>::new());
    let mut conversion = Conversion::begin(servers, client.clone(), new.clone())?;
    let mut revision = 0;
    for _ in 0..2 {
        for _ in 0..8 {
            let key = key!["old", dice.below(8) as i64];
            client.ok(servers, dice, only(Put::new(key.clone(), MARKER)))?;
            by_age.retain(|other| *other != key);
            by_age.push(key);
        }
        revision = conversion.copy(servers, dice)?.0;
    }
    if dice.one_in(2) {
        same("the end of a conversion", conversion.finish(servers, revision)?, true)?;
    } else {
        Copier::begin(servers, client, new.clone())?.reach(CopyStage::Switched, servers, dice)?;
    }
    let client = Client::new(0, Some(new));
    let Answer::Space(info) = client.ok(servers, dice, SpaceRequest::Show)? else {
        return Err("a space is not shown".into());
    };
    let (bytes, per_client) = (info.used_bytes, Some(info.used_bytes));
    let full = SpaceOptions { bytes, per_client, drop_oldest: true, ..info.options };
    client.ok(servers, dice, SpaceRequest::Change(full))?;
    for dropped in 1..=by_age.len() {
        client.ok(servers, dice, only(Put::new(key!["new", dropped as i64], MARKER)))?;
        let mut left = client.list(servers, dice)?.1;
        left.retain(|entry| entry.changed <= revision);
        left.sort_by_key(|entry| entry.changed);
        let left = Vec::from_iter(left.into_iter().map(|entry| entry.key));
        same("the entries that are left", &left[..], &by_age[dropped..])?;
    }
    Ok(())
}
