//! etcd's users and roles (A1 to A11). They are the *policy* of an encrypted space.
//!
//! The context of each call has a [`Permit`]. Each of its requests is checked against the policy
//! that the front end knows, and carries that policy's stamp. The service refuses an old stamp. The
//! front end then loads the policy, checks again, and repeats the request.
//!
//! | module | purpose |
//! |---|---|
//! | `policy`, `changes` | what is stored, and etcd's changes of it |
//! | `rights` | which keys a user may read and write |
//! | `loaded` | the policy that the front end knows, and how it stays current |
//! | `needs`, `permit` | what a call needs, and whether its caller has that |
//! | `tokens`, `passwords` | how callers show who they are |
//! | `service` | the service `Auth` |
//! | `transfer` | users in snapshots, and a new password for root |

mod changes;
mod loaded;
pub(crate) mod needs;
mod passwords;
mod permit;
mod policy;
mod rights;
pub(crate) mod service;
mod tokens;
pub(crate) mod transfer;

pub(crate) use self::loaded::{Auth, Loaded};
pub(crate) use self::permit::{Caller, Permit};

/// The user that must exist while authentication is on, and the role that may do everything.
const ROOT: &str = "root";
