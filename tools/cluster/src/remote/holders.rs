//! Exchanges the notes of who was given which space key with the hosts (F14).
//!
//! A colleague's folder must not replace the key of a space that a client exported from this folder
//! uses. So a majority of the hosts keeps the notes, and a revocation reads them from a majority.

use std::io::{Read, Write};
use std::path::Path;

use anyhow::{Context, Result, ensure};
use cluster_folder::Folder;
use cluster_folder::catalog::seen::Seen;
use cluster_folder::files::MAX_FILE_BYTES;
use cluster_folder::open_items::host::Difference;
use cluster_folder::space_keys::holders::{HandOuts, Holders};
use shared_registers::cluster::ServerAddresses;

use crate::addresses::is_trial;
use crate::remote::open_items::store_command;
use crate::remote::ssh::{self, Prompts};
use crate::side_by_side::side_by_side;

/// The servers of any other folder run in that folder, or are not reached over ssh.
pub(super) fn has_hosts(folder: &Folder) -> bool {
    folder.servers().next().is_none() && !is_trial(folder)
}

/// Whether the folder has notes that the present hosts may lack.
pub(crate) fn are_unshared(folder: &Folder) -> bool {
    let holders = Holders::load(&folder.paths);
    let own = holders.hand_outs();
    has_hosts(folder)
        && !own.is_empty()
        && Seen::load(&folder.paths).hand_outs_on_hosts != own.fingerprint(folder)
}

/// Gives the hosts the folder's notes, and takes theirs. The folder must not be locked.
///
/// # Errors
///
/// No majority has answered, so the folder may lack a colleague's note.
pub(crate) fn exchange(dir: &Path) -> Result<()> {
    let folder = Folder::open(dir)?;
    if !has_hosts(&folder) {
        return Ok(());
    }
    let own = Holders::load(&folder.paths).hand_outs().clone();
    let answers = side_by_side(&folder.present_servers(), |server| ask(server, &own));
    let folder = Folder::lock(dir)?;
    folder.check_owner()?;
    let mut failure = "the others are retired".to_owned();
    let mut kept = Vec::new();
    for answer in answers {
        match answer {
            Ok(theirs) => kept.push(theirs),
            Err(why) => failure = format!("{why:#}"),
        }
    }
    kept.iter().flatten().try_for_each(|theirs| folder.take_hand_outs(theirs))?;
    ensure!(kept.len() > folder.cluster.f, "too few hosts answer over ssh ({failure})");
    // Another command in this folder may have added a note meanwhile.
    let merged = Holders::load(&folder.paths).hand_outs().clone();
    if kept.iter().flatten().filter(|theirs| **theirs == merged).count() > folder.cluster.f {
        let mut seen = Seen::load(&folder.paths);
        seen.hand_outs_on_hosts = merged.fingerprint(&folder);
        folder.set_seen(&seen)?;
    }
    Ok(())
}

/// `None` for a host of release 0.7.0, which ignores the notes and prints nothing.
fn ask(server: &ServerAddresses, own: &HandOuts) -> Result<Option<HandOuts>> {
    let difference = Difference { hand_outs: Some(own.clone()), ..Difference::default() };
    let bytes = serde_json::to_vec(&difference)?;
    let input = ssh::feed(move |mut pipe| pipe.write_all(&bytes))?;
    let mut answer = Vec::new();
    ssh::ask(server, Prompts::Refused, &store_command(), input, |said| {
        Ok(said.take(MAX_FILE_BYTES).read_to_end(&mut answer)?)
    })
    .with_context(|| ssh::name(server))?;
    if answer.is_empty() {
        return Ok(None);
    }
    // The parser's error would repeat what the host has sent.
    let parsed = serde_json::from_slice(&answer).ok();
    parsed.map(Some).with_context(|| format!("{}: its answer is not difato's", ssh::name(server)))
}
