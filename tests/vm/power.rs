//! Tests a power failure of all machines, and the loss of one machine's disk.

use std::fs::{self, File};
use std::io::{self, Read};
use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant};

use client::{Client, ClientConfig};
use nix::sched::{CloneFlags, setns};
use protocol::application::KeyValue;
use testing::processes::clients::runtime;
use testing::processes::machines::{Machines, until};

/// Rings that hold some two hundred requests.
const SETTINGS: [&str; 4] = [
    "application=\"kv\"",
    "ring_bytes=2097152",
    "write_ring_bytes=1048576",
    "max_payload_bytes=65536",
];
/// More than three rings of requests.
const KEYS: u16 = 800;
const VALUE_BYTES: usize = 8000;
/// More than a guest has written, its index included.
const NOISE_BYTES: u64 = 96 << 20;
/// The timeout for a request.
const PATIENCE: Duration = Duration::from_secs(60);

fn value(key: u16) -> Vec<u8> {
    key.to_le_bytes().into_iter().cycle().take(VALUE_BYTES).collect()
}

/// Sends requests one at a time as client 0 on the payload network. Returns the replies.
fn invoke_all(cluster: &Machines, requests: impl Iterator<Item = Vec<u8>> + Send) -> Vec<Vec<u8>> {
    let config = ClientConfig::load(&cluster.dir(), 0).unwrap();
    let network = File::open(format!("/run/netns/{}-client", cluster.name)).unwrap();
    let ask = || {
        // Only this thread enters the namespace.
        setns(network, CloneFlags::CLONE_NEWNET).unwrap();
        runtime().block_on(async {
            let client = Client::connect(config);
            let mut replies = Vec::new();
            for request in requests {
                let reply = tokio::time::timeout(PATIENCE, client.invoke(request)).await;
                replies.push(reply.expect("the cluster does not answer").unwrap().bytes);
            }
            replies
        })
    };
    thread::scope(|scope| scope.spawn(ask).join().unwrap())
}

fn put_all(cluster: &Machines, keys: std::ops::Range<u16>) {
    let count = keys.len();
    let replies =
        invoke_all(cluster, keys.map(|key| KeyValue::put(&key.to_le_bytes(), &value(key))));
    assert_eq!(replies, vec![b"K".to_vec(); count]);
}

/// Asks for some of the keys.
fn assert_all_there(cluster: &Machines, keys: std::ops::Range<u16>) {
    let some: Vec<_> = keys.step_by(37).collect();
    let replies = invoke_all(cluster, some.iter().map(|key| KeyValue::get(&key.to_le_bytes())));
    for (key, reply) in some.into_iter().zip(replies) {
        assert!(reply == [b"V".to_vec(), value(key)].concat(), "key {key} has another value");
    }
}

fn disk(cluster: &Machines, server: usize) -> PathBuf {
    cluster.dir().join(format!("hosts/{server}/snapshots/{server}.disk"))
}

#[test]
#[ignore = "needs root, QEMU and vm/build-image: see tests/vm/main.rs"]
fn the_state_outlives_a_power_failure_of_all_machines_and_the_loss_of_any_disk() {
    let settings: Vec<_> = SETTINGS.iter().flat_map(|one| ["--set", one]).collect();
    let cluster = Machines::up(&settings);
    put_all(&cluster, 0..KEYS);
    until("every guest has read that a checkpoint is stable", || {
        let status = cluster.status();
        let stable = |server: &serde_json::Value| server["stable"]["batch"].as_u64() > Some(0);
        (status.len() == 3 && status.iter().all(stable)).then_some(())
    });

    cluster.kill_all();
    let again = Instant::now();
    (0..3).for_each(|server| drop(cluster.script("start-host", &[&server.to_string()])));
    (0..3).for_each(|server| drop(cluster.script("start-guest", &[&server.to_string()])));
    (0..3).for_each(|server| cluster.until_active(server, u64::from(KEYS)));
    println!("all are active {:.1} s after the power is back", again.elapsed().as_secs_f64());
    // The records of the first requests have been reclaimed.
    assert_all_there(&cluster, 0..KEYS);
    let restored = |server: usize| {
        let said = cluster.log(&format!("guest-{server}.log"));
        assert!(said.contains("restored from a snapshot"), "{said}");
    };
    (0..3).for_each(restored);
    put_all(&cluster, KEYS..KEYS + 100);

    for (server, is_noise) in [("1", false), ("2", true)] {
        cluster.script("stop-guest", &[server]);
        let id = server.parse().unwrap();
        let disk = disk(&cluster, id);
        if is_noise {
            let mut noise = File::open("/dev/urandom").unwrap().take(NOISE_BYTES);
            io::copy(&mut noise, &mut File::options().write(true).open(&disk).unwrap()).unwrap();
        } else {
            fs::remove_file(&disk).unwrap();
        }
        cluster.script("start-guest", &[server]);
        cluster.until_active(id, u64::from(KEYS) + 100);
        restored(id);
    }
    // Those two are enough.
    cluster.script("stop-guest", &["0"]);
    assert_all_there(&cluster, 0..KEYS + 100);
}
