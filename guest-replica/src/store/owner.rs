//! Records which application owns a server's state, in a file beside the snapshots. At startup,
//! compares this name with the started application's and refuses a mismatch.
//!
//! A snapshot does not name its application. A different application would run on the same
//! messages, write its own snapshots and delete the old ones. The name is therefore checked before
//! any file is changed. State without a name may be used by any application that can restore one of
//! its snapshots.

use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::Path;

use bytes::Bytes;
use protocol::application::UNNAMED;
use protocol::snapshot::{Kind, Manifest, Part};
use shared_registers::cluster::ConfigError;
use shared_registers::crypto::ClusterId;

use super::files::Files;
use super::folder::Folder;
use super::{disk, snapshots};
use crate::Factory;
use crate::built_in::is_built_in;
use crate::crashes::noting_trial;
use crate::error::GuestError;
use crate::limits::OWNER_BYTES;
use crate::setup::Setup;

/// The file that names the application that owns a folder of snapshots.
pub(super) const OWNER: &str = "application";

/// Writes the [`OWNER`] file.
pub(super) struct Owner {
    folder: Folder,
    /// The owner from the next snapshot on.
    name: Option<String>,
}

impl Owner {
    pub(super) fn of(folder: Folder) -> Owner {
        Owner { folder, name: None }
    }

    /// Sets the owner. It is written `at_once`, or by the next call of [`Self::write_name`].
    pub(super) fn set(&mut self, name: &str, at_once: bool) -> io::Result<()> {
        self.name = Some(name.to_owned());
        if at_once { self.write_name() } else { Ok(()) }
    }

    /// Writes and syncs the owner's name, unless the file already has it.
    pub(super) fn write_name(&mut self) -> io::Result<()> {
        let Some(name) = &self.name else { return Ok(()) };
        if read(self.folder.path()).is_ok_and(|found| found.as_ref() == Some(name)) {
            return Ok(());
        }
        self.folder.write_file(OWNER, &[name.as_bytes(), b"\n"])?;
        self.folder.sync()
    }
}

/// Checks that the application owns the stored state or may take it over, and returns the
/// application's name. Changes nothing.
pub(crate) fn check(setup: &Setup, make: &mut Factory) -> Result<String, GuestError> {
    let folder = Folder::new(&setup.folder());
    check_with(setup, name_of(make), || {
        let trial = || is_restorable(&folder, setup.cluster.n(), &setup.cluster.id(), make);
        noting_trial(&setup.paths.write_file(setup.me), trial)
    })
}

/// As [`check`], for the application `started`. Only `is_restorable` decodes snapshots.
pub(crate) fn check_with(
    setup: &Setup,
    started: String,
    is_restorable: impl FnOnce() -> io::Result<bool>,
) -> Result<String, GuestError> {
    let path = setup.folder();
    if disk::is_disk(&path) {
        // A compromised guest may have written the disk, and must not be able to block a clean
        // guest. A snapshot that cannot be restored stops this guest later, once f + 1 servers
        // vouch for it.
        return Ok(started);
    }
    let failed = |source| GuestError::Store { path: path.clone(), source };
    match read(&path).map_err(failed)? {
        Some(found) if !may_use_state(&found, &started) => {
            return Err(wrong_owner(setup, &path, &found, &started));
        }
        Some(found) if found != UNNAMED => return Ok(started),
        // Two unnamed applications may be different programs.
        _ => {}
    }
    match is_restorable().map_err(failed)? {
        true => Ok(started),
        false => Err(not_restored(setup, &started)),
    }
}

/// The application's name, in its stored form.
pub(crate) fn name_of(make: &mut Factory) -> String {
    normalize_name(make().application_name())
}

/// Writes the owner's name at once.
pub(crate) fn record(setup: &Setup, name: &str) -> io::Result<()> {
    Owner::of(Folder::new(&setup.folder())).set(name, true)
}

/// Reduces a name to its stored form: one line of at most [`OWNER_BYTES`].
fn normalize_name(name: &str) -> String {
    let mut kept = String::new();
    for c in name.trim().chars().filter(|c| !c.is_control()) {
        if kept.len() + c.len_utf8() > OWNER_BYTES {
            break;
        }
        kept.push(c);
    }
    if kept.is_empty() { UNNAMED.to_owned() } else { kept }
}

/// Reads the owner's name. An empty file counts as missing.
pub(super) fn read(store: &Path) -> io::Result<Option<String>> {
    let file = match File::open(store.join(OWNER)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        file => file?,
    };
    let mut bytes = Vec::new();
    // An edited file may have white space around the name.
    file.take(4 * OWNER_BYTES as u64).read_to_end(&mut bytes)?;
    let text = String::from_utf8_lossy(&bytes);
    Ok(Some(text.trim()).filter(|text| !text.is_empty()).map(normalize_name))
}

/// Whether `started` may use the state of `found`. A custom application may adopt unnamed state.
pub(crate) fn may_use_state(found: &str, started: &str) -> bool {
    found == started || (found == UNNAMED && !is_built_in(started))
}

/// Whether a fresh application can restore a stored snapshot. Also true if none is intact.
pub(super) fn is_restorable(
    files: &dyn Files,
    n: usize,
    cluster: &ClusterId,
    make: &mut Factory,
) -> io::Result<bool> {
    let (mut kept, _) = snapshots::manifests(files, n)?;
    kept.sort_by_key(|(checkpoint, _)| std::cmp::Reverse((checkpoint.term, checkpoint.batch)));
    let mut refused = false;
    for (_, manifest) in kept {
        // A backup from before the first checkpoint has only requests, and no state to restore.
        let has = |kind| manifest.parts.iter().any(|entry| entry.kind == kind);
        if has(Kind::Backlog) && !has(Kind::Application) {
            continue;
        }
        let Some(chunks) = chunks(files, &manifest, cluster) else { continue };
        if make().restore(&chunks).is_ok() {
            return Ok(true);
        }
        refused = true;
    }
    Ok(!refused)
}

/// The application's part of a snapshot, if all of it is there and undamaged.
fn chunks(files: &dyn Files, manifest: &Manifest, cluster: &ClusterId) -> Option<Vec<Bytes>> {
    let parts = manifest.parts.iter().filter(|entry| entry.kind == Kind::Application);
    let chunk = |entry: &protocol::snapshot::Entry| {
        let bytes = snapshots::read_part(files, &entry.digest, entry.size)?;
        let part = Part::verified(*entry, bytes.into(), cluster).ok()?;
        Some(part.head().clone())
    };
    parts.map(chunk).collect()
}

fn describe(name: &str) -> String {
    if name == UNNAMED { name.to_owned() } else { format!("the application `{name}`") }
}

fn wrong_owner(setup: &Setup, store: &Path, found: &str, started: &str) -> GuestError {
    let toml = setup.paths.cluster_toml();
    let instead = match is_built_in(found) {
        _ if setup.cluster.program().is_some() => {
            format!("Give {} its earlier `application` back", toml.display())
        }
        true => format!(
            "Set application = \"{found}\" in {}, and start without --guest",
            toml.display()
        ),
        false => "Start `difato cluster up --guest PROGRAM` or `difato server run --guest PROGRAM`"
            .into(),
    };
    GuestError::Config(ConfigError(format!(
        "the state in {} belongs to {}, but {} was started: nothing was changed. {instead}. (To \
         switch applications permanently, remove {}/*/{OWNER}. The new application's first \
         snapshot then deletes the old application's state)",
        store.display(),
        describe(found),
        describe(started),
        store.parent().unwrap_or(store).display(),
    )))
}

/// The error for a server that has snapshots but no records.
pub(crate) fn records_lost(setup: &Setup) -> GuestError {
    let (registers, snapshots) = (setup.paths.registers(setup.me), &setup.store_path);
    GuestError::Config(ConfigError(format!(
        "{} holds snapshots of what this cluster ordered, but {} holds no record: the register \
         files of all servers were lost or removed. Nothing was changed. If you have copies of the \
         register files, stop all servers and restore them. To start with an empty cluster, move \
         the snapshots of all servers away",
        snapshots.display(),
        registers.display(),
    )))
}

/// The error for an application that cannot restore a local or fetched snapshot.
pub(crate) fn not_restored(setup: &Setup, started: &str) -> GuestError {
    GuestError::Config(ConfigError(format!(
        "{} cannot restore the snapshot of the cluster in {}: a different application or version \
         created it; nothing was changed. Start the application that created it (`application` in \
         {} names it, unless it is a program of your own)",
        describe(started),
        setup.paths.dir().display(),
        setup.paths.cluster_toml().display(),
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_kept_on_one_short_line() {
        assert_eq!(normalize_name(" a\nb\u{1b}[1m "), "ab[1m");
        assert_eq!(normalize_name("\n"), UNNAMED);
        let long = normalize_name(&"\u{e9}".repeat(OWNER_BYTES));
        assert_eq!(long.len(), OWNER_BYTES / 2 * 2);
        assert_eq!(normalize_name(&long), long);
    }

    #[test]
    fn who_had_no_name_may_take_one_and_nobody_else_may() {
        let cases = [
            ("counter", "counter", true),
            (UNNAMED, "counter", true),
            (UNNAMED, "echo-sized", false),
            (UNNAMED, "coordination", false),
            ("counter", UNNAMED, false),
            ("counter", "other", false),
            ("log", "echo-sized", false),
            ("log", UNNAMED, false),
        ];
        for (found, started, may) in cases {
            assert_eq!(may_use_state(found, started), may, "{found}, then {started}");
        }
    }
}
