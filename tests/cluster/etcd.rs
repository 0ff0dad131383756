//! Tests `difato etcd` over JSON. The real clients in `tests/etcd` cover gRPC.
//!
//! Requests are written as JSON in which `'` stands for `"`, and `<text>` for that text in base64.

mod bad_days;
mod bad_paths;
mod full_service;
pub(crate) mod http;
mod keys;
mod liars;
mod ports;
mod proxy;
mod slow_link;
pub(crate) mod tls;
mod unfinished_upgrade;
mod waiting;

use std::path::PathBuf;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::Value;
use testing::processes::command::{CommandLine, Running};
use testing::processes::{Builder, Cluster, path, until};

use self::http::Exchange;
use crate::{DIFATO, difato};

const TIMED_OUT: &str = "etcdserver: request timed out";
const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";
const NO_LEASE: &str = "etcdserver: requested lease not found";
/// The range of all keys.
const ALL: &str = "'key': 'AA==', 'range_end': 'AA=='";

fn cluster() -> Cluster {
    Builder::new(DIFATO).application("coordination").clients(16).start()
}

/// Opens the space `etcd`, for tests in which programs use the library beside a front end.
fn shared(cluster: Cluster) -> Cluster {
    let place = Place { dir: cluster.folder.dir.clone(), space: "etcd".into() };
    place.command("space change etcd --client 0 --users all").run().done();
    cluster
}

#[test]
fn the_api_answers_as_etcd_does() {
    let scenarios = [
        keys::ranges,
        keys::transactions,
        keys::long_answers,
        keys::bad_input,
        keys::maintenance_and_rights,
        waiting::watches,
        waiting::a_slow_reader_misses_nothing,
        waiting::locks,
        waiting::elections,
        ports::bad_flags,
        ports::tls,
    ];
    let cluster = cluster();
    for (index, scenario) in scenarios.into_iter().enumerate() {
        let place = Place { dir: cluster.folder.dir.clone(), space: format!("s{index}") };
        let flags = "--client 0 --plain --per-client 64MiB";
        place.command(&format!("space create s{index} {flags}")).run().done();
        scenario(&place.serve(""));
    }
    keys::largest_values(
        &Place { dir: cluster.folder.dir.clone(), space: "etcd".into() }.serve(""),
    );
}

/// Starts a front end, and requires that a watch through it reports two puts.
pub(crate) fn assert_watches(dir: PathBuf) {
    let etcd = Place { dir, space: "etcd".into() }.serve("");
    let mut watch = etcd.watch("'key': <k>");
    for value in ["first", "second"] {
        let revision = etcd.put("k", value);
        assert_reports(&mut watch, revision..=revision);
    }
}

/// Requires that a lease of 20 s holds beside many writes, which begin right after `trouble`.
pub(crate) fn assert_keeps_a_lease(dir: PathBuf, trouble: impl FnOnce()) {
    let etcd = Place { dir, space: "etcd".into() }.serve("");
    etcd.ask("lease/grant", "'ID': 7, 'TTL': 20");
    let mut renewals = Exchange::open(&etcd.address, "POST /v3/lease/keepalive", "");
    trouble();
    let mut writes = Vec::new();
    for _ in 0..6 {
        writes.extend((0..20).map(|_| etcd.begin("kv/put", "'key': <k>")));
        renewals.send(&object("'ID': 7"));
        has(&renewals.next(), "'TTL': '20'");
    }
    writes.iter_mut().for_each(|write| has(&write.next(), "'error': null"));
}

/// A space of a cluster.
#[derive(Clone)]
struct Place {
    dir: PathBuf,
    space: String,
}

impl Place {
    fn command(&self, line: &str) -> CommandLine {
        difato(line.split_whitespace()).args(["--dir", path(&self.dir)])
    }

    /// Starts a front end on a free port.
    fn serve(&self, flags: &str) -> Etcd {
        let line = format!("etcd --listen 127.0.0.1:0 --space {} {flags}", self.space);
        let mut process = self.command(&line).spawn();
        until("the front end serves", || {
            assert!(!process.has_ended(), "{}", process.stderr());
            process.stdout().contains('\n')
        });
        let address = process.stdout().trim().rsplit('/').next().unwrap().to_owned();
        Etcd { process, address, place: self.clone() }
    }
}

/// A front end.
pub(crate) struct Etcd {
    process: Running,
    address: String,
    place: Place,
}

impl Etcd {
    pub(crate) fn start(dir: PathBuf, space: &str, flags: &str) -> Etcd {
        Place { dir, space: space.into() }.serve(flags)
    }

    /// Sends an object with these members, and does not wait for the answer.
    pub(crate) fn begin(&self, path: &str, members: &str) -> Exchange {
        self.begin_with("", path, members)
    }

    fn begin_with(&self, headers: &str, path: &str, members: &str) -> Exchange {
        Exchange::open(&self.address, &format!("POST /v3/{path}"), headers).last(&object(members))
    }

    fn get(&self, path: &str) -> Value {
        Exchange::open(&self.address, &format!("GET {path}"), "").last("").next()
    }

    #[track_caller]
    pub(crate) fn ask(&self, path: &str, members: &str) -> Value {
        let mut exchange = self.begin(path, members);
        let answer = exchange.next();
        assert_eq!(exchange.status, 200, "{answer}");
        answer
    }

    #[track_caller]
    fn refuses(&self, path: &str, members: &str, code: u8, text: &str) {
        let mut exchange = self.begin(path, members);
        has(&exchange.next(), &format!("'code': {code}, 'error': '{text}', 'message': '{text}'"));
        assert!(exchange.status >= 400);
    }

    #[track_caller]
    pub(crate) fn put(&self, key: &str, value: &str) -> u64 {
        revision(&self.ask("kv/put", &format!("'key': <{key}>, 'value': <{value}>")))
    }

    /// Returns once the watch is created.
    #[track_caller]
    fn watch(&self, members: &str) -> Exchange {
        let mut watch = self.begin("watch", &format!("'create_request': {{{members}}}"));
        has(&watch.next(), "'created': true, 'canceled': null");
        watch
    }

    fn await_keys(&self, wanted: &str) {
        until(&format!("the keys are {wanted}"), || keys(&self.ask("kv/range", ALL)) == wanted);
    }
}

fn object(members: &str) -> String {
    let parts = members.split(['<', '>']).enumerate().map(|(index, part)| match index % 2 {
        0 => part.replace('\'', "\""),
        _ => format!("\"{}\"", STANDARD.encode(part)),
    });
    format!("{{{}}}", String::from_iter(parts))
}

/// The answer has these members, and may have others. `null` stands for one that is absent.
#[track_caller]
fn has(answer: &Value, members: &str) {
    fn includes(all: &Value, some: &Value) -> bool {
        match (all, some) {
            (Value::Object(_), Value::Object(some)) => {
                some.iter().all(|(name, value)| includes(&all[name], value))
            }
            (Value::Array(all), Value::Array(some)) => {
                all.len() == some.len() && all.iter().zip(some).all(|(a, b)| includes(a, b))
            }
            _ => all == some,
        }
    }
    let wanted = serde_json::from_str(&object(members)).unwrap();
    assert!(includes(answer, &wanted), "expected {wanted} in {:.2000}", answer.to_string());
}

fn number(value: &Value) -> u64 {
    value.as_str().unwrap().parse().unwrap()
}

fn revision(answer: &Value) -> u64 {
    number(&answer["header"]["revision"])
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], |all| all)
}

/// The keys in the answer to a range, with spaces between them.
fn keys(answer: &Value) -> String {
    let decoded = |kv: &Value| STANDARD.decode(kv["key"].as_str().unwrap()).unwrap();
    String::from_utf8(Vec::from_iter(items(&answer["kvs"]).iter().map(decoded)).join(&b' '))
        .unwrap()
}

/// The watch reports each of these revisions once, in order.
#[track_caller]
fn assert_reports(watch: &mut Exchange, revisions: std::ops::RangeInclusive<u64>) {
    let mut seen = Vec::new();
    while seen.last() < Some(revisions.end()) {
        let answer = watch.next();
        has(&answer, "'canceled': null, 'error': null");
        seen.extend(items(&answer["events"]).iter().map(|it| number(&it["kv"]["mod_revision"])));
    }
    // A put that timed out may take effect later, and share the last answer.
    while seen.pop_if(|last| *last > *revisions.end()).is_some() {}
    assert_eq!(seen, Vec::from_iter(revisions));
}
