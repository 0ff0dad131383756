//! etcd's users and roles (A1 to A14). They are the *policy* of an encrypted space.
//!
//! The context of each call has a [`Permit`]. Each of its requests is checked against the policy
//! that the front end knows, and carries that policy's stamp. The service refuses an old stamp. The
//! front end then asks for a pause in the changes, loads the policy, checks again, and repeats the
//! request.
//!
//! | module | purpose |
//! |---|---|
//! | `policy`, `changes` | what is stored, and etcd's changes of it |
//! | `rights` | which keys a user may read and write |
//! | `loaded` | the policy that the front end knows, and how it stays current |
//! | `needs`, `permit` | what a call needs, and whether its caller has that |
//! | `login`, `tokens`, `passwords` | how callers show who they are |
//! | `sources` | whose password is hashed next |
//! | `service` | the service `Auth` |
//! | `transfer` | users in snapshots, and a new password for root |

mod changes;
mod loaded;
mod login;
pub(crate) mod needs;
mod passwords;
mod permit;
mod policy;
mod rights;
pub(crate) mod service;
mod sources;
mod tokens;
pub(crate) mod transfer;

pub(crate) use self::loaded::{Auth, Freeze, Loaded};
pub(crate) use self::permit::{Caller, Permit};

/// The user that must exist while authentication is on, and the role that may do everything.
const ROOT: &str = "root";
