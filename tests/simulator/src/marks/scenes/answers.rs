//! Scenes that show when a guest answers, and that its answers last (Y4 to Y8).

use protocol::messages::ToServer;
use protocol::queries::QueryFrame;
use shared_registers::ids::{ClientId, Term};
use testing::guests::Guests;
use testing::hosts::{id, pairs};
use testing::keys::order;

use super::world::{boot, cut_power, marking, propose, sync, write};

const READER: ClientId = ClientId(1);

fn has_replied(cluster: &Guests, i: usize, count: u64) -> bool {
    cluster.replies(0, count).iter().any(|reply| reply.0 == i)
}

/// The order number with which a guest answers a query without any step of its host.
fn read(cluster: &mut Guests, i: usize) -> Option<u64> {
    let query = QueryFrame { number: 1, wants_bytes: true, payload: Vec::new().into() };
    cluster.query(i, (1, READER), &query);
    cluster.turn(i);
    Some(cluster.answers.pop()?.2.result?.order.0)
}

/// Makes writes that follow each other at once, some with a read, while `down` backups are down.
/// All syncs of a round run at the same time. Returns the most rounds and syncs that one needed.
pub fn syncs_in_a_row(f: usize, down: usize, sends_ahead: bool) -> (u64, u64) {
    let mut cluster = marking(f);
    let up = 0..cluster.n() - down;
    (up.end..cluster.n()).for_each(|i| cluster.kill_host(i));
    cluster.settle();
    let peers = Vec::from_iter(up.clone().skip(1).filter(|_| sends_ahead));
    let mut most = (0, 0);
    for count in 1..=20 {
        let before = Vec::from_iter(up.clone().map(|i| cluster.hosts.servers[i].read.syncs()));
        propose(&mut cluster, count, &peers);
        peers.iter().for_each(|i| write(&mut cluster, *i));
        let rounds = (1..9).find(|_| {
            up.clone().for_each(|i| sync(&mut cluster, i));
            cluster.hosts.spread();
            up.clone().for_each(|i| write(&mut cluster, i));
            up.clone().all(|i| has_replied(&cluster, i, count))
        });
        if count % 2 == 0 {
            assert!(up.clone().all(|i| read(&mut cluster, i) == Some(count)), "a read has waited");
        }
        cluster.settle();
        let syncs = up.clone().map(|i| cluster.hosts.servers[i].read.syncs() - before[i]).max();
        most = (most.0.max(rounds.expect("all answer")), most.1.max(syncs.unwrap_or(0)));
    }
    most
}

pub(super) fn any_quorum_goes_on_after_a_lost_proposal() {
    for (one, other) in pairs(3) {
        let mut cluster = marking(1);
        propose(&mut cluster, 1, &[1, 2]);
        cut_power(&mut cluster, 0);
        cluster.settle();
        assert!(cluster.delivered(0), "the sequencer has not voted");
        (1..3).for_each(|i| cut_power(&mut cluster, i));
        boot(&mut cluster, one);
        boot(&mut cluster, other);
        cluster.hosts.connect(one, other);
        cluster.pass_until(5_000, |cluster| cluster.delivered(1));
        cluster.send_all(&order(3, 0, 1, 2, b"next"));
        cluster.pass_until(1_000, |cluster| cluster.replies(0, 2).len() == 2);
        assert_eq!(cluster.one_order().len(), 2);
    }
}

/// Server 0 answers a write for which server 1 has voted. Its disk has only the proposal.
fn answered_by_the_sequencer() -> Guests {
    let mut cluster = marking(1);
    propose(&mut cluster, 1, &[1]);
    write(&mut cluster, 1);
    sync(&mut cluster, 0);
    cluster.hosts.send_all(1, 0);
    cluster.turn(0);
    assert!(has_replied(&cluster, 0, 1));
    (0..3).for_each(|i| cut_power(&mut cluster, i));
    cluster
}

/// The voter loses its disk. It and the third server then leave the term without voting.
pub(super) fn a_lost_vote_loses_no_answer() {
    let mut cluster = answered_by_the_sequencer();
    cluster.hosts.lose(1);
    [0, 2].into_iter().for_each(|i| cluster.hosts.start_in_boot(i, 1));
    cluster.hosts.connect_all();
    cluster.hosts.exchanges(3);
    cluster.kill_host(0);
    for i in 1..3 {
        cluster.hosts.restart_guest(i);
        cluster.hosts.write(i, &testing::bodies::change(0));
    }
    (1..3).for_each(|i| cluster.restart_guest(i));
    cluster.settle();
    assert_eq!(cluster.status(2).0, Term(1));
    assert!(cluster.delivered(1), "an answered write is lost");
}

pub(super) fn a_restarted_guest_does_not_go_back() {
    let mut cluster = answered_by_the_sequencer();
    boot(&mut cluster, 0);
    assert_eq!(read(&mut cluster, 0), None);
    cluster.received.clear();
    cluster.send_from_client(0, ClientId(0), ToServer::FetchReply { session: 0, count: 1 });
    assert!(cluster.received.is_empty(), "it has reported a lost request");
    boot(&mut cluster, 1);
    cluster.hosts.connect(0, 1);
    cluster.pass(50);
    assert_eq!(read(&mut cluster, 0), Some(1));
}

pub(super) fn an_answer_waits_for_a_marked_vote() {
    let mut cluster = marking(1);
    propose(&mut cluster, 1, &[1]);
    write(&mut cluster, 1);
    (0..2).for_each(|i| _ = cluster.hosts.send_all(i, 2));
    cluster.turn(2);
    assert_eq!(cluster.replica(2).last_delivered().0, 1);
    assert!(!has_replied(&cluster, 2, 1));
    cluster.settle();
    assert!(has_replied(&cluster, 2, 1));
}

pub(super) fn a_vouched_read_waits_for_an_echoed_batch() {
    let mut cluster = answered_by_the_sequencer();
    boot(&mut cluster, 2);
    boot(&mut cluster, 1);
    cluster.hosts.connect(1, 2);
    let query = QueryFrame { number: 3 << 62, wants_bytes: true, payload: vec![7; 32].into() };
    for (has_echo, asks_its_host) in [(false, true), (true, false)] {
        if has_echo {
            cluster.hosts.settle();
        }
        cluster.turn(2);
        cluster.query_before_turn(2, READER, &query);
        cluster.turn(2);
        assert_eq!(cluster.guest(2).awaits_voucher(), asks_its_host);
        cluster.hosts.host(2).give_tickets(|_| None);
    }
    assert!(cluster.replica(2).reader().vote(id(1), Term(0)).is_some());
}
