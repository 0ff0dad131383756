//! A program that meets a folder with fixed keys changes nothing in it, and names the way out.

use testing::processes::Folder;

use super::last_modes::FIXED_KEYS;
use super::{assert_same, contents, script, stored_cluster, stored_machines, v0_2};

/// Each line names its folder as `$dir`.
const ON_SERVERS: &[&str] = &[
    "cluster up $dir",
    "server run --dir $dir --id 0",
    "host-agent --dir $dir --id 0",
    "guest-replica --dir $dir --id 0",
    "server export --dir $dir --id 0",
    "server prepare --dir $dir",
    "server move --dir $dir --id 0 --payload 127.0.0.1:9",
    "retire --dir $dir --id 1",
    "backup --dir $dir new.backup",
];
const ON_CLIENTS: &[&str] = &[
    "get --dir $dir key",
    "put --dir $dir key value",
    "lock --dir $dir job -- true",
    "send --dir $dir --client 1 message",
    "listen --dir $dir --client 1",
    "etcd --dir $dir --listen 127.0.0.1:0",
    "chat --dir $dir",
];
const ON_OPERATORS: &[&str] = &[
    "status --dir $dir",
    "client add --dir $dir",
    "client revoke --dir $dir 1",
    "client export --dir $dir --id 1",
    "cluster save-keys --dir $dir new.keys",
    "cluster finish-upgrade --dir $dir --yes",
    "cluster change --dir $dir --yes",
    "cluster replace-keys --dir $dir --keys cluster.keys --yes",
];

fn assert_all_refuse(folder: &Folder, dir: &str, commands: &[&[&str]]) {
    let before = contents(&folder.beside().join(dir));
    for command in commands.concat() {
        let said = script(folder, &format!("dir={dir}; difato {command}")).run();
        let advice = format!("`difato migrate --dir {dir}`");
        assert!(said.code == Some(2) && said.stderr.contains(&advice), "{command}: {said}");
        assert_same(&contents(&folder.beside().join(dir)), &before, command);
    }
}

#[test]
fn programs_leave_the_folders_of_0_1_and_0_2_as_they_are() {
    for archive in ["data-e720b25.tar.zst", v0_2::ARCHIVE] {
        assert_all_refuse(&stored_cluster(archive), "c", &[ON_SERVERS, ON_CLIENTS, ON_OPERATORS]);
    }
}

#[test]
fn programs_leave_the_folders_of_0_7_with_fixed_keys_as_they_are() {
    let folder = stored_machines(FIXED_KEYS);
    assert_all_refuse(&folder, "s0", &[ON_SERVERS]);
    assert_all_refuse(&folder, "app", &[ON_CLIENTS]);
    assert_all_refuse(&folder, "c", &[ON_CLIENTS, ON_OPERATORS]);
}
