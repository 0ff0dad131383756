//! The checks of a request that need no state. Servers make them before anything else.

use std::mem::discriminant;

use crate::limits::{
    LONG_BATCH_DEPTH, LONG_BATCH_STEPS, MAX_DEPTH, MAX_ENTRY_BYTES, MAX_FIELDS, MAX_KEY_BYTES,
    MAX_LISTED_CLIENTS, MAX_NAME_BYTES, MAX_OPERATIONS, MAX_SPACE_BYTES, MAX_STEPS, MAX_TESTS,
    MAX_TTL_MS, MIN_ENTRY_BYTES, WIDE_OPERATIONS,
};
use crate::{
    Error, FieldPattern, Key, Measure, Mistake, Operation, Range, Request, SpaceRequest, Test, Who,
    codec,
};

type Checked = Result<(), Error>;

/// What a batch may have beyond that of the first level.
#[derive(Clone, Copy)]
pub(crate) struct Allowed {
    /// [`WIDE_OPERATIONS`].
    pub(crate) wide: bool,
    /// Reads with a [`Filter`](crate::Filter).
    pub(crate) filters: bool,
    /// [`LONG_BATCH_DEPTH`] and [`LONG_BATCH_STEPS`].
    pub(crate) long: bool,
}

impl Request {
    /// Checks the limits that do not depend on the state. A client can call this to refuse a
    /// request without sending it.
    ///
    /// # Errors
    ///
    /// [`Error::Malformed`] or [`Error::TooLarge`].
    pub fn validate(&self) -> Checked {
        self.validate_within(MAX_SPACE_BYTES, Allowed { wide: false, filters: false, long: false })
    }

    /// Like [`Self::validate`], for a request that is ordered. Its batch may have filters,
    /// [`WIDE_OPERATIONS`], [`LONG_BATCH_DEPTH`] and [`LONG_BATCH_STEPS`].
    pub fn validate_long(&self) -> Checked {
        self.validate_within(MAX_SPACE_BYTES, Allowed { wide: true, filters: true, long: true })
    }

    /// `space_bytes` is the most that a space may hold.
    pub(crate) fn validate_within(&self, space_bytes: u64, allowed: Allowed) -> Checked {
        match self {
            Request::Space(space, request) => {
                name(space).and_then(|()| in_space(request, space_bytes, allowed))
            }
            Request::Settings(Some(settings)) => {
                require(settings.max_entry_bytes >= MIN_ENTRY_BYTES, Mistake::EntryLimit)?;
                at_most(settings.max_entry_bytes, MAX_ENTRY_BYTES, Measure::Setting)?;
                clients(&settings.creators)
            }
            _ => Ok(()),
        }
    }
}

pub(crate) fn require(holds: bool, mistake: Mistake) -> Checked {
    if holds { Ok(()) } else { Err(mistake.into()) }
}

pub(crate) fn at_most(actual: u64, most: u64, what: Measure) -> Checked {
    if actual <= most { Ok(()) } else { Err(Error::TooLarge(what, most)) }
}

fn no_longer(actual: usize, most: usize, what: Measure) -> Checked {
    at_most(actual as u64, most as u64, what)
}

/// Only ASCII: which other characters are letters depends on the compiler's version.
pub(crate) fn name(name: &str) -> Checked {
    let plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_./".contains(&byte));
    require(plain && (1..=MAX_NAME_BYTES).contains(&name.len()), Mistake::Name)
}

fn clients(who: &Who) -> Checked {
    match who {
        Who::All => Ok(()),
        Who::Only(list) => no_longer(list.len(), MAX_LISTED_CLIENTS, Measure::Clients),
    }
}

fn in_space(request: &SpaceRequest, space_bytes: u64, allowed: Allowed) -> Checked {
    match request {
        SpaceRequest::Batch(all) => {
            batch(&all.tests, [&all.then, &all.otherwise], (allowed, 1), &mut 0)
        }
        // A wait is tested again after each change, so it never gets the long limits.
        SpaceRequest::Wait { tests, then, .. } => {
            batch(tests, [then, &[]], (Allowed { long: false, ..allowed }, 1), &mut 0)
        }
        SpaceRequest::Watch { range: keys, .. } | SpaceRequest::Changes { range: keys, .. } => {
            range(keys)
        }
        SpaceRequest::Lease { number, ttl_ms } => {
            require(*number != Some(0) && *ttl_ms != 0, Mistake::ZeroLease)?;
            at_most(*ttl_ms, MAX_TTL_MS, Measure::Ttl)
        }
        SpaceRequest::Create(options) | SpaceRequest::Change(options) => {
            at_most(options.bytes.max(options.share()), space_bytes, Measure::Setting)?;
            let rights = [&options.read, &options.add, &options.take, &options.administer];
            rights.into_iter().try_for_each(clients)
        }
        _ => Ok(()),
    }
}

fn batch(
    tests: &[Test],
    branches: [&[Operation]; 2],
    (allowed, depth): (Allowed, usize),
    steps: &mut usize,
) -> Checked {
    // The most tests, and the most operations of a branch.
    let widths = if allowed.wide { [WIDE_OPERATIONS; 2] } else { [MAX_TESTS, MAX_OPERATIONS] };
    let (most_depth, most_steps) =
        if allowed.long { (LONG_BATCH_DEPTH, LONG_BATCH_STEPS) } else { (MAX_DEPTH, MAX_STEPS) };
    no_longer(depth, most_depth, Measure::Depth)?;
    no_longer(tests.len(), widths[0], Measure::Operations)?;
    no_longer(branches[0].len().max(branches[1].len()), widths[1], Measure::Operations)?;
    *steps += tests.len() + branches[0].len() + branches[1].len();
    no_longer(*steps, most_steps, Measure::Steps)?;
    tests.iter().try_for_each(|test| range(&test.range))?;
    branches.into_iter().flatten().try_for_each(|operation| match operation {
        Operation::Get(get) => {
            let split = allowed.filters.then(|| get.split_filter()).flatten();
            let get = split.as_ref().map_or(get, |(_, unfiltered)| unfiltered);
            get.resume.iter().try_for_each(bound).and(range(&get.range))
        }
        Operation::Delete(delete) => range(&delete.range),
        Operation::Put(put) => {
            let readers = put.content.as_ref().and_then(|content| content.readers.as_ref());
            no_longer(readers.map_or(0, Vec::len), MAX_LISTED_CLIENTS, Measure::Clients)?;
            if put.numbered { key(&put.key.with(0)) } else { key(&put.key) }
        }
        Operation::Batch(inner) => {
            batch(&inner.tests, [&inner.then, &inner.otherwise], (allowed, depth + 1), steps)
        }
    })
}

fn fields(count: usize) -> Checked {
    require((1..=MAX_FIELDS).contains(&count), Mistake::Fields(count as u64))
}

pub(crate) fn key(key: &Key) -> Checked {
    fields(key.field_count())?;
    key_fits(key, MAX_KEY_BYTES)
}

/// The end of a range may have no field, and may lie just behind the longest key.
fn bound(key: &Key) -> Checked {
    fields(key.field_count().max(1))?;
    key_fits(key, MAX_KEY_BYTES + 1)
}

fn key_fits(key: &Key, most: usize) -> Checked {
    if key.fits(most) { Ok(()) } else { Err(Error::TooLarge(Measure::Key, MAX_KEY_BYTES as u64)) }
}

fn range(range: &Range) -> Checked {
    match range {
        Range::Key(one) => key(one),
        Range::Between(start, end) => start.iter().chain(end).try_for_each(bound),
        Range::Under(start) | Range::Prefix(start) => bound(start),
        Range::Pattern(pattern) => {
            fields(pattern.len())?;
            // A field's range has two ends, and each may be as long as a key.
            no_longer(codec::size(pattern) / 3, MAX_KEY_BYTES, Measure::Key)?;
            let mixed = |field: &FieldPattern| match field {
                FieldPattern::Between(Some(a), Some(b)) => discriminant(a) != discriminant(b),
                _ => false,
            };
            require(!pattern.iter().any(mixed), Mistake::MixedTypes)
        }
    }
}
