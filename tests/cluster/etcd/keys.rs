//! The requests that are answered at once.

use testing::processes::until;

use super::{ALL, COMPACTED, Etcd, Exchange, NO_LEASE, has, items, keys, number};

const FUTURE: &str = "etcdserver: mvcc: required revision is a future revision";

fn put(key: &str) -> String {
    format!("{{'request_put': {{'key': <{key}>}}}}")
}

/// A body of under 1 MiB that is nested 36,000 levels deep, in strings that `serde_json` parses
/// again. Each string began a new count of the depth, until the stack overflowed
/// (RUSTSEC-2026-0650).
fn nested_in_strings() -> String {
    (0..300).fold("1".to_owned(), |inner, _| {
        let arrays = "[".repeat(120) + &inner + &"]".repeat(120);
        let escaped = arrays.replace('\\', r"\u005c").replace('"', r"\u0022");
        format!(r#"{{"$serde_json::private::RawValue":"{escaped}"}}"#)
    })
}

pub(super) fn ranges(etcd: &Etcd) {
    let puts = [("a", "4"), ("b", "2"), ("c", "1"), ("d", "3"), ("a", "4")];
    assert_eq!(puts.map(|(key, value)| etcd.put(key, value)), [2, 3, 4, 5, 6]);
    let a = "'key': <a>, 'value': <4>, 'create_revision': '2', 'mod_revision': '6', 'version': '2'";
    has(&etcd.ask("kv/range", "'key': <a>"), &format!("'kvs': [{{{a}, 'lease': null}}]"));
    for (options, wanted, more) in [
        ("'limit': 2", "a b", "true"),
        ("'limit': '4'", "a b c d", "null"),
        ("'sortOrder': 2, 'limit': 1", "d", "true"),
        ("'sort_target': 'VALUE', 'keys_only': true", "c b d a", "null"),
        ("'sort_target': 'mod', 'limit': 3", "b c d", "true"),
        ("'sort_target': 'CREATE', 'sort_order': 2, 'max_create_revision': 3", "b a", "null"),
        ("'min_mod_revision': 5, 'limit': 2", "a d", "null"),
        ("'count_only': true, 'unknown': [], 'limit': null", "", "null"),
    ] {
        let answer = etcd.ask("kv/range", &format!("{ALL}, {options}"));
        assert_eq!(keys(&answer), wanted, "{options}");
        has(&answer, &format!("'count': '4', 'more': {more}, 'header': {{'revision': '6'}}"));
    }
    has(&etcd.ask("kv/range", "'key': <c>, 'range_end': <a>"), "'kvs': null, 'count': null");
    let kept = etcd.ask("kv/put", "'key': <a>, 'ignore_value': true, 'prev_kv': true");
    has(&kept, &format!("'prev_kv': {{{a}}}"));
    let deleted = etcd.ask("kv/deleterange", "'key': <a>, 'range_end': <c>, 'prev_kv': true");
    has(&deleted, "'deleted': '2', 'prev_kvs': [{'value': <4>, 'version': '3'}, {'key': <b>}]");

    etcd.ask("kv/compaction", "'revision': 3");
    assert_eq!(keys(&etcd.ask("kv/range", &format!("{ALL}, 'revision': 3"))), "a b");
    etcd.refuses("kv/range", "'key': <a>, 'revision': 2", 11, COMPACTED);
    etcd.refuses("kv/range", "'key': <a>, 'revision': 9", 11, FUTURE);
    etcd.refuses("kv/compaction", "'revision': 3", 11, COMPACTED);
    etcd.refuses("kv/compaction", "'revision': 9", 11, FUTURE);

    let flags = ["--client", "0", "--space", &etcd.place.space];
    let native = |line| etcd.place.command(line).args(flags).run().done();
    for line in ["put text v", "put hex:63/second v", "put bytes:e v"] {
        native(line);
    }
    has(&etcd.ask("kv/range", ALL), "'count': '3', 'kvs': [{}, {}, {'key': <e>}]");
    has(&etcd.ask("kv/deleterange", ALL), "'deleted': '3'");
    assert_eq!(native("get --all --count"), "2\n");
}

pub(super) fn transactions(etcd: &Etcd) {
    etcd.put("a", "m");
    for (comparison, holds) in [
        ("'key': <a>, 'target': 'VALUE', 'result': 'GREATER', 'value': <l>", true),
        ("'key': <a>, 'range_end': <z>, 'target': 'MOD', 'mod_revision': 2", true),
        ("'key': <a>, 'target': 'CREATE'", false),
        ("'key': <a>, 'target': 'LEASE'", true),
        ("'key': <x>", true),
        ("'key': <x>, 'result': 'GREATER', 'version': -1", true),
        ("'key': <x>, 'target': 'VALUE', 'result': 'NOT_EQUAL', 'value': <l>", false),
    ] {
        let answer = etcd.ask("kv/txn", &format!("'compare': [{{{comparison}}}]"));
        assert_eq!(answer["succeeded"] == true, holds, "{comparison}");
    }
    let (b, get) = (put("b"), "{'request_range': {'key': <b>}}");
    let nested = format!("{{'request_txn': {{'compare': [{{'key': <b>}}], 'success': [{get}]}}}}");
    has(
        &etcd.ask("kv/txn", &format!("'success': [{get}, {b}, {nested}]")),
        "'responses': [
            {'response_range': {'header': {'revision': '2'}, 'kvs': null}},
            {'response_put': {'header': {'revision': '3'}}},
            {'response_txn': {'responses': [{'response_range': {'count': '1'}}]}}]",
    );
    let delete = format!("{{'request_delete_range': {{{ALL}}}}}");
    let either = format!("{{'request_txn': {{'success': [{b}], 'failure': [{b}]}}}}");
    for (first, second) in [(&b, &b), (&b, &delete), (&delete, &either), (&either, &b)] {
        let twice = format!("'failure': [{first}, {second}]");
        etcd.refuses("kv/txn", &twice, 3, "etcdserver: duplicate key given in txn request");
    }
    etcd.ask("kv/txn", &format!("'success': [{either}], 'failure': [{delete}, {delete}]"));
    let many = format!("'failure': [{}]", [get; 129].join(","));
    etcd.refuses("kv/txn", &many, 3, "etcdserver: too many operations in txn request");
    let half = format!("'success': [{}, {{'request_put': {{'key': <d>, 'lease': 9}}}}]", put("c"));
    etcd.refuses("kv/txn", &half, 5, NO_LEASE);
    assert_eq!(keys(&etcd.ask("kv/range", ALL)), "a b");
}

/// Answers that exceed a page, and a whole reply, of the service.
pub(super) fn long_answers(etcd: &Etcd) {
    let names = |numbers: std::ops::Range<u8>| Vec::from_iter(numbers.map(|n| n.to_string()));
    names(10..40).iter().for_each(|key| _ = etcd.put(key, &"x".repeat(60_000)));
    let newest = format!("{ALL}, 'sort_target': 'MOD', 'sort_order': 'DESCEND', 'limit': 2");
    assert_eq!(keys(&etcd.ask("kv/range", &newest)), "39 38");

    let all = format!("{{'request_range': {{{ALL}}}}}");
    let delete = "{'request_delete_range': {'key': <39>}}";
    let steps = [&all, &put("40"), &all, delete, &all, &put("41"), &all].join(",");
    let answer = etcd.ask("kv/txn", &format!("'success': [{steps}]"));
    for (index, end) in [(0, "39"), (2, "39 40"), (4, "40"), (6, "40 41")] {
        let read = keys(&answer["responses"][index]["response_range"]);
        assert_eq!(read, format!("{} {end}", names(10..39).join(" ")));
    }
    let gets = ["{'request_range': {'key': <10>}}"; 30].join(",");
    let answer = etcd.ask("kv/txn", &format!("'success': [{gets}]"));
    assert_eq!(keys(&answer["responses"][29]["response_range"]), "10");

    let deleted = etcd.ask("kv/deleterange", &format!("{ALL}, 'prev_kv': true"));
    has(&deleted, "'deleted': '31', 'header': {'revision': '33'}");
    assert_eq!(items(&deleted["prev_kvs"]).len(), 31);
    let last = format!("{ALL}, 'prev_kv': true, 'start_revision': 33");
    assert_eq!(items(&etcd.watch(&last).next()["events"]).len(), 31);
    let mut watch = etcd.watch(&format!("{last}, 'fragment': true"));
    let parts = [watch.next(), watch.next()];
    assert!(parts[0]["fragment"] == true && parts[1]["fragment"].is_null());
    assert_eq!(items(&parts[0]["events"]).len() + items(&parts[1]["events"]).len(), 31);
}

/// Values of etcd's largest size, and answers that are sent in pieces.
pub(super) fn largest_values(etcd: &Etcd) {
    let value = "x".repeat((3 << 19) - 200);
    let mut watch = etcd.watch("'key': <a>, 'prev_kv': true");
    ["a", "a", "b", "c"].iter().for_each(|key| _ = etcd.put(key, &value));
    let mut events =
        std::iter::repeat_with(|| watch.next()).flat_map(|it| items(&it["events"]).to_vec());
    has(
        &events.nth(1).unwrap(),
        &format!("'kv': {{'value': <{value}>}}, 'prev_kv': {{'value': <{value}>}}"),
    );
    let all =
        ["a", "b", "c"].map(|key| format!("{{'key': <{key}>, 'value': <{value}>}}")).join(",");
    let read = etcd.ask("kv/txn", &format!("'success': [{{'request_range': {{{ALL}}}}}]"));
    has(&read["responses"][0]["response_range"], &format!("'count': '3', 'kvs': [{all}]"));
    let mut watch = etcd.watch(&format!("{ALL}, 'prev_kv': true"));
    let deleted = etcd.ask("kv/deleterange", &format!("{ALL}, 'prev_kv': true"));
    has(&deleted, &format!("'deleted': '3', 'prev_kvs': [{all}]"));
    has(&watch.next(), "'events': [{}, {}, {'prev_kv': {'key': <c>}}]");
}

pub(super) fn bad_input(etcd: &Etcd) {
    for (path, members, text) in [
        ("kv/range", "", "key is not provided"),
        ("kv/range", "'key': <a>, 'sort_order': 7", "invalid sort option"),
        ("kv/put", "'key': <a>, 'ignore_lease': true", "key not found"),
        ("kv/put", "'key': <a>, 'ignore_value': true, 'value': <v>", "value is provided"),
        ("kv/put", "'key': <a>, 'ignore_lease': true, 'lease': 1", "lease is provided"),
        ("kv/txn", "'success': [{}]", "key not found"),
    ] {
        etcd.refuses(path, members, 3, &format!("etcdserver: {text}"));
    }
    for bytes in [1 << 16, 2 << 20, 4 << 20] {
        let large = format!("'key': <a>, 'value': <{}>", "x".repeat(bytes));
        etcd.refuses("kv/put", &large, 3, "etcdserver: request is too large");
    }
    let (range, valid) = ("POST /v3/kv/range", r#"{"key": "YQ=="}"#);
    for (request, headers, body, status, cause) in [
        (range, "", "\u{feff} {\"x\": \"\\\"}\", \"Key\": \"YQ\"}\r\n", 200, "header"),
        (range, "", r#"{"key": "*"}"#, 400, "key: expected a string in base64"),
        (range, "", r#"{"limit": 1e99}"#, 400, "limit: expected an integer"),
        (range, "", r#"{"sort_order": "UP"}"#, 400, "NONE, ASCEND, DESCEND"),
        (range, "", "[]", 400, "expected an object"),
        (range, "", "key=a", 400, "not JSON"),
        (range, "", &"[".repeat(100_000), 400, "levels deep"),
        (range, "", &nested_in_strings(), 400, "not JSON"),
        (range, "Authorization: x\r\n", valid, 200, "header"),
        (range, "Grpc-Metadata-Token: x\r\n", valid, 200, "header"),
        (range, "Grpc-Timeout: soon\r\n", valid, 200, "header"),
        (range, "Origin: null\r\n", valid, 403, "web pages"),
        (range, "Host: page.example\r\n", valid, 403, "Host header"),
        ("GET /v3/kv/range", "", "", 405, "POST"),
        ("GET /v2/keys", "", "", 404, "unknown path"),
        ("POST /v3/watch", "", "{", 400, "grpc_code"),
    ] {
        let mut exchange = Exchange::open(&etcd.address, request, headers).last(body);
        let answer = exchange.next().to_string();
        assert!(exchange.status == status && answer.contains(cause), "{cause}: {answer}");
    }
}

pub(super) fn maintenance_and_rights(etcd: &Etcd) {
    has(&etcd.get("/version"), "'etcdserver': '3.7.1', 'etcdcluster': '3.7.0'");
    has(&etcd.get("/health"), "'health': 'true'");
    for path in ["/livez", "/readyz"] {
        assert_eq!(
            Exchange::open(&etcd.address, &format!("GET {path}"), "").last("").text(),
            b"ok\n"
        );
    }
    (0..3).for_each(|_| _ = etcd.put("b", &"x".repeat(100)));
    let size = || number(&etcd.ask("maintenance/status", "")["dbSize"]);
    let with_history = size();
    etcd.ask("kv/compaction", "'revision': 4");
    until("the compaction has freed the history", || size() < with_history);
    let status = etcd.ask("maintenance/status", "");
    assert!(number(&status["dbSize"]) > 0 && status["leader"] == status["header"]["member_id"]);
    let member = format!("'ID': {}, 'clientURLs': ['http://{}']", status["leader"], etcd.address);
    let list = format!("'members': [{{{member}}}], 'header': {{'revision': null}}");
    has(&etcd.ask("cluster/member/list", ""), &list);
    has(&etcd.ask("maintenance/alarm", ""), "'alarms': null");
    assert_eq!(etcd.ask("maintenance/defragment", "").to_string(), "{}");
    has(&etcd.begin("auth/user/add", "'name': 'a'").next(), "'code': 9");
    for path in ["cluster/member/add", "maintenance/downgrade"] {
        has(&etcd.begin(path, "").next(), "'code': 12");
    }
    etcd.refuses("auth/authenticate", "", 9, "etcdserver: authentication is not enabled");

    let mut watch = etcd.watch(ALL);
    let change = format!("space change {} --client 0 --read 0 --per-client 1KiB", etcd.place.space);
    etcd.place.command(&change).run().done();
    etcd.refuses("kv/range", ALL, 7, "etcdserver: permission denied");
    has(&watch.next(), "'canceled': true, 'cancel_reason': 'etcdserver: permission denied'");
    let large = format!("'key': <a>, 'value': <{}>", "x".repeat(2000));
    etcd.refuses("kv/put", &large, 8, "etcdserver: mvcc: database space exceeded");
}
