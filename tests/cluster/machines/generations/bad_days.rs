//! Changes that are interrupted, and changes after a theft or a loss.

use client::{Client, ClientConfig, ClientError, ServerAccount};
use shared_registers::cluster::{ClientKeys, Cluster, HostKeys, Paths, load_keys};
use shared_registers::ids::{ClientId, ServerId};
use testing::processes::clients::runtime;
use testing::processes::until;

use super::Fleet;
use crate::backup::assert_refused;

/// Runs a change whose `ssh` first runs `hook`, a case of a shell's `case` on the remote command.
/// `die` kills the change.
fn interrupted(fleet: &Fleet, hook: &str) {
    std::fs::write(fleet.site.file("hook"), format!("case $* in {hook} esac")).unwrap();
    let said = fleet.try_run(
        r#"mkdir -p hooked; printf '#!/bin/sh\n%s\n' 'die() { kill -KILL $PPID; exit 1; }
           . ./hook; exec bin/ssh "$@"' >hooked/ssh; chmod +x hooked/ssh
           PATH=$SITE/hooked:$PATH difato cluster change --dir c --yes --machines $M0,$M1,$M3 ||
           echo "ended with $?""#,
    );
    assert!(said.stdout.ends_with("ended with 137\n"), "{hook}: {said}");
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn a_change_that_is_killed_after_each_step_is_finished_by_the_next_run() {
    let fleet = Fleet::running();
    let put = |value: &str| fleet.run(&format!("difato put --dir app greeting {value}"));
    interrupted(&fleet, r#"*prepare*) bin/ssh "$@"; die ;;"#);
    put("prepared");
    interrupted(&fleet, "*switch*) die ;;");
    assert_refused(
        &fleet.try_run("difato server export --dir c --id 0"),
        2,
        "plans a change of the servers",
    );
    put("planned");
    interrupted(&fleet, r#"*switch*) bin/ssh "$@" 2>&- | { grep -q Ready && die; }; exit ;;"#);
    put("ready");

    // The hosts fail between their last word and the seal.
    fleet.run(
        "for m in $M0 $M1; do
             until flock -n $m/.switch true; do truncate -s 0 $m/.switch; sleep 0.02; done
         done",
    );
    let ready = "echo difato-output-follows; echo Ready";
    let is_sealed = "difato status --dir c 2>&1 | grep -q 'is sealed'";
    interrupted(
        &fleet,
        &format!("*switch*) {ready}; until {is_sealed}; do sleep 0.05; done; die ;;"),
    );
    let other = fleet.try_run("difato cluster change --dir c --yes --machines $M0,$M1,$M2");
    assert_refused(&other, 2, "finish that change first");
    fleet.run("kill -KILL $(cat $M0.pid $M1.pid $M2.pid)");
    until("it is still sealed", || fleet.try_run(is_sealed).code == Some(0));

    // One host switches, and the other is cut off.
    let partly = fleet.try_run("touch $M1.down; difato cluster change --dir c --yes");
    assert!(partly.code == Some(1) && partly.stderr.contains("no route"), "{partly}");
    fleet.run("rm $M1.down; grep -q ^plan $M0/cluster.toml; ! grep -q ^plan $M1/cluster.toml");
    fleet.run("cp -a c before");
    interrupted(&fleet, "*finish*) die ;;");
    let restore = "difato cluster change --dir before --yes --backup $M0/ended/sealed.backup";
    assert_refused(&fleet.try_run(&format!("{restore} --machines $M4")), 2, "still runs");
    assert_eq!(fleet.run("difato get --dir app greeting"), "ready\n");
    fleet.run("difato restore $M0/ended/sealed.backup --dir spare");
    interrupted(&fleet, r#"*finish*) bin/ssh "$@"; die ;;"#);
    put("switched");

    assert!(fleet.change("--machines $M0,$M1,$M3").contains("Stopped and erased"));
    fleet.run("[ ! -e c/plan.toml ] && [ ! -e $M0/ended ] && [ ! -e $M1/keys/.ended ]");
    assert_eq!(fleet.run("difato get --dir app greeting"), "switched\n");
}

#[test]
fn all_files_of_a_replaced_host_are_worthless() {
    let fleet = Fleet::running();
    // Before the first plan, the client list gives every host the keys of an added client.
    fleet.run("difato client add --dir c --ssh");
    fleet.stop("$M2");
    fleet.run("cp -a $M2 stolen; touch $M2.down; rm c/keys/{host,guest}-*");
    let unreachable = fleet.try_run("difato cluster change --dir c --yes");
    assert_refused(&unreachable, 1, "the cluster was not changed: cannot prepare");
    let few = fleet.try_run("difato cluster change --dir c --yes --machines $M0,$M3,$M4");
    assert_refused(&few, 2, "at least 2 of the 3 present servers must stay");
    let said = fleet.change("--machines $M0,$M1,$M3");
    assert!(said.contains("was not erased: it does not answer"), "{said}");
    assert_eq!(fleet.run("difato get --dir app greeting"), "hello\n");

    // The thief knows the new cluster.toml. Without its plan, programs use the keys of their files.
    fleet.run(
        "grep -v ^plan c/cluster.toml >stolen/cluster.toml; rm -r stolen/{registers,snapshots}",
    );
    let cluster = Cluster::load(&Paths::new(fleet.site.file("stolen"))).unwrap();
    let host: HostKeys =
        load_keys(&Paths::new(fleet.site.file("stolen")).host_keys(ServerId(2))).unwrap();
    let added: ClientKeys = load_keys(&fleet.site.file("c/keys/client-4.key")).unwrap();
    let first = ClientKeys { orders: vec![host.orders[1].clone(); 3], ..added.clone() };
    for (client, keys) in [(1, first), (4, added)] {
        let config = ClientConfig::new(&cluster, ClientId(client), &keys).unwrap();
        let answer = runtime().block_on(async { Client::connect(config).invoke(vec![1]).await });
        assert!(matches!(answer, Err(ClientError::WrongKey { .. })), "{answer:?}");
    }

    // The thief also takes the address of the new server 2.
    fleet.stop("$M3");
    let _impostor = fleet.site.script("exec difato server run --dir stolen").spawn();
    let runtime = runtime();
    for (dir, id) in [("app", 1), ("c", 4)] {
        let config = ClientConfig::load(&fleet.site.file(dir), id).unwrap();
        let client = runtime.block_on(async { Client::connect(config) });
        until("the client refuses the impostor", || {
            let reach = runtime.block_on(client.reach()).unwrap();
            assert!(reach.servers[2].is_some());
            reach.servers == [None, None, Some(ServerAccount::WrongKey)]
        });
    }
    let host = |name| {
        let status = fleet.try_run("difato status --dir c --json").stdout;
        serde_json::from_str::<serde_json::Value>(&status).unwrap()[0]["counters"][name].clone()
    };
    assert_eq!(host("host_connected_to"), 0b010);
}

#[test]
fn a_backup_is_restored_with_new_keys_and_no_client_follows_by_itself() {
    let fleet = Fleet::running();
    let token = |dir| -> u64 {
        let lock = format!("difato lock --dir {dir} nightly -- sh -c 'echo $DIFATO_TOKEN'");
        fleet.run(&lock).trim().parse().unwrap()
    };
    fleet.run("rm c/keys/{host,guest}-*; back-up monday");
    fleet.run("difato put --dir app greeting later");
    let (before, restore) = (token("app"), "--backup monday --machines $M2,$M3,$M4");
    let early = fleet.try_run(&format!("difato cluster change --dir c --yes {restore}"));
    assert_refused(&early, 2, "still runs");
    fleet.stop("$M0 $M1 $M2");
    fleet.run("rm -r $M2; rm systemctl.log");
    fleet.change(restore);
    assert_eq!(fleet.run("grep -c ^disable systemctl.log"), "2\n");

    let old = ClientConfig::load(&fleet.site.file("app"), 1).unwrap();
    let runtime = runtime();
    let client = runtime.block_on(async { Client::connect(old) });
    until("the old generation's client is refused", || {
        runtime.block_on(client.reach()).unwrap().servers[2].clone().is_some_and(|it| {
            !matches!(it, ServerAccount::NotReached | ServerAccount::Unreachable(_))
        })
    });
    assert!(fleet.cluster("app").plan().is_empty());
    fleet.run("difato client export --dir c --id 1 | difato client install - --dir app");
    assert_eq!(fleet.run("difato get --dir app greeting"), "hello\n");
    assert!(token("app") > before);

    let restored = fleet.run("back-up tuesday; difato restore tuesday --dir d --keys c");
    assert!(
        restored.contains("host-0.x25519.key") && restored.contains("cluster restore"),
        "{restored}"
    );
    fleet.run("for key in client-0 admin; do cmp {c,d}/keys/$key.key; done");
}

#[test]
fn a_restore_replaces_the_present_generation_and_not_that_of_its_backup() {
    let fleet = Fleet::running();
    fleet.run("back-up monday");
    fleet.change("--machines $M0,$M1,$M3");
    fleet.run("difato put --dir app greeting later");
    fleet.stop("$M0 $M1 $M3");
    let planned = fleet.run(
        "difato server prepare --dir $M0 >0.pub; difato cluster plan --dir c --backup monday 0.pub",
    );
    assert!(planned.contains(&fleet.run("echo \"($M3) leaves\"")), "{planned}");

    // The operator starts the cluster again, and forgets the plan.
    fleet.run("touch $M0.enabled $M1.enabled $M3.enabled");
    fleet.await_all();
    let again = fleet.try_run("difato cluster change --dir c --yes --backup monday");
    assert_refused(&again, 2, "the cluster still runs");
    let by_hand = fleet.try_run("difato restore monday --dir $M0 --plan c/plan.toml");
    assert_refused(&by_hand, 2, "the server runs");

    fleet.stop("$M0 $M1");
    fleet.run("rm sudo.log");
    let said = fleet.change("--backup monday");
    let kept = fleet.run("echo their data stays in /var/lib/difato-server: $M1, $M3.");
    assert!(said.contains(&kept), "{said}");
    fleet.run("[ ! -e $M3.enabled ]; ! grep -x $M2 sudo.log");
    fleet.run("difato client export --dir c --id 1 | difato client install - --dir app");
    assert_eq!(fleet.run("difato get --dir app greeting"), "hello\n");
}

#[test]
fn u10_a_restore_with_new_keys_drops_the_same_requests_on_all_hosts() {
    let fleet = Fleet::running();
    let early = fleet.run("back-up --json early");
    let kept = serde_json::from_str::<serde_json::Value>(&early).unwrap()["order"].as_u64();
    let before = format!("--before {}", kept.unwrap() + 1);
    fleet.run("difato put --dir app greeting later; back-up late");
    fleet.stop("$M0 $M1 $M2");
    fleet.run("difato server prepare --dir $M0 >0.pub");
    let planned = fleet.run(&format!("difato cluster plan --dir c --backup late {before} 0.pub"));
    assert!(planned.contains(&format!("--plan plan.toml {before}\n")), "{planned}");
    let whole = fleet.try_run("difato restore late --dir $M0 --plan c/plan.toml");
    assert_refused(&whole, 2, "another --before");
    fleet.run("rm c/plan.toml");
    let said = fleet.change(&format!("--backup late {before}"));
    assert!(said.contains("This drops "), "{said}");
    assert_eq!(fleet.run("difato get --dir c greeting"), "hello\n");
}
