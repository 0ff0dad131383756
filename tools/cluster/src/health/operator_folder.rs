//! What the operator's folder needs, whatever the cluster's health. [`Warning`]s come out.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::Result;
use cluster_folder::Folder;
use cluster_folder::admin::{plan_path, replacing_path};
use cluster_folder::cluster_text::ClusterText;
use cluster_folder::plan_file::PlanFile;
use cluster_folder::saved_keys::{SavedKeys, USUAL_NAME};
use cluster_folder::shell::quote_path;
use coordination_client::key_file::{self, KeyFile};
use nix::unistd::{AccessFlags, access};
use protocol::generation::Origin;
use shared_registers::cluster::Paths;
use shared_registers::ids::ClientId;

use crate::health::outdated::Outdated;
use crate::health::warnings::Warning;
use crate::remote::next_steps;
use crate::{addresses, output};

/// The warnings about the folder in `dir`, the most urgent first.
pub(crate) fn warnings(dir: &Path) -> Vec<Warning> {
    let Ok(folder) = Folder::open(dir) else { return Vec::new() };
    let mut all = Vec::from_iter(unfinished_change(&folder));
    all.extend(unusable_space_keys(&folder));
    // One command ends both.
    all.extend(misplaced_keys(&folder).or_else(|| outdated_file(&folder)));
    all.extend(lost_line(&folder));
    all
}

/// The warning about an `outdated` folder, with the advice that fits the folder in `dir`.
pub(crate) fn outdated(dir: &Path, outdated: &Outdated) -> Warning {
    let mut warning = outdated.warning();
    let Ok(folder) = Folder::open(dir) else { return warning };
    if replacing_path(&folder.paths).exists() {
        warning.advice = format!(
            "`{}` was interrupted, so run it again; but if a colleague has replaced all keys \
             since, {}",
            replace_keys_command(&folder),
            fetch_keys_advice(dir)
        );
    } else if plan_path(&folder.paths).exists() {
        warning.advice = "that change was interrupted; run the same command again".to_owned();
        if PlanFile::read(&plan_path(&folder.paths)).is_ok_and(|plan| plan.needs_seal()) {
            warning.advice += &format!(": `{}`", change_command(&folder));
        }
    } else if folder.paths.client_keys(ClientId(0)).exists() {
        warning.advice = fetch_keys_advice(dir);
    }
    warning
}

/// The folder's saved keys as a word of a command. It is the usual name if that is the same file.
fn saved_keys_word(dir: &Path) -> String {
    let noted = Folder::open(dir).ok().and_then(|folder| folder.saved_keys_path());
    let usual = std::path::absolute(USUAL_NAME).ok();
    let other = noted.filter(|file| Some(file) != usual.as_ref());
    other.map_or(USUAL_NAME.to_owned(), |file| quote_path(&file))
}

pub(crate) fn restore_keys_command(dir: &Path) -> String {
    format!("difato cluster restore-keys --dir {} {}", quote_path(dir), saved_keys_word(dir))
}

/// The advice for a folder that lacks what a colleague has made.
pub(crate) fn fetch_keys_advice(dir: &Path) -> String {
    format!("fetch the newest saved keys, and run `{}`", restore_keys_command(dir))
}

/// The advice for a request that has failed with `error`, if the servers have newer keys than this
/// operator's folder. The library advises a new `cluster.toml`, which lacks the replaced keys.
pub fn advice_on_new_keys(dir: &Path, error: &anyhow::Error) -> Option<String> {
    let is_behind = format!("{error:#}").contains("it has new keys");
    (is_behind && Folder::is_operators(&Paths::new(dir)))
        .then(|| format!("if a colleague has replaced the keys, {}", fetch_keys_advice(dir)))
}

pub(crate) fn replace_keys_command(folder: &Folder) -> String {
    let dir = folder.paths.dir();
    format!("difato cluster replace-keys --dir {} --keys {}", quote_path(dir), saved_keys_word(dir))
}

/// `difato space VERB` as client 0. `more_flags` is empty, or begins with a blank.
pub(crate) fn space_command(verb: &str, space: &str, dir: &Path, more_flags: &str) -> String {
    let flags = format!("--dir {} --client 0{more_flags}", quote_path(dir));
    // A valid name needs no quotes, but may look like a flag.
    if space.starts_with('-') {
        format!("difato space {verb} {flags} -- {space}")
    } else {
        format!("difato space {verb} {space} {flags}")
    }
}

/// The advice for a space that needs a new key, if the folder lacks the present one.
pub(crate) fn lacking_space_key_advice(dir: &Path, space: &str) -> String {
    format!(
        "once you have got that key back from newer saved keys or from a client, run `{}`; if no \
         copy is left, the values are lost, so run `{}`, and create the space again",
        space_command("encrypt", space, dir, ""),
        space_command("delete", space, dir, "")
    )
}

/// `difato cluster change`, with the saved keys if the admin key has left the folder for them.
pub(crate) fn change_command(folder: &Folder) -> String {
    let dir = folder.paths.dir();
    let command = format!("difato cluster change --dir {}", quote_path(dir));
    match folder.saved_keys_path() {
        Some(_) => format!("{command} --keys {}", saved_keys_word(dir)),
        None => command,
    }
}

/// An edit has taken a line from `cluster.toml`.
pub(crate) fn lost_line(folder: &Folder) -> Option<Warning> {
    if !folder.has_lost_first_settings() {
        return None;
    }
    let advice = match ClusterText::load(&folder.paths).and_then(|text| text.first_settings()) {
        Ok(Some(line)) => format!("put it back: {line}"),
        _ => "take it from another copy of that file".to_owned(),
    };
    let file = folder.paths.cluster_toml();
    let what = format!("the line of the first settings in {} is lost or changed", file.display());
    Some(Warning { what, advice })
}

/// The new generation serves, and the last steps are missing.
fn unfinished_change(folder: &Folder) -> Option<Warning> {
    let plan = PlanFile::read(&plan_path(&folder.paths)).ok()?;
    let command = if replacing_path(&folder.paths).exists() {
        replace_keys_command(folder)
    } else if matches!(plan.plan().origin, Origin::Backup(_)) {
        // The folder does not know where the backup is.
        change_command(folder) + " --backup FILE"
    } else {
        change_command(folder)
    };
    (plan.new.id() == folder.cluster.id()).then(|| Warning {
        what: "a change is unfinished, so hosts may still have old keys and data".to_owned(),
        advice: format!(
            "repeat its command, `{command}`; without ssh, run `difato server finish` on each \
             host, and delete plan.* everywhere"
        ),
    })
}

fn unusable_space_keys(folder: &Folder) -> Vec<Warning> {
    let warning = |space: &String| {
        let path = key_file::path(&folder.paths, space);
        // Whoever only asks for the status need not be allowed to read the keys.
        access(&path, AccessFlags::R_OK).ok()?;
        let sentence = KeyFile::load(&path, space).err()?.to_string();
        let (what, advice) = sentence.split_once("; ").unwrap_or((&sentence, "check that file"));
        Some(Warning { what: what.to_owned(), advice: advice.to_owned() })
    };
    key_file::spaces(&folder.paths).iter().filter_map(warning).collect()
}

fn misplaced_keys(folder: &Folder) -> Option<Warning> {
    let is_trial =
        folder.servers().next().is_some() && !addresses::span_machines(&folder.cluster.servers);
    let keys = name_keys(&folder.misplaced_keys()).filter(|_| !is_trial)?;
    Some(Warning {
        what: format!("this folder holds {keys}, which an intruder on this machine could steal"),
        advice: format!(
            "run `{}`, and keep that file elsewhere",
            save_keys_command(folder.paths.dir())
        ),
    })
}

/// Words for the [misplaced keys](Folder::misplaced_keys).
pub(crate) fn name_keys(names: &[String]) -> Option<&'static str> {
    match (names.iter().any(|name| name.ends_with("admin.key")), names.len()) {
        (_, 0) => None,
        (true, 1) => Some("the admin key"),
        (true, _) => Some("the admin key and the servers' keys"),
        (false, _) => Some("the servers' keys"),
    }
}

fn outdated_file(folder: &Folder) -> Option<Warning> {
    let is_here = folder.saved_keys_path().is_some_and(|file| file.exists());
    let update = if is_here { "update them" } else { "fetch that file, and update it" };
    folder.saved_keys_are_outdated().then(|| Warning {
        what: "the saved keys are outdated, because clients, servers, space keys or the \
               settings of the daily backups have changed"
            .to_owned(),
        advice: format!("{update} with `{}`", save_keys_command(folder.paths.dir())),
    })
}

/// Says on stderr if the saved keys of the folder in `dir` are outdated.
pub fn remind(dir: &Path) {
    if let Some(warning) = Folder::open(dir).ok().as_ref().and_then(outdated_file) {
        output::eprint(&warning.to_string());
    }
}

/// Reads the file of `--keys`.
pub fn read_saved_keys(path: &Path) -> Result<SavedKeys> {
    let saved = SavedKeys::read(path)?;
    warn_if_readable(path);
    Ok(saved)
}

/// Saved keys that are open to everyone only get a warning, because a refusal would hold up a
/// restore.
pub(crate) fn warn_if_readable(path: &Path) {
    if path.metadata().is_ok_and(|file| file.is_file() && file.mode() & 0o004 != 0) {
        let at = quote_path(path);
        output::eprint(&format!("the saved keys can be read by others; run `chmod 600 {at}`"));
    }
}

/// The command that saves the keys of the folder in `dir`.
pub fn save_keys_command(dir: &Path) -> String {
    let file = Folder::open(dir).ok().and_then(|folder| folder.saved_keys_path());
    next_steps::save_keys(dir, &file.unwrap_or(USUAL_NAME.into()))
}
