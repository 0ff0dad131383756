//! Tests that listeners which stand still cost a guest a bounded amount of memory, and that nobody
//! else suffers for them.

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use protocol::counters::by_name;
use protocol::messages::ToServer;
use shared_registers::ids::OrderNumber;
use testing::processes::clients::Caller;
use testing::processes::peer::Peer;
use testing::processes::permit::Permit;
use testing::processes::{Builder, Role};

use crate::DIFATO;
use crate::pipelines::shell;

const MESSAGES: u64 = 25;
const MESSAGE_BYTES: u64 = 1_000_000;
/// The manual's formula for the memory of a guest that keeps those messages.
const FORMULA_BYTES: u64 = (256 << 20) + MESSAGES * (260 + MESSAGE_BYTES * 105 / 100);

fn peak_bytes(pid: i32) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    1024 * line.split_whitespace().next().unwrap().parse::<u64>().unwrap()
}

#[test]
fn a_thousand_stalled_listeners_fit_the_formula_and_cut_nobody_off() {
    // The sockets' buffers in the kernel are shared with all other tests.
    let _all = Permit::wait_for_all();
    let (_, most) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
    setrlimit(Resource::RLIMIT_NOFILE, most, most).unwrap();
    // One server sends all payloads, and no other can stand in for it. With many keys, the bound
    // for the connections of one key does not help.
    let mut cluster = Builder::new(DIFATO)
        .f(0)
        .application("log")
        .clients(64)
        .set("ring_bytes", 64 << 20)
        .start();
    let subscribe = ToServer::Subscribe { from: OrderNumber(1), messages: 1024, bytes: 8 << 20 };
    let stall = |number: u32| {
        let mut peer = cluster.client(2 + number % 62, 0);
        peer.send(&subscribe);
        peer
    };
    let mut stalled: Vec<Peer> = (0..1000).map(stall).collect();
    let live = format!("difato listen --client 1 --count {MESSAGES} | tr -cd x | wc -c");
    let live = shell(&cluster.folder, &live).spawn();

    let sender = Caller::new(&cluster.folder, 0);
    let mut most_buffered = None;
    for _ in 0..MESSAGES {
        sender.invoke(vec![b'x'; MESSAGE_BYTES as usize]);
        most_buffered = most_buffered.max(by_name(&cluster.status(0), "listener_buffer_bytes"));
    }
    assert_eq!(live.wait().done().trim(), (MESSAGES * MESSAGE_BYTES).to_string());
    let pid = cluster.pid(Role::Guest, 0);
    assert!(peak_bytes(pid) <= FORMULA_BYTES, "the guest took {} bytes", peak_bytes(pid));
    let most_buffered = most_buffered.unwrap();
    assert!((24 << 20..64 << 20).contains(&most_buffered), "{most_buffered} bytes in buffers");

    // Some of the stalled listeners use up the budget for fetches, and still read nothing.
    for peer in &mut stalled[900..] {
        (1..=8).for_each(|order| peer.send(&ToServer::FetchDelivery { order: OrderNumber(order) }));
    }
    let script = "seq 5000 | difato send --client 0 --lines >/dev/null
        difato listen --client 1 --from 25 --until now --delimiter none | wc -c";
    assert_eq!(shell(&cluster.folder, script).run().done().trim(), "1018893");
    cluster.assert_all_run();
    let peak = peak_bytes(pid);
    println!("the buffers took {most_buffered} bytes, and the guest at most {peak}");
    assert!(peak <= FORMULA_BYTES, "the guest took {peak} bytes");
    assert_eq!(cluster.counter(0, "connections_dropped"), 0);

    drop(stalled);
    let is_free = |status: &_| testing::processes::counter(status, "listener_buffer_bytes") == 0;
    cluster.await_status(0, "the buffers are free", is_free);
}
