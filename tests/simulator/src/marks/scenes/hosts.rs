//! Scenes in which a guest tries to get more from its host than K6, Y1 to Y3 and Y9 allow.

use protocol::bodies::encode_echo;
use shared_registers::ids::{Batch, ClientId, Seq, Term};
use shared_registers::layout::DropReason;
use shared_registers::record::{self, ECHO_BYTES, MARKED};
use testing::bodies::{self, accept, change};
use testing::guests::Guests;
use testing::hosts::id;
use testing::keys::{order, order_key};

use super::world::{boot, cut_power, marking, propose, sync, without_guests};

fn proposal(payload: &[u8]) -> Vec<u8> {
    bodies::propose(0, 1, &[order(3, 0, 1, 1, payload)])
}

/// Writes in place of a guest. Returns the body that has entered its stream, if any.
fn forge(cluster: &mut Guests, i: usize, frame: &[u8]) -> Option<Vec<u8>> {
    cluster.kill_guest(i);
    cluster.hosts.restart_guest(i);
    cluster.hosts.write(i, frame);
    sync(cluster, i);
    cluster.hosts.body(i, i, cluster.hosts.servers[i].written)
}

/// Whether host 1 fills an ECHO of the first batch, which has this position.
fn fills_echo(cluster: &mut Guests, seq: Seq) -> bool {
    let frame = encode_echo(id(0), record::offer(Term(0), Batch(1), seq));
    forge(cluster, 1, &frame).expect("an ECHO is never dropped").len() > ECHO_BYTES
}

pub(super) fn no_guest_can_propose_for_a_listener() {
    let mut cluster = marking(1);
    let listener = (0, order_key(ClientId(0), id(0)));
    cluster.hosts.host(0).set_client_keys(vec![None], [listener].into());
    assert_eq!(forge(&mut cluster, 0, &proposal(b"with a valid MAC")), None);
    assert_eq!(cluster.hosts.dropped(0, DropReason::UnknownClient), 1);
}

pub(super) fn only_the_first_unsynced_record_goes_ahead() {
    let mut cluster = marking(1);
    propose(&mut cluster, 1, &[]);
    cluster.hosts.restart_guest(0);
    cluster.hosts.write(0, &proposal(b"second"));
    assert_eq!(cluster.hosts.host(0).take_ahead(), None);
}

fn a_lost_proposal_has_no_rival(restart: fn(&mut Guests)) {
    let mut cluster = marking(1);
    propose(&mut cluster, 1, &[1]);
    cut_power(&mut cluster, 0);
    restart(&mut cluster);
    cluster.hosts.join(0);
    cluster.hosts.exchanges(3);
    assert_eq!(forge(&mut cluster, 0, &proposal(b"rival")), None);
    assert_eq!(cluster.hosts.dropped(0, DropReason::Change), 0, "the guest may be correct");
    assert!(forge(&mut cluster, 0, &change(0)).is_some());
    assert!(forge(&mut cluster, 0, &proposal(b"too late")).is_some());
}

pub(super) fn a_lost_proposal_has_no_rival_after_a_power_failure() {
    a_lost_proposal_has_no_rival(|cluster| boot(cluster, 0));
}

pub(super) fn a_lost_proposal_has_no_rival_after_a_lost_disk() {
    a_lost_proposal_has_no_rival(|cluster| cluster.hosts.lose(0));
}

pub(super) fn an_offer_waits_for_its_past() {
    let mut cluster = marking(1);
    forge(&mut cluster, 2, &accept(9));
    cluster.hosts.send_all(2, 0);
    propose(&mut cluster, 1, &[1]);
    let seq = cluster.hosts.registers(0).appended(id(0));
    assert!(!fills_echo(&mut cluster, seq));
    cluster.hosts.send_all(2, 1);
    assert!(fills_echo(&mut cluster, seq));
}

pub(super) fn an_offer_ends_with_its_incarnation() {
    let mut cluster = marking(1);
    propose(&mut cluster, 1, &[1]);
    let seq = cluster.hosts.registers(0).appended(id(0));
    assert!(fills_echo(&mut cluster, seq));
    cluster.hosts.replace(0);
    cluster.hosts.exchanges(3);
    assert!(!fills_echo(&mut cluster, seq));
}

/// The second cluster stands for the same sequencer, after it was put back with its memory.
pub(super) fn a_rival_of_an_offer_is_another_history() {
    let [mut cluster, mut earlier] = [marking(1), marking(1)];
    propose(&mut cluster, 1, &[1]);
    std::mem::swap(&mut cluster.hosts.servers[0], &mut earlier.hosts.servers[0]);
    forge(&mut cluster, 0, &proposal(b"rival"));
    cluster.hosts.settle();
    assert_eq!(cluster.hosts.differing(1), [0]);
}

pub(super) fn only_a_host_fills_an_echo() {
    let mut cluster = marking(1);
    for peer in [0, 1, 255] {
        let empty = encode_echo(id(peer), 1);
        assert_eq!(forge(&mut cluster, 1, &[&empty, &b"forged"[..]].concat()), Some(empty));
    }
}

pub(super) fn marking_waits_for_all_guests() {
    let mut cluster = without_guests(1);
    (0..2).for_each(|i| cluster.restart_guest(i));
    cluster.pass(50);
    assert!((0..3).all(|i| !cluster.hosts.registers(i).marks_votes()));
    let mut marked = proposal(b"marked by its guest");
    marked[1] = MARKED;
    assert!(!record::is_marked(&forge(&mut cluster, 0, &marked).expect("it is admitted")));
    assert_eq!(forge(&mut cluster, 1, &encode_echo(id(0), 1)), None);
}

pub(super) fn marking_survives_any_loss() {
    let mut cluster = marking(1);
    cut_power(&mut cluster, 1);
    boot(&mut cluster, 1);
    assert!(cluster.hosts.registers(1).marks_votes());
    cluster.hosts.replace(2);
    cluster.hosts.settle();
    assert!(cluster.hosts.registers(2).marks_votes());
}
