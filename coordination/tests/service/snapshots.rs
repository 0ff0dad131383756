//! What snapshots cost, and what a restore refuses.

use std::collections::BTreeSet;

use crate::dice::Dice;
use crate::support::*;

fn server() -> Server {
    Server::sized(Sizes { segment_bytes: 8192, history_changes: 200, ..Sizes::default() })
}

#[test]
fn the_state_shrinks_back_when_everything_is_deleted() {
    let mut s = server();
    for client in 1..200 {
        s.ok(client, lease(client.into(), 10));
        s.ok(client, take("job", client.into()));
        s.ok(client, watch(2, Range::ALL, None));
    }
    s.ok(1, put("job", ""));
    s.fill(0..5000, 100);
    assert!(s.service.snapshot().concat().len() > 500_000);
    s.pass_ms(10);
    s.ok(0, SpaceRequest::End(LONG));
    s.ok(1, Delete::new(Range::ALL));
    let left = s.service.snapshot().concat().len();
    assert!(left < 8192 + 2000, "{left} bytes are more than the open segment and the news");
}

/// The bytes of new chunks in 40 snapshots, each after 1000 writes to random keys.
fn new_bytes(entries: usize) -> usize {
    let (mut s, mut dice, mut bytes) = (server(), Dice::new(1), 0);
    s.fill(0..entries, 100);
    let mut previous = s.service.snapshot();
    for _ in 0..40 {
        (0..1000).for_each(|_| s.fill([dice.below(entries as u64) as usize], 100));
        let known = BTreeSet::from_iter(previous.iter().map(|chunk| chunk.as_ptr()));
        let next = s.service.snapshot();
        bytes +=
            next.iter().filter(|c| !known.contains(&c.as_ptr())).map(Bytes::len).sum::<usize>();
        previous = next;
    }
    bytes
}

#[test]
fn a_snapshot_costs_what_has_changed_not_what_is_stored() {
    let (few, many) = (new_bytes(2000), new_bytes(40_000));
    println!("new bytes: {few} with few entries, {many} with many");
    assert!(2 * many < 3 * few);
    assert!(many < 40_000 * 400, "a write of 100 bytes costs less than 400");
}

#[test]
fn a_damaged_snapshot_causes_no_panic_and_a_refused_one_changes_nothing() {
    let (good, mut service) = (crate::stored::chunks(), Service::with_sizes(SMALL));
    let mut accepts = |chunks: &[Bytes]| {
        let before = service.snapshot();
        let accepted = service.restore(chunks).is_ok();
        assert!(accepted || service.snapshot() == before);
        accepted
    };
    assert!(accepts(&good) && !accepts(&[]));
    for (index, chunk) in good.iter().enumerate() {
        let with = |new: &[Bytes]| [&good[..index], new, &good[index + 1..]].concat();
        assert!(!accepts(&with(&[])));
        assert!(!accepts(&with(&[chunk.clone(), chunk.clone()])));
        assert!(!accepts(&with(&[chunk.slice(..chunk.len() - 1)])));
        for (at, mask) in (0..chunk.len()).flat_map(|at| [(at, 1), (at, 0xff)]) {
            let mut damaged = chunk.to_vec();
            damaged[at] ^= mask;
            accepts(&with(&[damaged.into()]));
        }
    }
}
