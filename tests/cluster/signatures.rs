//! Tests signatures (section 7): a client whose MACs are valid for one host or none, an honest
//! client that a compromised guest asks to sign, and clusters whose clients always sign.

use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use protocol::messages::{self, Refusal, ToClient};
use shared_registers::ids::ServerId;
use shared_registers::link::{Link, Party};

use crate::DIFATO;
use crate::attacker::RawClient;
use crate::pipelines::shell;
use testing::acceptor::Acceptor;
use testing::processes::background::Background;
use testing::processes::clients::{Caller, Traffic, one_order};
use testing::processes::{Builder, Cluster, Role, until};

/// The initial `T_change`, and the limit of its doubling.
const CHANGE_MS: u64 = 300;
const CAP_MS: u64 = 600;

fn impatient_cluster() -> Cluster {
    Builder::new(DIFATO).set("change_ms", CHANGE_MS).set("change_cap_ms", CAP_MS).start()
}

/// Lets `send` send a request that the sequencer's host refuses, each time in a later session.
/// Requires that this ends only a few terms. Returns the last session.
fn assert_few_changes(cluster: &Cluster, traffic: &mut Traffic, mut send: impl FnMut(u64)) -> u64 {
    traffic.await_more(100);
    let (n, began) = (cluster.n() as u64, cluster.term());
    let on_probation = || {
        let holds = |id: &u16| cluster.counter(*id, "clients_on_probation") > 0;
        cluster.ids().filter(holds).count()
    };
    // More than f + 1 servers must time out for a change.
    let mut session = 0;
    while on_probation() < 2 {
        session += 1;
        let term = cluster.term();
        send(session);
        until("the sequencer is changed, or nobody minds", || {
            cluster.term() > term || on_probation() >= 2
        });
        assert!(cluster.term() - began <= n * n / 2, "{} changes", cluster.term() - began);
    }
    // A probation begins when its server leaves a term, so that change may still be under way.
    traffic.await_more(100);
    // Further such requests have no effect.
    let term = cluster.term();
    let start = Instant::now();
    until("three times the longest patience has passed", || {
        session += 1;
        send(session);
        start.elapsed() > Duration::from_millis(3 * CAP_MS)
    });
    traffic.await_more(100);
    assert_eq!(cluster.term(), term, "a client on probation changed the sequencer");
    session
}

#[test]
fn a_client_that_pleases_one_host_at_a_time_has_few_sequencers_changed() {
    let cluster = impatient_cluster();
    let mut traffic = Traffic::start(&cluster, 0, 8);
    let liar = RawClient::new(&cluster, 1);
    let mut connections: Vec<_> = cluster.ids().map(|id| liar.dial(&cluster, id)).collect();
    let session = assert_few_changes(&cluster, &mut traffic, |session| {
        let order = liar.order_for(&cluster, session, (cluster.sequencer() + 2) % 3);
        connections.iter_mut().for_each(|connection| connection.order(&order));
    });
    // And is served as soon as it signs.
    let order = liar.order_for(&cluster, session + 1, 0);
    let sequencer = usize::from(cluster.sequencer());
    connections[sequencer].order(&liar.signed(&order));
    let ordered = connections[sequencer].await_message("a reply", |message| match message {
        ToClient::Reply(reply) if reply.session == session + 1 => Some(reply.order.0),
        _ => None,
    });
    let answers = traffic.finish();
    answers.assert_delivered_in(&one_order(&cluster.folder, answers.last().max(ordered)));
}

#[test]
fn k6_an_auditor_that_sends_and_signs_anyway_has_few_sequencers_changed() {
    let cluster = impatient_cluster();
    shell(&cluster.folder, "difato client add --listen-only").run().done();
    until("all guests know the auditor", || {
        cluster.ids().all(|id| cluster.counter(id, "client_list") == 1)
    });
    let mut traffic = Traffic::start(&cluster, 0, 8);
    let auditor = RawClient::new(&cluster, 4);
    assert_few_changes(&cluster, &mut traffic, |session| {
        let order = auditor.first_order(&cluster, session);
        for id in cluster.ids() {
            // A guest may close the connection of a client whose signature is wrong.
            let mut connection = auditor.dial(&cluster, id);
            connection.order(&order);
            connection.order(&auditor.signed(&order));
        }
    });
    let answers = traffic.finish();
    let log = one_order(&cluster.folder, answers.last());
    answers.assert_delivered_in(&log);
    assert!(log.iter().all(|message| message.client.0 == 0));
}

/// A compromised guest that only asks every client to sign, repeatedly.
struct SignatureDemander {
    /// Set when a client is asked to sign.
    asks: Arc<AtomicBool>,
    guest: Background<()>,
}

impl SignatureDemander {
    fn start(cluster: &Cluster, id: u16) -> SignatureDemander {
        let mut listener = None;
        let server = cluster.description.servers[usize::from(id)];
        until("the guest's address is free", || {
            listener = TcpListener::bind(server.payload).ok();
            listener.is_some()
        });
        let listener = listener.expect("it was bound just now");
        let mut acceptor = Acceptor::new(listener, &cluster.folder.paths(), ServerId(id));
        let asks = Arc::<AtomicBool>::default();
        let asking = asks.clone();
        let guest = Background::start(move |stop| {
            let mut links: Vec<Link<TcpStream>> = Vec::new();
            while !stop.is_requested() {
                links.extend(acceptor.accept());
                links.retain_mut(demand_signature);
                let is_client = |link: &Link<_>| matches!(link.peer(), Some(Party::Client(_)));
                asking.store(links.iter().any(is_client), Ordering::Relaxed);
                thread::sleep(Duration::from_millis(1));
            }
        });
        SignatureDemander { asks, guest }
    }
}

impl Drop for SignatureDemander {
    fn drop(&mut self) {
        let ended = self.guest.try_finish();
        assert!(thread::panicking() || ended.is_ok());
    }
}

/// Asks the peer to sign. Returns whether it is still connected.
fn demand_signature(link: &mut Link<TcpStream>) -> bool {
    let read = link.read(&mut [0; 65536], &|_| None, |_| {});
    let asks = matches!(link.peer(), Some(Party::Client(_))) && link.has_room();
    let asked = !asks || link.send(|out| messages::encode_into(&ToClient::Sign, out));
    read.is_ok() && asked && link.flush().is_ok()
}

#[test]
fn an_honest_client_that_a_broken_in_guest_asks_to_sign_is_served() {
    let mut cluster = Builder::new(DIFATO).start();
    let mut traffic = Traffic::start(&cluster, 0, 8);
    traffic.await_more(100);
    let signed = |cluster: &Cluster| -> u64 {
        let others = cluster.ids().filter(|id| *id != 2);
        others.map(|id| cluster.counter(id, "signatures_checked")).sum()
    };
    assert_eq!(signed(&cluster), 0);
    cluster.kill(Role::Guest, 2);
    let asker = SignatureDemander::start(&cluster, 2);
    until("the client is asked", || asker.asks.load(Ordering::Relaxed));
    traffic.await_more(2000);
    // The client signs overdue requests, and a busy machine may cause some.
    let signatures = signed(&cluster);
    assert!(signatures < 500, "{signatures}");
    let answers = traffic.finish();
    drop(asker);
    cluster.start(Role::Guest, 2);
    answers.assert_delivered_in(&one_order(&cluster.folder, answers.last()));
    assert_eq!(cluster.term(), 0, "and nobody was suspected");
}

#[test]
fn requests_that_share_a_signature_cost_one_check() {
    let cluster = Builder::new(DIFATO).start();
    let client = RawClient::new(&cluster, 1);
    let mut connection = client.dial(&cluster, 0);
    client.signed_together(&cluster, 64).iter().for_each(|order| connection.order(order));
    cluster.await_delivered(0, 64);
    assert_eq!(cluster.counter(0, "signatures_checked"), 1);
}

#[test]
fn where_clients_sign_from_the_start_a_forged_signature_is_named_and_harms_nobody() {
    let cluster = Builder::new(DIFATO).set("client_auth", "\"signature\"").start();
    let mut traffic = Traffic::start(&cluster, 0, 8);
    traffic.await_more(100);
    let (sequencer, liar) = (cluster.sequencer(), RawClient::new(&cluster, 1));
    assert!(cluster.counter(sequencer, "signatures_checked") >= 100 / 8);
    let right = liar.signed(&liar.order(&cluster, 1, "right"));
    let mut forged = right.clone();
    forged.signature.as_mut().expect("it is signed")[40] ^= 1;
    let mut connection = liar.dial(&cluster, sequencer);
    for _ in 0..100 {
        connection.order(&forged);
    }
    connection.await_message("word that the signature is wrong", |message| match message {
        ToClient::Refused { count: 1, reason: Refusal::BadSignature, .. } => Some(()),
        _ => None,
    });
    until("all are refused", || cluster.counter(sequencer, "orders_forged") == 100);
    connection.order(&right);
    connection.await_message("a reply to the right one", |message| match message {
        ToClient::Reply(reply) => Some(reply.order.0),
        _ => None,
    });
    // A request with MACs is accepted too. A client that sends it to a backup is asked to sign.
    let backup = cluster.ids().find(|id| *id != sequencer).expect("there are three");
    let mut connection = liar.dial(&cluster, backup);
    connection.order(&liar.order(&cluster, 2, "with MACs"));
    connection.await_message("a question for a signature", |message| {
        (*message == ToClient::Sign).then_some(())
    });
    traffic.await_more(100);
    let answers = traffic.finish();
    answers.assert_delivered_in(&one_order(&cluster.folder, answers.last()));
    assert_eq!(cluster.term(), 0);
    assert_eq!(Caller::new(&cluster.folder, 1).invoke_all("by the library", 3).len(), 3);
}
