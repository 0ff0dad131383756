//! Gives a new key to each restored space whose key was replaced after the backup. No client goes
//! back to an earlier key, so front ends could not serve it otherwise. The id of the earlier key
//! comes from the operator's backup, and never from the servers (S9).

use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use coordination_client::admin::KeyId;
use coordination_client::{Coordination, Error};

use super::say;
use crate::remote::machines::Visit;
use crate::{output, session};

/// Call it only for a confirmed restore. Returns the spaces that still have their earlier key.
pub(super) fn replace(dir: &Path, mut spaces: Vec<(String, KeyId)>) -> Vec<(String, KeyId)> {
    if spaces.is_empty() {
        return spaces;
    }
    // A machine takes no key before it follows the restore. The last visit names those it misses.
    let visit = Visit { restore_is_confirmed: true, is_quiet: true, ..Visit::default() };
    let _ = visit.make(dir, |_| true);
    spaces.retain(|(space, id)| {
        let Err(why) = encrypt(dir, space, *id) else { return false };
        output::eprint(&format!("could not give the space {space} a new key: {why:#}"));
        true
    });
    spaces
}

fn encrypt(dir: &Path, space: &str, from: KeyId) -> Result<()> {
    // An interrupted run may have got that far.
    if opens(dir, space)? {
        return Ok(());
    }
    say(&format!("Encrypting the space {space} again."));
    let ended = Command::new("/proc/self/exe")
        .args(["space", "encrypt", "--client", "0", "--force", "--from", &from.to_string()])
        .arg("--dir")
        .arg(dir)
        .args(["--", space])
        .envs(crate::remote::ssh::connections_for_child())
        .env(crate::final_check::IS_A_STEP, "1")
        .status()?;
    // It also fails if it has only missed a machine.
    ensure!(opens(dir, space)?, "`difato space encrypt` has ended with {ended}");
    Ok(())
}

fn opens(dir: &Path, space: &str) -> Result<bool> {
    session::runtime()?.block_on(async {
        let service = Coordination::connect(dir, Some(0))?;
        let info = service.space_unchecked(space).info().await;
        service.close().await;
        match info {
            Ok(_) => Ok(true),
            Err(Error::SpaceKey { .. }) => Ok(false),
            Err(why) => Err(why.into()),
        }
    })
}
