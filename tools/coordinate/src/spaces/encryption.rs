//! The key of `difato space create` (S4).
//!
//! A new key is on this machine's disk before the servers hear of it. So whenever the command ends,
//! no data is without its key.

use std::path::Path;

use anyhow::Result;
use cluster_folder::Folder;
use cluster_folder::shell::quote_path;
use cluster_tools::catch_up::{self, Comparison};
use cluster_tools::error::bad_input;
use cluster_tools::machines::{self, Missed};
use cluster_tools::{operator_folder, output};
use coordination_client::admin::SpaceOptions;
use coordination_client::failure::Taken;
use coordination_client::key_file;
use coordination_client::{Coordination, Error, Refusal, Space};
use shared_registers::cluster::Paths;
use tokio::task::spawn_blocking;

/// Creates a space with a new key. A folder without the key of client 0 makes none, so there the
/// space gets the key that its name has already, or the command fails.
pub(crate) async fn create(
    service: &Coordination,
    dir: &Path,
    name: &str,
    options: SpaceOptions,
) -> Result<Space> {
    service.check_level().await?;
    if !service.makes_space_keys() {
        return create_with_shared_key(service, name, options).await;
    }
    // Of two commands in this folder, the second must find the space before it touches the key.
    let folder = Folder::lock_as_owner(dir)?;
    // A new key file would block the space that has this name.
    match service.space_unchecked(name).key_id().await {
        Err(Error::Refused(Refusal::NoSpace(_))) => {}
        Ok(None) => Err(bad_input(format!(
            "the space {name:?} exists already; to encrypt it, run `difato space encrypt {name} \
             --client 0`"
        )))?,
        Ok(_) | Err(Error::Refused(Refusal::Denied { .. })) => {
            Err(Error::from(Refusal::Exists(Taken::Space(name.to_owned()))))?
        }
        Err(error) => Err(error)?,
    }
    let renewed = folder.renew_space_key(name)?;
    match service.create_space_with_stored_key(name, options).await {
        Ok(space) => {
            let folder = folder.unlock();
            tell_of_new_key(dir, &key_file::path(&folder.paths, name));
            spread_key(dir, name).await?.warn("the key of the new space");
            Ok(space)
        }
        Err(error) if error.may_have_happened() => Err(error.into()),
        Err(error) => folder.undo_renewal(&renewed).and(Err(error.into())),
    }
}

/// A key that a client made would reach neither the other clients nor the saved keys, so it would
/// lock them out. The libraries take the shared key too. So `replace-keys` replaces that key while
/// the space is gone, and `status` warns if it is exposed or outdated (S4).
async fn create_with_shared_key(
    service: &Coordination,
    name: &str,
    options: SpaceOptions,
) -> Result<Space> {
    let space = service.create_space_with_stored_key(name, options).await?;
    output::eprint(&format!(
        "the space {name:?} has the key that this folder had for its name, because a new key would \
         not reach the other clients from here; for a fresh key, ask the operator to run `difato \
         space encrypt {name} --client 0`"
    ));
    Ok(space)
}

/// Compares the folder with the cluster, while any connection to the cluster stays alive.
pub(super) async fn compare(dir: &Path) -> Result<Comparison> {
    let dir = dir.to_owned();
    spawn_blocking(move || catch_up::compare(&dir)).await?
}

/// Fails unless the folder can give the space's machines a new key, or `force` passes them over.
pub(super) async fn check_folder(dir: &Path, space: &str, force: bool) -> Result<()> {
    let comparison = compare(dir).await?;
    comparison.check_spaces(|it| it == space)?;
    if force {
        return Ok(());
    }
    comparison.check_machines(|machine| machines::may_get_key(machine, space))
}

/// Runs a visit of the client machines, while the connection to the cluster stays alive.
pub(super) async fn visit(
    visit: fn(&Path, &str) -> Result<Missed>,
    dir: &Path,
    space: &str,
) -> Result<Missed> {
    let dir = dir.to_owned();
    let space = space.to_owned();
    spawn_blocking(move || visit(&dir, &space)).await?
}

/// Takes a space's present key to the client machines that use it, and its id to the others.
pub(super) async fn spread_key(dir: &Path, space: &str) -> Result<Missed> {
    let missed = visit(machines::bring_key, dir, space).await?;
    visit(machines::block_space, dir, space).await?.warn("the id of the space's key");
    Ok(missed)
}

pub(super) fn tell_of_new_key(dir: &Path, file: &Path) {
    let (paths, quoted) = (Paths::new(dir), quote_path(dir));
    let keep = match Folder::is_operators(&paths) {
        true => format!("save it with `{}`", operator_folder::save_keys_command(dir)),
        false => "copy it into the operator's folder, and save the keys there".to_owned(),
    };
    if machines::are_listed(dir).unwrap_or(false) {
        return output::eprint(&format!(
            "the space's new key is not saved yet, so {keep}; if you have exported clients by \
             hand, export them again; make a fresh backup once the space uses the new key"
        ));
    }
    output::eprint(&format!(
        "the only copy of this space's key is {}, and no backup has it; {keep}, and give it to \
         clients with `difato client export --dir {quoted} --id IDS`",
        file.display()
    ));
}
