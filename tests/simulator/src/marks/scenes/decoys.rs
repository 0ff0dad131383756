//! A scene in which the sequencer lets a backup echo proposals that readers ignore (Y4).

use host_agent::Input;
use shared_registers::ids::{Batch, Seq, Term};
use shared_registers::record::{Body, Propose};
use testing::bodies::encoded;
use testing::guests::Guests;
use testing::hosts::id;
use testing::keys::order;

use super::world::{marking, sync};

/// Its offers have the same words as those of term 0.
const FALSE_TERM: Term = Term(1 << 15);

/// Server 0 admits a proposal, and sends it ahead to server 1.
fn offer(cluster: &mut Guests, term: Term, batch: u64) {
    let request = order(cluster.n(), 0, 1, batch, b"write");
    let orders = vec![request.view(id(0))];
    let propose = Propose { term, batch: Batch(batch), evidence: Vec::new(), orders };
    let seq = Seq(cluster.hosts.copied(0, 0) + 1);
    cluster.hosts.guest(0).write(seq, &encoded(&Body::Propose(propose))).expect("there is room");
    cluster.hosts.admit(0);
    let frame = cluster.hosts.host(0).take_ahead().expect("the proposal goes ahead");
    cluster.hosts.step(1, Input::PeerFrame(id(0), &frame));
}

/// Server 0 syncs its proposal, and server 1 gets the original.
fn send_original(cluster: &mut Guests) {
    sync(cluster, 0);
    cluster.hosts.send_all(0, 1);
}

/// Whenever the backup looks, a new decoy for batch 2 is on offer. It must vote for batch 1 anyway.
pub(super) fn false_offers_hold_back_no_vote() {
    let mut cluster = marking(1);
    cluster.kill_guest(0);
    offer(&mut cluster, Term(0), 1);
    send_original(&mut cluster);
    for _ in 0..3 {
        offer(&mut cluster, FALSE_TERM, 2);
        cluster.turn(1);
        cluster.hosts.admit(1);
        sync(&mut cluster, 1);
        send_original(&mut cluster);
    }
    assert!(cluster.counter(1, "votes_echoed") > 0);
    assert_eq!(cluster.replica(1).reader().vote(id(1), Term(0)), Some(Batch(1)));
}
