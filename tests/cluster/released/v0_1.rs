//! Opens what release 0.1 (e720b25) stored: a broadcast with 3,002 messages, and no snapshot.

use std::fs;

use testing::processes::Folder;
use testing::processes::permit::Permit;

use super::{back_up_with_keys, finish_and_read, migrate, released, restore_here, stored_cluster};
use crate::members;

#[test]
fn a_cluster_of_the_first_release_opens_whole_and_goes_on() {
    let _permit = Permit::wait();
    let folder = stored_cluster("data-e720b25.tar.zst");
    migrate(&folder, "");
    let backup = back_up_with_keys(&folder, "backup");
    finish_and_read(&folder, || assert_whole_and_goes_on(&folder));
    restore_here(&folder, &backup);
    finish_and_read(&folder, || assert_whole_and_goes_on(&folder));
}

pub(super) fn assert_whole_and_goes_on(folder: &Folder) {
    let arguments = ["--client", "2", "--from", "1", "--count", "3002"];
    let heard = folder.command("listen", &arguments).done();
    let stored = fs::read_to_string(released("lines-e720b25.txt")).unwrap();
    assert!(heard == stored, "{} lines, not those that were stored", heard.lines().count());
    let send = ["--client", "0", "after the update"];
    assert_eq!(folder.command("send", &send).done(), "3003\n");
    let before = client::ClientConfig::load(&folder.dir, 2).unwrap();
    members::change(&folder.dir, "revoke 2");
    let added = members::change(&folder.dir, "add")["clients"][0]["id"].to_string();
    assert_eq!(folder.command("send", &["--client", &added, "new"]).done(), "3004\n");
    members::assert_refused(&before);
}
