//! Tests a power failure of all servers under load, while the clients keep running. With durability
//! `disk` every answered request survives. With `process` only the last seconds may be lost.
//! That also holds while one server stays down.
//!
//! `DIFATO_BLACKOUTS` sets the number of power failures in each mode (default 2).

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use client::{Client, ClientConfig, ClientError};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use shared_registers::cluster::Paths;
use shared_registers::ids::OrderNumber;
use testing::processes::background::Background;
use testing::processes::clients::runtime;
use testing::processes::command::{CommandLine, Running};
use testing::processes::permit::Permit;
use testing::processes::{PATIENCE, path, until};

use crate::disk::{Disk, done};
use crate::durable_files::{init, small_rings};
use crate::marking::name_program;
use crate::slow_disks::compile_delays_in;
use crate::{DIFATO, difato, test_program};

/// The clients that send continuously, and the outstanding requests of each.
const SENDERS: [u32; 2] = [0, 1];
const UNDER_WAY: usize = 8;
/// The client that checks which messages survived.
const READER: u32 = 2;
/// The client that listens all the time.
const LISTENER: u32 = 3;
/// The pause after each request. It ensures that no message expires during its round.
const PAUSE: Duration = Duration::from_millis(2);
/// Answers before the power fails, at least.
const ANSWERS: usize = 500;

/// A lost request must have been answered at most this long before the power failure.
const LAST_SECONDS: Duration = Duration::from_secs(10);

pub(crate) struct Answer {
    order: u64,
    payload: Vec<u8>,
    at: Instant,
}

/// A client that keeps running through all power failures.
pub(crate) struct Sender {
    answers: Arc<Mutex<Vec<Answer>>>,
    /// Returns the number of failed requests.
    writer: Background<u64>,
}

impl Sender {
    pub(crate) fn start(dir: &Path, id: u32) -> Sender {
        let mut config = ClientConfig::load(dir, id).unwrap();
        // Detecting the loss of answered requests takes several resends with backoff.
        config.deadline = Duration::from_secs(60);
        let answers = Arc::new(Mutex::new(Vec::new()));
        let answered = answers.clone();
        let writer = Background::start(move |stop| {
            let mut failed = 0;
            runtime().block_on(async {
                let client = Client::connect(config);
                let mut under_way = std::collections::VecDeque::new();
                for number in 0.. {
                    let payload = format!("{id}: {number}").into_bytes();
                    let pending = client.submit(payload.clone()).await.unwrap();
                    under_way.push_back((payload, pending));
                    tokio::time::sleep(PAUSE).await;
                    while under_way.len() >= UNDER_WAY || stop.is_requested() {
                        let Some((payload, pending)) = under_way.pop_front() else { return };
                        match pending.await {
                            Ok(reply) => {
                                let answer =
                                    Answer { order: reply.order.0, payload, at: Instant::now() };
                                answered.lock().unwrap().push(answer);
                            }
                            // It was under way when the power failed.
                            Err(error) => {
                                assert!(error.to_string().contains("stays unknown"), "{error}");
                                failed += 1;
                            }
                        }
                    }
                }
            });
            failed
        });
        Sender { answers, writer }
    }

    fn answered(&self) -> usize {
        self.answers.lock().unwrap().len()
    }

    pub(crate) fn await_more(&self, more: usize) {
        let before = self.answered();
        until("the client is answered", || self.answered() >= before + more);
    }

    /// Stops the client, and returns its answers. No request may have failed.
    pub(crate) fn finish(self) -> Vec<Answer> {
        assert_eq!(self.writer.finish(), 0, "requests have failed");
        std::mem::take(&mut *self.answers.lock().unwrap())
    }
}

/// A listener that keeps running through all power failures. When messages are reported lost, it
/// discards them and listens again from there.
struct Follower {
    heard: Arc<Mutex<BTreeMap<u64, Vec<u8>>>>,
    /// Returns how often messages were reported lost.
    listener: Background<u64>,
}

impl Follower {
    fn start(dir: &Path) -> Follower {
        let config = ClientConfig::load(dir, LISTENER).unwrap();
        let heard = Arc::new(Mutex::new(BTreeMap::new()));
        let all = heard.clone();
        let listener = Background::start(move |stop| {
            let mut losses = 0;
            runtime().block_on(async {
                let client = Client::connect(config);
                let mut messages = client.subscribe(OrderNumber(1));
                while !stop.is_requested() {
                    let next = tokio::time::timeout(PAUSE, messages.next()).await;
                    let mut heard = all.lock().unwrap();
                    match next {
                        Err(_) => {}
                        Ok(Ok(message)) => {
                            let twice = heard.insert(message.order.0, message.payload);
                            assert_eq!(twice, None, "heard twice");
                        }
                        Ok(Err(ClientError::Deadline(why))) => {
                            let first = why.lost_messages.expect("why a subscription ends");
                            heard.split_off(&first.0);
                            losses += 1;
                            messages = client.subscribe(first);
                        }
                        Ok(Err(error)) => panic!("{error}"),
                    }
                }
            });
            losses
        });
        Follower { heard, listener }
    }

    /// Whether it has received exactly these messages, and possibly later ones.
    fn agrees(&self, messages: &[(u64, Vec<u8>)]) -> bool {
        let heard = self.heard.lock().unwrap();
        messages.iter().all(|(order, payload)| heard.get(order) == Some(payload))
    }
}

/// Starts all processes as after a reboot.
pub(crate) fn up(dir: &Path, boot: &Path, number: u32) -> Running {
    after_reboot(boot, number, &[DIFATO, "cluster", "up", path(dir)])
}

/// Like [`up`], without server 2.
fn two_up(dir: &Path, boot: &Path, number: u32) -> Running {
    let script = "for id in 0 1; do for role in host-agent guest-replica; do \
        \"$0\" $role --dir \"$1\" --id $id --supervised-by $$ & done; done; wait";
    after_reboot(boot, number, &["sh", "-c", script, DIFATO, path(dir)])
}

fn after_reboot(boot: &Path, number: u32, program: &[&str]) -> Running {
    fs::write(boot, format!("{number:032x}\n")).unwrap();
    let script = "mount --bind \"$0\" /proc/sys/kernel/random/boot_id && exec \"$@\"";
    let mut command = Command::new("unshare");
    command.args(["--mount", "sh", "-c", script]).arg(boot).args(program);
    CommandLine::from(command).spawn()
}

/// Sends a new message, and returns all messages from `first` up to it.
fn read_messages(dir: &Path, first: u64) -> Vec<(u64, Vec<u8>)> {
    let config = ClientConfig::load(dir, READER).unwrap();
    runtime().block_on(async {
        let client = Client::connect(config);
        let last = client.invoke(b"what is there?".to_vec()).await.unwrap().order.0;
        let mut messages = client.subscribe(OrderNumber(first.min(last)));
        let mut heard = Vec::new();
        while heard.last().is_none_or(|(order, _)| *order < last) {
            let next = tokio::time::timeout(PATIENCE, messages.next()).await;
            let next = next.expect("the listener timed out").unwrap();
            heard.push((next.order.0, next.payload));
        }
        heard
    })
}

/// The answered requests that were lost.
fn missing(mut answers: Vec<Answer>, heard: &[(u64, Vec<u8>)]) -> Vec<Answer> {
    let first = heard[0].0;
    let is_there = |answer: &Answer| {
        let index = answer.order.checked_sub(first).map(|index| index as usize);
        index
            .and_then(|index| heard.get(index))
            .is_some_and(|(_, payload)| *payload == answer.payload)
    };
    answers.sort_by_key(|answer| answer.order);
    let kept = answers.partition_point(is_there);
    let left = answers.split_off(kept);
    assert!(!left.iter().any(is_there), "one is missing, and a later one is there");
    left
}

/// Asserts that the cluster's log has the requests of these answers, each once, and no other.
pub(crate) fn assert_all_there(dir: &Path, answers: Vec<Answer>) {
    let heard = read_messages(dir, 1);
    assert_eq!(heard.len(), answers.len() + 1, "only the reader's own message comes on top");
    assert_eq!(missing(answers, &heard).len(), 0, "answered requests are missing");
}

/// What the servers run.
#[derive(Clone, Copy, PartialEq)]
enum Guests {
    /// The built-in `echo-sized`, which never allows marked records.
    Unmarked,
    /// The built-in `log`, on slow disks (Y9).
    MarkedLog,
    /// A named program that allows listeners, on slow disks (J8).
    Counter,
}

/// Starts these servers with syncs of 3 ms, so that their hosts send proposals ahead (Y1). Most
/// power failures then come while a proposal is on no disk, or only on some.
fn slow_up(dir: &Path, boot: &Path, number: u32, guests: Guests, ids: &str) -> Running {
    let script = "for id in $3; do \
        LD_PRELOAD=$2/slow.so SLOW_DISK=$2/ \"$0\" host-agent --dir \"$1\" --id $id \
            --supervised-by $$ & \
        setpriv --pdeathsig KILL \"$4\" guest-replica --dir \"$1\" --id $id & done; wait";
    let counter = test_program("counter");
    let guest = if guests == Guests::Counter { path(&counter) } else { DIFATO };
    let tools = path(boot.parent().unwrap());
    after_reboot(boot, number, &["sh", "-c", script, DIFATO, path(dir), tools, ids, guest])
}

/// The sum of a counter over the servers that answer.
fn total(dir: &Path, name: &str) -> u64 {
    let said = difato(["status", "--dir", path(dir), "--json"]).run().stdout;
    let servers: Vec<serde_json::Value> = serde_json::from_str(&said).unwrap();
    servers.iter().filter_map(|server| server["counters"][name].as_u64()).sum()
}

/// Server 2 is down from boot number `down_from` on. The first boot has the number 0.
fn blackouts(
    (durability, always_sync_first): (&str, bool),
    guests: Guests,
    down_from: Option<u32>,
    port: u16,
) {
    let up = |dir: &Path, boot: &Path, number| match (
        guests,
        down_from.is_some_and(|from| number >= from),
    ) {
        (Guests::Unmarked, false) => up(dir, boot, number),
        (Guests::Unmarked, true) => two_up(dir, boot, number),
        (_, false) => slow_up(dir, boot, number, guests, "0 1 2"),
        (_, true) => slow_up(dir, boot, number, guests, "0 1"),
    };
    let mut disk = Disk::new();
    let _permit = Permit::wait();
    let rounds = std::env::var("DIFATO_BLACKOUTS").map_or(2, |rounds| rounds.parse().unwrap());
    let mut draw = ChaCha8Rng::seed_from_u64(port.into());
    let boots = tempfile::tempdir().unwrap();
    let boot = boots.path().join("boot_id");
    let dir = |disk: &Disk| -> PathBuf { disk.cluster() };
    init(&dir(&disk), durability, port);
    small_rings(&dir(&disk));
    if guests == Guests::Unmarked {
        let file = Paths::new(dir(&disk)).cluster_toml();
        let text = fs::read_to_string(&file).unwrap();
        let changed = text.replace("application = \"log\"", "application = \"echo-sized\"");
        assert_ne!(changed, text);
        fs::write(file, changed).unwrap();
    }
    if guests == Guests::Counter {
        name_program(&Paths::new(dir(&disk)), &test_program("counter"));
    }
    compile_delays_in(boots.path());
    fs::write(boots.path().join("msync"), "3").unwrap();
    assert!(done(Command::new("sync").arg("--file-system").arg(dir(&disk))));
    if !always_sync_first {
        let file = dir(&disk).join("server.toml");
        let text = fs::read_to_string(&file).unwrap().replace("first = true", "first = false");
        fs::write(&file, text).unwrap();
        fs::File::open(file).unwrap().sync_all().unwrap();
    }
    if down_from.is_some() && durability == "process" {
        // In this mode a recovery waits for every server that is not retired.
        difato(["retire", "--dir", path(&dir(&disk)), "--id", "2", "--yes"]).run().done();
    }
    let mut running = up(&dir(&disk), &boot, 0);
    let senders = SENDERS.map(|id| Sender::start(&dir(&disk), id));
    let follower = Follower::start(&dir(&disk));
    let all_answered = |more: usize| {
        let before = senders.each_ref().map(Sender::answered);
        until("all clients are answered", || {
            senders.iter().zip(&before).all(|(sender, before)| sender.answered() >= before + more)
        });
    };
    for round in 1..=rounds {
        all_answered(ANSWERS / SENDERS.len());
        until("the followers echo", || {
            guests == Guests::Unmarked || total(&dir(&disk), "votes_echoed") > 0
        });
        // Any moment between two syncs.
        thread::sleep(Duration::from_millis(draw.random_range(0..1500)));
        running.kill_with_children();
        let failed_at = Instant::now();
        let left = disk.after_power_failure();
        let answers: Vec<Answer> =
            senders.iter().flat_map(|s| std::mem::take(&mut *s.answers.lock().unwrap())).collect();
        disk = left;
        running = up(&dir(&disk), &boot, round);
        let first = answers.iter().map(|answer| answer.order).min().unwrap();
        let count = answers.len();
        let there = read_messages(&dir(&disk), first);
        let missing = missing(answers, &there);
        let oldest = missing.first().map(|answer| failed_at - answer.at);
        println!(
            "{durability}, power failure {}: {} of {count} answered requests are missing, the oldest \
             answered {oldest:?} before",
            round,
            missing.len()
        );
        assert!(durability == "process" || missing.is_empty(), "an answered request is missing");
        assert!(oldest.is_none_or(|age| age < LAST_SECONDS), "that is more than the last seconds");
        let tells = difato(["status", "--dir", path(&dir(&disk))]).run().done();
        assert_eq!(tells.contains("may be missing"), durability == "process", "{tells}");
        until("the loss is reported on the terminal", || {
            running.stderr().contains("may be missing") || durability == "disk"
        });
        // The clients continue by themselves, whichever requests were outstanding.
        all_answered(1);
        until("the listener has heard what is there", || follower.agrees(&there));
    }
    let losses = follower.listener.finish();
    assert!(durability == "process" || losses == 0, "a message that was heard is lost");
    senders.iter().for_each(|sender| sender.writer.request_stop());
    for sender in senders {
        let failed = sender.writer.finish();
        assert!(durability == "process" || failed == 0, "{failed} requests failed");
    }
    running.kill_with_children();
}

#[test]
#[ignore = "needs root, loop devices and mkfs.ext4: .ci/run privileged"]
fn in_the_quick_mode_a_power_failure_of_all_machines_costs_no_answered_request() {
    blackouts(("disk", false), Guests::Unmarked, None, 9008);
}

#[test]
#[ignore = "needs root, loop devices and mkfs.ext4: .ci/run privileged"]
fn with_durability_process_it_costs_the_last_seconds_and_the_clients_go_on() {
    blackouts(("process", true), Guests::Unmarked, None, 9010);
}

#[test]
#[ignore = "needs root, loop devices and mkfs.ext4: .ci/run privileged"]
fn by_default_two_servers_go_on_by_themselves_and_lose_nothing_if_the_third_never_boots_again() {
    blackouts(("disk", true), Guests::Unmarked, Some(1), 9040);
}

#[test]
#[ignore = "needs root, loop devices and mkfs.ext4: .ci/run privileged"]
fn with_durability_process_and_one_server_retired_it_costs_the_last_seconds() {
    blackouts(("process", true), Guests::Unmarked, Some(0), 9042);
}

#[test]
#[ignore = "needs root, loop devices and mkfs.ext4: .ci/run privileged"]
fn j8_a_named_program_loses_no_answered_request_in_a_power_failure_of_all_machines() {
    blackouts(("disk", true), Guests::Counter, None, 9060);
}

#[test]
#[ignore = "needs root, loop devices and mkfs.ext4: .ci/run privileged"]
fn j8_nor_does_it_if_one_machine_never_boots_again() {
    blackouts(("disk", true), Guests::Counter, Some(1), 9062);
}

#[test]
#[ignore = "needs root, loop devices and mkfs.ext4: .ci/run privileged"]
fn y9_a_log_with_one_sync_loses_no_answered_request_in_a_power_failure_of_all_machines() {
    blackouts(("disk", true), Guests::MarkedLog, None, 9064);
}
