//! Ends a `difato space` command that changes who can read. It takes the key to the listed machines
//! that have got a right (F13), and runs the [final check](FinalCheck).

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Result, bail};
use cluster_folder::shell::quote_path;
use cluster_tools::final_check::FinalCheck;
use cluster_tools::{NoPrompts, catch_up, machines};
use tokio::task::spawn_blocking;

use super::args::{OptionFlags, SpaceCommand};

pub(super) struct SpaceCheck {
    check: FinalCheck,
    dir: PathBuf,
    space: String,
    change: Change,
}

enum Change {
    /// The command itself takes a new key to the machines.
    Key,
    /// It changes rights. Before that, the machines of these clients got the space's key.
    Rights(BTreeSet<u32>),
}

fn names_rights(flags: &OptionFlags) -> bool {
    let OptionFlags { users, read, add, take, administer, .. } = flags;
    [users, read, add, take, administer].iter().any(|right| right.is_some())
}

/// Call it before the command connects, because the check connects as client 0 itself.
pub(super) async fn begin(command: &SpaceCommand, dir: &Path) -> Result<Option<SpaceCheck>> {
    let (space, replaces_key, makes_key) = match command {
        SpaceCommand::Encrypt { name, prepare: false, .. } => (name.clone(), true, true),
        SpaceCommand::Create { name, plain: false, .. } => (name.clone(), false, true),
        SpaceCommand::Create { name, flags, .. } | SpaceCommand::Change { name, flags }
            if names_rights(flags) =>
        {
            (name.clone(), false, false)
        }
        _ => return Ok(None),
    };
    let Some(check) = FinalCheck::of_space(dir, &space) else { return Ok(None) };
    let dir = dir.to_owned();
    let begin = move || {
        if makes_key {
            let check = if replaces_key { check.note_access() } else { check };
            return SpaceCheck { check, dir, space, change: Change::Key };
        }
        // Only the machines need a current folder, so the change goes on in any case.
        let _no_prompts = NoPrompts::begin();
        catch_up::try_compare(&dir);
        let before = machines::clients_with_key(&dir, &space).unwrap_or_default();
        SpaceCheck { check, dir, space, change: Change::Rights(before) }
    };
    Ok(Some(spawn_blocking(begin).await?))
}

/// Call it when the command has changed the space, and has closed its connection. An error in
/// `so_far`, such as a missed machine, is passed on after the check.
pub(super) async fn finish(begun: Option<SpaceCheck>, so_far: Result<()>) -> Result<()> {
    let Some(begun) = begun else { return so_far };
    spawn_blocking(move || begun.finish(so_far)).await?
}

impl SpaceCheck {
    fn finish(self, so_far: Result<()>) -> Result<()> {
        let SpaceCheck { check, dir, space, change } = self;
        let Change::Rights(before) = change else {
            let targets = machines::clients_with_key(&dir, &space).unwrap_or_default();
            return check.finish(|machine| targets.contains(&machine.client), so_far);
        };
        // The final check names a mistake in the list of machines.
        let (targets, brought) = match machines::are_listed(&dir) {
            Err(_) => (BTreeSet::new(), Ok(())),
            Ok(_) => match machines::note_lacking_key(&dir, &space, &before) {
                Ok(lacking) => (lacking.clone(), bring_key(&dir, &space, &lacking)),
                Err(why) => (BTreeSet::new(), Err(why)),
            },
        };
        // A closed stdout must not hide that a machine was missed.
        let so_far = brought.and(so_far);
        check.without_visits().finish(|machine| targets.contains(&machine.client), so_far)
    }
}

fn bring_key(dir: &Path, space: &str, clients: &BTreeSet<u32>) -> Result<()> {
    if clients.is_empty() {
        return Ok(());
    }
    if !catch_up::may_hand_out_keys(dir) {
        bail!(
            "the rights are changed, but no machine has got the key of the space {space}, because \
             this folder may lack a revocation; run `difato client update --dir {}`",
            quote_path(dir)
        );
    }
    machines::bring_key_to(dir, clients)?.check("the rights are changed, but the space's key")
}
