//! New keys and another size (G1 to G11). A cluster stops at an ordered *seal*, and a new
//! *generation* continues from that state.
//!
//! | item | purpose | rules |
//! |---|---|---|
//! | [`Plan`], [`SignedPlan`] | describe a generation | G2, G9 |
//! | [`seal`] | the request that ends a generation | G3 |
//! | [`Snapshot::continued_by`](crate::snapshot::Snapshot::continued_by) | the first snapshot | G6 |
//! | [`Candidate`] | tells a client when to follow | G8 |

mod candidate;
mod plan;
pub mod seal;

pub use candidate::{Candidate, serves};
pub use plan::{Origin, Plan, PlannedServer, SignedPlan};

/// The counter of a status with the [`fingerprint`] of the next generation's id. It is 0 before the
/// seal.
pub const SEALED_FOR: &str = "sealed_for";
/// The counter of a status with the [`fingerprint`] of the guest's admin key, or 0 without one.
pub const ADMIN_KEY: &str = "admin_key";

/// Names an id or a public key in a counter. It is not 0, and JSON keeps it exactly.
pub fn fingerprint(bytes: &[u8; 32]) -> u64 {
    bytes[..6].iter().fold(1, |number, byte| number << 8 | u64::from(*byte))
}
