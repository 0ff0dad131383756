//! All commands treat a cluster's files alike: they keep groups, modes and links, and read
//! `cluster.toml` only once they have the folder's lock.

use std::fs::{self, File};
use std::path::Path;

use nix::fcntl::{Flock, FlockArg};
use shared_registers::cluster::{Cluster, Paths};
use testing::processes::command::CommandLine;
use testing::processes::{path, until};

use crate::DIFATO;

fn script(dir: &Path, lines: &str) -> CommandLine {
    let lines = format!("cd \"$1\"; difato=$0; {lines}");
    CommandLine::new("bash", ["-ec", &lines, DIFATO, path(dir)])
}

/// Runs the lines beside a cluster `c`, and a folder `app` that `install` gives client 1.
fn with_client(lines: &str) -> String {
    let before = r#"
        install() { $difato client export --dir c --id 1 | $difato client install --dir app - >&2; }
        $difato cluster init c --clients 2 >&2; install"#;
    script(tempfile::tempdir().unwrap().path(), &format!("{before}\n{lines}")).run().done()
}

#[test]
fn the_group_that_could_read_a_key_can_read_the_rotated_key_and_the_former_one() {
    let said = with_client(
        "chgrp 54321 app/keys/client-1.key || true; chmod 0640 app/keys/client-1.key
         stat -c '%g %a' app/keys/client-1.key
         $difato client rotate --dir c 1 --keep-space-keys >&2; install
         cmp {c,app}/keys/client-1.key; stat -c '%g %a' app/keys/client-1{,.former}.key",
    );
    let lines = Vec::from_iter(said.lines());
    assert_eq!(lines[1..], [lines[0]; 2]);
}

#[test]
fn a_key_that_is_a_link_stays_one_and_its_target_gets_the_new_key() {
    let said = with_client(
        "for d in c app; do mv $d/keys/client-1.key $d.key; ln -s ../../$d.key $d/keys/client-1.key
         done
         cp c.key old; $difato client rotate --dir c 1 --keep-space-keys >&2; install
         stat -c %F {c,app}/keys/client-1.key; cmp c.key app.key; cmp -s old c.key || echo new",
    );
    assert_eq!(said, "symbolic link\nsymbolic link\nnew\n");
}

#[test]
fn a_migration_does_not_undo_the_change_that_had_the_lock_first() {
    let temp = tempfile::tempdir().unwrap();
    let (dir, paths) = (temp.path(), Paths::new(temp.path().join("c")));
    let set_up = "$difato cluster init c --application log; sed -i /^guest_keys/d c/cluster.toml";
    script(dir, set_up).run().done();
    let lock = Flock::lock(File::open(paths.dir()).unwrap(), FlockArg::LockExclusive).unwrap();
    let migrate = script(dir, "exec $difato migrate --dir c").spawn();
    until("it waits for the lock", || {
        let waits =
            |line: &str| line.contains("->") && line.contains(&format!(" {} ", migrate.pid()));
        fs::read_to_string("/proc/locks").unwrap().lines().any(waits)
    });
    script(dir, "sed -i 's/^window = .*/window = 7/' c/cluster.toml").run().done();
    drop(lock);
    migrate.wait().done();
    assert_eq!(Cluster::load(&paths).unwrap().limits.window, 7);
}
