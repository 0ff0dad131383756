//! Restores a backup that release d0164e9 made on a running, encrypted cluster whose `cluster.toml`
//! had lost its comments. `cluster.keys` was saved before that loss, and `late.keys` after it.

use testing::processes::Folder;
use testing::processes::permit::Permit;

use super::{finish_and_read, released, restore_servers, script, stored_addresses, unpack};
use crate::DIFATO;
use crate::backup::assert_refused;
use crate::server_run::stop;

#[test]
#[ignore = "takes 15 s or more: .ci/run stored-data"]
fn a_backup_of_d0164e9_without_the_first_settings_restores_with_the_saved_keys() {
    let _permit = Permit::wait();
    let _addresses = stored_addresses();
    let folder = Folder::existing(DIFATO, tempfile::tempdir().unwrap(), "c");
    unpack(&released("lost-line-d0164e9.tar.zst"), folder.beside());
    let run = |text: &str| script(&folder, text).run();
    run("! grep -q first-settings: monday.backup late.keys").done();
    assert_refused(&run("difato backup --check monday.backup"), 2, "give --keys");
    assert_refused(&run("difato restore monday.backup --dir c"), 2, "give --keys");

    for keys in ["--keys cluster.keys", "--keys late.keys"] {
        run(&format!("difato backup --check monday.backup {keys}")).done();
        run(&format!("difato restore monday.backup --dir c {keys}")).done();
        folder.move_to_own_addresses();
        let read = finish_and_read(&folder, || run("difato get --dir c password").done());
        assert_eq!(read, "swordfish\n");

        run("rm -r c").done();
        let servers = restore_servers(&folder, keys);
        assert_eq!(run("difato get --dir c password").done(), "swordfish\n");
        drop(servers.map(stop));
        // A host has no saved keys, so it needs the line in the backup itself.
        run("grep -q first-settings: c/plan.backup; rm -r c n0 n1 n2").done();
    }
}
