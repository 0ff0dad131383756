//! Chooses the [final check](FinalCheck) of a `difato space` command that changes who can read.

use std::path::Path;

use anyhow::Result;
use cluster_tools::final_check::FinalCheck;
use cluster_tools::{catch_up, machines};
use tokio::task::spawn_blocking;

use super::args::SpaceCommand;

pub(super) struct SpaceCheck {
    check: FinalCheck,
    /// The space whose key the command takes to the machines, if it does.
    new_key_of: Option<String>,
}

/// Call it before the command connects, because the check connects as client 0 itself.
pub(super) async fn begin(command: &SpaceCommand, dir: &Path) -> Result<Option<SpaceCheck>> {
    let (check, new_key_of) = match command {
        SpaceCommand::Encrypt { name, prepare: false, .. } => {
            let check = FinalCheck::of_space(dir, name);
            (spawn_blocking(|| check.map(FinalCheck::note_access)).await?, Some(name))
        }
        SpaceCommand::Create { name, plain: false, .. } => {
            (FinalCheck::of_space(dir, name), Some(name))
        }
        SpaceCommand::Create { name, flags, .. } | SpaceCommand::Change { name, flags }
            if flags.read.is_some() || flags.users.is_some() =>
        {
            let check = FinalCheck::of_space(dir, name).map(FinalCheck::without_visits);
            // Only the check needs a current folder, so the change goes on in any case.
            if check.is_some() {
                let dir = dir.to_owned();
                spawn_blocking(move || catch_up::try_compare(&dir)).await?;
            }
            (check, None)
        }
        _ => (None, None),
    };
    Ok(check.map(|check| SpaceCheck { check, new_key_of: new_key_of.cloned() }))
}

/// Call it when the command has changed the space, and has closed its connection. An error in
/// `so_far`, such as a missed machine, is passed on after the check.
pub(super) async fn finish(begun: Option<SpaceCheck>, so_far: Result<()>) -> Result<()> {
    let Some(SpaceCheck { check, new_key_of }) = begun else { return so_far };
    spawn_blocking(move || {
        let space = new_key_of.as_deref();
        check.finish(|machine| space.is_some_and(|name| machines::gets_key(machine, name)), so_far)
    })
    .await?
}
