//! One process a client id. A cluster's folder goes in, and a lock on a key file comes out.
//!
//! `flock` works on a read-only file. The descriptor is closed on `exec`, so children lack it.

use std::fs::{self, File};
use std::os::unix::fs::MetadataExt;

use client::directory::Directory;
use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};
use nix::sys::stat::{major, minor};
use shared_registers::cluster::{ClientKeys, ConfigError, Paths, load_keys};
use shared_registers::ids::ClientId;
use shared_registers::limits::MAX_CLIENTS;

use crate::{Error, Result};

pub(crate) type KeyLock = Flock<File>;

/// Locks the key file of this client.
pub(crate) fn claim(paths: &Paths, client: ClientId) -> Result<KeyLock> {
    let key_file = paths.client_keys(client);
    let at = key_file.display();
    let file = File::open(&key_file).map_err(|error| {
        // `load_keys` also explains whose file it is.
        let explained = load_keys::<ClientKeys>(&key_file).err();
        explained.unwrap_or_else(|| ConfigError(format!("cannot read the key file {at}: {error}")))
    })?;
    match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
        Ok(lock) => Ok(lock),
        Err((file, Errno::EWOULDBLOCK)) => {
            let holder = holder(&file).unwrap_or_else(|| "another process".into());
            Err(Error::InUse { client: client.0, holder, key_file })
        }
        Err((_, error)) => Err(Error::Config(ConfigError(format!(
            "cannot lock the key file {at}: {error}; keep it on a local file system"
        )))),
    }
}

/// Locks the key file of the smallest free client above 0 that is not known to be revoked.
pub(crate) fn claim_any(paths: &Paths, changes: &Directory) -> Result<(ClientId, KeyLock)> {
    let mut first_problem = None;
    for client in (1..MAX_CLIENTS as u32).filter(|id| !changes.revoked.contains(id)).map(ClientId) {
        if paths.client_keys(client).try_exists().unwrap_or(true) {
            match claim(paths, client) {
                Ok(lock) => return Ok((client, lock)),
                Err(error) => first_problem = first_problem.or(Some(error)),
            }
        }
    }
    Err(Error::Config(ConfigError(match first_problem {
        Some(Error::InUse { client, holder, .. }) => format!(
            "every client id above 0 with a key file here is in use ({holder} has client \
             {client}); stop a program, or add the key file of another client"
        ),
        Some(other) => return Err(other),
        None => format!(
            "no client above 0 has a key file such as {}; copy one there, or choose client 0",
            paths.client_keys(ClientId(1)).display()
        ),
    })))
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
    Some(match fs::read_to_string(format!("/proc/{pid}/comm")) {
        Ok(name) => format!("process {pid} ({})", name.trim_end().escape_debug()),
        Err(_) => format!("process {pid}"),
    })
}
