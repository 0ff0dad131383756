//! Tests `difato migrate --into` with the folders of several hosts: which of them it needs, which it
//! refuses, and that no answered request is lost.

use std::fs;

use cluster_folder::retired::is_retired;
use protocol::application::KeyValue;
use shared_registers::ids::ServerId;
use testing::processes::clients::Caller;
use testing::processes::command::CommandOutput;
use testing::processes::permit::Permit;
use testing::processes::{Builder, Cluster, Folder, Role};

use super::{
    assert_same, contents, expected_before_restore, finish_and_read, finish_upgrade, script,
    start_ready, stored_addresses, stored_cluster, stored_machines, v0_2, v0_3,
};
use crate::DIFATO;
use crate::backup::assert_refused;
use crate::backup::crashes::await_stored;
use crate::server_run::stop;
use crate::up::{interrupt, up};

/// `host ID NAME` copies what one server of `c` would have on its own machine, and `operator NAME`
/// copies all but the servers' state.
const COPIES: &str = r#"
    host() {
        mkdir -p $2/{keys,registers,snapshots}
        cp -a c/*.toml $2
        cp -a c/keys/{host,guest}-$1.* $2/keys
        [ ! -e c/keys/clients.key ] || cp -a c/keys/clients.key $2/keys
        cp -a c/registers/$1 $2/registers
        cp -a c/snapshots/$1* $2/snapshots
    }
    operator() { mkdir $1; tar -C c --exclude registers --exclude snapshots -c . | tar -C $1 -x; }
"#;

fn run(folder: &Folder, commands: &str) -> CommandOutput {
    script(folder, &format!("{COPIES}{commands}")).run()
}

/// Expects a refusal that has these words, and no new folder.
#[track_caller]
fn assert_refuses(folder: &Folder, arguments: &str, words: &str) {
    let said = run(folder, &format!("difato migrate --into new {arguments}"));
    assert!(said.code == Some(2) && said.stderr.contains(words), "{said}");
    run(folder, "test ! -e new; ! ls -d .difato-init-*").done();
}

fn stop_server(cluster: &mut Cluster, id: u16) {
    cluster.stop(Role::Guest, id);
    cluster.stop(Role::Host, id);
}

fn start_server(cluster: &mut Cluster, id: u16) {
    cluster.start(Role::Host, id);
    cluster.start(Role::Guest, id);
}

fn stop_all(cluster: &mut Cluster) {
    cluster.stop_all(Role::Guest);
    cluster.stop_all(Role::Host);
}

#[test]
fn two_hosts_of_937869b_give_its_whole_state() {
    let _permit = Permit::wait();
    let folder = stored_cluster(v0_2::ARCHIVE);
    run(&folder, "operator op; host 1 h1; host 2 h2; rm -r c").done();
    let before = ["op", "h1", "h2"].map(|dir| (dir, contents(&folder.beside().join(dir))));
    let said = run(&folder, "difato migrate --dir op --into c --ring-bytes 128MiB h1 h2").done();
    for words in ["servers 1, 2", "NEVER START AGAIN", "difato cluster up c", "c/cluster.toml"] {
        assert!(said.contains(words), "{said}");
    }
    for (dir, before) in before {
        assert_same(&contents(&folder.beside().join(dir)), &before, dir);
    }
    assert_eq!(folder.description().limits.ring_bytes, 128 << 20);
    let read = finish_and_read(&folder, || {
        // A client's old folder gets to the new cluster by the printed steps.
        let follow = "mkdir -p app/keys; cp op/keys/client-1.key app/keys; cp c/cluster.toml app
            difato migrate --dir app >&2; difato get --dir app greeting";
        assert_eq!(run(&folder, follow).done(), "hello\n");
        v0_2::read_state(&folder, "c")
    });
    assert_eq!(read, expected_before_restore("937869b"));
}

#[test]
fn a_lying_guest_can_only_withhold_its_snapshot() {
    let small = Builder::new(DIFATO).set("max_payload_bytes", 16 << 10).set("ring_bytes", 2 << 20);
    let mut cluster = small.application("kv").start();
    // These writes fill the rings twice, so the first ones are only in snapshots.
    let put = |key: u8| KeyValue::put(&[key], &[key; 15_000]);
    Caller::new(&cluster.folder, 0).invoke_many((0..=255).map(put));
    cluster.ids().for_each(|id| cluster.await_delivered(id, 256));
    // The only honest copy must have the snapshot, which a guest stores in the background.
    await_stored(&cluster, 2, 256);
    stop_all(&mut cluster);
    let folder = &cluster.folder;
    let copy_and_lie = "operator op; host 1 h1; host 2 h2; host 2 liar; rm -r c
        for file in $(find {h1,liar}/snapshots -type f -size +1k); do
            head -c 1000 /dev/zero | dd of=$file conv=notrunc status=none
        done";
    run(folder, copy_and_lie).done();
    assert_refuses(folder, "--dir op h1 liar", "no snapshot on this machine matches");

    let said = run(folder, "difato migrate --dir op --into c h1 h2").done();
    assert!(said.contains("up to number 256 ") && said.contains("servers 1, 2"), "{said}");
    let running = up(folder);
    let caller = Caller::new(folder, 1);
    for key in 0..=255 {
        assert!(caller.invoke(KeyValue::get(&[key])).bytes[1..] == [key; 15_000], "write {key}");
    }
    interrupt(running);
}

#[test]
fn servers_with_their_own_keys_are_installed_from_the_new_folder() {
    let _permit = Permit::wait();
    let _addresses = stored_addresses();
    let folder = stored_machines(v0_3::ARCHIVE);
    let commands = "mkdir old; mv c s? old
        difato client install --dir app client.bundle
        difato migrate --dir old/c --into c --ring-bytes 128MiB old/s?
        for id in 0 1 2; do
            difato server export --dir c --id $id | difato server install --dir s$id -
        done
        difato client export --dir c --id $(ls app/keys | grep -o -m1 '[0-9]*') >new.bundle
        rm -r app; difato client install --dir app new.bundle";
    run(&folder, commands).done();
    let servers = start_ready(&folder, "s");
    finish_upgrade(&folder, "c");
    assert_eq!(v0_3::read_servers(&folder), expected_before_restore("b4d88ef"));
    drop(servers.map(stop));
}

#[test]
fn any_two_hosts_have_every_answered_request_although_one_is_behind() {
    let mut cluster = Builder::new(DIFATO).application("log").start();
    let send = |cluster: &Cluster, text: &'static str| Caller::new(&cluster.folder, 1).invoke(text);
    send(&cluster, "first");
    // Server 0 is the sequencer, so the others go on in a later term.
    stop_server(&mut cluster, 0);
    send(&cluster, "second");
    assert_eq!(send(&cluster, "third").order.0, 3);
    stop_all(&mut cluster);
    let folder = &cluster.folder;
    run(folder, "operator op; for id in 0 1 2; do host $id h$id; done").done();
    for hosts in ["h0 h1", "h2 h0", "h1 h2"] {
        let said =
            run(folder, &format!("rm -r c; difato migrate --dir op --into c {hosts}")).done();
        assert!(said.contains("up to number 3 "), "{hosts}: {said}");
        let running = up(folder);
        let commands = "difato send --dir c --client 2 fourth >&2
            difato listen --dir c --client 3 --from 1 --count 4";
        assert_eq!(run(folder, commands).done(), "1 1 first\n2 1 second\n3 1 third\n4 2 fourth\n");
        interrupt(running);
    }
}

#[test]
fn files_that_may_lack_answered_requests_do_not_count() {
    let mut cluster = Builder::new(DIFATO).application("log").start();
    let send = |cluster: &Cluster| Caller::new(&cluster.folder, 1).invoke("message").order.0;
    send(&cluster);
    run(&cluster.folder, "operator op; host 1 running; difato backup --dir c backup").done();
    assert_refuses(&cluster.folder, "--dir c", "a server is running in c");
    stop_server(&mut cluster, 2);
    run(&cluster.folder, "host 2 early").done();
    start_server(&mut cluster, 2);
    // Without server 1, the answer shows that server 0 has later records of server 2.
    stop_server(&mut cluster, 1);
    send(&cluster);
    stop_all(&mut cluster);
    let folder = &cluster.folder;
    run(folder, "for id in 0 1 2; do host $id h$id; done; host 0 twin").done();
    run(folder, "difato cluster init other; difato restore backup --dir restored --keys op").done();

    let one_of_three = "of 1 of the 3 servers, and it takes 2";
    assert_refuses(folder, "--dir op", "of 0 of the 3 servers");
    assert_refuses(folder, "--dir op h0", one_of_three);
    assert_refuses(folder, "--dir op h0 h0 twin", one_of_three);
    assert_refuses(folder, "--dir op h0 running", "it was copied while its host ran");
    assert_refuses(folder, "--dir op h0 early", "it ran again after this copy was made");
    assert_refuses(folder, "--dir op h0 h1 other", "are of different clusters");
    assert_refuses(folder, "--dir op h0 restored", "are of different clusters");
    assert_refuses(folder, "--dir restored", "no host has run on it");
    assert_refuses(folder, "--dir op h0 backup", "A backup does not do");
    assert_refuses(folder, "--dir h0 h1", "give --dir the operator's folder");
    assert_refuses(folder, "--dir op h0 h1 --ring-bytes 50MiB", "not a power of two");

    let into_new = "difato migrate --dir op --into new h1 early h2";
    let said = run(folder, into_new);
    assert!(said.stderr.contains("early/registers/2/read does not count"), "{said}");
    assert!(said.done().contains("up to number 2 "));
    let made = contents(&folder.beside().join("new"));
    assert!(run(folder, into_new).done().contains("An earlier run has written new"));

    // If the old cluster has run on, the new folder is not what this run would write.
    cluster.ids().for_each(|id| start_server(&mut cluster, id));
    assert_eq!(send(&cluster), 3);
    stop_all(&mut cluster);
    let later = run(&cluster.folder, "difato migrate --dir c --into new");
    assert_refused(&later, 2, "new exists already");
    assert_same(&contents(&cluster.folder.beside().join("new")), &made, "it was written again");
}

#[test]
fn a_retired_server_does_not_count_and_stays_retired() {
    let mut cluster = Builder::new(DIFATO).application("log").start();
    Caller::new(&cluster.folder, 1).invoke("first");
    stop_server(&mut cluster, 2);
    run(&cluster.folder, "operator op; host 2 h2; difato retire --dir c --id 2 --yes").done();
    stop_all(&mut cluster);
    run(&cluster.folder, "host 0 h0; host 1 h1; rm -r c").done();
    assert_refuses(&cluster.folder, "--dir op h0 h2", "its server is retired");
    let list = cluster.folder.beside().join("h0/retired.toml");
    let saved = fs::read(&list).unwrap();
    fs::write(&list, [&b"# f\xfcr immer\n"[..], &saved].concat()).unwrap();
    assert_refuses(&cluster.folder, "--dir op h0 h1 h2", "retired.toml: it is not text in UTF-8");
    fs::write(&list, saved).unwrap();

    let said = run(&cluster.folder, "difato migrate --dir op --into c h0 h1 h2").done();
    assert!(said.contains("Server 2 stays retired"), "{said}");
    let folder = &cluster.folder;
    assert!(is_retired(&folder.paths(), &folder.description(), ServerId(2)));
    fs::create_dir(folder.paths().logs()).unwrap();
    [0, 1].into_iter().for_each(|id| start_server(&mut cluster, id));
    assert_eq!(Caller::new(&cluster.folder, 1).invoke("second").order.0, 2);
}

#[test]
fn a_revocation_that_has_not_reached_the_hosts_is_in_force_in_the_new_cluster() {
    let _permit = Permit::wait();
    let folder = Builder::new(DIFATO).application("coordination").init();
    interrupt(up(&folder));
    let commands = "operator op; operator stolen; host 0 h0; host 1 h1; host 2 h2; rm -r c
        difato client revoke --dir op --force 2 || [ $? = 1 ]
        difato migrate --dir op --into c h0 h1 h2; cp c/cluster.toml stolen";
    run(&folder, commands).done();
    let revoked = client::ClientConfig::load(&folder.beside().join("stolen"), 2).unwrap();
    let _running = up(&folder);
    folder.command("put", &["--client", "1", "key", "value"]).done();
    crate::members::assert_refused(&revoked);
}

#[test]
fn a_revocation_that_only_the_hosts_know_of_stays() {
    let _permit = Permit::wait();
    let folder = Builder::new(DIFATO).application("coordination").old_limits().init();
    folder.set("ring_bytes", &(32 << 20).to_string());
    folder.set("write_ring_bytes", &(8 << 20).to_string());
    // The service gets no request, so its state has neither a snapshot nor a backlog.
    interrupt(up(&folder));
    let commands = "operator op; difato client revoke --dir c 2
        host 0 h0; host 1 h1; echo 'memory = \"2GiB\"' >h1/server.toml; rm -r c
        difato migrate --dir op --into c h0 h1";
    let said = run(&folder, commands).done();
    assert!(said.contains("h1/server.toml differs") && !said.contains("h0/server.toml"), "{said}");
    // In the new folder, the list would stop that client before it asks a server.
    fs::copy(folder.paths().cluster_toml(), folder.beside().join("op/cluster.toml")).unwrap();
    let revoked = client::ClientConfig::load(&folder.beside().join("op"), 2).unwrap();
    finish_and_read(&folder, || {
        folder.command("put", &["--client", "1", "key", "value"]).done();
        crate::members::assert_refused(&revoked);
    });
}
