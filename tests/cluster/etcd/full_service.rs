//! A service that has reached its capacity, as front ends, the library and the commands see it.

use std::fs;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use coordination_client::failure::Capacity;
use coordination_client::limits::MIN_CAPACITY;
use coordination_client::{Coordination, Error, Range, Refusal, Space, key};
use testing::processes::clients::runtime;
use testing::processes::{PATIENCE, path, until};
use tokio::time::timeout;

use super::{ALL, Etcd, Exchange, Place, assert_reports, cluster, has, number, revision};

const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";
const LONG: Duration = Duration::from_secs(600);

fn is_refused<T>(result: Result<T, Error>) -> bool {
    let is_full = matches!(result, Err(Error::Refused(Refusal::Full(Capacity::Service, _))));
    assert!(is_full || result.is_ok(), "{:?}", result.err());
    is_full
}

/// Writes until not even a lease fits.
async fn fill(space: &Space) {
    let mut number = space.info().await.unwrap().revision;
    for bytes in [1 << 20, 1 << 16, 1 << 12, 1 << 8, 0] {
        while !is_refused(space.put(key![format!("f{number}").as_bytes()], vec![1; bytes]).await) {
            number += 1;
        }
    }
    assert!(is_refused(space.grant_lease(None, LONG).await));
}

#[test]
#[ignore = "takes 15 s or more: .ci/run slow"]
fn a_full_service_refuses_only_what_needs_room() {
    let (cluster, runtime) = (cluster(), runtime());
    let place = Place { dir: cluster.folder.dir.clone(), space: "etcd".into() };
    let space = runtime.block_on(async {
        let service = Coordination::connect(&place.dir, Some(0)).unwrap();
        service.set_capacity(MIN_CAPACITY).await.unwrap();
        service.space("etcd").await.unwrap()
    });
    place
        .command("space create copy --client 0 --per-client 64MiB --max-entry-bytes 1.5MiB --plain")
        .run()
        .done();
    let early = place.serve("");
    early.ask("lease/grant", "'ID': 7, 'TTL': 600");
    let lock = early.ask("lock/lock", "'name': <l>, 'lease': 7");
    early.put("a", "1");
    runtime.block_on(the_library_and_the_commands_go_on(&place, &space)).unwrap();

    let etcd = place.serve("");
    etcd.refuses("kv/put", &format!("'key': <b>, 'value': <{:999}>", 1), 8, NO_SPACE);
    etcd.refuses("lease/grant", "'TTL': 60", 8, NO_SPACE);
    until("the log names the remedy", || etcd.process.stderr().contains("--capacity SIZE`\n"));
    assert_alarm(&early, true);
    assert_alarm(&etcd, true);
    has(&etcd.ask("kv/range", "'key': <a>"), "'kvs': [{'value': <1>}]");
    has(&etcd.ask("lease/keepalive", "'ID': 7"), "'TTL': '600'");
    let mut watch = etcd.watch("'key': <a>");
    let changed = etcd.put("a", "2");
    assert_reports(&mut watch, changed..=changed);
    etcd.ask("lock/unlock", &format!("'key': {}", lock["key"]));
    let import = an_import_names_the_capacity(&etcd);

    room_comes_back(&etcd);
    let changed = etcd.put("a", "3");
    assert_reports(&mut watch, changed..=changed);
    runtime.block_on(async {
        fill(&space).await;
        space.coordination().set_capacity(import.1).await.unwrap();
    });
    place.command(&import.0).run().done();
}

async fn the_library_and_the_commands_go_on(place: &Place, space: &Space) -> anyhow::Result<()> {
    let other = space.coordination().space("default").await?;
    let lock = other.lock("held").ttl(LONG).await?;
    for name in ["x", "y"] {
        place.command(&format!("put {name} 1")).run().done();
    }
    fill(space).await;
    let mut watch = other.watch(Range::ALL).changes_only().await?;
    for line in ["get x", "get --all", "take x", "delete y"] {
        place.command(line).run().done();
        fill(space).await;
    }
    assert!(is_refused(other.tuples().in_(key!["absent"]).await));
    assert!(lock.is_held());
    lock.release().await?;
    for _ in 0..3 {
        assert_eq!(timeout(PATIENCE, watch.next()).await??.new, None);
    }
    drop(watch);
    fill(space).await;
    Ok(other.forget(other.info().await?.revision).await?)
}

#[track_caller]
fn assert_alarm(etcd: &Etcd, is_on: bool) {
    assert_eq!(etcd.get("/health")["reason"], if is_on { "ALARM NOSPACE" } else { "" });
    has(&etcd.get("/health?exclude=NOSPACE"), "'health': 'true'");
    for call in ["maintenance/alarm", "maintenance/status"] {
        assert_eq!(etcd.ask(call, "").to_string().contains("NOSPACE"), is_on, "{call}");
    }
    until("the metrics agree with the alarm", || {
        let page = Exchange::open(&etcd.address, "GET /metrics", "").last("").text();
        let page = String::from_utf8(page).unwrap();
        let value = |name| page.lines().find_map(|it| it.strip_prefix(name)?.parse::<f64>().ok());
        let used = value("etcd_mvcc_db_total_size_in_bytes ");
        used.zip(value("etcd_server_quota_backend_bytes "))
            .is_some_and(|(used, quota)| (used > 0.95 * quota) == is_on)
    });
}

/// Returns the command that was refused, and the capacity that it has named.
fn an_import_names_the_capacity(etcd: &Etcd) -> (String, u64) {
    let (mut stream, mut bytes) = (etcd.begin("maintenance/snapshot", ""), Vec::new());
    while let Some(blob) = stream.next()["blob"].as_str() {
        bytes.extend(STANDARD.decode(blob).unwrap());
    }
    let file = etcd.place.dir.with_file_name("full.db");
    fs::write(&file, bytes).unwrap();
    let line = format!("etcd import {} --space copy --client 0", path(&file));
    let said = etcd.place.command(&line).run();
    assert_eq!(said.code, Some(2), "{said}");
    let text = said.to_string();
    let (_, size) = text.split_once("`difato settings --client 0 --capacity ").expect(&text);
    (line, size.split_once("MiB`").expect(&text).0.parse::<u64>().unwrap() << 20)
}

/// The compaction also drops the changes of its own revision, because they are large.
fn room_comes_back(etcd: &Etcd) {
    let size = || number(&etcd.ask("maintenance/status", "")["dbSize"]);
    assert!(size() > MIN_CAPACITY / 2);
    let deleted = revision(&etcd.ask("kv/deleterange", "'key': <f>, 'range_end': <g>"));
    etcd.ask("kv/compaction", &format!("'revision': {deleted}"));
    until("dbSize falls", || size() < 10_000);
    assert_alarm(etcd, false);
    let (from, next) =
        (|start| etcd.watch(&format!("{ALL}, 'start_revision': {start}")), deleted + 1);
    has(&from(deleted).next(), &format!("'canceled': true, 'compact_revision': '{next}'"));
    let mut resumed = from(next);
    assert_reports(&mut resumed, next..=etcd.put("b", "1"));
}
