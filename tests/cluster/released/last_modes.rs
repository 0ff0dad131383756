//! Opens the clusters that release 0.7.0 made with flags that are gone, and one with a program of
//! that release. Each archive `data-0.7.0-NAME.tar.zst` has the operator's folder `c`, a backup and
//! the saved keys. Release 0.7.0 printed the expected texts with the commands of these tests.
//!
//! | name | flags of `cluster init` | the servers |
//! |---|---|---|
//! | `fixed-keys` | `--encrypted --fixed-keys` | `s0` to `s2`; with a client `app`, and two bundles |
//! | `unfinished` | `--encrypted --older-servers` | in `c`, at level 2 |
//! | `log` | `--application log --durability disk --older-servers` | in `c`, without `one-sync` |
//! | `program` | `--guest`, with the example `counter` for x86-64 | in `c` |

use testing::processes::Folder;
use testing::processes::permit::Permit;

use super::{
    expected, expected_before_restore, finish_and_read, finish_upgrade, migrate, restore_here,
    script, start_ready, stored_addresses, stored_cluster, stored_machines, upgrade_servers,
};
use crate::backup::assert_refused;
use crate::server_run::stop;
use crate::up::{interrupt, up};

pub(super) const FIXED_KEYS: &str = "data-0.7.0-fixed-keys.tar.zst";

/// Prints a section of the expected text of both samples of the coordination service.
const READ_ENTRIES: &str = r#"
    difato get --dir c --client 1 --all
    echo "vault: $(difato get --dir c --client 1 --space vault password)"
    difato get --dir c --client 1 --space plain filler | cksum
    echo "secret: $(difato get --dir c --client 2 --space billing db-password)"
    echo "leased: $(difato get --dir c --client 1 --space past leased)"
    echo "history: $(difato get --dir c --client 1 --space past changed --revision 2)"
    difato get --dir c --client 3 greeting 2>&1 | grep -o revoked | head -1
"#;

fn section(folder: &Folder, title: &str, commands: &str) -> String {
    format!("== {title}\n{}", script(folder, commands).run().done())
}

/// The section that the backup gives, in a folder that has only that and the saved keys.
fn restored_section(folder: &Folder, flags: &str, commands: &str) -> String {
    restore_here(folder, &format!("monday.backup --keys cluster.keys {flags}"));
    finish_and_read(folder, || section(folder, "restored", commands))
}

pub(super) fn read_with_client(folder: &Folder) -> String {
    let client = r#"echo "client: $(difato get --dir app greeting)""#;
    section(folder, "servers", &format!("{READ_ENTRIES}{client}"))
}

#[test]
fn a_cluster_of_0_7_with_fixed_keys_and_its_backup_open_whole() {
    let _permit = Permit::wait();
    let _addresses = stored_addresses();
    let folder = stored_machines(FIXED_KEYS);
    migrate(&folder, "app");
    let servers = upgrade_servers(&folder);
    let mut read = read_with_client(&folder);
    drop(servers.map(stop));
    read += &restored_section(&folder, "", READ_ENTRIES);
    assert_eq!(read, expected("0.7.0-fixed-keys"));
}

#[test]
fn saved_keys_and_bundles_of_0_7_with_fixed_keys_replace_lost_folders() {
    let _permit = Permit::wait();
    let _addresses = stored_addresses();
    let folder = stored_machines(FIXED_KEYS);
    let replace = "rm -r c s2 app
        difato cluster restore-keys --dir c cluster.keys
        difato server install --dir s2 server.bundle
        difato client install --dir app client.bundle
        for dir in c s2 app; do difato migrate --dir $dir --check; done";
    script(&folder, replace).run().done();
    migrate(&folder, "s0 s1 s2");
    let servers = start_ready(&folder, "s");
    finish_upgrade(&folder, "c");
    assert_eq!(read_with_client(&folder), expected_before_restore("0.7.0-fixed-keys"));
    drop(servers.map(stop));
}

#[test]
fn an_unfinished_cluster_of_0_7_serves_once_its_upgrade_is_finished() {
    let _permit = Permit::wait();
    let folder = stored_cluster("data-0.7.0-unfinished.tar.zst");
    migrate(&folder, "");
    let running = up(&folder);
    let refused = folder.command("get", &["--client", "1", "greeting"]);
    assert_refused(&refused, 2, "difato cluster finish-upgrade");
    interrupt(running);
    let mut read = finish_and_read(&folder, || section(&folder, "servers", READ_ENTRIES));
    read += &restored_section(&folder, "", READ_ENTRIES);
    assert_eq!(read, expected("0.7.0-unfinished"));
}

#[test]
fn a_log_of_0_7_without_one_sync_and_its_backup_open_whole() {
    let _permit = Permit::wait();
    let folder = stored_cluster("data-0.7.0-log.tar.zst");
    let commands = "difato send --dir c --client 2 later
        difato listen --dir c --client 3 --from 1 --count 4";
    migrate(&folder, "");
    let mut read = finish_and_read(&folder, || section(&folder, "servers", commands));
    read += &restored_section(&folder, "", commands);
    assert_eq!(read, expected("0.7.0-log"));
}

/// The program is stored data too. It was compiled against the interface of 0.7.0 to its host.
#[test]
#[cfg(target_arch = "x86_64")]
fn a_program_of_0_7_runs_on_these_hosts_with_its_state_and_its_backup() {
    let _permit = Permit::wait();
    let folder = stored_cluster("data-0.7.0-program.tar.zst");
    let commands = "difato send --dir c --client 1 --replies 8";
    migrate(&folder, "");
    script(&folder, "cp c/programs/* counter").run().done();
    let mut read = finish_and_read(&folder, || section(&folder, "servers", commands));
    read += &restored_section(&folder, "--guest counter", commands);
    assert_eq!(read, expected("0.7.0-program"));
}
