//! The data of a take-over and of the way back. All functions block.
//!
//! | module | purpose |
//! |---|---|
//! | `steps`, `survey`, `last_state`, `files` | the work on a member's machine |
//! | `secrets` | what that machine keeps of the operator's access to etcd |
//! | `calls`, `login` | the operator's side of those steps |
//! | `space` | sizes the space, and keeps its leases |
//! | `inward` | from etcd into the space, with the comparison |
//! | `outward` | from the space into a snapshot |
//! | `fall_back` | from the files of an etcd that has failed into the space |
//!
//! A snapshot holds secrets. So its files have no name, and vanish even if the command is killed.

mod calls;
mod fall_back;
mod files;
mod inward;
mod last_state;
mod login;
mod outward;
mod secrets;
mod space;
mod steps;
mod survey;
#[cfg(test)]
mod tests;

use std::fmt::Display;
use std::time::Duration;

use anyhow::{Error, Result, anyhow};
use cluster_tools::error::Exit;

pub(crate) use self::calls::{await_etcd, check_users, status, thaw};
pub(crate) use self::fall_back::{Files, check_logs, compare_files, import_files};
pub(crate) use self::inward::{
    Copied, Copying, confirm, copy, freeze_and_copy, read_back, rehearse,
};
pub(crate) use self::login::{NoPasswordPrompt, is_prompting, leave_prompt};
pub(crate) use self::outward::{
    Exported, Prepared, check_quota, confirm_export, export, measure, prepare_export,
};
pub(crate) use self::secrets::{Identity, forget_secrets};
pub(crate) use self::space::{fit_space, keep_leases};
pub(crate) use self::steps::{Step, await_etcd_briefly, check_quorum, get, serve, thaw_alone};
pub(crate) use self::survey::forget_users;
use super::space::Destination;
use super::types::Found;
use crate::INTERRUPTED;
use crate::etcd::wanted_space::WantedSpace;

/// What a trial of the move has shown.
#[derive(Default)]
pub(crate) struct Rehearsal {
    pub(crate) keys: u64,
    /// The size of the snapshot.
    pub(crate) bytes: u64,
    pub(crate) users: u64,
    /// The seconds that each lease was granted for.
    pub(crate) lease_ttls: Vec<u64>,
    pub(crate) has_patroni: bool,
    /// How long moving the data keeps programs from writing.
    pub(crate) pause: Duration,
    /// Sentences for the plan.
    pub(crate) notes: Vec<String>,
    wanted: WantedSpace,
}

impl Rehearsal {
    /// For a move that cannot be rehearsed, because etcd has failed.
    pub(crate) fn guessed(pause: Duration) -> Rehearsal {
        Rehearsal { pause, ..Rehearsal::default() }
    }
}

/// Patroni writes `/NAMESPACE/SCOPE/initialize` once, and keeps it.
fn is_of_patroni(key: &[u8]) -> bool {
    key.ends_with(b"/initialize") && !key.starts_with(b"/registry/")
}

fn setting(found: &Found, name: &str) -> Option<String> {
    let (_, value) = found.settings.iter().rfind(|(flag, _)| flag == name)?;
    Some(value.trim().to_owned()).filter(|value| !value.is_empty())
}

/// Does the work, unless Ctrl-C comes first.
fn interruptible<T>(to: &Destination, work: impl Future<Output = Result<T>>) -> Result<T> {
    to.runtime.block_on(async {
        tokio::select! {
            done = work => done,
            _ = to.interrupted() => Err(Exit::with(INTERRUPTED, "interrupted".into())),
        }
    })
}

pub(super) fn no_room(why: impl Display) -> Error {
    anyhow!(
        "cannot keep the snapshot in {}: {why}; set TMPDIR to a folder with room for twice the \
         data",
        std::env::temp_dir().display()
    )
}
