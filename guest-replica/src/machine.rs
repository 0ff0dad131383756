//! The guest's program behind the wall `vm`. It runs three times for each machine:
//!
//! | module | runs | job |
//! |---|---|---|
//! | `archive` | on the host, before it locks | packs the program and its files (X10) |
//! | `relaying` | in the sandbox | carries the machine's connections (X2) |
//! | `init` | in the machine | is the guest, once `boot` has prepared the machine |

pub(crate) mod archive;
pub(crate) mod boot;
pub(crate) mod init;
pub mod plain;
pub(crate) mod relaying;

pub use archive::check_image;
pub use init::is_init;
