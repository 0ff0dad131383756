//! Tests clients whose MACs only some hosts accept, and the effect of signatures (section 7).

use protocol::messages::{OrderMessage, ToClient, ToGuest};
use shared_registers::ids::{ClientId, ServerId, Term};
use testing::guests::{CHANGE_MS, Guests};
use testing::keys::{order, signed, signing_key};

const LIAR: u32 = 1;

/// A request whose MACs are right for these hosts only.
fn pleasing(n: usize, session: u64, hosts: &[usize]) -> OrderMessage {
    let mut order = order(n, LIAR, session, 1, b"a lie");
    let wrong = (0..n).filter(|host| !hosts.contains(host));
    wrong.for_each(|host| order.macs[host][0] ^= 1);
    order
}

fn term(cluster: &Guests) -> u64 {
    cluster.status(0).0.0
}

/// A lying client whose requests are valid only for the last host in turn.
fn lie(cluster: &mut Guests, lies: u64) {
    let n = cluster.n();
    for session in 1..=lies {
        let last = (term(cluster) as usize + n - 1) % n;
        cluster.send_all(&pleasing(n, session, &[last]));
        // All others go on meanwhile, whatever becomes of that.
        let sequencer = Term(term(cluster)).sequencer(n).index();
        cluster.send(sequencer, order(n, 0, 1, session, b"honest"));
        cluster.pass(CHANGE_MS * 8);
    }
}

#[test]
fn s7_a_client_that_pleases_one_host_at_a_time_has_few_sequencers_changed() {
    let mut cluster = Guests::new(1);
    lie(&mut cluster, 30);
    let changes = term(&cluster);
    // Three servers leave three terms for it, and two must for one to end.
    assert!((2..=3 * 3 / 2).contains(&changes), "{changes}");
    let order = cluster.one_order();
    assert_eq!(order.iter().filter(|order| order.0 == 0).count(), 30);
    // It was asked to sign. If it does it is served as anybody, whatever it sends besides.
    let asked = |server| cluster.received.get(&(ClientId(LIAR), ServerId(server)));
    assert!((0..3).filter_map(asked).flatten().any(|said| *said == ToClient::Sign));
    cluster.send(1, signed(3, LIAR, 100, 1, b"signed"));
    cluster.settle();
    assert!(cluster.one_order().iter().any(|order| order.2 == b"signed"));
    assert_eq!(term(&cluster), changes);
}

/// Signature checks are expensive. Repeated requests and those far ahead must not cause one.
#[test]
fn s7_no_signature_is_checked_on_which_nothing_depends() {
    let mut cluster = Guests::new(1);
    let of = |count, key| order(3, 2, 1, count, b"").signed(&signing_key(ClientId(key)));
    let refuses = |cluster: &mut Guests, order| {
        let before = cluster.counter(0, "orders_forged");
        cluster.send(0, order);
        cluster.counter(0, "orders_forged") > before
    };
    assert!(refuses(&mut cluster, of(1, 0)), "it is next, and another's");
    cluster.send(0, of(1, 2));
    cluster.settle();
    assert!(cluster.delivered(1) && refuses(&mut cluster, of(2, 0)));
    // Delivered, and too far ahead to be held: nobody looks, and nothing comes of it.
    for order in [of(1, 0), of(5_000, 0)] {
        assert!(!refuses(&mut cluster, order));
    }
    cluster.settle();
    assert_eq!(cluster.one_order().len(), 1);
}

#[test]
fn s7_on_probation_a_signed_order_still_convicts_a_sequencer_that_starves_its_client() {
    let mut cluster = Guests::new(1);
    lie(&mut cluster, 30);
    let before = term(&cluster);
    let sequencer = Term(before).sequencer(3).index();
    cluster.kill_guest(sequencer);
    let others = (0..3).filter(|server| *server != sequencer);
    let macs = order(3, LIAR, 200, 1, b"with right MACs");
    others.clone().for_each(|server| cluster.send(server, macs.clone()));
    cluster.pass(CHANGE_MS * 20);
    let left = |cluster: &Guests| cluster.live().map(|i| cluster.status(i).0.0).max().unwrap();
    assert_eq!(left(&cluster), before, "MACs arm nothing any more");
    others.for_each(|server| cluster.send(server, signed(3, LIAR, 300, 1, b"signed")));
    cluster.pass(CHANGE_MS * 20);
    assert_eq!(left(&cluster), before + 1);
    assert!(cluster.one_order().iter().any(|order| order.2 == b"signed"));
}

#[test]
fn s7_a_signed_copy_is_proposed_whatever_its_client_sent_the_sequencer() {
    let mut cluster = Guests::new(1);
    // The same request and earlier ones with MACs that the sequencer's host refuses, without end.
    let flood = |cluster: &mut Guests| {
        (1..=20).for_each(|session| cluster.send(0, pleasing(3, session, &[1, 2])));
    };
    flood(&mut cluster);
    cluster.send(1, signed(3, LIAR, 20, 1, b"signed"));
    for _ in 0..CHANGE_MS / 2 {
        flood(&mut cluster);
        cluster.pass(1);
    }
    assert!(cluster.one_order().iter().any(|order| order.2 == b"signed"));
    cluster.pass(CHANGE_MS * 4);
    assert_eq!(term(&cluster), 0, "nobody suspects an honest sequencer");
}

#[test]
fn s7_a_sequencer_that_had_no_room_for_a_signed_order_is_sent_it_again() {
    let mut cluster = Guests::new(1);
    // Its client fills what the sequencer holds of it, and gives another server one more.
    for session in 1..=protocol::limits::DIRECT_ORDERS as u64 {
        cluster.send(0, signed(3, LIAR, session, 1, b"junk"));
    }
    cluster.send(1, signed(3, LIAR, 10_000, 1, b"one more"));
    cluster.pass(CHANGE_MS * 4);
    assert!(cluster.one_order().iter().any(|order| order.2 == b"one more"));
    assert_eq!(term(&cluster), 0, "nobody suspects an honest sequencer");
}

#[test]
fn s7_a_signed_order_is_its_clients_whoever_brings_it_and_a_forged_one_nobodys() {
    let mut cluster = Guests::new(1);
    cluster.kill_guest(0);
    // Brought by another guest it makes a server suspect its sequencer, as if it came directly.
    for to in [1, 2] {
        cluster.send_from_guest(0, to, ToGuest::Forward(signed(3, 0, 1, 1, b"signed")));
    }
    cluster.pass(CHANGE_MS * 2);
    assert_eq!(cluster.status(1).0, Term(1));
    assert_eq!(cluster.one_order().len(), 1);
    let forged = order(3, 0, 2, 1, b"forged").signed(&signing_key(ClientId(LIAR)));
    cluster.send_from_guest(0, 1, ToGuest::Forward(forged));
    cluster.pass(CHANGE_MS * 4);
    assert_eq!((cluster.status(1).0, cluster.one_order().len()), (Term(1), 1));
}
