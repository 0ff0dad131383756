//! A snapshot goes in, and a member's fresh folders come out. They later take the names of the old
//! ones, which stay beside them. So etcd's settings need no change, and its data directory may be
//! a mount point.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Read};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, fchown, lchown};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use cluster_tools::error::bad_input;
use nix::fcntl::OFlag;
use nix::sys::statvfs::{FsFlags, statvfs};
use nix::unistd::geteuid;

use super::effective::Effective;
use super::system::{self, Account, command_as, parent, run};
use super::tool::Tool;
use crate::etcd::takeover::types::{Found, NewEtcd, unrecognised};

/// etcd reserves two files of 64 MB for its log.
const LOG_BYTES: u64 = 128 << 20;
const SNAPSHOT: &str = "snapshot.db";

/// The folder of etcd's log, unless it is the usual one within `member`.
fn separate_log(settings: &Effective) -> Option<PathBuf> {
    settings.path("wal-dir").filter(|path| *path != settings.data_dir().join("member/wal"))
}

/// Refuses folders that the way back could not rename.
pub(super) fn check_layout(settings: &Effective) -> Result<()> {
    let member = settings.data_dir().join("member");
    let log = separate_log(settings);
    if log.as_ref().is_some_and(|log| log.starts_with(&member) || member.starts_with(log)) {
        return Err(unrecognised("etcd's --wal-dir overlaps with the folder of its database"));
    }
    let log = log.unwrap_or_else(|| member.join("wal"));
    for folder in [member, log] {
        let own = folder.symlink_metadata();
        let own = own.with_context(|| format!("cannot read {}", folder.display()))?;
        if own.is_symlink() || own.dev() != parent(&folder).metadata()?.dev() {
            return Err(unrecognised(format!("{} is a link or a mount point", folder.display())));
        }
    }
    Ok(())
}

/// A restore holds the snapshot and the new database at the same time.
pub(crate) fn check_room(data_dir: &Path, snapshot_bytes: u64) -> Result<()> {
    let name = data_dir.display();
    let disk = statvfs(data_dir).with_context(|| format!("cannot read {name}"))?;
    if disk.flags().contains(FsFlags::ST_RDONLY) {
        return Err(bad_input(format!("{name} is on a read-only mount; make it writable")));
    }
    let free = disk.blocks_available().saturating_mul(disk.fragment_size());
    let needed = snapshot_bytes.saturating_mul(2).saturating_add(LOG_BYTES);
    if free < needed {
        return Err(bad_input(format!(
            "{name} has {} MiB free, and the move needs {} MiB; make room",
            free >> 20,
            needed.div_ceil(1 << 20)
        )));
    }
    Ok(())
}

/// The settings that make this machine one member of the new cluster.
fn membership(found: &Found, new: &NewEtcd) -> Result<[(String, String); 4]> {
    let name = &found.name;
    let own = new.peers.iter().find(|peer| peer.name == *name);
    let own = own.with_context(|| format!("etcd had no member with the name {name}"))?;
    let mut all = Vec::new();
    for peer in &new.peers {
        all.extend(peer.peer_urls.iter().map(|url| format!("{}={url}", peer.name)));
    }
    Ok([
        ("name".into(), name.clone()),
        ("initial-advertise-peer-urls".into(), own.peer_urls.join(",")),
        ("initial-cluster".into(), all.join(",")),
        ("initial-cluster-token".into(), new.token.clone()),
    ])
}

/// The folders of one attempt to go back.
pub(super) struct Folders<'a> {
    found: &'a Found,
    new: &'a NewEtcd,
    /// The folder in the data directory, with the snapshot and the fresh data.
    work: PathBuf,
    log: Option<SeparateLog>,
}

struct SeparateLog {
    live: PathBuf,
    /// The folder beside it, with the fresh one.
    work: PathBuf,
}

impl<'a> Folders<'a> {
    pub(super) fn new(found: &'a Found, new: &'a NewEtcd) -> Result<Folders<'a>> {
        let is_plain = new.token.chars().all(|c| c.is_ascii_alphanumeric() || c == '-');
        ensure!(is_plain, "{:?} cannot be part of a folder's name", new.token);
        let name = format!("restored-{}", new.token);
        let log = separate_log(&Effective::recorded(found));
        let log = log.map(|live| SeparateLog { work: with_ending(&live, &name), live });
        Ok(Folders { found, new, work: found.data_dir.join(name), log })
    }

    pub(super) fn fresh_member(&self) -> PathBuf {
        self.work.join("data/member")
    }

    fn work_folders(&self) -> impl Iterator<Item = &PathBuf> {
        self.log.iter().map(|log| &log.work).chain([&self.work])
    }

    /// Each fresh folder, with the path at which etcd expects it.
    pub(super) fn moves(&self) -> impl Iterator<Item = (PathBuf, PathBuf)> {
        let log = self.log.iter().map(|log| (log.work.join("wal"), log.live.clone()));
        log.chain([(self.fresh_member(), self.found.data_dir.join("member"))])
    }

    pub(super) fn restore(&self, tool: &Tool, snapshot: &mut dyn Read) -> Result<()> {
        self.discard()?;
        let work = WorkFolder::create(&self.work)?;
        let log = self.log.as_ref().map(|log| WorkFolder::create(&log.work)).transpose()?;
        let owner = self.found.installed.owner;
        let file = work.pinned.join(SNAPSHOT);
        let copied = File::create_new(&file).and_then(|mut to| io::copy(snapshot, &mut to));
        copied.with_context(|| format!("cannot write to {}", self.work.display()))?;
        lchown(&file, Some(owner.0), Some(owner.1))?;
        let place = work.open_to(tool.account)?;
        let mut restore = tool.restore(&place.join(SNAPSHOT));
        restore.args(
            membership(self.found, self.new)?.map(|(name, value)| format!("--{name}={value}")),
        );
        restore.arg("--data-dir").arg(place.join("data"));
        if let Some(log) = &log {
            restore.arg("--wal-dir").arg(log.open_to(tool.account)?.join("wal"));
        }
        run(&mut restore)?;
        system::remove(&file)?;
        log.iter().chain([&work]).try_for_each(|folder| folder.finish(tool.account, owner))
    }

    /// Removes only what [`Folders::restore`] has made, and etcd has never used.
    pub(super) fn discard(&self) -> Result<()> {
        self.work_folders().try_for_each(|folder| system::remove(folder))
    }

    /// etcd must be fenced, because it has no data between the two renames.
    pub(super) fn move_into_place(&self) -> Result<()> {
        for (fresh, live) in self.moves() {
            let old = with_ending(&live, &format!("before-{}", self.new.token));
            if !fresh.exists() {
                let is_moved = old.exists() && live.exists();
                ensure!(is_moved, "the restored data in {} is missing", fresh.display());
                continue;
            }
            if live.exists() {
                system::rename(&live, &old)?;
            } else {
                // If the operator has deleted the old data, an empty folder marks the move.
                fs::create_dir_all(&old)?;
            }
            system::rename(&fresh, &live)?;
        }
        Ok(())
    }
}

/// A new folder whose parent may belong to etcd's user, who could put a link in its place.
struct WorkFolder<'a> {
    path: &'a Path,
    open: File,
    /// The path for root. It leads to the open folder, whatever becomes of its name.
    pinned: PathBuf,
}

impl WorkFolder<'_> {
    fn create(path: &Path) -> Result<WorkFolder<'_>> {
        let cannot = || format!("cannot make {}", path.display());
        DirBuilder::new().mode(0o700).create(path).with_context(cannot)?;
        let flags = (OFlag::O_NOFOLLOW | OFlag::O_DIRECTORY).bits();
        let open =
            File::options().read(true).custom_flags(flags).open(path).with_context(cannot)?;
        let pinned = PathBuf::from(format!("/proc/{}/fd/{}", std::process::id(), open.as_raw_fd()));
        let is_own = open.metadata()?.uid() == geteuid().as_raw();
        ensure!(is_own && pinned.read_dir()?.next().is_none(), "{} was replaced", path.display());
        Ok(WorkFolder { path, open, pinned })
    }

    /// Lets a program of this account, or else of root, write here. Returns the path for it.
    fn open_to(&self, account: Option<Account>) -> Result<&Path> {
        let Some((user, group)) = account else { return Ok(&self.pinned) };
        fchown(&self.open, Some(user), Some(group))?;
        Ok(self.path)
    }

    /// Syncs what that program has written. Root's files go to the `owner`.
    fn finish(&self, account: Option<Account>, owner: Account) -> Result<()> {
        if account.is_some() {
            run(command_as("find", account).arg(self.path).args(["-exec", "sync", "{}", "+"]))?;
        } else {
            hand_over(&self.pinned, owner)
                .with_context(|| format!("cannot give {} to etcd's user", self.path.display()))?;
        }
        system::sync(parent(self.path))
    }
}

fn with_ending(path: &Path, ending: &str) -> PathBuf {
    format!("{}.{ending}", path.display()).into()
}

/// Gives all that is within the folder to this user and group, and syncs it.
fn hand_over(folder: &Path, (user, group): (u32, u32)) -> Result<()> {
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        lchown(entry.path(), Some(user), Some(group))?;
        match entry.file_type()?.is_dir() {
            true => hand_over(&entry.path(), (user, group))?,
            false => system::sync(&entry.path())?,
        }
    }
    system::sync(folder)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn root_follows_no_link_that_replaces_its_folder() {
        let dir = tempfile::tempdir().unwrap();
        let [path, moved] = ["work", "moved"].map(|name| dir.path().join(name));
        let work = WorkFolder::create(&path).unwrap();
        fs::rename(&path, &moved).unwrap();
        std::os::unix::fs::symlink(dir.path(), &path).unwrap();
        run(system::command("touch").arg(work.open_to(None).unwrap().join("file"))).unwrap();
        assert!(moved.join("file").exists() && !path.join("file").exists());
    }
}
