//! Tests of guests in normal operation and under attack from the payload network.

mod catch_up;
mod liar;
mod news;
mod trace;

use std::collections::BTreeSet;
use std::fs;
use std::io::Write;
use std::ops::RangeInclusive;
use std::os::unix::net::UnixStream;
use std::process::Command;
use std::time::{Duration, Instant};

use guest_replica::{CONNECTIONS_PER_CLIENT, MAX_UNPROVEN, Options};
use nix::sys::signal::Signal;
use protocol::application::Log;
use protocol::messages::{Body, Delivery, OrderMessage, Reply, ToClient, ToGuest, ToServer};
use protocol::signing::SigningKey;
use shared_registers::cluster::{Cluster as Description, Paths};
use shared_registers::crypto::Secret;
use shared_registers::ids::{ClientId, OrderNumber, ServerId};
use shared_registers::link::Party;
use testing::keys::{client_file, link_key};
use testing::mailboxes::Mailboxes;
use testing::processes::command::CommandLine;
use testing::processes::peer::{Peer, await_raw_closed, connect};
use testing::processes::test_process::TestProcess;
use testing::processes::{Cluster, Folder, Role, path, until};

const N: usize = 3;
/// The program that a guest's machine starts.
const PROGRAM: &str = env!("CARGO_BIN_EXE_guest-replica");
/// Longer than any wait in these tests. Test clients send a request to one server only, and do not
/// resend to all (P3). If that server suspected the sequencer on a busy machine, no other server
/// would follow it. A guest that is paused must also remain the sequencer.
const CHANGE_MS: u64 = 60_000;

/// Three servers that do not run yet. `change` adjusts their settings.
fn idle(change: impl FnOnce(&mut Description)) -> Cluster {
    let folder = Folder::made(1, 4, |cluster| {
        let (timing, limits) = (&mut cluster.timing, &mut cluster.limits);
        [timing.change_ms, timing.change_cap_ms, timing.host_down_ms] = [CHANGE_MS; 3];
        (limits.ring_bytes, limits.write_ring_bytes) = (16 << 20, 8 << 20);
        (limits.max_payload_bytes, limits.client_rate) = (1 << 20, 0);
        change(cluster);
    });
    Cluster::idle(
        folder,
        |dir, id| TestProcess::command("as_a_process", "host", dir, id.into()),
        |dir, id| TestProcess::command("as_a_process", "guest", dir, id.into()),
    )
}

fn start() -> Cluster {
    idle(|_| {}).serving()
}

#[test]
#[ignore = "not a test: the entry point for a process of a cluster"]
fn as_a_process() {
    let Some(TestProcess { kind, dir, id }) = TestProcess::this() else { return };
    let id = id as u16;
    if kind == "host" {
        let options = host_agent::Options { dir, id };
        host_agent::run(&options, &mut |_, line| eprintln!("{line}"), None).unwrap();
    } else if Description::load(&Paths::new(&dir)).unwrap().application == "mailboxes" {
        guest_replica::run_with(Options { dir, id }, Mailboxes::default).unwrap();
    } else {
        guest_replica::run(Options { dir, id }).unwrap();
    }
}

fn request(client: u32, count: u64, payload: &[u8]) -> OrderMessage {
    testing::keys::order(N, client, 1, count, payload)
}

/// Sends request `count` of client 0 on all connections. Each must report order number `count`.
fn send_to_all(clients: &mut [Peer], count: u64) {
    clients.iter_mut().for_each(|client| client.order(&request(0, count, b"hello")));
    for client in clients {
        // A request that arrives after its delivery is answered again.
        let mut answers = std::iter::repeat_with(|| reply(client));
        let answer = answers.find(|answer| answer.count >= count).unwrap();
        assert_eq!((answer.count, answer.order), (count, OrderNumber(count)));
    }
}

fn broadcast(cluster: &Cluster, client: u32, counts: RangeInclusive<u64>, payload: &[u8]) {
    let mut peer = cluster.client(client, 0);
    for count in counts.clone() {
        peer.order(&request(client, count, payload));
    }
    for expected in counts {
        let Reply { count, .. } = reply(&mut peer);
        assert_eq!(count, expected);
    }
}

fn reply(peer: &mut Peer) -> Reply {
    match peer.receive() {
        Some(ToClient::Reply(reply)) => reply,
        other => panic!("no reply but {other:?}"),
    }
}

/// Subscribes to all deliveries starting at `from`.
fn subscribe(peer: &mut Peer, from: u64) {
    let (from, messages, bytes) = (OrderNumber(from), u64::MAX, u64::MAX);
    peer.send(&ToServer::Subscribe { from, messages, bytes });
}

/// Asserts that no more messages are on their way to `peer`.
fn assert_no_message(peer: &mut Peer) {
    // The guest sends deliveries after the turn's answers, so the second one tells.
    for _ in 0..2 {
        peer.send(&ToServer::Status);
        match peer.receive() {
            Some(ToClient::Status(_)) => {}
            other => panic!("heard {other:?}"),
        }
    }
}

fn delivery(peer: &mut Peer) -> Delivery {
    match peer.receive() {
        Some(ToClient::Delivery(delivery)) => delivery,
        other => panic!("no delivery but {other:?}"),
    }
}

#[test]
fn orders_are_delivered_answered_and_followed_by_subscribers() {
    let cluster = start();
    let mut listeners: Vec<_> = (0..3).map(|server| cluster.client(1, server)).collect();
    for listener in &mut listeners {
        subscribe(listener, 0);
    }
    let mut clients: Vec<_> = (0..3).map(|server| cluster.client(0, server)).collect();
    for count in 1..=5 {
        send_to_all(&mut clients, count);
        for (server, listener) in listeners.iter_mut().enumerate() {
            let next = delivery(listener);
            assert_eq!(next.order, OrderNumber(count));
            let bytes = matches!(next.payload, Body::Here(ref bytes) if bytes[..] == *b"hello");
            assert_eq!(bytes, server == 0, "the sequencer alone sends the bytes");
        }
    }
    // A client that missed the bytes fetches them.
    listeners[2].send(&ToServer::FetchDelivery { order: OrderNumber(3) });
    assert_eq!(delivery(&mut listeners[2]).payload, Body::Here(b"hello".to_vec().into()));
    clients[2].send(&ToServer::FetchReply { session: 1, count: 5 });
    let mut answers = std::iter::repeat_with(|| reply(&mut clients[2]).body);
    let body = answers.find(|body| *body != Body::Elsewhere);
    assert_eq!(body, Some(Body::Here(5u64.to_le_bytes().to_vec().into())));

    let status = cluster.status(1);
    assert_eq!((status.id, status.delivered), (ServerId(1), OrderNumber(5)));
    let names: BTreeSet<_> = status.counters.iter().map(|(name, _)| name).collect();
    assert_eq!(names.len(), status.counters.len(), "a counter's name stands for one thing");
}

#[test]
fn an_order_for_the_wrong_server_is_forwarded_to_the_sequencer() {
    let cluster = start();
    let mut client = cluster.client(0, 1);
    client.order(&request(0, 1, b"x"));
    assert_eq!(reply(&mut client).order, OrderNumber(1));
    cluster.await_counter(1, "forwards_sent", 1);
    cluster.await_counter(0, "forwards_received", 1);
}

#[test]
fn what_is_over_a_clients_rate_waits_in_its_connection_and_harms_nobody() {
    let cluster = idle(|cluster| cluster.limits.client_rate = 50).serving();
    let (mut eager, start) = (cluster.client(0, 0), Instant::now());
    for count in 1..=100 {
        eager.order(&request(0, count, b"one of many"));
    }
    cluster.await_counter(0, "rests", 1);
    broadcast(&cluster, 1, 1..=1, b"another's only one");
    let taken = cluster.counter(0, "orders_received");
    assert!(taken < 100, "{taken} were read by then");
    // Nothing is lost, and nobody suspects the sequencer.
    (1..=100).for_each(|count| assert_eq!(reply(&mut eager).count, count));
    // 5 at once, and one more: the others come one in 20 ms.
    assert!(start.elapsed() > Duration::from_millis(94 * 20), "{:?}", start.elapsed());
    assert_eq!(cluster.counter(0, "changes_written"), 0);
}

#[test]
fn who_sends_the_same_again_and_again_is_read_at_leisure() {
    let cluster = start();
    broadcast(&cluster, 0, 1..=1, b"x");
    let mut flooder = cluster.client(0, 0);
    for _ in 0..4000 {
        flooder.order(&request(0, 1, b"x"));
    }
    cluster.await_counter(0, "rests", 1);
    broadcast(&cluster, 1, 1..=1, b"another's");
    // What it sends next comes in its turn.
    flooder.order(&request(0, 2, b"y"));
    while reply(&mut flooder).count < 2 {}
}

#[test]
fn a_guest_that_forwards_forged_signatures_is_soon_not_heard() {
    let cluster = start();
    let key = link_key(ServerId(0), ServerId(1));
    let mut liar = Peer::dial(&cluster.description, Party::Guest(ServerId(1)), 0, &key);
    let key = SigningKey::new(&Secret::new([99; 32]));
    for count in 1..=500 {
        liar.send_as_guest(&ToGuest::Forward(request(0, count, b"x").signed(&key)));
    }
    cluster.await_counter(0, "forwards_unheard", 400);
    assert!(cluster.counter(0, "signatures_checked") < 100, "each costs as much as an order");
    // Requests with MACs are still accepted.
    liar.send_as_guest(&ToGuest::Forward(request(0, 1, b"good")));
    broadcast(&cluster, 1, 1..=1, b"another's");
    cluster.await_delivered(0, 2);
}

#[test]
fn noise_is_counted_and_hurts_nobody() {
    let cluster = start();
    broadcast(&cluster, 0, 1..=1, b"before");
    let mut byte = 1u8;
    for round in 1..=50 {
        let mut stream = connect(cluster.payload(0));
        let noise: Vec<u8> = std::iter::repeat_with(|| {
            byte = byte.wrapping_mul(109).wrapping_add(89);
            byte
        })
        .take(round * 7)
        .collect();
        let _ = stream.write_all(&noise);
        await_raw_closed(&mut stream);
    }
    assert_eq!(cluster.counter(0, "refused_connections"), 50);
    broadcast(&cluster, 0, 2..=2, b"after");
}

#[test]
fn a_forged_party_is_refused() {
    let cluster = start();
    let key = client_file(ClientId(1), N).orders.remove(0);
    let parties = [
        Party::Client(ClientId(0)),
        Party::Client(ClientId(4000)),
        Party::Guest(ServerId(1)),
        Party::Guest(ServerId(0)),
        Party::Guest(ServerId(77)),
        Party::Host(ServerId(1)),
        Party::Operator,
    ];
    for party in parties {
        assert!(!Peer::dial(&cluster.description, party, 0, &key).is_established(), "{party:?}");
    }
    assert!(Peer::dial(&cluster.description, Party::Client(ClientId(1)), 0, &key).is_established());
    cluster.await_counter(0, "refused_connections", parties.len() as u64);
}

#[test]
fn nobody_may_say_what_is_not_its_to_say() {
    let cluster = start();
    // Another client's request, with valid MACs.
    let mut client = cluster.client(1, 0);
    client.order(&request(0, 1, b"not mine"));
    client.await_closed();
    // The operator may only query status and trace points.
    let mut operator = cluster.operator(0);
    subscribe(&mut operator, 1);
    operator.await_closed();
    assert_eq!(cluster.counter(0, "bad_frames"), 2);
    assert_eq!(cluster.counter(0, "orders_received"), 0);
    broadcast(&cluster, 0, 1..=1, b"mine");
}

#[test]
fn the_number_of_connections_is_bounded() {
    let cluster = start();
    // Strangers: the oldest goes first, and clients still get in.
    let mut strangers: Vec<_> =
        (0..MAX_UNPROVEN + 5).map(|_| connect(cluster.payload(0))).collect();
    for stranger in &mut strangers[..5] {
        await_raw_closed(stranger);
    }
    assert!(cluster.counter(0, "connections") <= MAX_UNPROVEN as u64 + 1);
    // One client: the oldest goes first, and other clients keep theirs.
    let mut other = cluster.client(1, 0);
    let mut greedy: Vec<_> =
        (0..CONNECTIONS_PER_CLIENT + 3).map(|_| cluster.client(0, 0)).collect();
    for peer in &mut greedy[..3] {
        peer.await_closed();
    }
    assert!(greedy[3..].iter_mut().all(|peer| !peer.is_closed()));
    other.send(&ToServer::Status);
    assert!(matches!(other.receive(), Some(ToClient::Status(_))));
}

#[test]
fn a_slow_subscriber_stops_nobody() {
    let cluster = idle(|cluster| cluster.limits.ring_bytes = 64 << 20).serving();
    let mut slow = cluster.client(1, 0);
    subscribe(&mut slow, 1);
    // Far more than sockets and the link's buffer hold.
    let payload = vec![b'p'; 1 << 20];
    let mut quick = cluster.client(2, 0);
    subscribe(&mut quick, 1);
    let last = 24;
    for count in 1..=last {
        broadcast(&cluster, 0, count..=count, &payload);
        assert_eq!(delivery(&mut quick).order, OrderNumber(count));
    }
    assert!(cluster.counter(0, "deliveries_sent") < 2 * last, "the slow one held all this");
    // When it reads again it gets everything, in order.
    for count in 1..=last {
        assert_eq!(delivery(&mut slow).order, OrderNumber(count));
    }
}

#[test]
fn a_subscriber_is_sent_what_it_has_credit_for() {
    let cluster = start();
    broadcast(&cluster, 0, 1..=10, b"hello");
    let mut listener = cluster.client(1, 0);
    let (from, bytes) = (OrderNumber(1), 1 << 20);
    listener.send(&ToServer::Subscribe { from, messages: 3, bytes });
    (1..=3).for_each(|order| assert_eq!(delivery(&mut listener).order.0, order));
    assert_no_message(&mut listener);
    assert_eq!(cluster.counter(0, "deliveries_sent"), 3);
    listener.send(&ToServer::Credit { messages: 2, bytes: 0 });
    (4..=5).for_each(|order| assert_eq!(delivery(&mut listener).order.0, order));
    assert_no_message(&mut listener);
    // Bytes are counted as well; the last delivery may go over.
    listener.send(&ToServer::Subscribe { from, messages: 100, bytes: 1 });
    let cost = delivery(&mut listener).cost();
    assert_no_message(&mut listener);
    listener.send(&ToServer::Credit { messages: 0, bytes: 2 * cost });
    (2..=3).for_each(|order| assert_eq!(delivery(&mut listener).order.0, order));
    assert_no_message(&mut listener);
    // A client that unsubscribes receives nothing, even with credit.
    listener.send(&ToServer::UNSUBSCRIBE);
    listener.send(&ToServer::Credit { messages: u64::MAX, bytes: u64::MAX });
    broadcast(&cluster, 0, 11..=12, b"hello");
    assert_no_message(&mut listener);
    assert_eq!(cluster.counter(0, "deliveries_sent"), 8);
}

#[test]
fn a_restarted_guest_remembers_through_the_registers() {
    let mut cluster = start();
    broadcast(&cluster, 0, 1..=20, b"x");
    let before = cluster.status(0);
    cluster.stop(Role::Guest, 0);
    cluster.restart(Role::Guest, 0);
    let after = cluster.status(0);
    assert_eq!((before.delivered, before.chain), (after.delivered, after.chain));
    // It goes on as sequencer where it was.
    broadcast(&cluster, 0, 21..=30, b"y");
}

#[test]
fn a_restarted_guest_does_not_answer_all_again_that_was_answered() {
    let mut cluster = start();
    // One by one, so that it has records for several turns to read.
    let mut client = cluster.client(0, 0);
    for count in 1..=2500 {
        client.order(&request(0, count, b"x"));
        assert_eq!(reply(&mut client).count, count);
    }
    cluster.stop(Role::Guest, 1);
    cluster.start(Role::Guest, 1);
    // This client is there before all is read, and has nothing to ask.
    let _client = cluster.client(0, 1);
    cluster.await_status(1, "is active", |status| status.catching_up.is_none());
    let repeated = cluster.counter(1, "replies_sent");
    println!("{repeated} answers were repeated");
    assert!(repeated <= 256, "{repeated}");
}

fn restart_hosts(cluster: &mut Cluster) {
    cluster.start_all(Role::Host);
    for id in cluster.ids() {
        cluster.await_status(id, "finds its host", |status| status.host_up);
    }
}

#[test]
fn a_guest_outlives_its_host_agent() {
    let mut cluster = start();
    broadcast(&cluster, 0, 1..=3, b"x");
    let mut listener = cluster.client(1, 0);
    cluster.stop_all(Role::Host);
    until("the guest has lost its host", || {
        listener.send(&ToServer::Status);
        matches!(listener.receive(), Some(ToClient::Status(status)) if !status.host_up)
    });
    // It gets no more tickets, but what is known is still served on an open connection.
    assert!(!cluster.client(2, 0).is_established());
    subscribe(&mut listener, 2);
    assert_eq!(delivery(&mut listener).order, OrderNumber(2));
    restart_hosts(&mut cluster);
    broadcast(&cluster, 0, 4..=6, b"y");
}

#[test]
fn a_guest_that_loses_its_host_hangs_up_on_those_who_ordered_and_on_nobody_else() {
    let mut cluster = start();
    let (mut client, mut listener) = (cluster.client(0, 0), cluster.client(1, 0));
    client.order(&request(0, 1, b"x"));
    assert_eq!(reply(&mut client).order, OrderNumber(1));
    subscribe(&mut listener, 1);
    assert_eq!(delivery(&mut listener).order, OrderNumber(1));
    let mut idle = cluster.client(2, 0);
    cluster.stop_all(Role::Host);
    client.await_closed();
    assert_no_message(&mut listener);
    // A client that sends its first request meanwhile does not wait forever either.
    idle.order(&request(2, 1, b"y"));
    idle.await_closed();
    restart_hosts(&mut cluster);
    // The guest may have kept that request. Then it answers that one, and its repetition too.
    let mut idle = cluster.client(2, 0);
    idle.order(&request(2, 1, b"y"));
    let answer = reply(&mut idle);
    assert_eq!((answer.count, answer.order), (1, OrderNumber(2)));
    broadcast(&cluster, 0, 2..=2, b"z");
    assert_eq!(delivery(&mut listener).order, OrderNumber(2));
}

#[test]
fn a_guest_whose_register_files_were_replaced_starts_over() {
    let mut cluster = start();
    broadcast(&cluster, 0, 1..=1, b"x");
    let mut before = cluster.operator(0);
    cluster.stop_all(Role::Host);
    let path = cluster.folder.paths().read_file(ServerId(0));
    fs::copy(&path, path.with_extension("new")).unwrap();
    fs::rename(path.with_extension("new"), &path).unwrap();
    cluster.start_all(Role::Host);
    before.await_closed();
    cluster.await_status(0, "finds its host", |status| status.host_up);
    // R6: it reads everything again, and goes on as sequencer.
    broadcast(&cluster, 0, 2..=4, b"y");
    assert_eq!(cluster.status(0).delivered, OrderNumber(4));
}

#[test]
fn a_guest_may_come_before_its_host_agent() {
    let mut cluster = idle(|_| {});
    cluster.start_all(Role::Guest);
    // Bound already, and waiting.
    drop(connect(cluster.payload(2)));
    restart_hosts(&mut cluster);
    broadcast(&cluster, 0, 1..=1, b"x");
}

#[test]
fn what_is_wrong_is_said_in_one_sentence() {
    let cluster = idle(|_| {});
    let options = Options { dir: cluster.folder.dir.clone(), id: 1 };
    let error = |options: &Options| guest_replica::run(options.clone()).unwrap_err().to_string();

    let taken = std::net::TcpListener::bind(cluster.payload(1)).unwrap();
    let text = error(&options);
    assert!(
        text.contains(&format!("{}, server 1's payload address", cluster.payload(1))),
        "{text}"
    );
    drop(taken);

    let toml = cluster.folder.paths().cluster_toml();
    let good = fs::read_to_string(&toml).unwrap();
    fs::write(&toml, good.replace("\"log\"", "\"lag\"")).unwrap();
    let text = error(&options);
    assert!(text.contains("application = \"lag\""), "{text}");
    fs::write(&toml, good.replace("clients = 4", "clients = 5")).unwrap();
    let text = error(&options);
    assert!(text.contains("guest-1.key") && text.contains("4 public keys"), "{text}");
    let text = error(&Options { id: 9, ..options });
    assert!(text.contains("unknown server 9"), "{text}");
}

/// As a program of its own: what the guests' machines start.
#[test]
fn the_program_says_in_one_sentence_what_it_cannot_do() {
    let cluster = idle(|_| {});
    let dir = cluster.folder.dir.to_str().unwrap();
    let cases: [(&[&str], &str); 8] = [
        (&[], "--dir is missing"),
        (&["--dir", dir], "--id is missing"),
        (&["--dir", dir, "--id", "one"], "\"one\""),
        (&["--dir", dir, "--id", "1", "--loud"], "'--loud'"),
        (&["--dir", dir, "--id", "9"], "unknown server 9"),
        (&["--dir", "/no/such", "--id", "1"], "cannot read /no/such/cluster.toml"),
        (&["--vm", "--id", "1"], "--vm cannot be combined with"),
        (&["guest-replica", "--vm"], "must run as process 1, the init of a guest's image"),
    ];
    for (args, words) in cases {
        let said = Command::new(PROGRAM).args(args).output().unwrap();
        let text = String::from_utf8(said.stderr).unwrap();
        assert_eq!((said.status.code(), text.lines().count()), (Some(2), 1), "{args:?}: {text}");
        assert!(text.starts_with("guest-replica: ") && text.contains(words), "{args:?}: {text}");
    }
}

#[test]
fn a_signal_ends_the_process_cleanly() {
    let mut cluster = idle(|_| {});
    cluster.start_all(Role::Host);
    let guest =
        CommandLine::new(PROGRAM, ["--dir", path(&cluster.folder.dir), "--id", "0"]).spawn();
    assert_eq!(cluster.await_status(0, "answers", |_| true).id, ServerId(0));
    guest.stop(Signal::SIGTERM).done();
    // A guest that shares its process stops when its socket closes.
    let (stop, stopped) = UnixStream::pair().unwrap();
    let options = Options { dir: cluster.folder.dir.clone(), id: 0 };
    let guest = std::thread::spawn(move || guest_replica::run_until(options, || Log, stopped));
    cluster.await_status(0, "answers", |_| true);
    drop(stop);
    guest.join().unwrap().unwrap();
}
