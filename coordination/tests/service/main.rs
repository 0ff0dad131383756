//! Tests of the state machine through its public interface: requests and time go in, and replies,
//! news and snapshots come out.

/// The content of an enum's variant. Any other variant fails the test.
macro_rules! inner {
    ($variant:path, $value:expr) => {
        match $value {
            $variant(content) => content,
            other => panic!("expected {}, found {other:?}", stringify!($variant)),
        }
    };
}

mod batches;
mod bounds;
mod capacity;
mod copying;
mod dice;
mod digests;
mod encryption;
mod feeds;
mod imports;
mod lanes;
mod large;
mod leases;
mod lists;
mod mass_deletions;
mod model;
mod moves;
mod queries;
mod random;
mod ranges;
mod restoring;
mod rights;
mod snapshots;
mod stored;
mod structure;
mod support;
mod waiting;
