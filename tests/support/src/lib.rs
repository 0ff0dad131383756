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
//! | `processes` | clusters of real processes (optional feature) |

#![forbid(unsafe_code)]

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
