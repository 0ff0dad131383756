//! Tests clusters in which some processes are of release 937869b. `.ci/released` builds those
//! programs and runs these tests, and those of [`guarded`] with release b4d88ef.
//! `.ci/previous-release` runs those of [`previous`].

mod guarded;
mod previous;
mod servers;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use testing::processes::clients::{Caller, one_order};
use testing::processes::{Builder, Cluster, Role, until};

use crate::members::{fails, machine, run};
use crate::recovery::log;
use crate::ticks::{assert_the_entry_is_gone, let_a_lease_run_out, patient};
use crate::{DIFATO, example};

/// This file says that the process is of the old release.
fn marker(dir: &Path, program: &str, id: u16) -> PathBuf {
    dir.join(format!("old-{program}-{id}"))
}

fn command(program: &str, dir: &Path, id: u16) -> Command {
    let mut command = Command::new(DIFATO);
    command.args(["guarded", "--guard", &std::process::id().to_string(), "--"]);
    match marker(dir, program, id).exists() {
        true => command.arg(example(&format!("released-{program}"))),
        false => command.args([DIFATO, program]),
    };
    command.arg("--dir").arg(dir).args(["--id", &id.to_string()]);
    command
}

fn start(builder: Builder, old: &[(&str, u16)]) -> Cluster {
    let folder = builder.init();
    old.iter().for_each(|(name, id)| fs::write(marker(&folder.dir, name, *id), "").unwrap());
    let host = |dir: &Path, id| command("host-agent", dir, id);
    Cluster::idle(folder, host, |dir, id| command("guest-replica", dir, id)).serving()
}

#[test]
#[ignore = "needs the programs of 937869b: see .ci/released"]
fn old_guests_vote_for_ticks_and_count_their_time() {
    let old = [("guest-replica", 1), ("guest-replica", 2), ("host-agent", 2)];
    let mut cluster = start(patient().old_limits().set("max_payload_bytes", 4 << 20), &old);
    let_a_lease_run_out(&cluster);
    assert_eq!(cluster.term(), 0, "they took no tick for an invalid proposal");
    run(&cluster.folder.dir, "space show default").done();
    assert_eq!(cluster.total("bad_frames"), 0, "no old guest has got a query");
    let switch = run(&cluster.folder.dir, "settings --client 0 --large-limits");
    fails(switch, "server 1 runs a release without large limits");
    cluster.kill(Role::Guest, 0);
    assert_the_entry_is_gone(&cluster);
}

#[test]
#[ignore = "needs the programs of 937869b: see .ci/released"]
fn servers_that_go_back_one_at_a_time_and_return_together_lose_nothing() {
    let mut cluster = start(Builder::new(DIFATO), &[]);
    let (caller, dir) = (Caller::new(&cluster.folder, 0), cluster.folder.dir.clone());
    caller.invoke_all("with tags", 20);
    let markers = |id| ["host-agent", "guest-replica"].map(|name| marker(&dir, name, id));
    for id in cluster.ids() {
        [Role::Guest, Role::Host].into_iter().for_each(|role| cluster.stop(role, id));
        markers(id).iter().for_each(|marker| fs::write(marker, "").unwrap());
        cluster.start(Role::Host, id);
        until("it has its records again", || log(&cluster, id).contains("has recovered"));
        cluster.restart(Role::Guest, id);
        caller.invoke_all(&format!("after {id} went back"), 20);
    }
    let before = one_order(&cluster.folder, 80);
    cluster.kill_all();
    cluster.ids().flat_map(markers).for_each(|marker| fs::remove_file(marker).unwrap());
    let cluster = cluster.serving();
    assert_eq!(caller.invoke("all have returned").order.0, 81);
    assert_eq!(one_order(&cluster.folder, 81)[..80], before);
    assert!(cluster.ids().all(|id| log(&cluster, id).matches("has recovered").count() == 1));
}

#[test]
#[ignore = "needs the programs of 937869b: see .ci/released"]
fn old_programs_work_until_the_last_step_of_a_change_over_to_expiring_keys() {
    let old = [("guest-replica", 1), ("host-agent", 1), ("host-agent", 2)];
    let mut cluster = start(Builder::new(DIFATO).fixed_keys(), &old);
    let (dir, program) = (cluster.folder.dir.clone(), example("released-client-program"));
    let run_old_program = || Command::new(&program).arg(&dir).arg("2").output().unwrap();
    let admin = machine(&cluster.folder, "admin", &["keys/client-0.key", "keys/operator.key"]);
    let mut upgrade = |role, name, id| {
        assert!(run_old_program().status.success());
        cluster.stop(role, id);
        fs::remove_file(marker(&dir, name, id)).unwrap();
        cluster.restart(role, id);
        cluster.await_status(id, "takes part", |it| it.host_up && it.catching_up.is_none());
    };
    fails(run(&admin, "keys share"), "server 1 runs a release that cannot share keys");
    fails(run(&admin, "keys prepare"), "guest 1 runs a release without expiring keys");
    upgrade(Role::Host, "host-agent", 1);
    let operator = dir.join("keys/operator.key");
    fs::remove_file(&operator).unwrap();
    fails(run(&dir, "keys expire"), "server 1 does not accept a key that expires");
    fs::copy(admin.join("keys/operator.key"), operator).unwrap();
    upgrade(Role::Guest, "guest-replica", 1);
    fails(run(&admin, "keys prepare"), "upgrade and restart its host agent");
    upgrade(Role::Host, "host-agent", 2);
    run(&admin, "keys prepare").done();
    run(&admin, "keys share").done();
    assert!(run_old_program().status.success());
    assert!(run(&admin, "status").done().contains("still used by client 2"));

    let before = fs::read(cluster.folder.paths().cluster_toml()).unwrap();
    run(&dir, "keys expire --force").done();
    Caller::new(&cluster.folder, 2).invoke("rebuilt");
    let refused = |why: &str| {
        let said = run_old_program();
        assert!(
            !said.status.success() && String::from_utf8_lossy(&said.stderr).contains(why),
            "{said:?}"
        );
    };
    refused("unknown field `admin_key`");
    fs::write(cluster.folder.paths().cluster_toml(), before).unwrap();
    refused("WrongKey");
}
