//! Tests that guests hold no lasting secret, and that no program runs on a folder without that
//! promise (E6).

mod stolen;

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use shared_registers::cluster::Paths;
use shared_registers::ids::{ClientId, ServerId};
use testing::processes::clients::Caller;
use testing::processes::{Builder, Cluster};

use crate::DIFATO;
use crate::bad_input::contents;
use crate::file_search::read_sparse;
use crate::members::{change, fails, run};

/// The values of 64 hexadecimal digits in a key file, without the public keys.
fn secrets_in(file: &Path) -> BTreeSet<String> {
    let mut table: toml::Table = fs::read_to_string(file).unwrap().parse().unwrap();
    table.remove("publics");
    let text = table.to_string();
    text.split('"').filter(|word| word.len() == 64).map(String::from).collect()
}

/// The secrets in the key files of hosts, clients and the operator.
fn all_secrets(cluster: &Cluster) -> BTreeSet<String> {
    let paths = cluster.folder.paths();
    let clients = (0..8).map(|id| paths.client_keys(ClientId(id))).filter(|file| file.exists());
    let hosts = cluster.ids().map(|id| paths.host_keys(ServerId(id)));
    let files = clients.chain(hosts).chain([paths.operator_keys()]);
    files.flat_map(|file| secrets_in(&file)).collect()
}

/// How many of the secrets are in the files of a guest, as text or as bytes.
fn readable_by(paths: &Paths, id: u16, secrets: &BTreeSet<String>) -> usize {
    let files = [Paths::guest_keys, Paths::read_file, Paths::write_file];
    let files = files.map(|of| read_sparse(&of(paths, ServerId(id))).unwrap());
    let find = |secret: &[u8]| files.iter().any(|it| memchr::memmem::find(it, secret).is_some());
    secrets.iter().filter(|it| find(it.as_bytes()) || find(&hex::decode(it).unwrap())).count()
}

#[test]
fn a_guest_of_a_new_cluster_can_read_no_secret_also_after_clients_change() {
    let cluster = Builder::new(DIFATO).start();
    let folder = &cluster.folder;
    for line in ["add --count 2", "rotate 1", "rotate 0"] {
        change(&folder.dir, line);
    }
    [0, 1, 5].iter().for_each(|id| _ = Caller::new(folder, *id).invoke("it works"));
    let secrets = all_secrets(&cluster);
    assert!(secrets.len() > 40, "{}", secrets.len());
    let publics = fs::read_to_string(folder.paths().guest_keys(ServerId(0))).unwrap();
    let publics = publics.split('"').filter(|word| word.len() == 64).map(String::from).collect();
    assert!(readable_by(&folder.paths(), 0, &publics) > 0, "the search finds keys");
    for id in cluster.ids() {
        assert_eq!(secrets_in(&folder.paths().guest_keys(ServerId(id))), BTreeSet::new());
        assert_eq!(readable_by(&folder.paths(), id, &secrets), 0);
    }
}

#[test]
fn hosts_guests_and_clients_leave_an_older_folder_as_it_is_and_name_migrate() {
    let folder = Builder::new(DIFATO).init();
    let file = folder.paths().cluster_toml();
    let current = fs::read_to_string(&file).unwrap();
    let advice = format!("`difato migrate --dir {}`", folder.dir.display());
    for line in ["", "guest_keys = \"prepared\""] {
        fs::write(&file, current.replace("guest_keys = \"expiring\"", line)).unwrap();
        let before = contents(&folder.dir);
        for command in [
            "host-agent --id 0",
            "guest-replica --id 0",
            "server run --id 0",
            "send --client 0 hello",
            "listen --client 0",
            "status",
        ] {
            fails(run(&folder.dir, command), &advice);
            assert!(contents(&folder.dir) == before, "`{command}` has changed the folder");
        }
    }
}
