//! Encrypted spaces (S1 to S13, A1, A2, A4, A8). A seed goes in, and a [`Report`] comes out.
//!
//! This world is only the service, and clients that use [`coordination::encryption`].
//!
//! | module | purpose |
//! |---|---|
//! | `servers` | the service, its restored twin, and the search for plaintext |
//! | `client`, `dice` | what a client does with a request, and random requests |
//! | `pair` | the same requests in a plain space and in an encrypted one |
//! | `lies` | what all servers together can make of an answer |
//! | `conversion`, `switching` | a space gets a new key, as at level 2 and as at level 3 |
//! | `policy` | keys in envelopes, stamps, writable ranges and imports |

mod client;
mod conversion;
mod dice;
mod lies;
mod pair;
mod policy;
mod servers;
mod switching;

use std::fmt::Debug;

use crate::{Options, Report};
use dice::Dice;
use pair::Pair;

/// The space that all requests go to.
const SPACE: &str = "tested";
/// Every value that is not empty has these bytes.
const MARKER: &[u8] = b"needle-in-a-value";

type Checked<T = ()> = Result<T, String>;
/// How often each rare event has happened.
type Counts = crate::engine::FaultCounts;

fn require(holds: bool, why: impl FnOnce() -> String) -> Checked {
    if holds { Ok(()) } else { Err(why()) }
}

fn same<T: Debug + PartialEq>(what: &str, found: T, expected: T) -> Checked {
    require(found == expected, || format!("{what}: found {found:?}, expected {expected:?}"))
}

fn count(counts: &mut Counts, event: &str) {
    *counts.entry(event.to_owned().into()).or_default() += 1;
}

fn run_all(dice: &mut Dice, report: &mut Report) -> Checked {
    let mut pair = Pair::new(dice, &mut report.faults)?;
    let result = pair.run();
    (report.steps, report.hash) = (pair.tested.order, pair.tested.footprint());
    report.delivered = report.steps;
    result?;
    pair::wait_for_a_value(dice)?;
    conversion::keep_the_ages(dice)?;
    switching::run(dice)?;
    policy::run(dice)
}

/// Runs one seed.
pub fn run(seed: u64, _: &Options) -> Report {
    crate::guarded(seed, || {
        let mut report = Report { seed, ..Report::default() };
        let failure = run_all(&mut Dice::new(seed), &mut report).err();
        report.failures.extend(failure.map(|why| format!("encryption: {why}")));
        report
    })
}
