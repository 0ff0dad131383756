//! The commands of `difato` that create, run and inspect a cluster, and what all commands share.
//!
//! A command's module has its `run` function. Its submodule `args` has the arguments, whose doc
//! comments are the text of `--help`.
//!
//! | module | command |
//! |---|---|
//! | [`init`], [`up`] | `cluster init`, `cluster up` |
//! | [`send`], [`listen`], [`status`], [`retire`], [`demo`] | the commands of the same names |
//! | [`monitor`] | `exporter`, `dashboard` |
//! | [`backup`], [`server`] | `backup`, `restore`, `server` |
//! | [`generation`] | `cluster change`, and its single steps |
//! | [`members`] | `client`, `keys` |
//!
//! | module | shared job |
//! |---|---|
//! | [`environment`], [`units`] | variables; times, sizes and lists of clients as text |
//! | [`output`], [`table`], `shell` | stdout and stderr, columns, quoting |
//! | [`error`] | the errors that choose an exit code |
//! | [`session`] | the runtime, connections and Ctrl-C |
//! | `health`, [`outages`], `lost` | whether a cluster can order, and warnings about it |
//! | `usage`, `warnings` | how full the spaces are; what needs attention before it fails |
//! | `snapshot`, `liars`, `attention` | one round of reports; who has lied; what to do |
//! | `readiness`, [`large_limits`] | whether all servers can switch; who has the large limits |
//! | [`capacity`] | whether the guests can hold a space |
//! | `repairs` | replaced guests, mended files, and requests that crash guests |
//! | `fixed_keys` | which servers accept fixed keys, and which clients use them |
//! | `walls` | each guest's wall and limits, and who vouches for them |
//! | `files`, `cluster_text`, [`registers`] | a cluster's files, its `cluster.toml`, a read file |
//! | `new_folder`, `addresses` | creates a cluster's folder; warns of unreachable addresses |
//! | `bundle`, `ssh`, `next_steps` | carry files and commands to other machines; say how |
//! | [`supervisor`], [`temp_cluster`] | the processes of a cluster; a temporary cluster |
//! | [`load`] | measured loads |

#![forbid(unsafe_code)]
// Only `difato` uses this crate, so its documentation is read with `--document-private-items`.
#![allow(rustdoc::private_intra_doc_links)]

mod addresses;
mod commands;
pub mod environment;
pub mod error;
mod health;
mod local;
pub mod output;
mod remote;
pub mod session;
pub mod table;
pub mod units;

pub use cluster_folder::registers;
pub use commands::{
    backup, demo, generation, init, listen, members, monitor, retire, send, server, status, up,
};
pub use health::{capacity, large_limits, outages};
pub use local::{load, supervisor, temp_cluster};
