//! Watches, locks and elections.

use super::{ALL, COMPACTED, Etcd, Exchange, NO_LEASE, assert_reports, has, object, revision};

pub(super) fn watches(etcd: &Etcd) {
    let mut stream = Exchange::open(&etcd.address, "POST /v3/watch", "");
    let mut create = |members: &str, answer| {
        stream.send(&object(&format!("'create_request': {{{members}}}")));
        has(&stream.next(), &format!("'created': true, 'header': {{'revision': '1'}}, {answer}"));
    };
    create("'key': <a>, 'prev_kv': true", "'watch_id': null");
    create(
        "'key': <p/>, 'range_end': <p0>, 'watch_id': 1, 'filters': ['NOPUT']",
        "'watch_id': '1'",
    );
    create("'key': <a>, 'start_revision': 7", "'watch_id': '2'");
    create("'key': <a>, 'watch_id': 2", "'watch_id': '-1', 'canceled': true");
    create("'key': <b>, 'range_end': <a>", "'cancel_reason': 'mvcc: watcher range is empty'");
    etcd.put("a", "1");
    has(&stream.next(), "'events': [{'type': null, 'kv': {'value': <1>}, 'prev_kv': null}]");
    etcd.put("a", "2");
    has(&stream.next(), "'events': [{'prev_kv': {'value': <1>}}], 'header': {'revision': '3'}");
    etcd.put("p/x", "1");
    etcd.ask("kv/deleterange", "'key': <p/x>");
    let deleted = "'type': 'DELETE', 'kv': {'mod_revision': '5', 'version': null}, 'prev_kv': null";
    has(&stream.next(), &format!("'watch_id': '1', 'events': [{{{deleted}}}]"));
    stream.send(r#"{"cancel_request": {"watch_id": 9}} {"cancel_request": {}}"#);
    has(&stream.next(), "'watch_id': null, 'canceled': true");
    etcd.put("a", "3");
    // It gets no answer, because one watch starts in the future.
    stream.send(&object("'progress_request': {}"));

    assert_reports(&mut etcd.watch(&format!("{ALL}, 'start_revision': 3")), 3..=6);
    etcd.ask("kv/compaction", "'revision': 6");
    for start in [5, -1] {
        stream.send(&object(&format!("'create_request': {{{ALL}, 'start_revision': {start}}}")));
    }
    has(&stream.next(), "'created': true");
    has(&stream.next(), "'canceled': true, 'compact_revision': '6', 'cancel_reason': null");
    let refused = format!("'created': true, 'canceled': true, 'cancel_reason': '{COMPACTED}'");
    has(&stream.next(), &refused);
    etcd.put("a", "4");
    has(&stream.next(), "'watch_id': '2', 'events': [{'kv': {'mod_revision': '7'}}]");
    stream.send(&object("'progress_request': {}"));
    has(&stream.next(), "'watch_id': '-1', 'header': {'revision': '7'}");
    has(&etcd.ask("lease/leases", ""), "'leases': null");

    let eager = etcd.place.serve("--watch-progress-notify-interval 100ms");
    let mut idle = eager.watch("'key': <x>, 'progress_notify': true, 'watch_id': 4");
    has(&idle.next(), "'watch_id': '4', 'events': null, 'header': {'revision': '7'}");
}

/// Writes more than the sockets and the front end hold for a watch that is not read.
pub(super) fn a_slow_reader_misses_nothing(etcd: &Etcd) {
    let (mut slow, mut slower, value) = (etcd.watch(ALL), etcd.watch(ALL), "x".repeat(60_000));
    let last = (0..400).map(|key| etcd.put(&key.to_string(), &value)).max().unwrap();
    assert_reports(&mut slow, 2..=last);
    etcd.ask("kv/compaction", &format!("'revision': {last}"));
    let end = std::iter::repeat_with(|| slower.next())
        .find(|it| it["events"].is_null() || revision(it) == last);
    // Only a machine with very large socket buffers has delivered everything.
    if let Some(end) = end.filter(|end| end["events"].is_null()) {
        has(&end, &format!("'canceled': true, 'compact_revision': '{last}'"));
    }
}

fn grant_leases(etcd: &Etcd) {
    (10..14).for_each(|id| _ = etcd.ask("lease/grant", &format!("'ID': {id}, 'TTL': 600")));
}

pub(super) fn locks(etcd: &Etcd) {
    grant_leases(etcd);
    let lock = |lease: u8, queue| {
        let waiter = etcd.begin("lock/lock", &format!("'name': <l>, 'lease': {lease}"));
        etcd.await_keys(queue);
        waiter
    };
    has(&lock(10, "l/a").next(), "'key': <l/a>");
    has(&lock(10, "l/a").next(), "'key': <l/a>");
    let (impatient, mut expiring) = (lock(11, "l/a l/b"), lock(12, "l/a l/b l/c"));
    let mut patient = lock(13, "l/a l/b l/c l/d");
    etcd.ask("lease/revoke", "'ID': 12");
    has(&expiring.next(), "'code': 2, 'error': 'mutex: session is expired'");
    drop(impatient);
    etcd.await_keys("l/a l/d");
    let unlocked = etcd.ask("lock/unlock", "'key': <l/a>");
    has(&patient.next(), &format!("'key': <l/d>, 'header': {}", unlocked["header"]));
    etcd.refuses("lock/lock", "'name': <l>, 'lease': 12", 2, NO_LEASE);

    let key = &etcd.ask("lock/lock", "'name': <m>")["key"];
    let lease = &etcd.ask("kv/range", &format!("'key': {key}"))["kvs"][0]["lease"];
    let shown = etcd.ask("kv/lease/timetolive", &format!("'ID': {lease}, 'keys': true"));
    has(&shown, &format!("'grantedTTL': '60', 'keys': [{key}]"));
    etcd.refuses("lease/grant", "'ID': 10", 9, "etcdserver: lease already exists");
    etcd.refuses("lease/grant", "'TTL': 9000000001", 11, "etcdserver: too large lease TTL");
}

pub(super) fn elections(etcd: &Etcd) {
    grant_leases(etcd);
    etcd.refuses("election/leader", "'name': <e>", 2, "election: no leader");
    let mut observer = etcd.begin("election/observe", "'name': <e>");
    let first = "'leader': {'name': <e>, 'key': <e/b>, 'rev': '2', 'lease': '11'}";
    has(&etcd.ask("election/campaign", "'name': <e>, 'lease': 11, 'value': <1>"), first);
    has(&observer.next(), "'kv': {'value': <1>}");
    let mut second = etcd.begin("election/campaign", "'name': <e>, 'lease': 10, 'value': <3>");
    etcd.await_keys("e/a e/b");
    etcd.ask("election/proclaim", &format!("{first}, 'value': <2>"));
    has(&etcd.ask("election/leader", "'name': <e>"), "'kv': {'value': <2>, 'lease': '11'}");
    etcd.ask("election/resign", first);
    has(&second.next(), "'leader': {'key': <e/a>, 'rev': '3'}, 'header': {'revision': '5'}");
    has(&observer.next(), "'kv': {'value': <2>}");
    has(&observer.next(), "'kv': {'value': <3>}");
    etcd.refuses("election/proclaim", first, 2, "election: not leader");
    etcd.ask("election/resign", first);
}
