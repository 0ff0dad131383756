//! For whom a starting host waits, and for how long (R13).

use std::io::Read;
use std::net::TcpListener;
use std::time::{Duration, Instant};

use host_agent::Input;
use shared_registers::ids::Micros;
use testing::bodies::accept;
use testing::hosts::{Hosts, Shape, id};
use testing::processes::until;

use crate::processes::{Guest, folder, host, stops};

/// Host 0 has restarted with a frame in its write file, and has met only these peers.
fn restarted(n: usize, peers: &[usize]) -> Hosts {
    let mut world = Hosts::connected(Shape::small(n));
    world.crash(0);
    world.restart(0);
    world.write(0, &accept(1));
    peers.iter().for_each(|peer| world.connect(0, *peer));
    world.settle();
    world
}

/// The time until host 0 admits its frame, in whole exchanges. `None` stands for over a minute.
fn wait_ms(world: &mut Hosts) -> Option<u64> {
    let began = world.now.mono;
    while world.now.mono.since(began) <= Micros::from_ms(60_000) {
        world.poll_write_file(0);
        if world.copied(0, 0) == 1 {
            return Some(world.now.mono.since(began).0 / 1000);
        }
        world.exchanges(1);
    }
    None
}

#[test]
fn r13_a_restart_among_running_peers_costs_no_time() {
    assert_eq!(wait_ms(&mut restarted(3, &[1, 2])), Some(0));
    assert_eq!(wait_ms(&mut restarted(5, &[1, 2, 3, 4])), Some(0));
}

#[test]
fn r13_a_host_without_peers_waits_for_one_tick() {
    assert_eq!(wait_ms(&mut restarted(1, &[])), Some(25));
}

#[test]
fn r13_an_absent_peer_gets_a_second_beyond_the_quorum() {
    let mut world = restarted(5, &[1]);
    assert_eq!(wait_ms(&mut world), None);
    world.connect(0, 2);
    world.settle();
    assert_eq!(wait_ms(&mut world), Some(1_000));
}

#[test]
fn r13_a_peer_that_listens_gets_five_seconds_unless_it_ends() {
    let mut world = restarted(3, &[1]);
    world.host(0).note_port(id(2), true);
    assert_eq!(wait_ms(&mut world), Some(5_000));

    let mut world = restarted(3, &[1]);
    world.host(0).note_port(id(2), true);
    world.exchanges(80);
    world.host(0).note_port(id(2), false);
    assert_eq!(wait_ms(&mut world), Some(25));
}

#[test]
fn r13_a_peer_with_a_silent_link_gets_five_seconds() {
    let mut world = restarted(3, &[1]);
    world.step(0, Input::PeerUp(id(2)));
    assert_eq!(wait_ms(&mut world), Some(5_000));
}

#[test]
fn r13_nobody_waits_for_a_retired_peer() {
    let mut world = restarted(3, &[]);
    world.crash(2);
    world.step(1, Input::Floor(id(2), 1));
    world.connect(0, 1);
    world.settle();
    assert_eq!(wait_ms(&mut world), Some(0));
}

/// The recovery of host 3 cannot end, because host 4 is down. Its answer is enough all the same.
#[test]
fn r13_a_recovering_peer_has_answered_but_does_not_confirm() {
    let mut world = restarted(5, &[1]);
    world.crash(4);
    world.crash(3);
    world.lose(3);
    world.connect(0, 3);
    assert_eq!(wait_ms(&mut world), None);
    world.connect(0, 2);
    world.settle();
    assert_eq!(wait_ms(&mut world), Some(1_000));
}

/// The test listens in the place of host 2, and never dials.
#[test]
fn r13_a_process_probes_the_missing_peer_and_says_that_it_goes_on_without_it() {
    let folder = folder();
    let port = TcpListener::bind(folder.description().servers[2].trusted).unwrap();
    port.set_nonblocking(true).unwrap();
    let began = Instant::now();
    let agents = [0, 1].map(|id| host(&folder, id).spawn());
    let mut guest = Guest::attach(&folder, 0);
    guest.write(&accept(1));
    guest.await_records(0, 1);
    assert!(began.elapsed() >= Duration::from_secs(5), "the open port was ignored");
    let line = "host agent 0 continues without an answer from host 2";
    until(line, || agents[0].stderr().contains(line));
    let probes = port.incoming().map_while(Result::ok);
    let bytes: Vec<usize> = probes.map(|mut probe| probe.read(&mut [0]).unwrap()).collect();
    assert!(!bytes.is_empty() && bytes.iter().all(|count| *count == 0), "{bytes:?}");
    agents.into_iter().for_each(stops);
}
