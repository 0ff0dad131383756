//! Every file in a cluster's folder. This crate prints nothing, parses no arguments and opens no
//! connection.
//!
//! This crate is internal to `difato`, and its items are hidden. Those of release 0.5.0 keep
//! working. **Later ones are unstable**, and may change in any release.
//! `RUSTDOCFLAGS="--cfg internals" cargo doc` shows them.
//!
//! * [`Folder`] reads. It says which servers are here, whether one runs, and whose folder it is.
//! * Only a [`LockedFolder`] changes a folder that is in use. It has read `cluster.toml` under the
//!   lock. A new folder is built where nobody sees it.
//! * After a crash at any step, each file is old or new, and a second run finishes the change.
//!
//! | module | job |
//! |---|---|
//! | `kinds` | the table of all files: which are secret, and what takes them along |
//! | `replace`, `steps` | the one way to replace a file; single writes, syncs and renames |
//! | [`new_folder`], [`creation`] | a folder that appears whole; that of a new cluster |
//! | [`cluster_text`], [`server_settings`], [`retired`] | the three files with settings |
//! | [`kept`] | what outlasts an edit of the settings |
//! | [`one_sync`] | the file that lets `log` and `kv` answer after one sync |
//! | [`fitting`] | notes for fitting the capacity to new machines |
//! | [`clients`] | the client list and its keys |
//! | [`machines`], [`etcd_users`] | the client machines; whether a front end there had users |
//! | [`served_space`] | the space of that front end |
//! | [`catalog`] | what the hosts keep for all operators, and a folder's view of it |
//! | [`open_items`] | the steps that a change of access has left to do |
//! | `key_scheme`, `legacy` | which key files a cluster has; fixed keys, and their end |
//! | [`space_keys`] | the keys of encrypted spaces |
//! | [`programs`] | the user's programs that a cluster names |
//! | [`key_claim`] | which process of a machine was the first to use a key |
//! | [`bundle`], [`server_bundle`] | files on their way to another machine |
//! | [`saved_keys`] | the file that an operator keeps for a disaster |
//! | [`revived_keys`] | the note that a restore has brought replaced keys back |
//! | [`admin`], [`plan_file`] | the operator's side of a change of generation |
//! | [`host`], [`next`], `staging` | a host's side of it |
//! | [`state`], [`registers`] | the replicated state, and backups of it |
//! | [`daily`] | a host's daily backups |
//! | [`files`], [`error`], [`shell`] | reading single files; errors, and the commands in them |

#![forbid(unsafe_code)]
// Only `difato` uses this crate, so its documentation is read with `--document-private-items`.
#![allow(missing_docs, rustdoc::private_intra_doc_links)]

#[cfg_attr(not(any(clippy, internals)), doc(hidden))]
pub mod admin;
#[cfg_attr(not(any(clippy, internals)), doc(hidden))]
pub mod bundle;
#[cfg_attr(not(any(clippy, internals)), doc(hidden))]
pub mod catalog;
#[cfg_attr(not(any(clippy, internals)), doc(hidden))]
pub mod clients;
#[cfg_attr(not(any(clippy, internals)), doc(hidden))]
pub mod cluster_text;
#[cfg(test)]
mod crash_tests;
#[cfg_attr(not(any(clippy, internals)), doc(hidden))]
pub mod creation;
#[cfg_attr(not(any(clippy, internals)), doc(hidden))]
pub mod daily;
#[cfg_attr(not(any(clippy, internals)), doc(hidden))]
pub mod error;
#[cfg_attr(not(any(clippy, internals)), doc(hidden))]
pub mod etcd_users;
#[cfg_attr(not(any(clippy, internals)), doc(hidden))]
pub mod files;
#[cfg_attr(not(any(clippy, internals)), doc(hidden))]
pub mod fitting;
mod folder;
#[cfg_attr(not(any(clippy, internals)), doc(hidden))]
pub mod host;
#[cfg_attr(not(any(clippy, internals)), doc(hidden))]
pub mod kept;
#[cfg_attr(not(any(clippy, internals)), doc(hidden))]
pub mod key_claim;
mod key_scheme;
mod kinds;
mod legacy;
#[cfg_attr(not(any(clippy, internals)), doc(hidden))]
pub mod machines;
#[cfg_attr(not(any(clippy, internals)), doc(hidden))]
pub mod new_folder;
#[cfg_attr(not(any(clippy, internals)), doc(hidden))]
pub mod next;
#[cfg_attr(not(any(clippy, internals)), doc(hidden))]
pub mod one_sync;
#[cfg_attr(not(any(clippy, internals)), doc(hidden))]
pub mod open_items;
#[cfg_attr(not(any(clippy, internals)), doc(hidden))]
pub mod plan_file;
#[cfg_attr(not(any(clippy, internals)), doc(hidden))]
pub mod programs;
#[cfg_attr(not(any(clippy, internals)), doc(hidden))]
pub mod registers;
mod replace;
#[cfg_attr(not(any(clippy, internals)), doc(hidden))]
pub mod retired;
#[cfg_attr(not(any(clippy, internals)), doc(hidden))]
pub mod revived_keys;
#[cfg_attr(not(any(clippy, internals)), doc(hidden))]
pub mod saved_keys;
#[cfg_attr(not(any(clippy, internals)), doc(hidden))]
pub mod served_space;
#[cfg_attr(not(any(clippy, internals)), doc(hidden))]
pub mod server_bundle;
#[cfg_attr(not(any(clippy, internals)), doc(hidden))]
pub mod server_settings;
#[cfg_attr(not(any(clippy, internals)), doc(hidden))]
pub mod shell;
#[cfg_attr(not(any(clippy, internals)), doc(hidden))]
pub mod space_keys;
mod staging;
#[cfg_attr(not(any(clippy, internals)), doc(hidden))]
pub mod state;
mod steps;

#[cfg_attr(not(any(clippy, internals)), doc(hidden))]
pub use folder::{Folder, Lock, LockedFolder};
#[cfg_attr(not(any(clippy, internals)), doc(hidden))]
pub use key_scheme::KeyScheme;
