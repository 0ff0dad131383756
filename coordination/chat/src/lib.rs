//! A chat that compromised servers can neither read, forge nor reorder: the command `difato chat`.
//!
//! It is a client of the coordination service. `docs/internals/chat.md` describes its entries.
//!
//! | module | purpose |
//! |---|---|
//! | `arguments`, `commands` | the command line, and the commands that print one result |
//! | `console`, `typed`, `display`, `editor` | the client for terminals and scripts |
//! | `web` | the page for the browser |
//! | `session`, `feed`, `outbox`, `sending` | one person's reading and writing |
//! | `admin`, `trimming` | what client 0 does |
//! | `service`, `directory`, `log`, `message` | the clusters, and what they store |
//! | `text` | names, and text that is safe to show |
//! | [`mod@bench`] | delay and throughput |

#![forbid(unsafe_code)]

mod admin;
mod arguments;
pub mod bench;
mod commands;
mod console;
mod directory;
mod display;
mod editor;
mod feed;
mod limits;
mod log;
mod message;
mod outbox;
mod sending;
mod service;
mod session;
mod text;
mod trimming;
mod typed;
mod web;

use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::task::JoinHandle;

pub use crate::arguments::Arguments;
pub use crate::commands::run;

/// A task that ends when it is dropped.
struct Task(JoinHandle<()>);

impl Task {
    fn spawn(work: impl Future<Output = ()> + Send + 'static) -> Task {
        Task(tokio::spawn(work))
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        self.0.abort();
    }
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
