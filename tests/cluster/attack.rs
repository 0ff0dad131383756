//! Tests a compromised guest against a real host agent. Whatever the guest writes, servers deliver
//! only requests that a client sent, once each and in the client's order (R1, C2).

use shared_registers::crypto::Digest;
use shared_registers::host_side::Counter;
use shared_registers::ids::{ClientId, OrderId, Term};
use shared_registers::layout::DropReason;
use shared_registers::order;
use shared_registers::record::{Body, Change, Reason};

use crate::DIFATO;
use crate::attacker::{Attacker, FrameOutcome, RawClient, StoredRequest};
use testing::bodies::encoded;
use testing::processes::clients::{Caller, one_order};
use testing::processes::{Builder, Cluster, Role};

/// Longer than any test takes: nothing here waits for a time-out, so a busy machine changes
/// nothing.
const NEVER_MS: u64 = 600_000;

/// A cluster with a compromised sequencer, after its first client has sent five messages.
fn with_compromised_sequencer() -> (Cluster, Attacker, u64) {
    let patient = Builder::new(DIFATO).set("change_ms", NEVER_MS).set("change_cap_ms", NEVER_MS);
    let mut cluster = patient.set("host_down_ms", NEVER_MS).start();
    let caller = Caller::new(&cluster.folder, 0);
    assert_eq!(caller.invoke_all("honest", 5), [1, 2, 3, 4, 5]);
    for id in cluster.ids() {
        cluster.await_delivered(id, 5);
    }
    let (term, victim) = (cluster.term(), cluster.sequencer());
    cluster.kill(Role::Guest, victim);
    let mut attacker = Attacker::attach(&cluster, victim);
    attacker.read();
    assert_eq!(attacker.proposed.len(), 5, "it reads what it proposed");
    (cluster, attacker, term)
}

fn with_its_digest(cluster: &Cluster, taken: StoredRequest) -> StoredRequest {
    let digest = order::digest(&cluster.description.id(), taken.id, &taken.payload);
    StoredRequest { digest, ..taken }
}

fn next_of(taken: &StoredRequest) -> OrderId {
    OrderId { count: taken.id.count + 1, ..taken.id }
}

/// Replaces the attacker with a clean guest and sends a message as another client. Asserts that
/// exactly the payloads `wanted` and that message were delivered.
fn assert_order(cluster: &mut Cluster, attacker: Attacker, wanted: &[&str]) {
    let victim = attacker.server();
    drop(attacker);
    cluster.restart(Role::Guest, victim);
    let last = Caller::new(&cluster.folder, 1).invoke("the last").order.0;
    let order = one_order(&cluster.folder, last);
    let payloads: Vec<_> = order.iter().map(|m| String::from_utf8_lossy(&m.payload)).collect();
    let honest = (0..5).map(|i| format!("honest {i}"));
    let mut all: Vec<String> = honest.chain(wanted.iter().map(ToString::to_string)).collect();
    all.push("the last".to_owned());
    assert_eq!(payloads, all);
}

#[test]
fn made_up_altered_and_borrowed_orders_enter_no_stream() {
    let (mut cluster, mut attacker, term) = with_compromised_sequencer();
    let honest = attacker.proposed[4].clone();
    let before = attacker.counters();
    let made_up =
        StoredRequest { id: next_of(&honest), payload: b"made up".to_vec(), ..honest.clone() };
    let made_up = StoredRequest { mac: [0x5a; 32], ..with_its_digest(&cluster, made_up) };
    // An altered payload, first with the original digest (which matches the MAC), then with its
    // own.
    let altered = StoredRequest { payload: b"altered".to_vec(), ..honest.clone() };
    let altered_whole = with_its_digest(&cluster, altered.clone());
    // Everything is valid except the digest that readers use.
    let misnamed = StoredRequest { digest: Digest::of(&[b"another"]), ..honest.clone() };
    let renumbered = StoredRequest { id: next_of(&honest), ..honest.clone() };
    let borrowed = OrderId { client: ClientId(1), ..honest.id };
    let borrowed = StoredRequest { id: borrowed, ..honest.clone() };
    let by_mac = FrameOutcome::Dropped(Some(DropReason::OrderMac));
    for forged in [made_up.clone(), altered, altered_whole, misnamed, renumbered, borrowed] {
        assert_eq!(attacker.propose(term, &[forged]), by_mac);
    }
    // One forged request makes the host drop the whole frame. Each forgery is counted.
    let mixed = [honest.clone(), made_up.clone(), made_up.clone()];
    assert_eq!(attacker.propose(term, &mixed), by_mac);
    let nobody = OrderId { client: ClientId(4000), ..honest.id };
    let nobody = StoredRequest { id: nobody, ..honest };
    let by_client = FrameOutcome::Dropped(Some(DropReason::UnknownClient));
    assert_eq!(attacker.propose(term, &[nobody]), by_client);

    let after = attacker.counters();
    let rise = |index: usize| after[index] - before[index];
    assert_eq!(rise(Counter::OrderMacFailed as usize), 8);
    assert_eq!(rise(Counter::dropped(DropReason::OrderMac)), 7);
    assert_eq!(rise(Counter::dropped(DropReason::UnknownClient)), 1);
    assert_eq!(rise(Counter::Proposes as usize), 0);
    assert_order(&mut cluster, attacker, &[]);
    cluster.assert_all_run();
}

#[test]
fn replayed_reordered_and_repeated_orders_are_delivered_once_in_the_clients_order() {
    let (mut cluster, mut attacker, term) = with_compromised_sequencer();
    // Requests with valid MACs that the client sent only to the compromised guest.
    let client = RawClient::new(&cluster, 2);
    let sent = |count| client.order(&cluster, count, &format!("sent {count}"));
    let sequencer = cluster.sequencer();
    let [one, two, three] = [1, 2, 3].map(|count| StoredRequest::of(&sent(count), sequencer));
    let replays = attacker.proposed.clone();
    let before = attacker.counters();
    let batches = [
        replays.clone(),
        vec![two.clone(), one.clone(), three.clone()],
        vec![replays[3].clone(), three.clone(), two.clone(), two.clone(), one.clone()],
        vec![three.clone(), three.clone(), two.clone()],
        replays,
    ];
    for batch in &batches {
        assert_eq!(attacker.propose(term, batch), FrameOutcome::Admitted);
    }
    let after = attacker.counters();
    let proposes = Counter::Proposes as usize;
    assert_eq!(after[proposes] - before[proposes], batches.len() as u64);
    assert_order(&mut cluster, attacker, &["sent 1", "sent 2", "sent 3"]);
    cluster.assert_all_run();
}

#[test]
fn changes_that_jump_and_frames_that_are_none_are_dropped() {
    let (mut cluster, mut attacker, term) = with_compromised_sequencer();
    let before = attacker.counters();
    let change = |term| Body::Change(Change { term: Term(term), reason: Reason::Batch });
    for jump in [term + 1, term + 2, term + 1000, u64::MAX] {
        assert_eq!(
            attacker.write_body(&change(jump)),
            FrameOutcome::Dropped(Some(DropReason::Change))
        );
    }
    let malformed = FrameOutcome::Dropped(Some(DropReason::Malformed));
    assert_eq!(attacker.write(0, b"no body at all"), malformed);
    let empty_batch = attacker.proposal(term, attacker.batch() + 1, &[]);
    assert_eq!(attacker.write(0, &empty_batch), malformed);
    let replay = attacker.proposal(term, attacker.batch() + 1, &attacker.proposed[..1]);
    assert_eq!(attacker.write(7, &replay), FrameOutcome::Dropped(Some(DropReason::Number)));
    // A frame that does not acknowledge an earlier drop is dropped too.
    assert_eq!(attacker.write_two(b"none", &replay), malformed);
    let after = attacker.counters();
    let rise = |index: usize| after[index] - before[index];
    assert_eq!(rise(Counter::dropped(DropReason::Change)), 4);
    assert_eq!(rise(Counter::dropped(DropReason::Malformed)), 3);
    assert_eq!(rise(Counter::dropped(DropReason::Number)), 1);
    assert_eq!(rise(Counter::Changes as usize) + rise(Counter::Proposes as usize), 0);

    // The host admits an out-of-sequence batch, which ends the term, and the guest's CHANGE.
    let gap = attacker.proposal(term, attacker.batch() + 5, &attacker.proposed[..1]);
    assert_eq!(attacker.write(0, &gap), FrameOutcome::Admitted);
    assert_eq!(attacker.write(0, &encoded(&change(term))), FrameOutcome::Admitted);
    let unacknowledged = Counter::DroppedUnacknowledged as usize;
    assert!(attacker.counters()[unacknowledged] > before[unacknowledged]);
    assert_order(&mut cluster, attacker, &[]);
    assert!(cluster.term() > term);
    cluster.assert_all_run();
}
