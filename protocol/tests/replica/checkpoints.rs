//! Stories of checkpoints: claimed, stable, pruned to, started from, and missed (section 6, R7).

use std::ops::RangeInclusive;

use protocol::guest::Event;
use protocol::limits::WINDOW_CHECKPOINTS;
use protocol::messages::ToGuest;
use protocol::transfer::{self, Fetch, FetchConfig};
use shared_registers::host_side::Counter;
use shared_registers::ids::{Batch, Micros, ServerId, Term};
use shared_registers::limits::RegisterLimits;
use shared_registers::order::weight;
use shared_registers::record::{Accept, Body, Checkpoint, Record, Vote};
use testing::guests::{CHANGE_MS, Guests, config, roomy};
use testing::hosts::Shape;
use testing::keys::{CLUSTER, order};
use testing::memory::FaultyWords;

/// `K`: about eight requests.
const WEIGHT: u64 = 8 * 512;
/// The largest payload of a [`tight`] cluster.
const LARGE: &[u8] = &[7; 512];

/// A cluster whose checkpoints are so far apart.
fn cluster(f: usize, checkpoint_weight: u64) -> Guests {
    let (shape, mut config) = (roomy(f), config(&roomy(f)));
    config.replica.checkpoint_weight = checkpoint_weight;
    Guests::with(shape, config)
}

/// One whose guests claim a checkpoint once its snapshot is stored, which is for the test to say.
fn with_stores() -> Guests {
    let (shape, mut config) = (roomy(1), config(&roomy(1)));
    (config.replica.checkpoint_weight, config.stores) = (WEIGHT, true);
    Guests::with(shape, config)
}

/// One whose rings hold some forty requests of the largest size: checkpoints are eight apart.
fn tight() -> Guests {
    let limits = RegisterLimits {
        max_payload_bytes: LARGE.len(),
        ring_bytes: 1 << 15,
        write_ring_bytes: 1 << 16,
    };
    let shape = Shape { limits, ..roomy(1) };
    let mut config = config(&shape);
    config.replica.orders_per_batch = 16;
    Guests::with(shape, config)
}

fn stable(cluster: &Guests, i: usize) -> Option<Checkpoint> {
    cluster.replica(i).stable().cloned()
}

fn send_each(cluster: &mut Guests, payload: &[u8], counts: RangeInclusive<u64>) {
    for count in counts {
        let order = order(cluster.n(), 0, 1, count, payload);
        cluster.send_all(&order);
        cluster.settle();
    }
}

#[test]
fn s6_checkpoints_become_stable_and_everything_before_is_let_go() {
    for f in 1..=2 {
        let mut cluster = cluster(f, WEIGHT);
        send_each(&mut cluster, b"", 1..=100);
        let first = stable(&cluster, 0).expect("a stable checkpoint");
        assert_eq!(first.batch, Batch(96), "the last multiple of eight");
        for i in 0..cluster.n() {
            assert_eq!(stable(&cluster, i).as_ref(), Some(&first));
            let replica = &cluster.replica(i);
            assert_eq!(replica.snapshot().unwrap().checkpoint(), &first);
            let [votes, changes, terms, batches] = replica.reader().held();
            assert!(votes < 20 && batches < 20, "server {i}: {votes} votes, {batches} batches");
            assert_eq!((changes, terms), (0, 1));
            assert_eq!(cluster.counter(i, "checkpoints_differing"), 0);
            assert_eq!(cluster.counter(i, "checkpoints_claimed"), 12, "one each");
        }
        cluster.one_order();
    }
}

#[test]
fn s6_a_checkpoint_is_due_at_the_base_of_every_term() {
    let mut cluster = cluster(1, 1 << 40);
    send_each(&mut cluster, b"", 1..=3);
    for (term, count) in [(1, 4), (2, 5)] {
        let sequencer = (term as usize - 1) % 3;
        cluster.kill_guest(sequencer);
        cluster.send_all(&order(3, 0, 1, count, b""));
        cluster.pass_until(64 * CHANGE_MS, |c| c.delivered(count));
        cluster.restart_guest(sequencer);
        cluster.settle();
        let stable = stable(&cluster, 2).expect("a checkpoint");
        assert_eq!((stable.term, stable.batch), (Term(term), Batch(count - 1)));
    }
}

#[test]
fn s6_a_restarted_guest_does_not_claim_again_what_it_claimed() {
    let mut cluster = cluster(1, WEIGHT);
    send_each(&mut cluster, b"", 1..=20);
    let accepts = |c: &Guests| c.hosts.counter(2, Counter::Accepts);
    let before = accepts(&cluster);
    for _ in 0..3 {
        cluster.restart_guest(2);
        cluster.pass(5);
    }
    assert_eq!(accepts(&cluster), before);
}

#[test]
fn s6_a_guest_starts_from_a_snapshot_and_takes_part() {
    let mut cluster = tight();
    let restored = |cluster: &Guests, i| cluster.counter(i, "snapshots_restored");
    send_each(&mut cluster, LARGE, 1..=30);
    cluster.kill_guest(2);
    send_each(&mut cluster, LARGE, 31..=60);
    cluster.restart_guest(2);
    cluster.settle();
    assert!(cluster.delivered(60) && restored(&cluster, 2) == 1);
    // Its votes are needed now, and its claims.
    cluster.kill_guest(1);
    send_each(&mut cluster, LARGE, 61..=90);
    assert!(cluster.delivered(90));
    assert_eq!(stable(&cluster, 2), stable(&cluster, 0));
    assert_eq!(stable(&cluster, 2).unwrap().batch, Batch(88));
    assert_eq!(cluster.counter(2, "checkpoints_differing"), 0);
    // So does a sequencer that did.
    cluster.restart_guest(1);
    cluster.kill_guest(0);
    cluster.send_all(&order(3, 0, 1, 91, LARGE));
    cluster.pass_until(64 * CHANGE_MS, |c| c.delivered(91));
    cluster.restart_guest(0);
    cluster.pass_until(64 * CHANGE_MS, |c| c.delivered(91));
    assert_eq!([0, 1].map(|i| restored(&cluster, i)), [1, 1]);
    send_each(&mut cluster, LARGE, 92..=120);
    assert!(cluster.delivered(120));
}

#[test]
fn r7_a_sequencer_waits_for_checkpoints_and_nobody_suspects_it_for_that() {
    let mut cluster = cluster(1, WEIGHT);
    // Server 1 is in an attacker's hands, who votes and claims nothing; server 2 is away.
    cluster.kill_guest(1);
    cluster.kill_guest(2);
    for count in 1..=60 {
        cluster.send(0, order(3, 0, 1, count, b""));
        cluster.settle();
        let state = cluster.replica(0).reader().term(Term(0)).unwrap();
        let vote = Some(Vote { upto: state.last(), chain: state.chain() });
        let voted = cluster.replica(0).reader().vote(ServerId(1), Term(0));
        if voted < Some(state.last()) {
            let body = Body::Accept(Accept { term: Term(0), vote, checkpoint: None });
            cluster.forge(1, &body);
        }
        cluster.settle();
    }
    let (used, room) = cluster.replica(0).window();
    assert_eq!(room, WINDOW_CHECKPOINTS * WEIGHT);
    assert!(used >= room && used < room + weight(0), "{used} of {room}");
    assert_eq!(cluster.status(0).1.0, 24);
    cluster.pass(20 * CHANGE_MS);
    assert_eq!(cluster.status(0).0, Term(0), "its own timers rest");
    assert_eq!(cluster.counter(0, "changes_written"), 0);
    cluster.restart_guest(2);
    cluster.settle();
    cluster.pass(1);
    assert!(cluster.delivered(60), "the claims of server 2 open the window");
    assert_eq!(cluster.status(2).0, Term(0));
    assert!(stable(&cluster, 0).unwrap().batch > Batch(24));
}

/// The asking guest knows that the snapshot is stable, but the source may not.
#[test]
fn s6_a_guest_serves_what_it_claimed_though_nobody_else_has() {
    let mut cluster = cluster(1, WEIGHT);
    // Server 1 is in an attacker's hands, who votes and claims nothing; server 2 is away.
    cluster.kill_guest(1);
    cluster.kill_guest(2);
    for count in 1..=20 {
        cluster.send(0, order(3, 0, 1, count, b""));
        cluster.settle();
        let state = cluster.replica(0).reader().term(Term(0)).unwrap();
        let vote = Some(Vote { upto: state.last(), chain: state.chain() });
        let body = Body::Accept(Accept { term: Term(0), vote, checkpoint: None });
        cluster.forge(1, &body);
        cluster.settle();
    }
    let claim = |(_, record): (u64, Vec<u8>)| match Body::decode(
        Record::decode(&record, 3).unwrap().body,
        3,
    )
    .unwrap()
    {
        Body::Accept(accept) => accept.checkpoint,
        _ => None,
    };
    let claimed: Vec<_> = cluster.hosts.records(0, 0).filter_map(claim).collect();
    let replica = cluster.replica(0);
    assert!(claimed.len() == 2 && replica.stable().is_none());
    for checkpoint in claimed {
        let (me, n, silence) = (ServerId(2), 3, Micros(1));
        let config = FetchConfig { me, n, cluster: CLUSTER, silence };
        let mut fetch = Fetch::new(config, checkpoint.clone());
        let (mut now, mut asked) = (Micros(0), Vec::new());
        while !fetch.is_complete() {
            fetch.poll(now, &mut asked);
            for (source, question) in asked.drain(..) {
                let ToGuest::Fetch { digest, from } = question else { panic!("{question:?}") };
                let found = replica.piece_of(&digest, from).filter(|_| source == ServerId(0));
                fetch.on_message(now, source, transfer::answer(digest, from, found));
            }
            now = now.plus(silence);
            assert!(now < Micros(1000), "{:?}", fetch.progress());
        }
        assert_eq!(fetch.snapshot().unwrap().checkpoint(), &checkpoint);
    }
}

#[test]
fn r7_only_a_full_window_excuses_a_sequencer() {
    let mut cluster = cluster(1, WEIGHT);
    send_each(&mut cluster, b"", 1..=10);
    cluster.kill_guest(0);
    cluster.send_all(&order(3, 0, 1, 11, b""));
    cluster.pass_until(16 * CHANGE_MS, |c| c.delivered(11));
}

/// Only what is left free keeps the rings from filling: no checkpoint is due but at bases. Every
/// request is proposed by a sequencer that has room, and those who have none keep theirs for what
/// makes room.
#[test]
fn r7_no_ring_is_ever_full_and_a_sequencer_without_room_is_replaced() {
    let mut cluster = cluster(1, 1 << 40);
    let payload = vec![7; 4096];
    for count in 1..=3000 {
        let order = order(3, 0, 1, count, &payload);
        cluster.send_all(&order);
        cluster.pass_until(64 * CHANGE_MS, |c| {
            let full = c.hosts.servers.iter().position(|server| server.guest.stream_full());
            assert_eq!(full, None, "a ring is full at order {count}");
            c.delivered(count)
        });
    }
    assert!(cluster.status(0).0 > Term(0), "12 MB do not fit into a ring of 8");
    assert!(stable(&cluster, 0).is_some());
}

/// A guest with a store claims nothing that is not there, and hands out each snapshot once.
#[test]
fn s6_a_guest_with_a_store_claims_what_is_stored() {
    let mut cluster = with_stores();
    send_each(&mut cluster, b"", 1..=10);
    assert!((0..3).all(|i| cluster.counter(i, "checkpoints_claimed") == 0));
    assert!((0..3).all(|i| cluster.storing(i).len() == 1));
    let first = cluster.storing(0)[0].checkpoint().clone();
    // The next is due before the first is there.
    send_each(&mut cluster, b"", 11..=18);
    for i in 0..3 {
        let [first, second] = [0, 1].map(|at| cluster.storing(i)[at].delivered());
        assert!(second > first && cluster.storing(i).len() == 2);
        cluster.store(i);
    }
    cluster.pass(1);
    assert_eq!(stable(&cluster, 0), Some(first));
    assert!((0..3).all(|i| cluster.counter(i, "checkpoints_claimed") == 1));
}

#[test]
fn s6_a_checkpoint_is_claimed_only_after_its_cut_is_synced() {
    for durable in [false, true] {
        let shape = Shape { durable, words: FaultyWords::on_disk, ..roomy(1) };
        let mut config = config(&shape);
        (config.replica.checkpoint_weight, config.stores) = (WEIGHT, true);
        let mut cluster = Guests::with(shape, config);
        cluster.pass(20);
        // The syncs of host 2 never finish.
        let disk = cluster.hosts.files(2).0;
        disk.break_disk(true);
        send_each(&mut cluster, b"", 1..=10);
        cluster.store(2);
        cluster.pass(1);
        assert_eq!(cluster.counter(2, "checkpoints_claimed"), 0);
        disk.break_disk(false);
        cluster.hosts.sync_now(2);
        cluster.pass(1);
        assert_eq!(cluster.counter(2, "checkpoints_claimed"), 1);
    }
}

/// Simulator, seed 5001254: what compromised guests' claims made stable here may not be so
/// elsewhere.
#[test]
fn s6_what_is_stable_already_is_claimed_too_and_once() {
    let mut cluster = with_stores();
    send_each(&mut cluster, b"", 1..=10);
    let checkpoint = cluster.storing(2)[0].checkpoint().clone();
    for last in [1, 2, 2] {
        for i in 0..=last {
            cluster.step(i, Event::Stored(checkpoint.clone()));
        }
        cluster.pass(1);
        assert_eq!(stable(&cluster, 2).unwrap().batch, Batch(8));
        assert_eq!(cluster.counter(2, "checkpoints_claimed"), last as u64 - 1);
    }
}
