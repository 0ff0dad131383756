//! Test support for all crates: production hosts and guests in one thread. The test controls their
//! network, clock and disks. No production crate depends on this one.
//!
//! | module | purpose |
//! |---|---|
//! | [`keys`] | the cluster id, keys and authenticated requests |
//! | [`bodies`] | encoded record bodies |
//! | [`memory`] | register files with simulated crashes and power failures |
//! | [`hosts`] | hosts and their links; the test plays the guests |
//! | [`guests`] | hosts with real guests |
//! | [`invariants`] | when hosts and guests are checked |
//! | [`streams`] | random streams of guests that sometimes break the rules |
//! | [`mailboxes`] | an application with a lease clock and news |
//! | [`acceptor`] | accepts connections in the place of a guest |
//! | `processes` | clusters of real processes (optional feature) |

#![forbid(unsafe_code)]

pub mod acceptor;
pub mod bodies;
pub mod first_records;
pub mod guests;
pub mod hosts;
pub mod invariants;
pub mod keys;
pub mod mailboxes;
pub mod memory;
#[cfg(feature = "processes")]
pub mod processes;
pub mod streams;

/// Reports a check that cannot run on this machine, as `.ci/not-checked` does for scripts. `report`
/// has the form `WHAT (WHY)`.
///
/// Cargo hides what a passing test prints. So the report also goes into the file that `.ci/run`
/// names in `NOT_CHECKED`, and a strict run fails for it.
///
/// # Panics
///
/// If that file cannot be written.
pub fn not_checked(report: &str) {
    use std::io::Write;

    eprintln!("NOT CHECKED: {report}");
    if let Some(path) = std::env::var_os("NOT_CHECKED") {
        let file = std::fs::File::options().append(true).open(path);
        // One write keeps the line whole while other tests append theirs.
        let written = file.and_then(|mut file| file.write_all(format!("{report}\n").as_bytes()));
        written.expect("NOT_CHECKED names a file that can be written");
    }
}

/// The value of an environment variable; `otherwise` if it is not set.
///
/// # Panics
///
/// If the value cannot be parsed.
pub fn setting<T: std::str::FromStr>(name: &str, otherwise: T) -> T {
    match std::env::var(name) {
        Ok(text) => {
            text.parse().unwrap_or_else(|_| panic!("{name} is `{text}`, which is not valid"))
        }
        Err(_) => otherwise,
    }
}
