//! `status`, the exporter and the dashboard through changes of generation, and on a server.

use std::io::{self, Write};
use std::net::TcpStream;

use serde_json::Value;
use testing::processes::command::Running;
use testing::processes::until;

use super::Fleet;

const COPY_KEY: &str = "install -D -m 600 -t w/keys c/keys/operator.key";

/// Starts a watcher with the folder `w`.
fn watcher(fleet: &Fleet, command: &str) -> Running {
    let script = format!("exec difato {command} --dir w --listen 127.0.0.1:0");
    let running = fleet.site.script(&script).spawn();
    until("it serves", || running.stdout().ends_with('\n'));
    running
}

pub(super) fn get(from: &Running, path: &str) -> String {
    let said = from.stdout();
    let address = said.trim().trim_end_matches('/').rsplit('/').next().unwrap();
    let mut stream = TcpStream::connect(address).unwrap();
    write!(stream, "GET {path} HTTP/1.0\r\nHost: {address}\r\n\r\n").unwrap();
    io::read_to_string(stream).unwrap()
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn watchers_with_old_files_report_a_newer_generation_and_follow_new_files() {
    let fleet = Fleet::running();
    fleet.run(&format!("{COPY_KEY}; cp c/cluster.toml w; back-up monday"));
    let [exporter, dashboard] = ["exporter", "dashboard"].map(|it| watcher(&fleet, it));
    let await_ready = |words: &str| {
        until(words, || {
            let answer = get(&exporter, "/readyz");
            answer.contains(" 200 ") && answer.contains(words)
        })
    };
    for flags in ["--machines $M2,$M3,$M0", "--backup monday --machines $M0,$M2,$M4"] {
        fleet.change(flags);
        await_ready("runs a newer generation");
        let metrics = get(&exporter, "/metrics");
        assert!(metrics.contains("outdated 1") && !metrics.contains("cluster_ready"), "{metrics}");
        until("the page says so", || get(&dashboard, "/state.json").contains(r#""outdated":true"#));
        let status = fleet.try_run("difato status --dir w");
        assert!(status.code == Some(2) && status.stdout.contains("newer generation"), "{status}");

        fleet.run("cp c/cluster.toml w");
        await_ready("with newer keys");
        fleet.run(COPY_KEY);
        await_ready("this cluster orders requests");
        until("the page follows", || {
            get(&dashboard, "/state.json").contains(r#""outdated":false"#)
        });
        fleet.stop("$M0 $M2 $M3");
        until("a dead cluster is dead", || get(&exporter, "/readyz").contains(" 503 "));
    }
}

#[test]
fn status_follows_an_interrupted_change_but_no_plan_that_is_unsigned_or_does_not_run() {
    let fleet = Fleet::running();
    fleet.site.hook("case $MACHINE:$command in *0:*'server switch'*) cp -a c interrupted; esac");
    fleet.change("");
    let said = fleet.run("difato status --dir interrupted");
    assert!(said.contains("was interrupted") && said.contains("orders requests"), "{said}");
    let is_down = |script| {
        let said = fleet.try_run(script);
        assert!(said.code == Some(1) && !said.stdout.contains("newer generation"), "{said}");
    };
    is_down("difato cluster init other --machines $M0,$M1,$M2; difato status --dir other");
    fleet.stop("$M1 $M2");
    is_down("difato status --dir interrupted");
}

#[test]
fn a_servers_folder_shows_that_server() {
    let fleet = Fleet::running();
    for change in [
        ":",
        "difato cluster change --dir c --yes",
        "difato client rotate 0 --dir c --ssh --keep-space-keys",
    ] {
        fleet.run(change);
        super::super::until_repaired(|| {
            let said = fleet.try_run("difato status --dir $M1");
            said.code == Some(0) && said.stdout.contains("healthy: server 1 reaches 0, 2")
        });
    }
    let json: Vec<Value> =
        serde_json::from_str(&fleet.try_run("difato status --dir $M1 --json").stdout).unwrap();
    assert!(json.len() == 1 && json[0]["id"] == 1 && json[0]["up"] == true, "{json:?}");
    for (stopped, words) in [("$M0 $M2", "no other host"), ("$M1", "does not answer")] {
        fleet.stop(stopped);
        until(words, || {
            let said = fleet.try_run("difato status --dir $M1");
            said.code == Some(1) && said.stdout.contains(words)
        });
    }
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn z10_a_watch_that_requires_a_leader_outlasts_the_pause_of_a_change() {
    let fleet = Fleet::running();
    fleet.run("difato space change etcd --dir c --client 0 --users 1,2");
    let front_end = fleet.site.script("exec difato etcd --dir app --listen $M3:2379").spawn();
    until("the front end serves", || front_end.stdout().ends_with('\n'));
    let etcdctl = |words: &str| {
        let flags = "--endpoints $M3:2379 --dial-timeout 60s --command-timeout 60s";
        fleet.site.script(&format!("exec etcdctl {flags} {words}"))
    };
    etcdctl("put counter before").run().done();
    let watch = etcdctl("watch counter --rev 1").spawn();
    until("the watch runs", || watch.stdout().contains("before"));

    fleet.run(
        "for m in $M0 $M1 $M2; do difato server prepare --dir $m >$m.pub; done
         difato cluster plan --dir c $M0.pub $M1.pub $M2.pub",
    );
    fleet.seal();
    // The pause outlasts the 5.6 s that a front end gives to servers which are there.
    assert_ne!(etcdctl("put lost never --command-timeout 8s").run().code, Some(0));
    fleet.change("");
    etcdctl("put counter after").run().done();
    until("the watch goes on or ends", || {
        watch.stdout().contains("after") || !watch.stderr().is_empty()
    });
    assert_eq!(watch.stderr(), "");
}
