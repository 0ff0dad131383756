//! `retired.toml`, and what the register files say about retired servers (R6).
//!
//! An entry retires all incarnations of the server so far. They are found in the local
//! register files, where each host stores the lowest incarnation that it accepts from each server.
//! So the entry does not affect a server that rejoins later.

use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt;
use std::sync::atomic::Ordering;

use anyhow::{Context, Result};
use nix::unistd::{Uid, User};
use shared_registers::cluster::{Cluster, Paths, Retired, ServerAddresses};
use shared_registers::ids::ServerId;
use shared_registers::layout;
use shared_registers::layout::{LinkState, floor_from_word, floor_word, hint_word, read};
use shared_registers::words::Words;

use crate::error::bad_input;
use crate::files::cannot_replace;
use crate::replace::replace;
use crate::{Folder, LockedFolder, registers};

/// Whether a server is retired, as far as is known in this folder.
pub fn is_retired(paths: &Paths, cluster: &Cluster, id: ServerId) -> bool {
    let list = Retired::load(paths).unwrap_or_default();
    layout::is_retired(floors(paths, cluster, &list)[id.index()])
}

/// The hosts on this machine that have lost records and wait for those that server `id` may have,
/// one bit for each.
pub fn waiting_for(paths: &Paths, cluster: &Cluster, id: ServerId) -> u64 {
    let waits = |host: &ServerId| {
        registers::open(paths, cluster, *host).is_some_and(|words| {
            let recovers = words.load(read::RECOVERING, Ordering::Acquire) != 0;
            recovers && words.load(read::WAITS, Ordering::Acquire) >> id.0 & 1 == 1
        })
    };
    ServerId::all(cluster.n()).filter(waits).fold(0, |hosts, host| hosts | 1 << host.0)
}

/// Whether a server still runs: its host agent runs on this machine, or a host agent on this
/// machine is connected to it.
pub fn is_running(paths: &Paths, cluster: &Cluster, id: ServerId) -> bool {
    let connected = |host: &ServerId| {
        let state = hint_word(id, read::STATE);
        registers::open(paths, cluster, *host)
            .is_some_and(|words| words.load(state, Ordering::Acquire) == LinkState::Up as u64)
    };
    ServerId::all(cluster.n())
        .any(|host| Folder::host_runs(paths, host) && (host == id || connected(&host)))
}

/// For each server, the lowest incarnation that is still accepted here. Odd means retired.
pub fn floors(paths: &Paths, cluster: &Cluster, list: &Retired) -> Vec<u32> {
    let mut floors = vec![0; cluster.n()];
    for entry in &list.retired {
        if let Some(floor) = floors.get_mut(usize::from(entry.id)) {
            *floor = entry.below.max(*floor);
        }
    }
    for host in ServerId::all(cluster.n()) {
        // The hosts that are not on this machine have no file here.
        let Some(words) = registers::open(paths, cluster, host) else { continue };
        for (server, floor) in ServerId::all(cluster.n()).zip(&mut floors) {
            let word = words.load(floor_word(server), Ordering::Acquire);
            *floor = floor_from_word(word).unwrap_or(0).max(*floor);
        }
    }
    floors
}

impl Folder {
    /// The servers that are not retired. A retired one may be dead or stolen.
    pub fn present_servers(&self) -> Vec<ServerAddresses> {
        let mut servers = self.cluster.servers.clone();
        servers.retain(|server| !is_retired(&self.paths, &self.cluster, ServerId(server.id)));
        servers
    }
}

impl LockedFolder {
    /// Replaces `retired.toml`.
    pub fn write_retired(&self, list: &Retired) -> Result<()> {
        write(&self.paths, list)
    }
}

fn write(paths: &Paths, list: &Retired) -> Result<()> {
    let text = toml::to_string(list).context("cannot write retired.toml")?;
    let text = format!("# Written by `difato retire`.\n{text}");
    let owner = std::fs::metadata(paths.dir()).context("cannot open the cluster's folder")?;
    replace(paths, &paths.retired(), text.as_bytes()).map_err(|error| match error.kind() {
        ErrorKind::PermissionDenied => bad_input(format!(
            "no permission to write {} in a folder of {}: run `difato retire` as that user or as \
             root",
            paths.retired().display(),
            user_name(owner.uid())
        )),
        _ => cannot_replace(&paths.retired(), error),
    })
}

/// The name of a user, or the uid if the user has no name.
fn user_name(uid: u32) -> String {
    let user = User::from_uid(Uid::from_raw(uid)).ok().flatten();
    user.map_or_else(|| format!("user {uid}"), |user| user.name)
}

#[cfg(test)]
mod tests {
    use std::fs::Permissions;
    use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
    use std::{fs, thread};

    use nix::unistd::{geteuid, setfsuid};
    use shared_registers::cluster::RetiredServer;

    use super::*;
    use crate::error::BadInput;

    /// Users that own nothing and need not exist.
    const OWNER: (u32, u32) = (54_321, 54_322);
    const STRANGER: u32 = 54_323;

    fn list() -> Retired {
        Retired { retired: vec![RetiredServer { id: 1, below: 1 }] }
    }

    #[test]
    fn it_belongs_to_the_folders_owner() {
        assert_the_owner_gets_it(tempfile::tempdir().unwrap().path());
    }

    #[test]
    #[ignore = "needs root: .ci/run privileged"]
    fn root_writes_it_for_the_folders_owner() {
        let folder = tempfile::tempdir().unwrap();
        chown(folder.path(), Some(OWNER.0), Some(OWNER.1)).expect("this test needs root");
        assert_the_owner_gets_it(folder.path());
    }

    fn assert_the_owner_gets_it(folder: &std::path::Path) {
        let owner = fs::metadata(folder).unwrap();
        let paths = Paths::new(folder);
        for _ in 0..2 {
            write(&paths, &list()).unwrap();
            let data = fs::metadata(paths.retired()).unwrap();
            let is = (data.uid(), data.gid(), data.mode() & 0o777);
            assert_eq!(is, (owner.uid(), owner.gid(), 0o644));
        }
        assert_eq!(Retired::load(&paths).unwrap().retired[0].id, 1);
    }

    #[test]
    #[ignore = "needs root: .ci/run privileged"]
    fn who_cannot_write_the_folder_is_told_so_and_changes_nothing() {
        assert!(geteuid().is_root(), "this test needs root");
        let folder = tempfile::tempdir().unwrap();
        chown(folder.path(), Some(OWNER.0), Some(OWNER.1)).unwrap();
        let paths = Paths::new(folder.path());
        fs::set_permissions(folder.path(), Permissions::from_mode(0o755)).unwrap();
        // This affects only this thread, and drops root's file privileges.
        let refused = thread::spawn(move || {
            setfsuid(Uid::from_raw(STRANGER));
            write(&paths, &list()).unwrap_err()
        });
        let refused = refused.join().unwrap();
        assert!(refused.is::<BadInput>(), "{refused:?}");
        assert!(refused.to_string().contains("of user 54321: run"), "{refused}");
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 0);
    }
}
