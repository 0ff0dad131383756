//! Slow sequencers that try to hide from P7, each with a trick of its own. Hosts and backups are
//! production code. A scene that fails panics.

use protocol::canary::Canary;
use protocol::limits::{PIPELINE, PROPOSALS_TIMED};
use protocol::messages::{OrderMessage, ToServer};
use shared_registers::crypto::MAC_BYTES;
use shared_registers::ids::{Batch, Micros, Term};
use shared_registers::limits::MAX_ORDERS_PER_BATCH;
use shared_registers::order::{self, OrderView, Proof, TICK};
use shared_registers::record::{Body, Propose};
use testing::guests::{self, Guests};
use testing::hosts::id;
use testing::keys::{CLUSTER, order, signed};

use super::{LONGEST_SLOW_TERM, Load};
use crate::guest::strategies::Decoy;

/// The scenes, each with the broken rule that it must notice.
pub const ALL: [(fn(), Canary); 3] = [
    (decoys_start_no_round, Canary::Y4AnyEchoStartsRound),
    (empty_batches_push_out_no_wait, Canary::P7KeepsEmptyBatches),
    (a_window_full_of_ticks_is_no_excuse, Canary::P7AnyFullWindow),
];

/// How long the sequencer holds each request.
const DELAY_MS: u64 = 250;

fn decoys_start_no_round() {
    let mut load = Load::with_decoys(1, 1, Decoy::SameOffer, Micros::from_ms(DELAY_MS));
    assert_eq!(load.check_slow_terms(), Ok(()));
}

/// The wait of a client that signs is judged only if all batches of that wait are remembered.
fn empty_batches_push_out_no_wait() {
    let request = |count| signed(3, 0, 1, count, b"write");
    assert_replaced(request, |sequencer| {
        for _ in 0..PROPOSALS_TIMED.div_ceil(PIPELINE as usize) {
            (0..PIPELINE).for_each(|_| sequencer.propose_ticks(1));
            sequencer.cluster.settle();
        }
    });
}

fn a_window_full_of_ticks_is_no_excuse() {
    let request = |count| order(3, 0, 1, count, b"write");
    assert_replaced(request, |sequencer| {
        let (_, window) = sequencer.cluster.replica(1).window();
        for _ in 0..window.div_ceil(MAX_ORDERS_PER_BATCH as u64 * order::weight(0)) {
            sequencer.propose_ticks(MAX_ORDERS_PER_BATCH);
        }
    });
}

/// Three servers, of which the scene plays the first sequencer.
struct Sequencer {
    cluster: Guests,
    last: Batch,
}

impl Sequencer {
    fn new() -> Sequencer {
        let mut shape = guests::roomy(1);
        // Two full batches of ticks fill the checkpoint window of such a ring.
        (shape.limits.ring_bytes, shape.limits.write_ring_bytes) = (1 << 20, 1 << 19);
        let mut config = guests::config(&shape);
        config.replica.window = PIPELINE;
        let mut cluster = Guests::with(shape, config);
        cluster.kill_guest(0);
        Sequencer { cluster, last: Batch(0) }
    }

    fn propose(&mut self, orders: Vec<OrderView<'_>>) {
        self.last = self.last.next();
        let propose = Propose { term: Term(0), batch: self.last, evidence: Vec::new(), orders };
        self.cluster.forge(0, &Body::Propose(propose));
    }

    fn propose_ticks(&mut self, count: usize) {
        let (digest, proof) = (order::digest(&CLUSTER, TICK, &[]), Proof::Mac(&[0; MAC_BYTES]));
        self.propose(vec![OrderView { id: TICK, digest, proof, payload: &[] }; count]);
    }
}

/// The sequencer holds each request, and plays its `trick` meanwhile. The client reports each wait.
fn assert_replaced(request: fn(u64) -> OrderMessage, trick: fn(&mut Sequencer)) {
    let mut sequencer = Sequencer::new();
    let began = sequencer.cluster.now();
    for count in 1.. {
        let sent = sequencer.cluster.now();
        assert!(sent.since(began) < LONGEST_SLOW_TERM, "the slow sequencer stays");
        sequencer.cluster.pass(1);
        trick(&mut sequencer);
        sequencer.cluster.pass(DELAY_MS);
        sequencer.propose(vec![request(count).view(id(0))]);
        let cluster = &mut sequencer.cluster;
        cluster.pass(1);
        if cluster.status(1).0 > Term(0) {
            break;
        }
        assert!(cluster.delivered(count));
        let ago = cluster.now().since(sent).0;
        for backup in 1..3 {
            let report = ToServer::Sent { session: 1, count, ago };
            cluster.send_from_client(backup, request(count).id.client, report);
        }
    }
    assert_eq!(sequencer.cluster.counter(1, "changes_as_slow"), 1);
}
