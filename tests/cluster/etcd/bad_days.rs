//! Servers and front ends die.

use nix::sys::signal::Signal;
use serde_json::Value;
use testing::processes::{Builder, Cluster, Role, until};

use super::http::Exchange;
use super::{ALL, Etcd, NO_LEASE, Place, TIMED_OUT, assert_reports, cluster, has, revision};
use crate::DIFATO;

const ROLES: [Role; 2] = [Role::Host, Role::Guest];
const PATIENT: &str = "Grpc-Timeout: 1H\r\n";
const HAS_LEADER: &str = "Grpc-Metadata-Hasleader: true\r\n";

/// Writes until it succeeds. A put that timed out may take effect too.
fn write(etcd: &Etcd) -> u64 {
    let mut answer = Value::Null;
    until("a put is answered", || {
        answer = etcd.begin("kv/put", "'key': <k>").next();
        answer["error"] != TIMED_OUT
    });
    revision(&answer)
}

#[test]
fn watches_and_leases_survive_dead_servers_and_front_ends() {
    let mut cluster = cluster();
    let place = Place { dir: cluster.folder.dir.clone(), space: "etcd".into() };
    let (first, second) = (place.serve(""), place.serve(""));
    write(&first);
    let mut watch = second.watch(&format!("{ALL}, 'start_revision': 2"));
    let term = cluster.term();
    for steps in [1, 0] {
        let id = cluster.after_sequencer(steps);
        let under_way = [(); 8].map(|()| first.begin("kv/put", "'key': <k>"));
        ROLES.into_iter().for_each(|role| cluster.kill(role, id));
        under_way.into_iter().for_each(|mut put| _ = put.next());
        write(&first);
        ROLES.into_iter().for_each(|role| cluster.start(role, id));
        cluster.await_delivered(id, cluster.status((id + 1) % 3).delivered.0);
    }
    assert!(cluster.term() > term);
    lose_the_quorum(&mut cluster, &second);
    write(&second);
    assert_reports(&mut watch, 2..=write(&first));
    change_front_ends(first, second);
}

#[test]
fn a_read_is_ordered_in_time_although_resend_ms_is_longer() {
    let builder = Builder::new(DIFATO).application("coordination");
    let cluster = builder.set("resend_ms", 3000).start();
    let place = Place { dir: cluster.folder.dir.clone(), space: "etcd".into() };
    // A front end asks a silent server only once, so each attempt needs a new one.
    until("a read is answered while a guest is silent", || {
        let (etcd, silent) = (place.serve(""), cluster.after_sequencer(1));
        write(&etcd);
        until("a read leaves no record", || {
            let before = cluster.total("frames_written");
            etcd.ask("kv/range", ALL);
            cluster.total("frames_written") == before
        });
        cluster.pause(Role::Guest, silent);
        let answer = etcd.begin("kv/range", ALL).next();
        cluster.resume(Role::Guest, silent);
        answer["count"] == "1"
    });
}

fn lose_the_quorum(cluster: &mut Cluster, etcd: &Etcd) {
    let mut strict = etcd.begin_with(HAS_LEADER, "watch", "'create_request': {'key': <x>}");
    has(&strict.next(), "'created': true");
    etcd.ask("lease/grant", "'ID': 1, 'TTL': 600");
    for id in [0, 1] {
        ROLES.into_iter().for_each(|role| cluster.kill(role, id));
    }
    let [mut put, mut renewal] =
        [etcd.begin("kv/put", "'key': <k>"), etcd.begin("lease/keepalive", "'ID': 1")];
    let mut patient_put = etcd.begin_with(PATIENT, "kv/put", "'key': <k>");
    let mut patient_renewal = etcd.begin_with(PATIENT, "lease/keepalive", "'ID': 1");
    let mut strict_read = etcd.begin_with(&format!("{PATIENT}{HAS_LEADER}"), "kv/range", ALL);
    has(&etcd.get("/health"), "'health': 'false', 'reason': 'RAFT NO LEADER'");
    has(&strict_read.next(), "'code': 14");
    // This takes one more timeout, which the patient requests outlast too.
    monitor_without_a_quorum(etcd);
    has(&put.next(), &format!("'code': 14, 'error': '{TIMED_OUT}'"));
    has(&renewal.next(), &format!("'error': {{'grpc_code': 14, 'message': '{TIMED_OUT}'}}"));
    assert_eq!([put.status, renewal.status], [503; 2]);
    has(&strict.next(), "'error': {'grpc_code': 14, 'message': 'etcdserver: no leader'}");
    assert!(strict.next().is_null());
    let read = || etcd.begin_with(HAS_LEADER, "kv/range", ALL).next();
    has(&read(), "'code': 14, 'error': 'etcdserver: no leader'");
    for id in [0, 1] {
        ROLES.into_iter().for_each(|role| cluster.start(role, id));
    }
    until("the front end finds the quorum by itself", || read()["count"] == "1");
    assert!(revision(&patient_put.next()) > 0);
    has(&patient_renewal.next(), "'ID': '1', 'TTL': '600'");
}

fn monitor_without_a_quorum(etcd: &Etcd) {
    let open = |path: &str| Exchange::open(&etcd.address, &format!("GET {path}"), "").last("");
    let read =
        |mut exchange: Exchange| (String::from_utf8(exchange.text()).unwrap(), exchange.status);
    let (ready, mut brief) =
        (open("/readyz"), etcd.begin_with("Grpc-Timeout: 3S\r\n", "kv/range", ALL));
    for path in ["/livez", "/readyz/non_learner", "/health?serializable=true"] {
        assert_eq!(read(open(path)).1, 200, "{path}");
    }
    let (metrics, _) = read(open("/metrics"));
    assert!(
        metrics.contains("\netcd_server_has_leader 0\n") && !metrics.contains("mvcc_keys_total")
    );
    has(&etcd.begin("maintenance/snapshot", "").next(), "'error': {'grpc_code': 10}");
    let (checks, status) = read(ready);
    let failure = format!("[-]linearizable_read failed: {TIMED_OUT}\n[+]non_learner ok");
    assert!(status == 503 && checks.contains(&failure), "{checks}");
    has(&brief.next(), &format!("'code': 14, 'error': '{TIMED_OUT}'"));
}

fn change_front_ends(mut first: Etcd, second: Etcd) {
    let [one, other] = [&first, &second].map(|etcd| etcd.ask("kv/range", ALL)["header"].take());
    assert!(one["cluster_id"] == other["cluster_id"] && one["member_id"] != other["member_id"]);
    let mut watch = second.watch(&format!("{ALL}, 'filters': ['NOPUT']"));
    for (lease, asked, granted) in [(2, 600, 600), (3, 1, 5)] {
        let answer = first.ask("lease/grant", &format!("'ID': {lease}, 'TTL': {asked}"));
        has(&answer, &format!("'TTL': '{granted}'"));
        first.ask("kv/put", &format!("'key': <{lease}>, 'lease': {lease}"));
    }
    first.process.kill();
    let mut renewal = second.begin("lease/keepalive", "'ID': 2");
    has(&renewal.next(), "'ID': '2', 'TTL': '600'");
    assert!(renewal.next().is_null());
    // Nobody sends a request until the short lease has ended.
    has(&watch.next(), "'events': [{'type': 'DELETE', 'kv': {'key': <3>}}]");
    has(&second.ask("lease/keepalive", "'ID': 3"), "'ID': '3', 'TTL': null");
    has(&second.ask("lease/timetolive", "'ID': 3"), "'TTL': '-1'");
    second.refuses("lease/revoke", "'ID': 3", 5, NO_LEASE);

    second.process.stop(Signal::SIGTERM).done();
    has(&watch.next(), "'error': {'grpc_code': 14, 'message': 'etcdserver: server stopped'}");
    let third = first.place.serve("");
    has(&third.ask("lease/leases", ""), "'leases': [{'ID': '1'}, {'ID': '2'}]");
    third.await_keys("2 k");
}
