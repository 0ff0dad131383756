//! Guests that propose wrongly on purpose: one batch in ten, whenever they are the sequencer.

use crate::{N, send_to_all, start};

/// Each request is sent alone and makes one batch. This many span several terms of each server.
const ORDERS: u64 = 50;

#[test]
fn a_wrong_batch_ends_its_term_and_no_order_is_lost() {
    let cluster = start();
    let mut clients: Vec<_> = (0..N as u16).map(|server| cluster.client(0, server)).collect();
    (1..=ORDERS).for_each(|count| send_to_all(&mut clients, count));
    let wrong: Vec<u64> = (0..N as u16).map(|id| cluster.counter(id, "wrong_proposals")).collect();
    assert!(wrong[0] > 0 && wrong.iter().sum::<u64>() >= ORDERS / 10 - N as u64, "{wrong:?}");
    let terms = (0..N as u16).map(|id| cluster.status(id).term.0);
    let terms: Vec<u64> = terms.collect();
    assert!(terms.iter().all(|term| *term == wrong.iter().sum::<u64>()), "{terms:?}, {wrong:?}");
}
