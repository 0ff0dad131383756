//! Finds the copy that a ship command has left on the host, so that it does not count as shipped.
//!
//! No program can tell where a shell command has sent its input. So this looks where such a copy
//! usually is, for a binary file that the command has written and has not read again. Logs,
//! signatures and the files of ssh are text, and caches are hidden or tagged.

use std::fs::{self, File, Metadata};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use cluster_folder::files::open_regular;
use nix::sys::statfs::{TMPFS_MAGIC, statfs};
use nix::unistd::{AccessFlags, access, geteuid};

/// Bounds the search below one folder.
const MAX_ENTRIES: usize = 100_000;
/// A file is binary if it has a zero byte so near its start.
const HEAD_BYTES: u64 = 64 << 10;
/// A smaller file is a tool's own, such as the random seed of gpg.
const MIN_COPY_BYTES: u64 = 1 << 10;

/// Whether this may be a backup, which may be compressed or encrypted.
pub(super) fn is_binary(file: impl Read) -> bool {
    let mut head = Vec::new();
    file.take(HEAD_BYTES).read_to_end(&mut head).is_ok() && head.contains(&0)
}

/// The words of a shell command, without its punctuation.
fn words(command: &str) -> impl Iterator<Item = &str> {
    let words = command.split(|c: char| c.is_whitespace() || "<>|&;()='\"".contains(c));
    words.filter(|word| !word.is_empty())
}

/// Whether the command does nothing but throw its input away.
pub(super) fn only_discards(command: &str) -> bool {
    let copies = |word| ["cat", "tee", "dd", "of", "-", "1", "2"].contains(&word);
    words(command).any(|word| word == "/dev/null")
        && words(command).all(|word| word == "/dev/null" || copies(word))
}

/// Whether the command may print its input and also send it on, as `ssh HOST tee FILE` does.
pub(super) fn may_echo(command: &str) -> bool {
    words(command).any(|word| word == "tee")
}

/// Begins before the command does.
pub(super) struct Search {
    home: PathBuf,
    /// The folders whose files are discarded when the command ends.
    private: Vec<PathBuf>,
    /// The file systems that are certainly lost with the host.
    devices: Vec<u64>,
    since: (i64, i64),
}

fn changed_at(file: &Metadata) -> (i64, i64) {
    (file.ctime(), file.ctime_nsec())
}

/// A command may have shipped such a file, and only not deleted it.
fn was_read(file: &Metadata) -> bool {
    (file.atime(), file.atime_nsec()) > (file.mtime(), file.mtime_nsec())
}

impl Search {
    /// `new` was created just now. It tells the time of files, which lags behind the clock.
    pub(super) fn begin(
        home: PathBuf,
        private: Vec<PathBuf>,
        backup: &File,
        new: &File,
    ) -> io::Result<Search> {
        let folders = [Path::new("/"), &home].into_iter().chain(private.iter().map(AsRef::as_ref));
        let own = folders.flat_map(fs::metadata).chain([backup.metadata()?]);
        let devices = own.map(|it| it.dev()).collect();
        Ok(Search { home, private, devices, since: changed_at(&new.metadata()?) })
    }

    /// Says what the command has left, and what to do.
    pub(super) fn end(&self, command: &str) -> Option<String> {
        let named = words(command).filter(|word| word.starts_with('/'));
        let named = named.filter_map(|word| Path::new(word).ancestors().find(|it| it.exists()));
        let mut places = self.private.iter().chain([&self.home]).map(AsRef::as_ref).chain(named);
        let copy = places.find_map(|place| self.find_below(place))?;
        let fate = match self.private.iter().any(|folder| copy.starts_with(folder)) {
            true => "which is discarded when the command ends",
            false => "which is lost with this host",
        };
        Some(format!(
            "the command has left its copy in {}, {fate}; let it write to another machine or a \
             mounted share, and delete its temporary files",
            copy.display()
        ))
    }

    fn find_below(&self, place: &Path) -> Option<PathBuf> {
        // Only the place itself may be a link.
        let mut waiting = vec![place.canonicalize().ok()?];
        for _ in 0..MAX_ENTRIES {
            let path = waiting.pop()?;
            let Ok(found) = path.symlink_metadata() else { continue };
            if found.is_dir() && self.is_on_host(&path, &found) {
                let room = MAX_ENTRIES.saturating_sub(waiting.len());
                waiting.extend(entries(&path).take(room));
            } else if self.is_copy(&path, &found) {
                return Some(path);
            }
        }
        None
    }

    fn is_on_host(&self, path: &Path, found: &Metadata) -> bool {
        self.devices.contains(&found.dev())
            || statfs(path).is_ok_and(|it| it.filesystem_type() == TMPFS_MAGIC)
    }

    fn is_copy(&self, path: &Path, found: &Metadata) -> bool {
        found.is_file()
            && found.len() >= MIN_COPY_BYTES
            && found.uid() == geteuid().as_raw()
            && changed_at(found) >= self.since
            && !was_read(found)
            && self.is_on_host(path, found)
            && open_regular(path).is_ok_and(is_binary)
    }
}

/// What is not hidden in a folder, if the command can write there and it is no cache.
fn entries(folder: &Path) -> impl Iterator<Item = PathBuf> {
    let counts = access(folder, AccessFlags::W_OK).is_ok() && !folder.join("CACHEDIR.TAG").exists();
    let all = counts.then(|| fs::read_dir(folder).ok()).flatten().into_iter().flatten().flatten();
    all.filter(|it| !it.file_name().as_encoded_bytes().starts_with(b".")).map(|it| it.path())
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    /// Runs a command on a few binary bytes. `$ROOT` has the folders `home`, `tmp` and `share`.
    fn left_by(command: &str) -> Option<String> {
        let temp = tempfile::tempdir().unwrap();
        let root = temp.path().canonicalize().unwrap();
        let [home, tmp, share] = ["home", "tmp", "share"].map(|name| root.join(name));
        [&home, &tmp, &share].iter().for_each(|dir| fs::create_dir(dir).unwrap());
        fs::write(home.join("old"), [0; 2048]).unwrap();
        let backup = File::open(home.join("old")).unwrap();
        let mut new = None;
        testing::processes::until("the time of files has moved on", || {
            let new = new.insert(tempfile::tempfile().unwrap()).metadata().unwrap();
            changed_at(&new) > changed_at(&backup.metadata().unwrap())
        });
        let search = Search::begin(home.clone(), vec![tmp], &backup, &new.unwrap()).unwrap();
        let command = command.replace("$ROOT", root.to_str().unwrap());
        let mut shell = Command::new("sh");
        shell.args(["-ec", &command]).current_dir(home).stdin(backup);
        assert!(shell.status().unwrap().success());
        search.end(&command)
    }

    #[test]
    fn a_copy_on_the_host_is_found() {
        for (command, place) in [
            ("cat >$ROOT/tmp/x", "tmp/x, which is discarded"),
            ("cd ../tmp; mkdir a; cat >a/x.gz", "tmp/a/x.gz, which is discarded"),
            ("cat >copy", "home/copy, which is lost"),
            ("cat >.new; mv .new old", "home/old, which is lost"),
            ("N=x; dd status=none of=\"$ROOT/share/$N\"", "share/x, which is lost"),
            ("ln -s ../share link; N=x; cat >$ROOT/home/link/$N", "share/x, which is lost"),
        ] {
            let said = left_by(command).expect(command);
            assert!(said.contains(place), "{said}");
        }
    }

    #[test]
    fn the_files_of_a_command_that_ships_are_no_copy() {
        for command in [
            "cat >$ROOT/tmp/x; rm $ROOT/tmp/x",
            "echo sent >>log; echo signed >$ROOT/tmp/x.minisig; mkfifo pipe",
            "cat >$ROOT/tmp/x; touch -m -d yesterday $ROOT/tmp/x; touch -a $ROOT/tmp/x",
            "head -c 600 >random_seed",
            "mkdir .cache; cat >.cache/index",
            "mkdir cache; echo >cache/CACHEDIR.TAG; cat >cache/index",
        ] {
            assert_eq!(left_by(command), None, "{command}");
        }
    }

    #[test]
    fn only_a_command_that_does_nothing_else_counts_as_discarding() {
        assert!(["cat >/dev/null 2>&1", "dd of=/dev/null"].map(only_discards) == [true; 2]);
        let others = ["ssh host 'cat >x' >/dev/null", "tee /mnt/x >/dev/null", "cat"];
        assert!(others.map(only_discards) == [false; 3]);
    }
}
