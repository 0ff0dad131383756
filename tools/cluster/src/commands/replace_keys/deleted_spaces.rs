//! Replaces the keys that deleted spaces have left behind (F8).
//!
//! The libraries create a space with the key that their folder has for its name, and a restore may
//! bring the space back. Without this step, a stolen key would then open new values.

use anyhow::Result;
use cluster_folder::Folder;
use cluster_folder::space_keys::SpaceKeys;

use super::{ReplaceKeysArgs, say, steps};
use crate::commands::members::space_keys::existing_spaces;
use crate::remote::machines::{self, Visit};
use crate::session;

pub(super) fn replace_keys(args: &ReplaceKeysArgs) -> Result<()> {
    // `space create` takes this lock too, so it creates none of the spaces meanwhile.
    let folder = Folder::lock(&args.dir)?;
    let keys = SpaceKeys::read(&folder.paths)?;
    let mut deleted: Vec<&str> = keys.present().map(|file| file.space.as_str()).collect();
    if !deleted.is_empty() {
        let existing = session::runtime()?.block_on(existing_spaces(&args.dir))?;
        deleted.retain(|space| !existing.contains(*space));
    }
    if deleted.is_empty() {
        return Ok(());
    }
    for space in &deleted {
        folder.renew_space_key(space)?;
    }
    drop(folder);
    steps::save(args)?;
    let gets_one = |machine: &_| deleted.iter().any(|space| machines::may_get_key(machine, space));
    let visit = Visit { is_quiet: true, needs_keys: true, ..Visit::default() };
    visit.make(&args.dir, gets_one)?.check("the new key of a deleted space")?;
    for space in &deleted {
        say(&format!("The deleted space {space} has a new key, in case it is created again."));
    }
    Ok(())
}
