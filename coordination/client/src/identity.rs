//! Chooses a connection's key. A cluster's folder goes in, and a [`Claim`] on a key file comes out.
//!
//! The first process on a machine locks the file. Others share the key, and only that first one may
//! use it in a cluster that shares no keys. `flock` works on a read-only file. The descriptor is
//! closed on `exec`, so children lack it.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use client::Fallback;
use client::directory::{self, Directory};
use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};
use nix::sys::stat::{major, minor};
use shared_registers::cluster::{ClientKeys, ConfigError, Paths, load_keys};
use shared_registers::ids::ClientId;
use shared_registers::limits::MAX_CLIENTS;

use crate::{Error, Result, locked};

/// A process id, and the device and inode of a key file. A forked child has another process id.
type Use = (u32, u64, u64);

/// One entry for each [`Claim`].
static USES: Mutex<Vec<Use>> = Mutex::new(Vec::new());

/// The client that a connection without an id would get. Other processes prefer other clients
/// while this value exists.
pub struct ChosenClient(Claim);

impl ChosenClient {
    /// Chooses among the key files in `dir`, as [`Config::load`](crate::Config::load) does. A
    /// client that can send is preferred if `wants_to_send` is set.
    ///
    /// # Errors
    ///
    /// [`Error::Config`], if no client above 0 has a key file there.
    pub fn choose(dir: &Path, wants_to_send: bool) -> Result<ChosenClient> {
        let paths = Paths::new(dir);
        let changes = directory::load(&paths)?;
        let fits = |client| {
            let keys = || load_keys::<ClientKeys>(&paths.client_keys(client));
            !wants_to_send || !keys().is_ok_and(|keys| keys.listen_only)
        };
        // If no client fits, the first request explains why.
        let claim = Claim::any_of(&paths, &changes, fits).or_else(|_| Claim::any(&paths, &changes));
        claim.map(ChosenClient)
    }

    /// The client's id.
    pub fn id(&self) -> u32 {
        self.0.client.0
    }
}

/// A connection's use of a key file.
pub(crate) struct Claim {
    pub(crate) client: ClientId,
    key_file: PathBuf,
    /// The lock, or else the file that another connection has locked.
    lock: Result<Flock<File>, File>,
    /// The program has named the client.
    is_explicit: bool,
    used: Use,
}

impl Claim {
    /// Claims the key file of this client, unless another connection of this process has it.
    pub(crate) fn of(paths: &Paths, client: ClientId) -> Result<Claim> {
        Claim::open(paths, client, true)
    }

    /// Claims the key file of the smallest free client above 0 that is not known to be revoked. If
    /// none is free, shares the smallest.
    pub(crate) fn any(paths: &Paths, changes: &Directory) -> Result<Claim> {
        Claim::any_of(paths, changes, |_| true)
    }

    fn any_of(
        paths: &Paths,
        changes: &Directory,
        fits: impl Fn(ClientId) -> bool,
    ) -> Result<Claim> {
        let (mut shared, mut first_problem) = (None, None);
        for client in
            present(paths).into_iter().filter(|id| !changes.revoked.contains(&id.0) && fits(*id))
        {
            match Claim::open(paths, client, false) {
                Ok(claim) if claim.lock.is_ok() => return Ok(claim),
                Ok(claim) => shared = shared.or(Some(claim)),
                Err(error) => first_problem = first_problem.or(Some(error)),
            }
        }
        shared.ok_or_else(|| {
            first_problem.unwrap_or(Error::Config(ConfigError(format!(
                "no client above 0 has a key file such as {}; copy one there, or choose client 0",
                paths.client_keys(ClientId(1)).display()
            ))))
        })
    }

    fn open(paths: &Paths, client: ClientId, is_explicit: bool) -> Result<Claim> {
        let key_file = paths.client_keys(client);
        let at = key_file.display();
        let opened = File::open(&key_file).and_then(|file| Ok((file.metadata()?, file)));
        let (about, file) = opened.map_err(|error| {
            // `load_keys` also explains whose file it is.
            let explained = load_keys::<ClientKeys>(&key_file).err();
            explained
                .unwrap_or_else(|| ConfigError(format!("cannot read the key file {at}: {error}")))
        })?;
        let (used, mut uses) = ((std::process::id(), about.dev(), about.ino()), locked(&USES));
        if is_explicit && uses.contains(&used) {
            return Err(Error::InUse { client: client.0, holder: name(used.0), key_file });
        }
        let lock = match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
            Ok(lock) => Ok(lock),
            Err((file, Errno::EWOULDBLOCK)) => Err(file),
            Err((_, error)) => Err(ConfigError(format!(
                "cannot lock the key file {at}: {error}; keep it on a local file system"
            )))?,
        };
        uses.push(used);
        Ok(Claim { client, key_file, lock, is_explicit, used })
    }

    /// What the connection may do in a cluster that shares no keys.
    pub(crate) fn fallback(&self) -> Fallback {
        if self.lock.is_ok() { Fallback::TakeOver } else { Fallback::Refuse }
    }

    /// The error of a request in such a cluster.
    pub(crate) fn in_use(&self) -> Error {
        let holder = self.lock.as_ref().err().and_then(holder);
        let (client, holder) = (self.client.0, holder.unwrap_or_else(|| "another process".into()));
        if self.is_explicit {
            return Error::InUse { client, holder, key_file: self.key_file.clone() };
        }
        Error::Config(ConfigError(format!(
            "every client id above 0 with a key file here is in use ({holder} has client \
             {client}); {}",
            client::admin::SHARE_KEYS
        )))
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        let mut uses = locked(&USES);
        if let Some(index) = uses.iter().position(|used| *used == self.used) {
            uses.swap_remove(index);
        }
    }
}

/// The clients above 0 that may have a key file here, in order.
fn present(paths: &Paths) -> Vec<ClientId> {
    let id = |entry: fs::DirEntry| {
        let name = entry.file_name();
        name.to_str()?.strip_prefix("client-")?.strip_suffix(".key")?.parse().ok()
    };
    let mut ids = match fs::read_dir(paths.keys()) {
        Ok(entries) => Vec::from_iter(entries.flatten().filter_map(id).map(ClientId)),
        // A folder may let its files be opened, but not listed.
        Err(_) => {
            let all = (1..MAX_CLIENTS as u32).map(ClientId);
            all.filter(|id| paths.client_keys(*id).try_exists().unwrap_or(true)).collect()
        }
    };
    ids.retain(|id| (1..MAX_CLIENTS).contains(&id.index()));
    ids.sort_unstable();
    ids
}

/// Names the process that has locked the file, if this process can see it.
fn holder(file: &File) -> Option<String> {
    let file = file.metadata().ok()?;
    let inode = format!(":{}", file.ino());
    let exact = format!("{:02x}:{:02x}{inode}", major(file.dev()), minor(file.dev()));
    let locks = fs::read_to_string("/proc/locks").ok()?;
    let holders = locks.lines().filter_map(|line| {
        let words: Vec<&str> = line.split_whitespace().collect();
        let [_, "FLOCK", _, _, pid, place, ..] = words[..] else { return None };
        place.ends_with(&inode).then_some((place == exact, pid.parse::<u32>().ok()?))
    });
    // On btrfs and overlayfs, the two device numbers can differ.
    let (_, pid) = holders.max().filter(|(_, pid)| *pid != 0)?;
    Some(name(pid))
}

fn name(pid: u32) -> String {
    match fs::read_to_string(format!("/proc/{pid}/comm")) {
        Ok(name) => format!("process {pid} ({})", name.trim_end().escape_debug()),
        Err(_) => format!("process {pid}"),
    }
}
