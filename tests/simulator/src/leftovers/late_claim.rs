//! A scene in which a true claim stays open, because it arrives after a later checkpoint (U17, J9).
//! Together with one liar's claim, it must not make a guest report that the snapshots differ.

use shared_registers::crypto::Digest;
use shared_registers::ids::Term;
use shared_registers::record::{Accept, Body, Change, Checkpoint, Reason};
use testing::guests::{CHANGE_MS, Guests, config, roomy};
use testing::hosts::id;
use testing::keys::order;

/// The sequencer of term 0.
const LIAR: usize = 0;
/// The guest whose report is tested. It is the sequencer of term 1.
const JUDGE: usize = 1;
/// The only server that sees term 0 commit its batch.
const LATE: usize = 2;

/// Plays the scene, and panics if it fails.
pub fn a_late_claim_and_a_lie_cause_no_report() {
    let (shape, mut config) = (roomy(1), config(&roomy(1)));
    // The first request reaches a checkpoint, and a guest claims only what the scene lets it store.
    (config.replica.checkpoint_weight, config.stores) = (512, true);
    let mut cluster = Guests::with(shape, config);
    claim_while_cut_off(&mut cluster);
    let reached = commit_in_the_next_term(&mut cluster);

    cluster.kill_guest(LIAR);
    contradict(&mut cluster, LIAR, &reached);
    cluster.hosts.connect_all();
    cluster.settle();
    let judge = cluster.replica(JUDGE);
    assert!(judge.has_open_claim(id(LIAR)) && judge.has_open_claim(id(LATE)));
    assert!(!judge.snapshots_differ(), "J9: one liar has caused a report");

    contradict(&mut cluster, LATE, &reached);
    assert!(cluster.replica(JUDGE).snapshots_differ(), "J9: f + 1 others cause no report");
}

/// [`LATE`] gets the first batch, loses its links, and then votes for it and claims its checkpoint.
fn claim_while_cut_off(cluster: &mut Guests) {
    cluster.kill_guest(JUDGE);
    cluster.send(LIAR, order(3, 0, 1, 1, b""));
    cluster.act(LIAR);
    cluster.hosts.admit(LIAR);
    cluster.hosts.settle();
    cluster.kill_guest(LIAR);
    cluster.hosts.cut(LATE, LIAR);
    cluster.hosts.cut(LATE, JUDGE);
    cluster.settle();
    assert!(cluster.store(LATE), "its own vote has committed the batch");
    cluster.settle();
    cluster.kill_guest(LATE);
}

/// The others leave term 0 without knowing of that vote. Returns the checkpoint that they reach.
fn commit_in_the_next_term(cluster: &mut Guests) -> Checkpoint {
    for server in [LIAR, JUDGE] {
        cluster.forge(server, &Body::Change(Change { term: Term(0), reason: Reason::Batch }));
        cluster.restart_guest(server);
    }
    cluster.pass_until(CHANGE_MS, |cluster| !cluster.storing(JUDGE).is_empty());
    let reached = cluster.storing(JUDGE)[0].checkpoint().clone();
    assert_eq!(reached.term, Term(1));
    reached
}

/// Lets `server` claim this checkpoint with a digest of its own.
fn contradict(cluster: &mut Guests, server: usize, checkpoint: &Checkpoint) {
    let claim = Checkpoint { digest: Digest([server as u8; 32]), ..checkpoint.clone() };
    let accept = Accept { term: claim.term, vote: None, checkpoint: Some(claim) };
    cluster.forge(server, &Body::Accept(accept));
    cluster.settle();
}
