//! The client's side of an encrypted space, without I/O (S5 to S7). Requests go in, and come out
//! with encrypted values. Answers go in, and come out checked and decrypted.
//!
//! Servers never run this, because they never have a [`SpaceKey`].
//!
//! | module | purpose |
//! |---|---|
//! | `space_key` | the key, and the bytes of one value |
//! | `requests`, `answers` | all values of a request, and of an answer |
//! | `resealing` | the values of a space that gets a new key |
//! | `comparison` | a test of values |

mod answers;
mod comparison;
mod requests;
mod resealing;
mod space_key;

pub use comparison::{Comparison, tests_of_values};
pub use space_key::{Nonces, SpaceKey};

use crate::Key;

/// Why an answer cannot be passed on. Honest servers give no such answer to honest clients.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Forgery {
    /// The value was not encrypted for this entry with this key.
    #[error("the value of {0} does not open with the space's key")]
    Value(Key),
    /// The request did not ask for this entry.
    #[error("the answer has the entry {0}, which was not asked for")]
    Entry(Key),
    /// The answer is of another form than the request.
    #[error("the answer does not fit the request")]
    Form,
    /// The policy was not encrypted with this key.
    #[error("the list of users does not open with the space's key")]
    Policy,
}
