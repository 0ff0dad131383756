//! `difato client` on running clusters, and on folders after mistakes and crashes.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Instant;

use client::{Client, ClientConfig, ClientError};
use protocol::messages::Status;
use serde_json::Value;
use shared_registers::ids::{OrderNumber, ServerId};
use testing::processes::clients::{Caller, Traffic, one_order, runtime};
use testing::processes::command::{CommandLine, CommandOutput};
use testing::processes::permit::Permit;
use testing::processes::{Builder, Folder, PATIENCE, Role, counter, path, until};

use crate::{DIFATO, difato};

fn command(dir: &Path, line: &str) -> CommandLine {
    difato(line.split(' ')).args(["--dir", path(dir)])
}

pub(crate) fn run(dir: &Path, line: &str) -> CommandOutput {
    command(dir, line).run()
}

/// Runs a subcommand of `difato client` that must succeed.
#[track_caller]
pub(crate) fn change(dir: &Path, line: &str) -> Value {
    let said = run(dir, &format!("client {line} --json"));
    assert_eq!(said.code, Some(0), "{said}");
    serde_json::from_str(&said.stdout).unwrap()
}

fn list_of(dir: &Path) -> Vec<u8> {
    fs::read(dir.join("keys/clients.key")).unwrap()
}

fn apply(dir: &Path, list: &[u8]) -> CommandOutput {
    command(dir, "client apply -").stdin(list).run()
}

#[track_caller]
pub(crate) fn fails(said: CommandOutput, cause: &str) {
    assert!(said.code != Some(0) && said.stderr.contains(cause), "expected {cause:?}: {said}");
}

/// Asserts that the servers refuse a new connection with these keys.
#[track_caller]
pub(crate) fn assert_refused(config: &ClientConfig) {
    let answer =
        runtime().block_on(async { Client::connect(config.clone()).invoke(Vec::new()).await });
    assert!(matches!(answer, Err(ClientError::WrongKey { .. })), "{:?}", answer.err());
}

/// A folder for another machine, with `cluster.toml` and these files.
pub(crate) fn machine(folder: &Folder, name: &str, files: &[&str]) -> PathBuf {
    let dir = folder.beside().join(name);
    for file in files.iter().chain(&["cluster.toml"]) {
        fs::create_dir_all(dir.join(file).parent().unwrap()).unwrap();
        fs::copy(folder.dir.join(file), dir.join(file)).unwrap();
    }
    dir
}

/// Revokes connected listeners, and prints how long the last one stayed.
async fn revoke_listeners(dir: &Path, configs: &[ClientConfig], ids: &str) {
    let mut listeners = Vec::new();
    for config in configs {
        let client = Client::connect(config.clone());
        client.invoke(b"before".to_vec()).await.unwrap();
        listeners.push((client.subscribe(OrderNumber(1 << 40)), client));
    }
    let start = Instant::now();
    let revoke = command(dir, &format!("client revoke {ids}")).spawn();
    for (messages, _) in &mut listeners {
        let end = tokio::time::timeout(PATIENCE, messages.next()).await.unwrap();
        assert!(matches!(end, Err(ClientError::WrongKey { .. })), "{end:?}");
    }
    println!("{} clients refused {:?} after the command began", configs.len(), start.elapsed());
    revoke.wait().done();
}

#[test]
fn of_300_added_clients_100_are_revoked_while_requests_flow() {
    guest_replica::raise_open_files(4096);
    let builder = Builder::new(DIFATO).set("ring_bytes", 2 << 20).set("max_payload_bytes", 8192);
    let mut cluster = builder.start();
    let dir = cluster.folder.dir.clone();
    let mut old = Traffic::start(&cluster, 1, 2);
    old.await_more(10);
    assert_eq!(change(&dir, "add --count 300")["clients"][299]["id"], 303);
    let mut new = Traffic::start(&cluster, 303, 2);
    let revoked = Vec::from_iter((100..200).map(|id| ClientConfig::load(&dir, id).unwrap()));
    runtime().block_on(revoke_listeners(&dir, &revoked, "100-199"));
    revoked.iter().for_each(assert_refused);
    for id in (4..100).chain(200..303) {
        Caller::new(&cluster.folder, id).invoke("added");
    }
    old.await_more(10);
    new.await_more(10);
    let answers = [old.finish(), new.finish()];
    let order = one_order(&cluster.folder, answers[0].last().max(answers[1].last()));
    answers.iter().for_each(|answers| answers.assert_delivered_in(&order));
    let gap = answers[0].longest_gap();
    println!("the others waited at most {gap:?}; {} sequencer changes", cluster.term());

    // Overwrite the rings, so that the guests restart from snapshots with 304 clients.
    let last = Caller::new(&cluster.folder, 4).invoke_many((0..800).map(|_| vec![0; 8000]))[799];
    assert_eq!(cluster.total("checkpoints_differing"), 0);
    cluster.kill_all();
    change(&dir, "rotate 303");
    for role in [Role::Host, Role::Guest] {
        cluster.ids().for_each(|id| cluster.start(role, id));
    }
    cluster.ids().for_each(|id| cluster.await_delivered(id, last));
    assert_eq!(Caller::new(&cluster.folder, 303).invoke("again").order.0, last + 1);
    assert!(cluster.total("snapshots_restored") >= 3);
    assert_refused(&revoked[0]);
}

#[test]
fn hosts_with_their_own_folders_learn_one_by_one_and_guests_read_no_list() {
    let _permit = Permit::wait();
    // No stall of the machine may replace the sequencer.
    let builder = Builder::new(DIFATO).set("change_ms", 20_000).set("host_down_ms", 20_000);
    let folder = builder.set("client_auth", "\"signature\"").init();
    let (admin, mut running) = (&folder.dir, Vec::new());
    let hosts = [0, 1, 2].map(|id| {
        let files = [format!("keys/host-{id}.key"), format!("registers/{id}/fresh")];
        let host = machine(&folder, &format!("h{id}"), &[&files[0], &files[1]]);
        // Like a virtual machine, the guest shares only the registers and the doorbell.
        let guest = machine(&folder, &format!("g{id}"), &[&format!("keys/guest-{id}.key")]);
        for shared in ["registers", "run"] {
            std::os::unix::fs::symlink(host.join(shared), guest.join(shared)).unwrap();
        }
        let flags = format!("--id {id} --supervised-by {}", std::process::id());
        running.push(command(&host, &format!("host-agent {flags}")).spawn());
        running.push(command(&guest, &format!("guest-replica {flags}")).spawn());
        host
    });
    let all = |holds: &dyn Fn(&Status) -> bool| {
        folder.query_status().iter().all(|said| said.as_ref().is_ok_and(holds))
    };
    until("all hosts are connected", || all(&|status| counter(status, "host_link_ups") >= 2));
    let before = [0, 1].map(|id| ClientConfig::load(admin, id).unwrap());
    change(admin, "add");
    let first = list_of(admin);
    hosts[..2].iter().for_each(|host| drop(apply(host, &first).done()));
    let client = machine(&folder, "client", &["keys/client-4.key"]);
    assert_eq!(run(&client, "send --client 4 hello").stdout, "1\n");
    until("a server without the key delivers too", || all(&|status| status.delivered.0 == 1));

    change(admin, "rotate 0");
    change(admin, "revoke 1");
    apply(&hosts[2], &list_of(admin)).done();
    for host in &hosts {
        until("the notice arrives", || change(host, "list")["hosts"][2]["version"] == 3);
    }
    before.iter().for_each(assert_refused);
    fails(apply(&hosts[2], &first), "it is older");
    fails(run(&hosts[0], "client add"), "client 0 must sign");
    machine(&folder, "h0", &["keys/client-0.key"]);
    fails(run(&hosts[0], "client add"), "not the current key");
    hosts.iter().for_each(|host| drop(apply(host, &list_of(admin)).done()));
    assert_eq!(Caller::new(&folder, 0).invoke("rotated").order.0, 2);
    assert!(all(&|status| status.term.0 == 0 && counter(status, "client_list") == 3));

    // A host's folder cannot ask the other hosts here.
    fails(run(&hosts[0], "client revoke 2"), "not yet in force");
    machine(&folder, "h1", &["keys/client-0.key"]);
    until("the notice arrives", || change(&hosts[1], "list")["hosts"][0]["version"] == 4);
    fails(run(&hosts[1], "client add"), "host 0 has version 4");
    fails(run(&hosts[1], "client revoke 2"), "not yet in force");
    assert_eq!(list_of(&hosts[0]), list_of(&hosts[1]));
}

#[test]
fn added_clients_get_secrets_and_rotated_ones_keep_them() {
    let cluster = Builder::new(DIFATO).application("coordination").start();
    let dir = &cluster.folder.dir;
    let put = |line: &str| command(dir, line).stdin(b"hunter2").run().done();
    change(dir, "add");
    put("put old --secret --readers 2,4 --client 1");
    for line in ["rotate 1 4", "rotate 4", "revoke 1"] {
        change(dir, line);
    }
    put("put new --secret --readers 1-2 --client 4");
    for line in ["get old --client 4", "get old --client 2", "get new"] {
        assert_eq!(run(dir, line).done().trim_end(), "hunter2", "{line}");
    }
    fs::remove_file(dir.join("keys/client-4.former.key")).unwrap();
    fails(run(dir, "get old --client 4"), "former.key");
    fails(run(dir, "client rotate 4"), "--lose-secrets");
    fs::remove_file(dir.join("keys/client-2.key")).unwrap();
    fails(run(dir, "client rotate 2"), "--lose-secrets");
    change(dir, "rotate 2 --lose-secrets");
}

#[test]
fn mistakes_change_nothing_and_an_interrupted_change_is_completed() {
    let [folder, other] = [(); 2].map(|()| Builder::new(DIFATO).init());
    let dir = &folder.dir;
    let fork = machine(&folder, "fork", &["keys/client-0.key"]);
    change(dir, "revoke 3");
    let list = list_of(dir);
    for (line, cause) in [
        ("client revoke 0", "cannot be revoked"),
        ("client revoke 2,9", "unknown client 9"),
        ("client revoke all", "expected client ids"),
        ("client rotate 3", "revoked for good"),
        ("client add --count 4093", "limit is 4096"),
        ("send --client 3 hello", "is revoked"),
    ] {
        fails(run(dir, line), cause);
    }
    for (from, cause) in [(&other.dir, "same cluster"), (&fork, "differ"), (&fork, "not revoke")] {
        change(from, "add");
        fails(apply(dir, &list_of(from)), cause);
    }
    fails(apply(dir, &list[..list.len() / 2]), "damaged");
    change(dir, "revoke 3");
    assert_eq!(list_of(dir), list);

    // A folder in the place of a file stops the command after its commit.
    let key = fs::read(dir.join("keys/client-0.key")).unwrap();
    let obstacle = dir.join("keys/client-1.key");
    fs::remove_file(&obstacle).unwrap();
    fs::create_dir(&obstacle).unwrap();
    fails(run(dir, "client rotate 0-2"), "cannot write");
    fs::remove_dir(&obstacle).unwrap();
    assert_eq!(change(dir, "apply")["version"], 2);
    assert_ne!(fs::read(dir.join("keys/client-0.key")).unwrap(), key);
    assert!(ClientConfig::load(dir, 1).is_ok());
    assert_eq!(change(dir, "add")["version"], 3);

    let file = |id| folder.paths().host_keys(ServerId(id)).with_extension("clients");
    fs::copy(file(1), file(0)).unwrap();
    fails(run(dir, "host-agent --id 0"), "another host's");
}
