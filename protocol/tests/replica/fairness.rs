//! Tests which requests a batch takes when more wait than fit (P1). Each batch is checked, because
//! that determines the wait of a client that sends little.

use shared_registers::ids::Term;
use shared_registers::record::{Body, Record};
use testing::guests::Guests;
use testing::keys::{order, signed};

/// Whose requests the batches of term 0 took, one list for each, in their order.
fn batches(cluster: &Guests) -> Vec<Vec<u32>> {
    let clients = |(_, record): (u64, Vec<u8>)| {
        let record = Record::decode(&record, cluster.n()).unwrap();
        match Body::decode(record.body, cluster.n()).unwrap() {
            Body::Propose(batch) if batch.term == Term(0) => {
                Some(batch.orders.iter().map(|order| order.id.client.0).collect())
            }
            _ => None,
        }
    };
    cluster.hosts.records(0, 0).filter_map(clients).collect()
}

fn count(batch: &[u32], client: u32) -> usize {
    batch.iter().filter(|c| **c == client).count()
}

#[test]
fn p1_a_client_with_hundreds_of_orders_has_64_in_a_batch_beside_anothers_only_one() {
    let mut cluster = Guests::new(1);
    for n in 1..=512 {
        cluster.send(0, order(3, 0, 1, n, b""));
    }
    cluster.send(0, order(3, 1, 1, 1, b""));
    cluster.settle();
    let first = &batches(&cluster)[0];
    assert_eq!((count(first, 0), count(first, 1)), (64, 1));
    assert!(cluster.delivered(513));
}

#[test]
fn p1_who_signs_keeps_nobody_out_of_a_batch_who_does_not() {
    let mut cluster = Guests::new(1);
    for client in [0, 1, 2] {
        for n in 1..=40 {
            cluster.send(0, signed(3, client, 1, n, b""));
        }
    }
    cluster.send(0, order(3, 3, 1, 1, b""));
    cluster.settle();
    let all = batches(&cluster);
    let first = [0, 1, 2, 3].map(|client| count(&all[0], client));
    assert_eq!((first[..3].iter().sum::<usize>(), first[3]), (4, 1), "{all:?}");
    // Each has its turn before anybody has a third.
    assert!([0, 1, 2].iter().all(|client| all[..4].iter().any(|batch| count(batch, *client) > 0)));
    assert!(cluster.delivered(121));
}

#[test]
fn p1_clients_share_a_batch_by_bytes() {
    let mut cluster = Guests::new(1);
    // Two have more of the largest requests than a batch holds, and come first.
    for client in [0, 1] {
        for n in 1..=128 {
            cluster.send(0, order(3, client, 1, n, &[7; 4096]));
        }
    }
    for n in 1..=3 {
        cluster.send(0, order(3, 2, 1, n, b""));
    }
    cluster.settle();
    let all = batches(&cluster);
    // A batch of 256 KiB: 64 of these requests, of each client as many.
    assert_eq!([0, 1, 2].map(|client| count(&all[0], client)), [32, 32, 3], "{all:?}");
    assert!(cluster.delivered(259));
}

#[test]
fn p1_forwarded_orders_have_their_turn_beside_a_distrusted_client_and_each_other() {
    let mut cluster = Guests::new(1);
    // Client 0 is distrusted, and has more than anybody.
    let mut damaged = order(3, 0, 1, 1, b"");
    damaged.macs[0][0] ^= 1;
    cluster.send(0, damaged);
    cluster.settle();
    for n in 1..=512 {
        cluster.send(0, order(3, 0, 1, n, &[7; 4096]));
    }
    // Clients 1 and 2 have sent to a backup alone, one of them far more than a batch holds.
    for n in 1..=400 {
        cluster.send(1, order(3, 1, 1, n, &[7; 4096]));
    }
    cluster.send(1, order(3, 2, 1, 1, b""));
    cluster.settle();
    let all = batches(&cluster);
    let first = |client| all.iter().position(|batch| batch.contains(&client));
    let (forwarded, few) = (first(1).unwrap(), first(2).unwrap());
    assert!(forwarded <= 9 && few <= 14, "{forwarded} and {few} of {}", all.len());
    assert!(cluster.delivered(913));
}
