//! `difato put-back` reads the backups of all releases, whatever their level was.

use testing::processes::Folder;
use testing::processes::permit::Permit;

use super::{
    finish_and_read, script, stored_addresses, stored_cluster, stored_machines, upgrade_servers,
    v0_2,
};
use crate::server_run::stop;

fn assert_greeting_comes_back(folder: &Folder) {
    let commands = "difato delete --dir c --client 1 greeting >&2
        difato put-back --dir c --client 1 greeting --backup monday.backup --yes >&2
        difato get --dir c --client 1 greeting";
    assert_eq!(script(folder, commands).run().done(), "hello\n");
}

#[test]
fn an_entry_comes_back_from_a_backup_with_the_small_limits() {
    let _permit = Permit::wait();
    let folder = stored_cluster(v0_2::ARCHIVE);
    script(&folder, "mv c old; difato migrate --dir old --into c").run().done();
    finish_and_read(&folder, || assert_greeting_comes_back(&folder));
}

#[test]
fn an_entry_comes_back_from_a_backup_of_each_lower_level() {
    let _permit = Permit::wait();
    let _addresses = stored_addresses();
    // They have the levels 0, 2, 3 and 4.
    for release in ["b4d88ef", "d0164e9", "26661ad", "2066653"] {
        let folder = stored_machines(&format!("data-{release}.tar.zst"));
        let servers = upgrade_servers(&folder);
        assert_greeting_comes_back(&folder);
        drop(servers.map(stop));
    }
}
