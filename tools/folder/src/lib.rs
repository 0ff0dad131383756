//! Every file in a cluster's folder.

#![forbid(unsafe_code)]
// Only `difato` uses this crate, so its documentation is read with `--document-private-items`.
#![allow(missing_docs, rustdoc::private_intra_doc_links)]

pub mod admin;
pub mod bundle;
pub mod clients;
pub mod cluster_text;
pub mod creation;
pub mod error;
mod expiring_keys;
pub mod files;
mod folder;
pub mod host;
mod kinds;
pub mod new_folder;
pub mod next;
pub mod plan_file;
pub mod registers;
mod replace;
pub mod retired;
pub mod server_bundle;
pub mod server_settings;
pub mod shell;
mod staging;
pub mod state;
mod steps;

pub use folder::{Folder, Lock, LockedFolder};
