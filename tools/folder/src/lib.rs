//! Every file in a cluster's folder. This crate prints nothing, parses no arguments and opens no
//! connection.
//!
//! This crate is internal to `difato`, so any item may change in any release.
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
//! | `hidden` | where such a folder is built |
//! | [`cluster_text`], [`server_settings`], [`retired`] | the three files with settings |
//! | [`kept`] | what outlasts an edit of the settings |
//! | [`fitting`] | notes for fitting the capacity to new machines |
//! | [`clients`] | the client list and its keys |
//! | [`machines`], [`etcd_users`] | the client machines; whether a front end there had users |
//! | [`served_space`] | the space of that front end |
//! | [`catalog`] | what the hosts keep for all operators, and a folder's view of it |
//! | [`open_items`] | the steps that a change of access has left to do |
//! | [`migrate`] | a folder of an earlier release |
//! | [`space_keys`] | the keys of encrypted spaces |
//! | [`programs`] | the user's programs that a cluster names |
//! | [`key_claim`] | which process of a machine was the first to use a key |
//! | [`bundle`], [`server_bundle`] | files on their way to another machine |
//! | [`saved_keys`] | the file that an operator keeps for a disaster |
//! | [`revived_keys`] | the note that a restore has brought replaced keys back |
//! | [`admin`], [`plan_file`] | the operator's side of a change of generation |
//! | [`host`], [`next`], `staging` | a host's side of it |
//! | [`restart`] | new settings for a trial cluster that runs |
//! | [`state`], [`registers`] | the replicated state, and backups of it |
//! | [`daily`] | a host's daily backups |
//! | [`files`], [`error`], [`shell`] | reading single files; errors, and the commands in them |

#![forbid(unsafe_code)]
// Only `difato` uses this crate, so its documentation is read with `--document-private-items`.
#![allow(missing_docs, rustdoc::private_intra_doc_links)]

pub mod admin;
pub mod bundle;
pub mod catalog;
pub mod clients;
pub mod cluster_text;
#[cfg(test)]
mod crash_tests;
pub mod creation;
pub mod daily;
pub mod error;
pub mod etcd_users;
pub mod files;
pub mod fitting;
mod folder;
mod hidden;
pub mod host;
pub mod kept;
pub mod key_claim;
mod kinds;
pub mod machines;
pub mod migrate;
pub mod new_folder;
pub mod next;
pub mod open_items;
pub mod plan_file;
pub mod programs;
pub mod registers;
mod replace;
pub mod restart;
pub mod retired;
pub mod revived_keys;
pub mod saved_keys;
pub mod seen_users;
pub mod served_space;
pub mod server_bundle;
pub mod server_settings;
pub mod shell;
pub mod space_keys;
mod staging;
pub mod state;
mod steps;
pub mod weak_settings;

pub use folder::{Folder, Lock, LockedFolder};
