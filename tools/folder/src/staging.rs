//! Exchanges the files of a server with those of its next generation (G5).
//!
//! 1. The new files are built in `DIR/next`, while the server runs.
//! 2. That folder becomes `DIR/switching`. This commits the switch, and the guard stops the server.
//! 3. The old files move to `DIR/ended`, `cluster.toml` first. The new ones move in, with it last.
//! 4. `DIR/switching` goes, and the guard starts the server.
//!
//! After a crash, [`complete`] repeats what is left of steps 3 and 4. `keys`, `registers` and
//! `snapshots` may be on other disks. So `next` and `ended` have links to folders inside them.

use std::collections::BTreeSet;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::time::{Duration, Instant};
use std::{fs, io, thread};

use anyhow::{Context, Result, bail};
use shared_registers::cluster::Paths;
use shared_registers::ids::ServerId;

use super::host;
use crate::kinds::{FOLDERS, Rule};
use crate::replace::move_into_place;
use crate::steps::{remove, rename, sync, sync_all};
use crate::{Folder, kinds, steps};

const NEXT: &str = "next";
const ENDED: &str = "ended";
/// In `ended`: the state at the seal.
pub(crate) const SEALED_BACKUP: &str = "sealed.backup";
/// In `switching`: the old files are gone.
const EMPTIED: &str = "emptied";
const LOOK_EVERY: Duration = Duration::from_millis(5);
/// When the user is told that the server does not stop by itself, and when the command gives up.
const STOP_HINT: Duration = Duration::from_secs(5);
const STOP_PATIENCE: Duration = Duration::from_secs(300);

/// The folder of the generation before the last switch.
pub(crate) fn ended(paths: &Paths) -> Paths {
    Paths::new(paths.dir().join(ENDED))
}

fn cannot(paths: &Paths) -> impl FnOnce() -> String {
    move || format!("cannot change the files in {}", paths.dir().display())
}

/// Step 1: returns an empty folder for the next generation.
pub(crate) fn begin(paths: &Paths) -> Result<Paths> {
    erase(paths, NEXT).and_then(|()| create(paths, NEXT)).with_context(cannot(paths))
}

pub(crate) fn has_begun(paths: &Paths) -> bool {
    paths.dir().join(NEXT).exists()
}

/// Steps 2 to 4.
pub(crate) fn commit(paths: &Paths, next: &Paths, on_slow_stop: fn()) -> Result<()> {
    let commit = || {
        erase(paths, ENDED)?;
        create(paths, ENDED)?;
        FOLDERS.iter().try_for_each(|folder| sync_all(&next.dir().join(folder), 0))?;
        sync_all(next.dir(), 0)?;
        rename(next.dir(), guard::switching(paths))?;
        sync(paths.dir())
    };
    commit().with_context(cannot(paths))?;
    complete(paths, on_slow_stop)
}

/// Steps 3 and 4, if a switch is committed.
pub(crate) fn complete(paths: &Paths, on_slow_stop: fn()) -> Result<()> {
    let switching = guard::switching(paths);
    if !switching.exists() {
        return Ok(());
    }
    let exchange = || -> Result<()> {
        if !switching.join(EMPTIED).exists() {
            await_stop(paths, on_slow_stop)?;
            move_out(paths)?;
            steps::create(&switching.join(EMPTIED), b"", 0o666)?;
            sync(&switching)?;
        }
        move_in(paths, &switching)?;
        remove(&host::next_path(paths))?;
        sync(&paths.keys())?;
        rename(&switching, paths.dir().join(NEXT))?;
        sync(paths.dir())?;
        Ok(erase(paths, NEXT)?)
    };
    exchange().context("the switch is unfinished; run the command again")
}

fn await_stop(paths: &Paths, on_slow_stop: fn()) -> Result<()> {
    let (began, mut has_hinted) = (Instant::now(), false);
    while Folder::any_server_runs(paths) {
        if began.elapsed() > STOP_PATIENCE {
            bail!("the server still runs");
        }
        if began.elapsed() > STOP_HINT && !std::mem::replace(&mut has_hinted, true) {
            on_slow_stop();
        }
        thread::sleep(LOOK_EVERY);
    }
    Ok(())
}

fn move_out(paths: &Paths) -> io::Result<()> {
    let ended = ended(paths);
    if paths.cluster_toml().exists() {
        rename(paths.cluster_toml(), ended.cluster_toml())?;
    }
    for file in kinds::find(paths, Rule::EndsAtSwitch)? {
        rename(paths.dir().join(&file), ended.dir().join(&file))?;
    }
    sync_folders(ended.dir()).and_then(|()| sync_folders(paths.dir()))
}

fn move_in(paths: &Paths, from: &Path) -> io::Result<()> {
    for folder in FOLDERS {
        for entry in fs::read_dir(from.join(folder))? {
            let entry = entry?;
            let (new, path) = (entry.path(), paths.dir().join(folder).join(entry.file_name()));
            // Only the client list is still there.
            if path.is_file() { move_into_place(paths, &new, &path)? } else { rename(new, path)? }
        }
    }
    sync_folders(paths.dir())?;
    for name in kinds::names_with(Rule::RenewedAtSwitch, &BTreeSet::new()) {
        if from.join(&name).exists() {
            move_into_place(paths, &from.join(&name), &paths.dir().join(&name))?;
        }
    }
    Ok(())
}

fn sync_folders(dir: &Path) -> io::Result<()> {
    FOLDERS.iter().try_for_each(|folder| sync(&dir.join(folder))).and_then(|()| sync(dir))
}

fn create(paths: &Paths, name: &str) -> io::Result<Paths> {
    let dir = paths.dir().join(name);
    steps::create_folder(&dir)?;
    for folder in FOLDERS {
        let inside = Path::new(folder).join(format!(".{name}"));
        steps::create_folder(&paths.dir().join(&inside))?;
        symlink(Path::new("..").join(inside), dir.join(folder))?;
    }
    sync(&dir).and_then(|()| sync_folders(paths.dir()))?;
    Ok(Paths::new(dir))
}

fn erase(paths: &Paths, name: &str) -> io::Result<()> {
    FOLDERS.iter().try_for_each(|it| remove(&paths.dir().join(it).join(format!(".{name}"))))?;
    remove(&paths.dir().join(name))
}

/// Erases the generation before the last switch, and what an abandoned plan has left.
pub(crate) fn erase_ended(paths: &Paths) -> Result<()> {
    let erased = erase(paths, ENDED).and_then(|()| erase(paths, NEXT));
    erased.and_then(|()| erase_archives(paths)).with_context(cannot(paths))
}

/// As [`erase_ended`], but keeps the backup of the sealed state. The settings beside it stay too,
/// because they tell a second run which program that generation had.
pub(crate) fn erase_ended_but_backup(paths: &Paths) -> Result<()> {
    let ended = ended(paths);
    let erase_rest = || {
        for folder in FOLDERS {
            remove(&paths.dir().join(folder).join(format!(".{ENDED}")))?;
        }
        for entry in fs::read_dir(ended.dir())? {
            let path = entry?.path();
            if path != ended.cluster_toml() && path != ended.dir().join(SEALED_BACKUP) {
                remove(&path)?;
            }
        }
        erase(paths, NEXT).and_then(|()| erase_archives(paths))
    };
    erase_rest().with_context(cannot(paths))
}

/// Erases the keys, records and snapshots of the folder's servers.
pub(crate) fn erase_servers(paths: &Paths) -> Result<()> {
    let erase_all = |files: Vec<_>| files.iter().try_for_each(|it| remove(&paths.dir().join(it)));
    let erased = kinds::find(paths, Rule::EndsAtSwitch).and_then(erase_all);
    erased.and_then(|()| erase_archives(paths)).with_context(cannot(paths))
}

/// A machine's archive has a copy of its guest's key file, so it goes once that file is gone. Until
/// then it stays, because it shows the server's wall (X12).
fn erase_archives(paths: &Paths) -> io::Result<()> {
    if !paths.run().exists() {
        return Ok(());
    }
    for entry in fs::read_dir(paths.run())? {
        let path = entry?.path();
        let id = path.to_string_lossy().rsplit('-').next().and_then(|it| it.parse().ok());
        let id = id.map(ServerId).filter(|&id| path == guard::machine::archive(paths, id));
        if id.is_some_and(|id| !paths.guest_keys(id).exists()) {
            remove(&path)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;
    use crate::steps::LEFT;

    fn files(paths: &Paths) -> [PathBuf; 5] {
        let id = ServerId(0);
        let [keys, guest] = [paths.host_keys(id), paths.guest_keys(id)];
        let [records, snapshots] = [paths.read_file(id), paths.snapshot_disk(id)];
        [paths.cluster_toml(), keys, guest, records, snapshots]
    }

    fn fill(paths: &Paths, text: &str) {
        for file in files(paths) {
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, text).unwrap();
        }
    }

    fn has(paths: &Paths, text: &str) -> bool {
        files(paths).iter().all(|file| fs::read_to_string(file).is_ok_and(|it| it == text))
    }

    #[test]
    fn a_machines_archive_goes_with_its_guests_keys() {
        let temp = tempfile::tempdir().unwrap();
        let paths = Paths::new(temp.path());
        fill(&paths, "key");
        let [own, former] = [0, 12].map(|id| guard::machine::archive(&paths, ServerId(id)));
        let all = [own, former, paths.run().join("other-12")];
        fs::create_dir(paths.run()).unwrap();
        all.iter().for_each(|file| fs::write(file, "key").unwrap());
        erase_ended(&paths).unwrap();
        assert_eq!(all.each_ref().map(|file| file.exists()), [true, false, true]);
        erase_servers(&paths).unwrap();
        assert_eq!(all.each_ref().map(|file| file.exists()), [false, false, true]);
    }

    #[test]
    fn g5_a_crash_at_any_step_leaves_no_mixed_server_and_the_next_run_finishes() {
        for steps in 1.. {
            let temp = tempfile::tempdir().unwrap();
            let paths = Paths::new(temp.path());
            fill(&paths, "old");
            fs::write(host::next_path(&paths), "key").unwrap();
            let next = begin(&paths).unwrap();
            fill(&next, "new");
            LEFT.set(steps);
            let has_crashed = commit(&paths, &next, || ()).is_err();
            assert!(!paths.cluster_toml().exists() || has(&paths, "old") || has(&paths, "new"));
            LEFT.set(u32::MAX);
            if has(&paths, "old") && !guard::switching(&paths).exists() {
                assert!(has_crashed);
                continue;
            }
            complete(&paths, || ()).unwrap();
            assert!(has(&paths, "new") && has(&ended(&paths), "old"), "after {steps}");
            assert!(!host::next_path(&paths).exists());
            if !has_crashed {
                return assert!(steps > 10);
            }
        }
    }
}
