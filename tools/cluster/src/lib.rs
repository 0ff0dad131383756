//! The commands of `difato` that create, run and inspect a cluster, and what all commands share.
//!
//! This crate is internal to `difato`, so any item may change in any release.
//!
//! Imports point only downwards in this table. No command imports another, except for `demo`,
//! `replace_keys` and the dispatchers. The crate `cluster-folder` owns a
//! cluster's files. The tests in `layers` check all that.
//!
//! | module | job |
//! |---|---|
//! | `commands` | arguments, the order of the steps, and what is printed |
//! | `local` | a cluster on this machine |
//! | [`final_check`] | ends a command that changes access by trying the result |
//! | [`catch_up`] | compares the operator's folder with the cluster, and brings it up to date |
//! | `health` | status reports go in; the verdict, warnings and advice come out |
//! | `remote` | ssh, the unit, and every command line that is sent to a host |
//! | [`session`], `addresses` | the runtime, connections and Ctrl-C; machines and their addresses |
//! | [`side_by_side`] | asks several machines at the same time |
//! | [`environment`], [`units`], `delimiter` | variables; times, sizes and other values as text |
//! | [`output`], [`table`], [`error`], `question` | stdout and stderr, columns, exit codes, y/N |

#![forbid(unsafe_code)]
// Only `difato` uses this crate, so its documentation is read with `--document-private-items`.
#![allow(rustdoc::private_intra_doc_links)]

mod addresses;
pub mod catch_up;
mod commands;
mod delimiter;
pub mod environment;
pub mod error;
pub mod final_check;
mod health;
#[cfg(test)]
mod layers;
mod local;
pub mod output;
pub mod question;
mod remote;
pub mod session;
pub mod side_by_side;
pub mod table;
pub mod units;

pub use commands::{
    backup, daily_backups, demo, finish_upgrade, fit, generation, init, listen, members, migrate,
    monitor, replace_keys, restore_keys, retire, save_keys, send, server, status, trial_boot, up,
};
pub use health::readiness::check_ready;
pub use health::{capacity, operator_folder, outages};
pub use local::erasure::erase_old_values;
pub use local::{load, supervisor, temp_cluster};
pub use remote::machines;
pub use remote::ssh::{NoPrompts, converse, exit_code, is_ssh_prompting};
