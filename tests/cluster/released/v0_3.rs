//! Opens what release 0.3 (b4d88ef) stored: three servers in their second generation, the
//! operator's folder, a client's bundle of the first generation, and a backup.

use testing::processes::Folder;
use testing::processes::permit::Permit;

use super::{
    expected, restore_servers, script, stored_addresses, stored_machines, upgrade_servers,
};
use crate::server_run::stop;

pub(super) const ARCHIVE: &str = "data-b4d88ef.tar.zst";

#[test]
fn the_servers_of_b4d88ef_and_their_backup_open_whole() {
    let _permit = Permit::wait();
    let _addresses = stored_addresses();
    let folder = stored_machines(ARCHIVE);
    let run = |text: &str| script(&folder, text).run().done();
    run("difato client install --dir app client.bundle");
    let servers = upgrade_servers(&folder);
    let mut read = read_servers(&folder);
    drop(servers.map(stop));

    let servers = restore_servers(&folder, "");
    read += &run(&format!("echo == restored {READ}"));
    drop(servers.map(stop));
    assert_eq!(read, expected("b4d88ef"));
}

/// The first section of the expected text. The client needs its folder `app`.
pub(super) fn read_servers(folder: &Folder) -> String {
    let commands = format!(
        r#"echo == servers {READ}
        echo "history: $(etcd_get bytes:/changed --revision 33)"
        echo "client of the first generation: $(difato get --dir app greeting)""#
    );
    script(folder, &commands).run().done()
}

/// Prints the lines that both sections of `expected-b4d88ef.txt` have.
const READ: &str = r#"
    etcd_get() { difato get --dir c --client 1 --space etcd "$@"; }
    difato get --dir c --client 24 --all
    for prefix in /registry/ /large /later/ /last; do etcd_get --prefix bytes:$prefix | cksum; done
    etcd_get bytes:/registry/item/000007 --json |
        grep -oE '"(created|changed|version)":[0-9]+' | sort | xargs
    echo "leased: $(etcd_get bytes:/leased)"
    echo "secret: $(difato get --dir c --client 4 --space billing db-password)"
    difato get --dir c --client 6 greeting 2>&1 | grep -q revoked
"#;
