//! Tests that write-once files are synced before they are relied on, and so survive a power failure
//! intact.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use shared_registers::cluster::{Cluster, Paths, Retired};
use shared_registers::ids::ServerId;
use testing::processes::path;
use testing::processes::permit::Permit;

use crate::blackouts::up;
use crate::difato;
use crate::disk::{Disk, done};

/// Makes a cluster whose addresses are those of this process, at `port`.
pub(crate) fn init(dir: &Path, durability: &str, port: u16) {
    let process = std::process::id();
    let network = format!("127.{}.{}", 1 + process / 250 % 250, process % 250);
    let at = |port| [1, 2, 3].map(|server| format!("{network}.{server}:{port}")).join(",");
    let (trusted, payload) = (at(port), at(port + 1));
    let args = ["cluster", "init", path(dir), "--durability", durability, "--application", "log"];
    difato(args).args(["--trusted", &trusted, "--payload", &payload]).run().done();
}

/// Rings that fit on the disk.
pub(crate) fn small_rings(dir: &Path) {
    let file = Paths::new(dir).cluster_toml();
    let text = fs::read_to_string(&file).unwrap();
    let mut settings: toml::Table = text.parse().unwrap();
    let limits = settings["limits"].as_table_mut().unwrap();
    let bytes =
        [("max_payload_bytes", 8 << 10), ("ring_bytes", 2 << 20), ("write_ring_bytes", 2 << 20)];
    for (name, value) in bytes {
        limits.insert(name.to_owned(), value.into());
    }
    fs::write(&file, settings.to_string()).unwrap();
    fs::File::open(&file).unwrap().sync_all().unwrap();
}

/// The paths and contents of all files under `dir`.
fn files(dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut all = Vec::new();
    let mut open = vec![dir.to_owned()];
    while let Some(folder) = open.pop() {
        for entry in fs::read_dir(&folder).unwrap_or_else(|e| panic!("{}: {e}", folder.display())) {
            let at = entry.unwrap().path();
            match at.is_dir() {
                true => open.push(at),
                false => {
                    all.push((at.strip_prefix(dir).unwrap().to_owned(), fs::read(&at).unwrap()))
                }
            }
        }
    }
    all.sort();
    all
}

#[test]
#[ignore = "needs root, loop devices and mkfs.ext4: .ci/run privileged"]
fn a_new_cluster_is_there_whole_after_a_power_failure() {
    for (durability, port) in [("disk", 9000), ("process", 9002)] {
        let disk = Disk::new();
        init(&disk.cluster(), durability, port);
        let left = disk.after_power_failure();
        let (made, found) = (files(&disk.cluster()), files(&left.cluster()));
        assert_eq!(made.len(), 2 + 3 + 3 + 4 + 2 + 3, "settings, keys and marks");
        let names = |files: &[(PathBuf, Vec<u8>)]| {
            files.iter().map(|(name, bytes)| (name.clone(), bytes.len())).collect::<Vec<_>>()
        };
        assert_eq!(names(&found), names(&made));
        assert!(found == made, "some file has other contents");
    }
}

#[test]
#[ignore = "needs root, loop devices and mkfs.ext4: .ci/run privileged"]
fn a_retired_server_is_still_retired_after_a_power_failure() {
    let disk = Disk::new();
    init(&disk.cluster(), "process", 9004);
    assert!(done(Command::new("sync").arg("-f").arg(disk.cluster())));
    difato(["retire", "--dir", path(&disk.cluster()), "--id", "2", "--yes"]).run().done();
    let left = disk.after_power_failure();
    let list = Retired::load(&Paths::new(left.cluster())).unwrap();
    assert_eq!(list.retired.iter().map(|entry| entry.id).collect::<Vec<_>>(), [2]);
}

fn send(dir: &Path, message: &str) -> String {
    difato(["send", "--dir", path(dir), "--client", "0", message]).run().done()
}

#[test]
#[ignore = "needs root, loop devices and mkfs.ext4: .ci/run privileged"]
fn an_answered_message_of_a_new_cluster_is_there_after_a_power_failure() {
    let disk = Disk::new();
    let _permit = Permit::wait();
    let dir = disk.cluster();
    init(&dir, "disk", 9006);
    small_rings(&dir);

    let boot = tempfile::NamedTempFile::new().unwrap();
    let running = up(&dir, boot.path(), 0);
    assert_eq!(send(&dir, "before"), "1\n");
    running.kill_with_children();
    let left = disk.after_power_failure();
    let dir = left.cluster();
    let cluster = Cluster::load(&Paths::new(&dir)).unwrap();
    for id in ServerId::all(cluster.n()) {
        assert!(Paths::new(&dir).read_file(id).exists());
    }
    let running = up(&dir, boot.path(), 1);
    assert_eq!(send(&dir, "after"), "2\n");
    let heard = ["listen", "--dir", path(&dir), "--client", "1", "--from", "1", "--count", "2"];
    assert_eq!(difato(heard).run().done(), "1 0 before\n2 0 after\n");
    running.kill_with_children();
}
