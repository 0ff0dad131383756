//! Opens what release 0.7.0 stored in the formats that are new since 0.6.0.
//!
//! | in the archive | content |
//! |---|---|
//! | `s0` to `s2`, `c` | an encrypted cluster at level 5, whose revoked client knows space keys |
//! | `monday.backup`, `cluster.keys` | its backup and its saved keys |
//! | `log0` to `log2`, `log` | a cluster of `log` with one sync |
//! | `sum.backup`, `sum.keys` | the same two files of a cluster that names the example `counter` |
//! | `taken-over` | files of a take-over in which a machine had chosen the wrong side |

use std::fs;

use testing::processes::Folder;
use testing::processes::permit::Permit;
use testing::processes::{path, until};

use super::{
    assert_record_loads_whole, assert_same, contents, restore_servers, script, start_ready,
    start_servers, stored_addresses, stored_machines, upgrade_servers,
};
use crate::server_run::stop;
use crate::test_program;

const ARCHIVE: &str = "data-0.7.0.tar.zst";
/// The program of `sum.backup`. The archive lacks its file, which runs on only one processor.
const COUNTER_DIGEST: &str = "01358244";

fn status_of(folder: &Folder, dir: &str) -> String {
    script(folder, &format!("difato status --dir {dir}")).run().stdout
}

fn assert_has_entries_and_warning(folder: &Folder) {
    let read = "difato get --dir c --all; difato get --dir c --space vault password";
    let expected = "config/größe Wert mit Ü\ngreeting hello\nlast written\ncorrect horse\n";
    assert_eq!(script(folder, read).run().done(), expected);
    let warning = r#"the key of the space "vault" may be known to the revoked client 3"#;
    until("the status names the exposed key", || status_of(folder, "c").contains(warning));
}

#[test]
fn the_servers_of_0_7_and_their_backup_open_whole_and_remember_exposed_keys() {
    let _permit = Permit::wait();
    let _addresses = stored_addresses();
    let folder = stored_machines(ARCHIVE);

    let servers = upgrade_servers(&folder);
    assert_has_entries_and_warning(&folder);
    drop(servers.map(stop));

    fs::remove_dir_all(&folder.dir).unwrap();
    let servers = restore_servers(&folder, "--keys cluster.keys");
    assert_has_entries_and_warning(&folder);
    drop(servers.map(stop));
}

#[test]
fn the_folders_of_a_finished_0_7_need_no_migration() {
    let _permit = Permit::wait();
    let _addresses = stored_addresses();
    let folder = stored_machines(ARCHIVE);
    let migrate = "for dir in c s? log log?; do difato migrate --dir $dir; done";
    let migrate = script(&folder, migrate);
    let before = contents(folder.beside());
    assert_eq!(migrate.run().done().matches("needs no migration").count(), 8);
    let mut after = contents(folder.beside());
    // Every command that locks a folder adds the marks that it lacks.
    after.retain(|name, _| before.contains_key(name) || !name.ends_with(".had-clients"));
    // It also removes the marks of the settings, which this release does not need.
    let mut before = before;
    before.retain(|name, _| after.contains_key(name) || !name.to_string_lossy().contains("/.had-"));
    assert_same(&after, &before, "migrate has changed files");

    let servers = start_ready(&folder, "s");
    assert_has_entries_and_warning(&folder);
    drop(servers.map(stop));
}

#[test]
fn a_log_of_0_7_with_one_sync_keeps_its_messages_and_goes_on() {
    let _permit = Permit::wait();
    let _addresses = stored_addresses();
    let folder = stored_machines(ARCHIVE);

    let servers = start_ready(&folder, "log");
    let commands = "difato send --dir log --client 2 later >/dev/null
        difato listen --dir log --client 3 --count 4";
    let heard = script(&folder, commands).run().done();
    assert_eq!(heard, "1 1 first\n2 1 second\n3 1 größe\n4 2 later\n");
    drop(servers.map(stop));
}

#[test]
fn a_backup_of_0_7_names_its_program_and_is_restored_with_a_later_one() {
    let _permit = Permit::wait();
    let _addresses = stored_addresses();
    let folder = stored_machines(ARCHIVE);
    let run = |text: &str| script(&folder, text).run().done();
    let checked = run("difato backup --check sum.backup --keys sum.keys");
    assert!(checked.contains(COUNTER_DIGEST), "{checked}");

    // Another byte gives the file another digest, even where this build equals that of 0.7.0.
    run(&format!("cp '{}' later; echo >>later", path(&test_program("counter"))));
    run("for id in 0 1 2; do
             difato server prepare --dir n$id --trusted 127.0.0.1:$((27301 + id)) \
                 --payload 127.0.0.1:$((27401 + id)) >$id.pub
         done
         difato cluster plan --dir sum --keys sum.keys --backup sum.backup \
             --guest later --replay [012].pub
         for id in 0 1 2; do
             difato restore sum/plan.backup --dir n$id --plan sum/plan.toml --guest later
         done");
    let servers = start_servers(&folder, "n");
    run("difato cluster seal --dir sum --keys sum.keys");
    let answer = run("difato send --dir sum --client 1 --replies 8");
    assert!(answer.ends_with(" 50\n"), "{answer}");
    drop(servers.map(stop));
}

#[test]
fn the_backup_of_a_take_over_by_0_7_opens_with_its_saved_keys() {
    let folder = stored_machines(ARCHIVE);
    let check = "difato backup --check taken-over/moved.backup --keys taken-over/cluster.keys";
    let checked = script(&folder, check).run().done();
    assert!(checked.contains("all that a restore needs"), "{checked}");
}

#[test]
#[ignore = "needs namespaces: .ci/run privileged"]
fn the_record_of_a_take_over_by_0_7_loads_whole() {
    assert_record_loads_whole(&stored_machines(ARCHIVE));
}
