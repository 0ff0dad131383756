//! The clients of one `difato etcd`. Writers put new keys over JSON, one `etcdctl` holds a lock
//! with its default lease, and another watches all keys. They leave the space `etcd` to the crowd.

use std::collections::BTreeMap;
use std::net::TcpStream;
use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use nix::sys::signal::Signal;
use serde_json::{Value, json};
use testing::processes::background::Background;
use testing::processes::command::{CommandLine, Running};
use testing::processes::{PATIENCE, until, until_ok};

use super::{difato, say};
use crate::etcd::http::Exchange;

/// The default of both the front end and `etcdctl`.
const FRONT_END: &str = "127.0.0.1:2379";
/// That of `etcdctl lock`.
pub(super) const DEFAULT_LEASE: Duration = Duration::from_secs(10);
/// That of the first change.
const FIRST_REVISION: u64 = 2;
const WRITERS: usize = 2;
/// Other tests need the processor too.
const BETWEEN_WRITES: Duration = Duration::from_millis(200);

/// Keys are in base64, as both APIs print them. A key is also its own value.
pub(super) struct Clients {
    /// They come first, so that they end before the front end.
    writers: [Writer; WRITERS],
    _front_end: Running,
    holder: Option<Running>,
    watcher: Running,
    /// The bytes of the watcher's output that are in `watched`.
    parsed: usize,
    /// The key of each revision.
    watched: BTreeMap<u64, String>,
    answered: Vec<(u64, String)>,
}

impl Clients {
    pub(super) fn start() -> Clients {
        until("the space exists", || {
            difato("space create few --client 0 --plain --users all").run();
            difato("space show few --client 0").run().code == Some(0)
        });
        let front_end = difato("etcd --client 1 --space few").spawn();
        until("the front end listens", || TcpStream::connect(FRONT_END).is_ok());
        range(&json!({"key": "AA=="}));
        Clients {
            writers: std::array::from_fn(Writer::start),
            _front_end: front_end,
            holder: None,
            watcher: watch(FIRST_REVISION),
            parsed: 0,
            watched: BTreeMap::new(),
            answered: Vec::new(),
        }
    }

    /// Ends the earlier holder, if it still runs.
    pub(super) fn take_lock(&mut self, lease: Duration) {
        if let Some(mut earlier) = self.holder.take()
            && !earlier.has_ended()
        {
            earlier.stop(Signal::SIGTERM);
        }
        let ttl = format!("--ttl={}", lease.as_secs());
        let holder = self.holder.insert(etcdctl(&["lock", &ttl, "job"]));
        until("the lock is taken", || holder.stdout().contains('\n'));
    }

    pub(super) fn assert_lock_is_held(&mut self) {
        assert!(self.is_lock_held(), "the lock is lost");
    }

    pub(super) fn is_lock_held(&mut self) -> bool {
        let holder = self.holder.as_mut().unwrap();
        let key = STANDARD.encode(holder.stdout().trim());
        range(&json!({"key": key}))["count"] == "1" && !holder.has_ended()
    }

    /// Each writer gets a new answer, and the watch has shown all answered writes.
    pub(super) fn assert_served(&mut self) {
        for Writer { answers, .. } in &self.writers {
            self.answered.extend(answers.try_iter());
            self.answered.push(answers.recv_timeout(PATIENCE).expect("a writer gets no answer"));
        }
        let last = self.answered.iter().map(|(revision, _)| *revision).max().unwrap();
        until("the watch reaches the last write", || {
            self.read_watch();
            self.watched.contains_key(&last)
        });
        for (revision, key) in &self.answered {
            assert_eq!(self.watched.get(revision), Some(key), "the watch at revision {revision}");
        }
    }

    /// Each revision changes one key here, so the watch must show each once, in order.
    fn read_watch(&mut self) {
        let has_ended = self.watcher.has_ended();
        let output = self.watcher.stdout();
        for line in output[self.parsed..].split_inclusive('\n').filter(|it| it.ends_with('\n')) {
            self.parsed += line.len();
            let answer: Value = serde_json::from_str(line).expect(line);
            for event in answer["Events"].as_array().into_iter().flatten() {
                let next = self.next_revision();
                assert_eq!(event["kv"]["mod_revision"], next, "the watch has a gap, or repeats");
                self.watched.insert(next, text(&event["kv"]["key"]));
            }
        }
        if has_ended {
            // `etcdctl` asks to be told so when the quorum is lost. Its user resumes the watch.
            assert!(self.watcher.stderr().contains("etcdserver: no leader"), "the watch has ended");
            say("the watch was told `no leader`, and resumes");
            (self.watcher, self.parsed) = (watch(self.next_revision()), 0);
        }
    }

    fn next_revision(&self) -> u64 {
        FIRST_REVISION + self.watched.len() as u64
    }

    /// Each answered write is stored, under the revision of its answer. Returns their number.
    pub(super) fn assert_nothing_is_lost(&mut self) -> usize {
        self.assert_served();
        let (mut stored, mut from) = (BTreeMap::new(), "AA==".to_owned());
        loop {
            let page = range(&json!({"key": from, "range_end": "AA==", "limit": 1000}));
            for entry in page["kvs"].as_array().unwrap() {
                from = text(&entry["key"]);
                stored.insert(from.clone(), (text(&entry["mod_revision"]), text(&entry["value"])));
            }
            if page["more"] != true {
                break;
            }
        }
        for (revision, key) in &self.answered {
            let written = (revision.to_string(), key.clone());
            assert_eq!(stored.get(key), Some(&written), "an answered write is lost");
        }
        self.answered.len()
    }
}

/// Puts new keys until it is dropped. A write that fails is not repeated.
struct Writer {
    answers: Receiver<(u64, String)>,
    puts: Background<()>,
}

impl Writer {
    fn start(id: usize) -> Writer {
        let (answered, answers) = channel();
        let puts = Background::start(move |stop| {
            for count in 0u64.. {
                thread::sleep(BETWEEN_WRITES);
                if stop.is_requested() {
                    break;
                }
                let key = STANDARD.encode(format!("{id}/{count}"));
                if let Ok(answer) = ask("put", &json!({"key": key, "value": key})) {
                    let revision = text(&answer["header"]["revision"]).parse().unwrap();
                    answered.send((revision, key)).unwrap();
                }
            }
        });
        Writer { answers, puts }
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        let _ = self.puts.try_finish();
    }
}

fn range(request: &Value) -> Value {
    until_ok("a read is answered", || ask("range", request))
}

fn ask(call: &str, request: &Value) -> Result<Value, String> {
    let exchange = Exchange::open(FRONT_END, &format!("POST /v3/kv/{call}"), "");
    let mut exchange = exchange.last(&request.to_string());
    let answer = exchange.next();
    if exchange.status == 200 { Ok(answer) } else { Err(answer.to_string()) }
}

/// L5: with its default dial time-out, `etcdctl` gives the first renewal only 3 s.
pub(super) fn assert_new_lock_holds(lease: Duration) {
    let ttl = format!("--ttl={}", lease.as_secs());
    let mut holder = CommandLine::new("etcdctl", ["lock", &ttl, "new"]).spawn();
    until("the new lock is taken", || holder.stdout().contains('\n'));
    thread::sleep(lease);
    assert!(!holder.has_ended(), "{}", holder.stderr());
}

fn watch(from: u64) -> Running {
    etcdctl(&["watch", "", "--prefix", &format!("--rev={from}"), "--write-out=json"])
}

fn etcdctl(words: &[&str]) -> Running {
    CommandLine::new("etcdctl", ["--dial-timeout=30s"]).args(words.iter().copied()).spawn()
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}
