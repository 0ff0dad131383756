//! Tells the first process on this machine that uses a client's key from the later ones.

use std::fs::File;

use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg};
use shared_registers::cluster::Paths;
use shared_registers::ids::ClientId;

/// A lock on the key's file, where that can be locked.
pub struct KeyClaim {
    _lock: Option<Flock<File>>,
}

impl KeyClaim {
    /// `None` if another process has it.
    pub fn try_take(paths: &Paths, client: ClientId) -> Option<KeyClaim> {
        let file = File::open(paths.client_keys(client)).ok();
        match file.map(|file| Flock::lock(file, FlockArg::LockExclusiveNonblock)) {
            Some(Err((_, Errno::EWOULDBLOCK))) => None,
            lock => Some(KeyClaim { _lock: lock.and_then(Result::ok) }),
        }
    }
}
