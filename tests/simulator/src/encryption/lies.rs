//! All servers lie together (S2, S5, S6). A true answer goes in. The client must refuse what the
//! servers make of it.

use coordination::encryption::{Comparison, Forgery, SpaceKey};
use coordination::{
    Answer, BatchOutcome, Compare, Entry, Found, Key, Operation, Outcome, QueryReply, Range, Reply,
    SpaceRequest, Subject, Test,
};

use super::dice::Dice;
use super::{Checked, Counts, MARKER, SPACE, count, require, same};

#[derive(Clone, Copy, Debug)]
enum Lie {
    AlteredValue,
    ShortValue,
    Plaintext,
    OtherKeysValue,
    /// That space has the same secret.
    OtherSpacesValue,
    EarlierKeysValue,
    PolicyAsValue,
    FlippedSecret,
    /// A true entry that the request has not asked for.
    OtherEntry,
}

const LIES: [Lie; 9] = [
    Lie::AlteredValue,
    Lie::ShortValue,
    Lie::Plaintext,
    Lie::OtherKeysValue,
    Lie::OtherSpacesValue,
    Lie::EarlierKeysValue,
    Lie::PolicyAsValue,
    Lie::FlippedSecret,
    Lie::OtherEntry,
];

/// An entry of an answer, and what was asked for.
struct Place<'a> {
    entry: &'a mut Entry,
    range: Range,
    keys_only: bool,
}

fn add_places<'a>(
    branches: [&[Operation]; 2],
    done: &'a mut BatchOutcome,
    all: &mut Vec<Place<'a>>,
) {
    for both in branches[usize::from(!done.passed)].iter().zip(&mut done.outcomes) {
        let (entries, range, keys_only) = match both {
            (Operation::Get(get), Outcome::Get(page)) => {
                (&mut page.entries[..], get.range.clone(), get.keys_only)
            }
            (Operation::Put(put), Outcome::Put { old, .. }) => {
                (old.as_mut_slice(), Range::from(&put.key), false)
            }
            (Operation::Delete(delete), Outcome::Delete { old, .. }) => {
                (&mut old[..], delete.range.clone(), false)
            }
            (Operation::Batch(inner), Outcome::Batch(done)) => {
                add_places([&inner.then, &inner.otherwise], done, all);
                continue;
            }
            _ => continue,
        };
        all.extend(entries.iter_mut().map(|entry| Place {
            entry,
            range: range.clone(),
            keys_only,
        }));
    }
}

fn places<'a>(request: &SpaceRequest, answer: &'a mut Answer) -> Vec<Place<'a>> {
    let mut all = Vec::new();
    match (request, answer) {
        (SpaceRequest::Batch(batch), Answer::Batch(done)) => {
            add_places([&batch.then, &batch.otherwise], done, &mut all);
        }
        (SpaceRequest::Wait { then, .. }, Answer::Batch(done)) => {
            add_places([then, &[]], done, &mut all);
        }
        (_, Answer::Changes(page)) => {
            let entries =
                page.events.iter_mut().flat_map(|it| it.new.iter_mut().chain(&mut it.old));
            let place = |entry: &'a mut Entry| Place {
                range: (&entry.key).into(),
                entry,
                keys_only: false,
            };
            all.extend(entries.map(place));
        }
        _ => {}
    }
    all
}

fn key_outside(dice: &mut Dice, range: &Range) -> Option<Key> {
    (0..8).map(|_| dice.key()).find(|key| !range.contains(key))
}

impl Lie {
    /// Each new value is one that some client could have sent. Returns `None` if none fits.
    fn tell(self, dice: &mut Dice, key: &SpaceKey, entry: &mut Entry, range: &Range) -> Option<()> {
        let (mut nonces, mut bytes, counter) =
            (dice.nonces(), entry.value.to_vec(), key.id().counter);
        let mut seal =
            |key: &SpaceKey, of: &Key| key.seal_value(of, entry.secret, MARKER, &mut nonces);
        entry.value = match self {
            Lie::AlteredValue => {
                let at = dice.below(bytes.len().max(1));
                *bytes.get_mut(at)? ^= 1 << dice.below(8);
                bytes.into()
            }
            Lie::ShortValue => entry.value.slice(..dice.below(bytes.len().max(1))),
            Lie::Plaintext => dice.value(),
            Lie::OtherKeysValue => seal(key, &key_outside(dice, &Range::from(&entry.key))?),
            Lie::OtherSpacesValue => {
                seal(&SpaceKey::new("other", counter, key.secret().clone()), &entry.key)
            }
            Lie::EarlierKeysValue => {
                seal(&SpaceKey::new(SPACE, counter - 1, key.secret().clone()), &entry.key)
            }
            Lie::PolicyAsValue => key.seal_policy(MARKER, &mut dice.nonces()),
            Lie::FlippedSecret => {
                entry.secret ^= true;
                bytes.into()
            }
            Lie::OtherEntry => {
                entry.key = key_outside(dice, range)?;
                key.seal_value(&entry.key, entry.secret, MARKER, &mut dice.nonces())
            }
        };
        Some(())
    }
}

/// Tells one lie about an entry of the answer, and one about its form.
pub(super) fn try_one(
    dice: &mut Dice,
    key: &SpaceKey,
    request: &SpaceRequest,
    answer: &Answer,
    counts: &mut Counts,
) -> Checked {
    try_another_form(dice, key, request, answer.clone())?;
    let (mut forged, lie) = (answer.clone(), dice.pick(&LIES));
    let mut all = places(request, &mut forged);
    if all.is_empty() {
        return Ok(());
    }
    let index = dice.below(all.len());
    let Place { entry, range, keys_only } = all.swap_remove(index);
    if lie.tell(dice, key, entry, &range).is_none() {
        return Ok(());
    }
    count(counts, &format!("all servers lie: {lie:?}"));
    let entry = entry.clone();
    let queried = key.open_result(request, as_result_of_query(forged.clone()));
    let opened = key.open_answer(request, &mut forged);
    same(&format!("the lie {lie:?} in a query"), queried.is_some(), opened.is_ok())?;
    if keys_only && !matches!(lie, Lie::OtherEntry) {
        let value = places(request, &mut forged).swap_remove(index).entry.value.len();
        return same("a value in a list of keys", (opened, value), (Ok(()), 0));
    }
    let named = entry.key.clone();
    let why = if matches!(lie, Lie::OtherEntry) { Forgery::Entry } else { Forgery::Value }(named);
    same(&format!("the lie {lie:?}"), opened, Err(why.clone()))?;
    let test = Test::new(range, Compare::Equal, Subject::Value(MARKER.into()));
    let page = Found { entries: vec![entry], count: 1, uncounted: None, next: None };
    same(
        &format!("the lie {lie:?} in a comparison"),
        Comparison::new(&test).take(key, page),
        Err(why),
    )
}

fn as_result_of_query(answer: Answer) -> Vec<u8> {
    let reply = Reply { revision: 1, news: 0, next_expiry_us: None, answer: Ok(answer) };
    let mut bytes = QueryReply { reply, limits: None, space: None }.encode();
    // Only the service can make a space's identity. This turns `None` into `Some(1)`.
    bytes.pop();
    bytes.extend([1, 1]);
    bytes
}

/// Values must not pass in a part of the answer that the client does not look at.
fn try_another_form(
    dice: &mut Dice,
    key: &SpaceKey,
    request: &SpaceRequest,
    mut answer: Answer,
) -> Checked {
    let empty = BatchOutcome { passed: true, outcomes: Vec::new() };
    match (request, &mut answer) {
        (_, Answer::Batch(done)) => match done.outcomes.pop().filter(|_| dice.one_in(2)) {
            Some(Outcome::Batch(_)) => done.outcomes.push(Outcome::Put { number: None, old: None }),
            Some(_) => done.outcomes.push(Outcome::Batch(empty)),
            None => done.outcomes.extend(vec![Outcome::Batch(empty); 2]),
        },
        (SpaceRequest::Changes { range, .. }, Answer::Changes(page)) => {
            let other = page.events.last_mut().zip(key_outside(dice, range));
            let Some((event, other)) = other else { return Ok(()) };
            for entry in event.new.iter_mut().chain(&mut event.old) {
                entry.value = key.seal_value(&other, entry.secret, MARKER, &mut dice.nonces());
                entry.key = other.clone();
            }
            event.key = other;
        }
        (SpaceRequest::Wait { .. }, _) => answer = Answer::Cancelled(None),
        _ => answer = Answer::Batch(empty),
    }
    let is_refused = key.open_answer(request, &mut answer).is_err();
    require(is_refused, || format!("{answer:?} passes as the answer to {request:?}"))
}
