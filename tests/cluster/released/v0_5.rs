//! Opens what release 0.5.0 stored for an encrypted cluster at level 3.
//!
//! | in the archive | content |
//! |---|---|
//! | `s0` to `s2` | the servers, with a snapshot and later requests; `s0` has a daily backup |
//! | `c` | the operator's folder, with a client machine and a next key for the space `default` |
//! | `monday.backup`, `cluster.keys`, `keys.txt` | a backup, and both forms of the saved keys |
//! | `server.bundle` | server 2, with the settings of the daily backups |
//! | `client.bundle` | a client that has the present key of the space `vault` only as a next key |
//! | `switched` | the folder of that client after it has switched to that key |
//! | `taken-over` | files of another cluster, which has taken over Debian's unit of etcd |

use std::fs;

use cluster_folder::daily::Backups;
use cluster_folder::daily::settings::BackupPolicy;
use cluster_folder::etcd_users::EtcdUsers;
use cluster_folder::machines::{FrontEnd, Machines};
use serde_json::Value;
use shared_registers::cluster::Paths;
use testing::processes::Folder;
use testing::processes::permit::Permit;

use super::encrypted::read_state;
use super::{
    assert_record_loads_whole, expected, restore_servers, script, stored_addresses,
    stored_machines, upgrade_servers,
};
use crate::server_run::stop;

fn stored() -> Folder {
    stored_machines("data-0.5.0.tar.zst")
}

fn paths(folder: &Folder, name: &str) -> Paths {
    Paths::new(folder.beside().join(name))
}

#[test]
fn the_servers_of_0_5_and_their_backup_open_whole() {
    let _permit = Permit::wait();
    let _addresses = stored_addresses();
    let folder = stored();
    let run = |text: &str| script(&folder, text).run().done();

    let servers = upgrade_servers(&folder);
    let mut read = read_state(&folder, "servers");
    run("difato client install --dir app client.bundle");
    for dir in ["app", "switched"] {
        let password = run(&format!("difato get --dir {dir} --space vault password"));
        assert_eq!(password, "correct horse\n", "{dir}");
    }
    let status = run("difato status --dir c 2>&1 || true");
    assert!(status.contains("app (client 3)") && !status.contains("save-keys"), "{status}");
    drop(servers.map(stop));

    fs::remove_dir_all(&folder.dir).unwrap();
    let servers = restore_servers(&folder, "--keys keys.txt");
    read += &read_state(&folder, "restored");
    drop(servers.map(stop));
    assert_eq!(read, expected("0.5.0"));
}

#[test]
fn both_forms_of_the_saved_keys_of_0_5_open_a_daily_backup_and_give_the_folder_back() {
    let folder = stored();
    let run = |text: &str| script(&folder, text).run().done();
    assert_eq!(Backups::lock(&paths(&folder, "s0")).unwrap().list().unwrap().len(), 1);
    for keys in ["cluster.keys", "keys.txt"] {
        let checked = run(&format!("difato backup --check s0/backups/*.backup --keys {keys}"));
        assert!(checked.contains("all that a restore needs"), "{checked}");
        run(&format!("difato cluster restore-keys --dir new {keys}"));
        let new = paths(&folder, "new");
        assert_eq!(Machines::load(&new).unwrap().find("app").unwrap().client, 3);
        assert!(BackupPolicy::load(&new).unwrap().unwrap().daily);
        // The saved keys have a next key only as a spare.
        run("diff -r -x default.next c/keys/spaces new/keys/spaces; rm -r new");
    }
}

#[test]
fn a_backup_of_0_5_becomes_a_snapshot_with_its_users() {
    let folder = stored();
    let line = "difato etcd export monday.backup etcd.db --keys keys.txt --json";
    let said: Value = serde_json::from_str(&script(&folder, line).run().done()).unwrap();
    assert!(said["keys"].as_u64() > Some(0) && said["users"].as_u64() > Some(0), "{said}");
}

#[test]
fn a_servers_bundle_of_0_5_brings_the_settings_of_the_backups() {
    let folder = stored();
    script(&folder, "difato server install --dir new server.bundle").run().done();
    assert!(BackupPolicy::load(&paths(&folder, "new")).unwrap().unwrap().daily);
}

#[test]
fn the_front_ends_of_0_5_stay_listed_and_remember_their_users() {
    let folder = stored();
    script(&folder, "cp taken-over/*.toml c").run().done();
    let paths = paths(&folder, "c");
    let machines = Machines::load(&paths).unwrap();
    // The list is from another cluster, whose client ids this one lacks.
    let machine = machines.all().iter().find(|machine| machine.name == "10.0.0.11").unwrap();
    assert_eq!(machine.front_end, Some(FrontEnd::Serving));
    assert_eq!(machine.front_end_spaces, ["etcd"]);
    let users = EtcdUsers::load(&paths).unwrap().unwrap();
    assert_eq!(users.guarded_space(true).as_deref(), Some("etcd"));
}

#[test]
#[ignore = "needs namespaces: .ci/run privileged"]
fn the_record_of_a_take_over_by_0_5_loads_whole() {
    assert_record_loads_whole(&stored());
}
