//! Tests that guests hold no lasting secret, and the change-over of a cluster with fixed keys (E6).

mod stolen;

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use client::ClientConfig;
use shared_registers::cluster::Paths;
use shared_registers::ids::{ClientId, ServerId};
use testing::processes::clients::{Caller, Traffic, one_order};
use testing::processes::{Builder, Cluster, Folder, Role, until};

use crate::DIFATO;
use crate::file_search::read_sparse;
use crate::health::await_verdict;
use crate::members::{assert_refused, change, fails, machine, run};

/// The values of 64 hexadecimal digits in a key file, without the public keys.
fn secrets_in(file: &Path) -> BTreeSet<String> {
    let mut table: toml::Table = fs::read_to_string(file).unwrap().parse().unwrap();
    table.remove("publics");
    let text = table.to_string();
    text.split('"').filter(|word| word.len() == 64).map(String::from).collect()
}

/// The secrets in the key files of hosts, clients and the operator, and these others.
fn all_secrets(cluster: &Cluster, others: &BTreeSet<String>) -> BTreeSet<String> {
    let paths = cluster.folder.paths();
    let clients = (0..8).map(|id| paths.client_keys(ClientId(id))).filter(|file| file.exists());
    let hosts = cluster.ids().map(|id| paths.host_keys(ServerId(id)));
    let files = clients.chain(hosts).chain([paths.operator_keys()]);
    files.flat_map(|file| secrets_in(&file)).chain(others.iter().cloned()).collect()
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
    let said = run(&folder.dir, "status").done();
    assert!(!said.contains("fixed keys are"), "{said}");
    let secrets = all_secrets(&cluster, &BTreeSet::new());
    assert!(secrets.len() > 40, "{}", secrets.len());
    for id in cluster.ids() {
        assert_eq!(secrets_in(&folder.paths().guest_keys(ServerId(id))), BTreeSet::new());
        assert_eq!(readable_by(&folder.paths(), id, &secrets), 0);
    }
}

#[test]
fn a_server_whose_file_went_back_to_fixed_keys_says_what_to_set() {
    let folder = Builder::new(DIFATO).set("guest_keys", "'fixed'").init();
    for line in ["guest-replica --id 0", "server run --id 0"] {
        fails(run(&folder.dir, line), "set `guest_keys = \"expiring\"` in cluster.toml");
    }
}

#[test]
fn the_warning_about_fixed_keys_has_the_command_that_ends_it() {
    let cluster = Builder::new(DIFATO).fixed_keys().start();
    let dir = &cluster.folder.dir;
    let said = run(dir, "status").done();
    let command = format!("`difato cluster finish-upgrade --dir {} --expire-keys`", dir.display());
    assert!(said.contains(&command), "{said}");
    run(dir, "cluster finish-upgrade --expire-keys --yes").done();
    until("the warning is gone", || !run(dir, "status").done().contains("fixed keys are"));
}

#[test]
fn a_cluster_changes_over_while_it_serves() {
    let mut cluster = Builder::new(DIFATO).fixed_keys().start();
    let (dir, paths) = (cluster.folder.dir.clone(), cluster.folder.paths());
    change(&dir, "add");
    let of_guests = cluster.ids().flat_map(|id| secrets_in(&paths.guest_keys(ServerId(id))));
    let secrets = all_secrets(&cluster, &of_guests.collect());
    let (old, forgotten) = (Caller::new(&cluster.folder, 4), ClientConfig::load(&dir, 3).unwrap());
    old.invoke("with the reply keys of an added client");
    assert!(readable_by(&paths, 0, &secrets) > 4, "the search finds keys");
    await_verdict(&cluster.folder, "fixed keys are accepted by servers 0-2");
    let await_advice = |words| until(words, || run(&dir, "status").stdout.contains(words));
    await_advice("they are still used by client 4");
    fails(run(&dir, "keys expire"), "nothing was changed, because client 4 last connected");

    let files = ["keys/client-1.key", "keys/client-4.key", "keys/clients.key"];
    let rebuilt = machine(&cluster.folder, "rebuilt", &files);
    assert!(run(&rebuilt, "keys prepare").done().contains("once you restart them"));
    assert!(run(&rebuilt, "keys prepare").done().contains("already"));
    let rebuilt = Folder::existing(DIFATO, tempfile::tempdir().unwrap(), rebuilt);
    let mut traffic = Traffic::start_large(&rebuilt, 1, 4, 64);
    traffic.await_more(20);
    old.invoke("both kinds work");
    drop(old);
    // A nightly job is still named after the guests were replaced.
    cluster.ids().for_each(|id| cluster.stop(Role::Guest, id));
    cluster.ids().for_each(|id| cluster.restart(Role::Guest, id));
    await_advice("they are still used by client 4");
    // Servers that find a prepared file go on accepting fixed keys.
    assert!(
        run(&dir, "keys prepare").done().ends_with(&format!("expire --dir {}\n", dir.display()))
    );
    cluster.stop(Role::Guest, 0);
    cluster.restart(Role::Guest, 0);
    await_verdict(&cluster.folder, "fixed keys are accepted by servers 0-2");
    let new = Caller::new(&rebuilt, 4);
    // A caller runs only during a request, which may end before its third handshake.
    until("all servers have seen the ticket", || {
        new.invoke("with a ticket");
        run(&dir, "status").stdout.contains("no client is known to use them")
    });

    assert!(run(&dir, "keys expire").done().contains("accept only keys that expire"));
    cluster.ids().for_each(|id| assert_eq!(readable_by(&paths, id, &secrets), 0));
    until("the warning is gone", || !run(&dir, "status").done().contains("fixed keys are"));
    assert_refused(&forgotten);
    run(&dir, "keys expire").done();
    cluster.kill(Role::Guest, 0);
    cluster.restart(Role::Guest, 0);
    traffic.await_more(20);
    new.invoke("after the change-over");
    let answers = traffic.finish();
    answers.assert_delivered_in(&one_order(&cluster.folder, answers.last()));
}
