//! Opens what release 0.6.0 stored for an encrypted cluster at level 4.
//!
//! | in the archive | content |
//! |---|---|
//! | `s0` to `s2` | the servers, with marked records, a catalog, and a backup every 30 minutes |
//! | `c` | the operator's folder, with the client machine `app` |
//! | `behind` | a copy of that folder from before the period of the backups was set |
//! | `monday.backup`, `cluster.keys` | a backup from after writes with receipts, and the keys |
//! | `taken-over` | files of another cluster, whose machines have settled a take-over alone |

use std::fs;
use std::time::Duration;

use cluster_folder::catalog::SignedCatalog;
use cluster_folder::catalog::acceptor::highest_ballot;
use cluster_folder::catalog::seen::Seen;
use cluster_folder::served_space;
use shared_registers::cluster::Paths;
use testing::processes::permit::Permit;
use testing::processes::until;

use super::encrypted::{assert_opens_whole, read_state};
use super::{
    assert_record_loads_whole, expected, restore_servers, script, stored_addresses,
    stored_machines, upgrade_servers,
};
use crate::server_run::stop;

const ARCHIVE: &str = "data-0.6.0.tar.zst";

#[test]
fn the_servers_of_0_6_and_their_backup_open_whole() {
    let _permit = Permit::wait();
    let _addresses = stored_addresses();
    let folder = stored_machines(ARCHIVE);
    let status = |dir: &str| script(&folder, &format!("difato status --dir {dir}")).run().stdout;

    let servers = upgrade_servers(&folder);
    let mut read = read_state(&folder, "servers");
    until("the hosts report their catalog", || status("behind").contains("folder is behind"));
    let said = status("c");
    assert!(said.contains("app (client 8)") && !said.contains("folder is behind"), "{said}");
    assert!(["may lack", "may be known", "in force"].iter().all(|it| !said.contains(it)), "{said}");
    drop(servers.map(stop));

    fs::remove_dir_all(&folder.dir).unwrap();
    let servers = restore_servers(&folder, "--keys cluster.keys");
    read += &read_state(&folder, "restored");
    drop(servers.map(stop));
    assert_eq!(read, expected("0.6.0"));
}

/// This second archive of the release was written on slow disks, so its registers have ECHO records.
#[test]
fn the_servers_of_2066653_and_their_backup_open_whole() {
    assert_opens_whole("2066653", r"sed 's/$/\r/' cluster.keys >copy.keys");
}

#[test]
fn the_catalog_of_0_6_is_valid_and_is_the_one_that_the_folder_has_seen() {
    let folder = stored_machines(ARCHIVE);
    let read = |name: &str| fs::read(folder.beside().join("s0").join(name)).unwrap();
    let signed = SignedCatalog::parse(&read("catalog.json")).unwrap();
    let seen = Seen::load(&Paths::new(&folder.dir));
    assert!(seen.is_confirmed && seen.inventory == signed.catalog.inventory);
    assert_eq!(seen.catalog, signed.catalog.lineage());
    assert_eq!(highest_ballot(&read("catalog.promise"), None), seen.ballot);
    let backups = signed.catalog.inventory.unwrap().backups.unwrap();
    assert_eq!(backups.period().time(), Duration::from_secs(30 * 60));
    // A host checks the signature before it stores a catalog.
    let accept = "mv s1/catalog.json sent; difato server catalog --dir s1 --accept <sent";
    script(&folder, &format!("{accept}; cmp s0/catalog.json s1/catalog.json")).run().done();
}

#[test]
fn the_backups_of_0_6_open_with_their_saved_keys() {
    let folder = stored_machines(ARCHIVE);
    for files in ["s0/backups/*.backup --keys ", "taken-over/moved.backup --keys taken-over/"] {
        let check = format!("difato backup --check {files}cluster.keys");
        let checked = script(&folder, &check).run().done();
        assert!(checked.contains("all that a restore needs"), "{checked}");
    }
}

#[test]
fn a_front_end_of_0_6_keeps_its_space() {
    let folder = stored_machines(ARCHIVE);
    let paths = Paths::new(folder.beside().join("taken-over"));
    assert_eq!(served_space::load(&paths).unwrap(), "web");
}

#[test]
#[ignore = "needs namespaces: .ci/run privileged"]
fn the_record_of_a_take_over_by_0_6_loads_whole() {
    assert_record_loads_whole(&stored_machines(ARCHIVE));
}
