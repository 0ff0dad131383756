//! L2: all replicas have the same lease clock.

use protocol::messages::{Body, Reply, ToClient};
use shared_registers::ids::{ClientId, Seq};
use shared_registers::limits::RegisterLimits;
use testing::bodies::propose;
use testing::guests::{CHANGE_MS, Guests, config, roomy};
use testing::hosts::{Shape, id};
use testing::keys::order;
use testing::mailboxes::Mailboxes;

/// A cluster that reclaims its records within a hundred requests of 512 bytes.
pub(crate) fn tight() -> Guests {
    let (ring_bytes, write_ring_bytes) = (1 << 15, 1 << 16);
    let limits = RegisterLimits { max_payload_bytes: 512, ring_bytes, write_ring_bytes };
    let shape = Shape { limits, lease_clock: true, ..roomy(1) };
    let mut config = config(&shape);
    config.replica.orders_per_batch = 16;
    Guests::running(shape, config, || Box::new(Mailboxes::default()))
}

/// The lease clock at request `count`, in milliseconds. All live servers must agree on it.
pub(crate) fn clock_at(cluster: &mut Guests, count: u64) -> u64 {
    let mut clocks = Vec::new();
    for i in Vec::from_iter(cluster.live()) {
        cluster.received.clear();
        cluster.fetch_reply(i, order(3, 0, 1, count, b"").id);
        let answers = &cluster.received[&(ClientId(0), id(i))];
        let [ToClient::Reply(Reply { body: Body::Here(clock), .. })] = &answers[..] else {
            panic!("server {i} answered {answers:?}");
        };
        clocks.push(u64::from_le_bytes(clock[..].try_into().unwrap()));
    }
    assert!(clocks.iter().all(|clock| *clock == clocks[0]), "{clocks:?}");
    clocks[0] / 1000
}

fn clock_after(cluster: &mut Guests, ms: u64, count: u64) -> u64 {
    cluster.pass(ms);
    cluster.send_all(&order(3, 0, 1, count, &[0; 512]));
    cluster.pass_until(64 * CHANGE_MS, |cluster| cluster.delivered(count));
    clock_at(cluster, count)
}

#[test]
fn l2_the_sum_is_the_same_across_terms_restarts_and_snapshots() {
    let mut cluster = tight();
    assert_eq!(clock_after(&mut cluster, 5, 1), 0);
    assert_eq!(clock_after(&mut cluster, 7, 2), 7);
    cluster.restart_guest(2);
    assert_eq!(clock_after(&mut cluster, 3, 3), 10);
    cluster.kill_guest(0);
    assert_eq!(clock_after(&mut cluster, 9, 4), 10, "nothing is added between terms");
    for count in 5..=104 {
        assert_eq!(clock_after(&mut cluster, 1, count), 6 + count);
    }
    cluster.restart_guest(0);
    assert_eq!(clock_after(&mut cluster, 2, 105), 112);
    assert_eq!(cluster.counter(0, "snapshots_restored"), 1);
    assert!((0..3).all(|i| cluster.counter(i, "checkpoints_differing") == 0));
}

#[test]
fn l2_a_batch_counts_although_all_its_requests_are_skipped() {
    let mut cluster = tight();
    cluster.kill_guest(0);
    for (batch, count) in [(1, 1), (2, 1), (3, 2)] {
        cluster.forge_at(0, Seq(batch), &propose(0, batch, &[order(3, 0, 1, count, b"")]));
        cluster.pass(4);
    }
    assert_eq!(cluster.counter(1, "orders_skipped"), 1);
    assert_eq!(clock_at(&mut cluster, 2), 8);
}
