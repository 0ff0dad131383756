//! Kills `difato migrate` before each system call that changes a file, and runs it again. `strace`
//! sends the signal, so the program has no part in choosing the steps.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use cluster_folder::admin::Admin;
use testing::processes::Folder;
use testing::processes::permit::Permit;

use super::last_modes::{FIXED_KEYS, read_with_client};
use super::{
    assert_same, contents, expected_before_restore, finish_and_read, script, stored_cluster,
    stored_machines, v0_1,
};

/// The calls by which a file or a folder changes. A processor has only some of them. A new file is
/// written next, so the kill before that call also covers its creation. A sync is not among them,
/// because a kill before it leaves the same files as one before the next of these calls.
const CALLS: [&str; 13] = [
    "write",
    "pwrite64",
    "ftruncate",
    "fchmod",
    "fchown",
    "mkdir",
    "mkdirat",
    "rename",
    "renameat",
    "renameat2",
    "linkat",
    "unlink",
    "unlinkat",
];

/// Kills `difato migrate ARGUMENTS` at each step in turn. `reset` is a script that precedes each
/// kill. `check` follows it, and then the second run. Returns the number of kills.
fn kill_at_each_step(
    folder: &Folder,
    reset: &str,
    arguments: &str,
    check: impl Fn(&str, bool),
) -> u32 {
    let mut kills = 0;
    for call in CALLS {
        // A new read file is written word by word, which is one step.
        let stride = if call == "pwrite64" { 50 } else { 1 };
        for number in (1..).step_by(stride) {
            let inject = format!("-e trace=?{call} -e inject=?{call}:signal=KILL:when={number}");
            let killed = format!(
                r#"{reset}; strace -o /dev/null {inject} "$0" migrate {arguments} || exit"#
            );
            let said = script(folder, &killed).run();
            if said.code == Some(0) {
                break;
            }
            let step = format!("killed before {call} number {number}");
            assert_eq!(said.code, Some(128 + 9), "{step}: {said}");
            check(&step, false);
            let again = script(folder, &format!("difato migrate {arguments}")).run();
            assert_eq!(again.code, Some(0), "{step}: {again}");
            check(&step, true);
            kills += 1;
        }
    }
    kills
}

/// The folder's contents without the admin key and the cluster id, which each run makes anew.
fn without_random(dir: &Path) -> BTreeMap<PathBuf, (u32, String)> {
    let mut all = contents(dir);
    all.entry("keys/admin.key".into()).and_modify(|(_, text)| text.clear());
    all.entry("cluster.toml".into()).and_modify(|(_, text)| {
        let is_random =
            |line: &&str| line.starts_with("admin_key") || line.starts_with("cluster_id");
        *text = text.split("\\n").filter(|line| !is_random(line)).collect();
    });
    all
}

/// After each kill and a second run, `dir` must be as after one whole run.
fn assert_migrates_despite_kills(folder: &Folder, dir: &str, flags: &str) {
    let (at, arguments) = (folder.beside().join(dir), format!("--dir {dir} {flags}"));
    script(folder, &format!("cp -a {dir} {dir}.old; difato migrate {arguments}")).run().done();
    let whole = without_random(&at);
    let reset = format!("rm -r {dir}; cp -a {dir}.old {dir}");
    let kills = kill_at_each_step(folder, &reset, &arguments, |step, has_run_again| {
        if has_run_again {
            assert_same(&without_random(&at), &whole, step);
            // This fails unless the secret admin key is the one that `cluster.toml` names.
            assert!(!flags.is_empty() || Admin::open(&at, None).is_ok(), "{step}");
        }
    });
    assert!(kills >= 3, "only {kills} kills in {dir}");
}

#[test]
#[ignore = "needs strace: .ci/run privileged"]
fn a_killed_migration_of_0_1_is_finished_by_the_next_run() {
    let _permit = Permit::wait();
    let folder = stored_cluster("data-e720b25.tar.zst");
    assert_migrates_despite_kills(&folder, "c", "");
    finish_and_read(&folder, || v0_1::assert_whole_and_goes_on(&folder));
}

#[test]
#[ignore = "needs strace: .ci/run privileged"]
fn a_killed_migration_of_each_kind_of_folder_is_finished_by_the_next_run() {
    let folder = stored_machines(FIXED_KEYS);
    assert_migrates_despite_kills(&folder, "c", "");
    let key = hex::encode(folder.description().admin_key().unwrap().bytes());
    for dir in ["s0", "app"] {
        assert_migrates_despite_kills(&folder, dir, &format!("--admin-key {key}"));
    }
}

/// The sample has fixed keys, and each server in a folder of its own. That of 0.2 takes the same
/// steps, but repeats some for each of its many parts.
#[test]
#[ignore = "needs strace: .ci/run privileged"]
fn a_killed_migration_to_larger_rings_is_finished_by_the_next_run() {
    let _permit = Permit::wait();
    let folder = stored_machines(FIXED_KEYS);
    let (old, arguments) =
        (folder.beside().join("old"), "--dir old/c --into c old/s0 old/s1 old/s2");
    script(&folder, &format!("mkdir old; mv c s? old; difato migrate {arguments}")).run().done();
    // The new servers' files are bound to the random id, so only their names and modes are compared.
    // The folder's note has the digest of the state in them.
    let comparable = || {
        let mut all = without_random(&folder.dir);
        all.retain(|name, _| !name.starts_with("snapshots") || name.iter().count() <= 2);
        let is_bound = |name: &Path| name.starts_with("registers") || name.starts_with("snapshots");
        all.iter_mut().filter(|(name, _)| is_bound(name)).for_each(|(_, (_, text))| text.clear());
        all
    };
    let (before, whole) = (contents(&old), comparable());
    let kills =
        kill_at_each_step(&folder, "rm -rf c .difato-init-*", arguments, |step, has_run_again| {
            if has_run_again || folder.dir.exists() {
                assert_same(&comparable(), &whole, step);
            }
            let left = || script(&folder, "! ls -d .difato-init-*/*").run();
            assert!(!has_run_again || left().code == Some(0), "{step}: files were left behind");
        });
    assert!(kills >= 100, "only {kills} kills");
    assert_same(&contents(&old), &before, "the old folders have changed");

    folder.move_to_own_addresses();
    let read = finish_and_read(&folder, || {
        script(&folder, "cp c/cluster.toml app; difato migrate --dir app").run().done();
        read_with_client(&folder)
    });
    assert_eq!(read, expected_before_restore("0.7.0-fixed-keys"));
}
