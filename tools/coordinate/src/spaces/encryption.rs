//! `difato space encrypt`, and the key of `difato space create --encrypted` (S4, S8, S9).
//!
//! A new key is on this machine's disk before the servers hear of it. So whenever the command ends,
//! no data is without its key.

use std::path::Path;
use std::sync::Arc;

use anyhow::Result;
use cluster_folder::Folder;
use cluster_folder::shell::quote_path;
use cluster_tools::error::bad_input;
use cluster_tools::{operator_folder, output};
use coordination_client::key_file::{self, KeyFile};
use coordination_client::limits::ENCRYPTION_LEVEL;
use coordination_client::{
    Coordination, Error, KeyId, Refusal, Space, SpaceKey, SpaceOptions, Taken,
};
use serde_json::json;
use shared_registers::cluster::Paths;

use super::args::Source;
use crate::print;
use crate::progress::Progress;

async fn check_level(service: &Coordination, dir: &Path) -> Result<()> {
    if service.level().await?.is_some_and(|now| now.level >= ENCRYPTION_LEVEL) {
        return Ok(());
    }
    Err(bad_input(format!(
        "this cluster cannot encrypt yet; upgrade its servers, and run `difato cluster \
         finish-upgrade --dir {}`",
        quote_path(dir)
    )))
}

/// Creates a space with a new key, or with the one that its name has here already.
pub(super) async fn create(
    service: &Coordination,
    dir: &Path,
    name: &str,
    options: SpaceOptions,
) -> Result<Space> {
    check_level(service, dir).await?;
    // A key file would block a plain space of this name.
    match service.space_unchecked(name).key_id().await {
        Err(Error::Refused(Refusal::NoSpace(_))) => {}
        Ok(None) => Err(bad_input(format!(
            "the space {name:?} exists already; to encrypt it, run `difato space encrypt {name}`"
        )))?,
        Ok(_) | Err(Error::Refused(Refusal::Denied { .. })) => {
            Err(Error::from(Refusal::Exists(Taken::Space(name.to_owned()))))?
        }
        Err(error) => Err(error)?,
    }
    let folder = Folder::lock_as_owner(dir)?;
    if KeyFile::load(&key_file::path(&folder.paths, name), name)?.is_some() {
        drop(folder);
        return Ok(service.create_space(name, options).await?);
    }
    let new = KeyFile::generate(name, 1)?;
    // The folder stays locked. Otherwise another command could create the space with this key, and
    // this one would then remove it as unused.
    folder.set_space_key(&new)?;
    match service.create_space(name, options).await {
        Ok(space) => {
            tell_of_new_key(dir, name);
            Ok(space)
        }
        Err(error) if error.may_have_happened() => Err(error.into()),
        Err(error) => folder.remove_unused_key(&new).and(Err(error.into())),
    }
}

fn tell_of_new_key(dir: &Path, name: &str) {
    let (paths, quoted) = (Paths::new(dir), quote_path(dir));
    let keep = match Folder::is_operators(&paths) {
        true => format!("save it with `{}`", operator_folder::save_keys_command(dir)),
        false => "copy it into the operator's folder, and save the keys there".to_owned(),
    };
    output::eprint(&format!(
        "the only copy of this space's key is {}, and no backup has it; {keep}, and give it to \
         clients with `difato client export --dir {quoted} --id IDS`",
        key_file::path(&paths, name).display()
    ));
}

/// Runs `difato space encrypt`.
pub(super) async fn encrypt(
    space: &Space,
    dir: &Path,
    from: Option<Source>,
    as_json: bool,
) -> Result<()> {
    let (paths, name) = (Paths::new(dir), space.name());
    check_level(space.coordination(), dir).await?;
    let present = KeyFile::load(&key_file::path(&paths, name), name)?;
    let (counter, named) = (present.as_ref().map_or(0, |it| it.id.counter), space.key_id().await?);
    let spare = |id| KeyFile::load(&key_file::spare_path(&paths, name, id), name);
    let adopted = named.filter(|id| id.counter > counter).map(spare).transpose()?.flatten();
    let (new, entries) = match adopted {
        // An earlier run has ended between the switch and the last change of the files.
        Some(new) => (new, None),
        None => {
            let old = source(space, &paths, (present, named), from)?;
            let counter = counter.max(old.as_ref().map_or(0, |key| key.id().counter));
            let new = KeyFile::generate(name, counter.saturating_add(1))?;
            let entries = convert(space, dir, old, &new).await?;
            (new, Some(entries))
        }
    };
    Folder::lock_as_owner(dir)?.set_space_key(&new)?;
    tell_of_new_key(dir, name);
    let entries = match entries {
        Some(entries) => entries as u64,
        None => space
            .coordination()
            .spaces()
            .await?
            .iter()
            .find(|it| it.name == name)
            .map_or(0, |it| it.entries),
    };
    let json = json!({ "encrypted": name, "entries": entries, "key_id": new.id.to_string() });
    let s = if entries == 1 { "y" } else { "ies" };
    print::result(
        as_json,
        &json,
        &format!("encrypted space {name}, with {entries} entr{s}, under key {}", new.id),
    )
}

/// S9: only this machine's files and the operator say how the values are read. What the servers
/// have `named` serves only for the advice.
fn source(
    space: &Space,
    paths: &Paths,
    (present, named): (Option<KeyFile>, Option<KeyId>),
    from: Option<Source>,
) -> Result<Option<Arc<SpaceKey>>> {
    let (name, is_given) = (space.name(), from.is_some());
    let key = match from {
        None => space.is_encrypted().map(|_| present.and_then(|file| file.key))?,
        Some(Source::Plain) => None,
        Some(Source::Key(id)) => {
            let (path, present) =
                (key_file::spare_path(paths, name, id), present.filter(|it| it.id == id));
            let file = present.into_iter().chain(KeyFile::load(&path, name)?).find_map(|it| it.key);
            let lacks = format!("there is no {}; take it from the saved keys", path.display());
            Some(file.ok_or_else(|| bad_input(lacks))?)
        }
    };
    let (has, flag) = match named {
        _ if named == key.as_ref().map(|key| key.id()) => return Ok(key),
        Some(id) if is_given || key_file::spare_path(paths, name, id).exists() => {
            (format!("has the key {id}"), id.to_string())
        }
        // The first request names the file that is missing or outdated.
        Some(_) => return Ok(key),
        None => ("is not encrypted".to_owned(), "plain".to_owned()),
    };
    Err(bad_input(format!(
        "nothing was changed, because the servers say that the space {name:?} {has}; if you have \
         restored such a backup, give `--from {flag}`, and otherwise suspect a break-in"
    )))
}

async fn convert(
    space: &Space,
    dir: &Path,
    old: Option<Arc<SpaceKey>>,
    new: &KeyFile,
) -> Result<usize> {
    Folder::lock_as_owner(dir)?.add_spare_key(new)?;
    let progress = Progress::new();
    let mut last = usize::MAX;
    let show = |done, all| {
        if std::mem::replace(&mut last, done) >= done {
            progress.begin("encrypting", all as u64);
        }
        progress.set(done as u64);
    };
    let key = new.key.clone().expect("it was just generated");
    let done = async { space.begin_conversion(old, key).await?.finish(show).await }.await;
    progress.end();
    match done {
        Ok(entries) => Ok(entries),
        Err(error) if error.may_have_happened() && !matches!(error, Error::Forged { .. }) => {
            Err(anyhow::Error::from(error)
                .context("the space has its old key or the new one; run this again"))
        }
        Err(error) if error.may_have_happened() => Err(error.into()),
        Err(error) => Folder::lock(dir)?.remove_unused_key(new).and(Err(error.into())),
    }
}
