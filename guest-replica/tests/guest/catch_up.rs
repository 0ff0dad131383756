//! Tests of guests that catch up from a snapshot after records were reclaimed (section 6).

use std::time::Instant;

use protocol::application::KeyValue;
use protocol::messages::{Status, ToClient};
use shared_registers::crypto::Digest;
use shared_registers::ids::{OrderNumber, ServerId};
use testing::processes::{Cluster, Role, counter};

use crate::liar::{Liar, Lie};
use crate::{delivery, idle, request, subscribe};

/// The number of outstanding requests.
const AT_ONCE: u64 = 64;
/// Rings as small as can be, so that records are soon reclaimed.
const TIGHT: u64 = 2 << 20;

/// Puts so many bytes at so many keys, `AT_ONCE` at a time, through one server.
struct Writer {
    count: u64,
    keys: u64,
    value: usize,
}

impl Writer {
    fn new(keys: u64, value: usize) -> Writer {
        Writer { count: 0, keys, value }
    }

    fn write(&mut self, cluster: &Cluster, server: u16, bytes: usize) {
        let mut peer = cluster.client(0, server);
        let mut left = bytes.div_ceil(self.value) as u64;
        while left > 0 {
            let now = left.min(AT_ONCE);
            left -= now;
            for _ in 0..now {
                self.count += 1;
                let (key, value) = (self.count % self.keys, vec![self.count as u8; self.value]);
                let payload = KeyValue::put(&key.to_le_bytes(), &value);
                peer.order(&request(0, self.count, &payload));
            }
            while !matches!(peer.receive(), Some(ToClient::Reply(r)) if r.count == self.count) {}
        }
    }
}

/// A cluster whose application has a state.
fn key_value(ring_bytes: u64) -> Cluster {
    let cluster = idle(|cluster| {
        cluster.application = "kv".into();
        (cluster.limits.ring_bytes, cluster.limits.max_payload_bytes) = (ring_bytes, 8 << 10);
    });
    cluster.serving()
}

/// Gives a guest an empty disk.
fn wipe_guest(cluster: &Cluster, id: u16) {
    let _ = std::fs::remove_dir_all(cluster.folder.paths().snapshots(ServerId(id)));
}

/// Waits until a server is active and has delivered the same as `wanted` reports.
fn await_same(cluster: &Cluster, server: u16, wanted: &Status) -> Status {
    let status = cluster.await_status(server, "catches up", |status| {
        status.catching_up.is_none() && status.delivered >= wanted.delivered
    });
    assert_eq!((status.delivered, status.chain), (wanted.delivered, wanted.chain));
    status
}

/// The digests of two servers' replies to one request of client 1.
fn replies(cluster: &Cluster, servers: [u16; 2], number: u64, payload: &[u8]) -> [Digest; 2] {
    let order = request(1, number, payload);
    let mut peers = servers.map(|server| cluster.client(1, server));
    for peer in &mut peers {
        peer.order(&order);
    }
    peers.map(|mut peer| {
        loop {
            match peer.receive() {
                Some(ToClient::Reply(reply)) if reply.count == number => return reply.digest,
                Some(_) => {}
                None => panic!("closed"),
            }
        }
    })
}

#[test]
fn a_restarted_guest_whose_records_are_reclaimed_starts_from_a_snapshot_and_is_needed() {
    let mut cluster = key_value(TIGHT);
    let mut writer = Writer::new(1024, 4096);
    writer.write(&cluster, 0, 4 << 20);
    cluster.stop(Role::Guest, 2);
    writer.write(&cluster, 0, 3 << 20);
    wipe_guest(&cluster, 2);
    cluster.start(Role::Guest, 2);
    let status = await_same(&cluster, 2, &cluster.status(0));
    assert_eq!(counter(&status, "snapshots_restored"), 1);
    assert_eq!(counter(&status, "snapshot_bytes_loaded"), 0);
    assert!(counter(&status, "snapshot_bytes_fetched") > 4 << 20);
    assert_eq!(cluster.status(0).stable.unwrap().batch, status.stable.unwrap().batch);

    // Now it is one of two: nothing is delivered without its votes, nor stable without its claims.
    cluster.stop(Role::Guest, 1);
    writer.write(&cluster, 0, 3 << 20);
    let status = await_same(&cluster, 2, &cluster.status(0));
    assert!(counter(&status, "votes_written") > 0 && counter(&status, "checkpoints_claimed") > 0);
    let key = (writer.count % writer.keys).to_le_bytes();
    let [a, b] = replies(&cluster, [0, 2], 1, &KeyValue::get(&key));
    let value = [b"V", &vec![writer.count as u8; writer.value][..]].concat();
    assert_eq!((a, b), (Digest::of(&[&value]), a), "the application's state came along");
}

#[test]
fn sources_that_lie_fall_silent_or_die_are_replaced() {
    let mut cluster = key_value(TIGHT);
    let mut writer = Writer::new(512, 4096);
    cluster.stop(Role::Guest, 2);
    writer.write(&cluster, 0, 6 << 20);
    for (other, lie) in [(1, Lie::Bytes), (1, Lie::Silence), (1, Lie::Death), (0, Lie::Bytes)] {
        cluster.stop(Role::Guest, other);
        wipe_guest(&cluster, 2);
        let liar = Liar::start(&cluster, other, lie);
        cluster.start(Role::Guest, 2);
        let status = await_same(&cluster, 2, &cluster.status(1 - other));
        assert_eq!(counter(&status, "snapshots_restored"), 1, "{lie:?}");
        let lies = counter(&status, "snapshot_lies");
        assert!(liar.asked() > 0, "{lie:?}");
        assert_eq!(lies, u64::from(lie == Lie::Bytes), "{lie:?}: who lied is not asked again");
        liar.stop();
        cluster.stop(Role::Guest, 2);
        // It has to catch up itself before it can be the one that others catch up from.
        cluster.start(Role::Guest, other);
        await_same(&cluster, other, &cluster.status(1 - other));
    }
}

#[test]
fn a_guest_that_stood_still_catches_up_in_place_and_its_subscribers_miss_nothing() {
    let mut cluster = key_value(TIGHT);
    let mut writer = Writer::new(512, 4096);
    writer.write(&cluster, 0, 1 << 20);
    let mut listener = cluster.client(3, 2);
    subscribe(&mut listener, 1);
    for order in 1..=100 {
        assert_eq!(delivery(&mut listener).order, OrderNumber(order));
    }
    cluster.pause(Role::Guest, 2);
    writer.write(&cluster, 0, 8 << 20);
    cluster.resume(Role::Guest, 2);
    let status = await_same(&cluster, 2, &cluster.status(0));
    assert_eq!((counter(&status, "times_behind"), counter(&status, "snapshots_restored")), (1, 1));
    for order in 101..=writer.count {
        assert_eq!(delivery(&mut listener).order, OrderNumber(order));
    }
    // It takes part again.
    cluster.stop(Role::Guest, 1);
    writer.write(&cluster, 0, 1 << 20);
    assert_eq!(delivery(&mut listener).order, OrderNumber(status.delivered.0 + 1));
}

/// Checkpoints become stable, and records are reclaimed, faster than a snapshot is fetched: it
/// turns to the newer ones, and what it has already is not fetched again.
#[test]
fn a_guest_catches_up_with_a_cluster_that_goes_on() {
    let mut cluster = key_value(TIGHT);
    let mut writer = Writer::new(1024, 4096);
    cluster.stop(Role::Guest, 2);
    writer.write(&cluster, 0, 4 << 20);
    wipe_guest(&cluster, 2);
    cluster.start(Role::Guest, 2);
    writer.write(&cluster, 0, 8 << 20);
    let status = await_same(&cluster, 2, &cluster.status(0));
    assert!(counter(&status, "snapshots_restored") >= 1);
    assert_eq!(counter(&status, "snapshot_lies"), 0);
}

#[test]
fn when_all_guests_stopped_they_start_from_what_they_stored() {
    let mut cluster = key_value(TIGHT);
    let mut writer = Writer::new(512, 4096);
    for round in 1..=3 {
        // One is left behind, so that what it stored is old, and it needs the others.
        writer.write(&cluster, 0, 4 << 20);
        cluster.stop(Role::Guest, 2);
        writer.write(&cluster, 0, 2 << 20);
        let before = cluster.status(0);
        cluster.stop(Role::Guest, 0);
        cluster.stop(Role::Guest, 1);
        cluster.start_all(Role::Guest);
        for server in 0..3 {
            let after = await_same(&cluster, server, &before);
            assert_eq!(counter(&after, "snapshots_restored"), 1, "round {round}");
        }
    }
}

/// Measures catching up with a state of `DIFATO_STATE_MIB` MiB (default 200).
#[test]
#[ignore = "measures, and takes a minute: .ci/run large-state"]
fn a_large_state_is_transferred() {
    let mib = testing::setting("DIFATO_STATE_MIB", 200);
    let mut cluster = key_value(16 << 20);
    let bytes: usize = mib << 20;
    let mut writer = Writer::new((bytes / 8000) as u64, 8000);
    cluster.stop(Role::Guest, 2);
    writer.write(&cluster, 0, bytes + (32 << 20));
    wipe_guest(&cluster, 2);
    let start = Instant::now();
    cluster.start(Role::Guest, 2);
    let status = await_same(&cluster, 2, &cluster.status(0));
    let (took, fetched) = (start.elapsed(), counter(&status, "snapshot_bytes_fetched"));
    assert!(fetched >= bytes as u64);
    let fetched = fetched as f64 / f64::from(1 << 20);
    println!("{mib} MiB of state: {fetched:.0} MiB fetched, at work again after {took:.2?}");
}
