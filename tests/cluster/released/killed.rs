//! Kills `difato migrate` before each system call that changes a file, and runs it again. `strace`
//! sends the signal, so the program has no part in choosing the steps.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use cluster_folder::admin::Admin;
use testing::processes::Folder;
use testing::processes::permit::Permit;

use super::last_modes::FIXED_KEYS;
use super::{
    assert_same, contents, finish_and_read, script, stored_cluster, stored_machines, v0_1, v0_2,
};

/// The calls by which a file or a folder changes. A processor has only some of them. A new file is
/// written and synced next, so the kills before those calls also cover its creation.
const CALLS: [&str; 15] = [
    "write",
    "pwrite64",
    "ftruncate",
    "fchmod",
    "fchown",
    "fsync",
    "fdatasync",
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
        for number in 1.. {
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
    assert!(kills >= 8, "only {kills} kills in {dir}");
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

/// Returns the number of kills. The new folder must be missing or whole after each.
fn kill_regrowth(folder: &Folder) -> u32 {
    let (old, arguments) = (folder.beside().join("old"), "--dir old --into c");
    script(folder, &format!("mv c old; difato migrate {arguments}")).run().done();
    let without_state = || {
        let mut all = without_random(&folder.dir);
        // The state is bound to the new id. The note with the old state's digest stays in.
        all.retain(|name, _| !name.starts_with("snapshots") && !name.starts_with("first-settings"));
        all.iter_mut()
            .filter(|(name, _)| name.starts_with("registers"))
            .for_each(|(_, (_, text))| text.clear());
        all
    };
    let (before, whole) = (contents(&old), without_state());
    let kills =
        kill_at_each_step(folder, "rm -rf c .difato-init-*", arguments, |step, has_run_again| {
            if has_run_again || folder.dir.exists() {
                assert_same(&without_state(), &whole, step);
            }
        });
    assert_same(&contents(&old), &before, "the old folder has changed");
    kills
}

#[test]
#[ignore = "needs strace: .ci/run privileged"]
fn a_killed_migration_to_larger_rings_is_finished_by_the_next_run() {
    let _permit = Permit::wait();
    let folder = stored_cluster(v0_2::ARCHIVE);
    assert!(kill_regrowth(&folder) >= 100);
    let read = finish_and_read(&folder, || v0_2::read_state(&folder, "c"));
    assert_eq!(read, super::expected_before_restore("937869b"));
}
