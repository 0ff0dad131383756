//! A cluster whose hosts mark votes, and the steps that the scenes share.

use host_agent::Input;
use protocol::application::{Application, Bytes, Delivered, Malformed, Query};
use shared_registers::layout::read;
use shared_registers::limits::AHEAD_FROM_US;
use testing::guests::{self, Guests};
use testing::hosts::{Shape, id};
use testing::keys::order;
use testing::memory::FaultyWords;

/// Answers each query, and has no state.
struct Marking;

impl Application for Marking {
    fn order_is_public(&self) -> bool {
        true
    }

    fn execute(&mut self, _: &Delivered<'_>) -> Vec<u8> {
        Vec::new()
    }

    fn query(&self, _: &Query<'_>) -> Option<Vec<u8>> {
        Some(Vec::new())
    }

    fn snapshot(&mut self) -> Vec<Bytes> {
        Vec::new()
    }

    fn restore(&mut self, _: &[Bytes]) -> Result<(), Malformed> {
        Ok(())
    }

    fn allows_marks(&self) -> bool {
        true
    }
}

/// A cluster with slow disks, before any guest has started.
pub(super) fn without_guests(f: usize) -> Guests {
    let mut shape = Shape { durable: true, words: FaultyWords::on_disk, ..guests::roomy(f) };
    shape.limits.ring_bytes = 1 << 19;
    shape.limits.write_ring_bytes = 1 << 16;
    let mut hosts = testing::hosts::Hosts::connected(shape);
    for i in 0..shape.n {
        hosts.host(i).always_sync_first();
        hosts.poke(i, read::USUAL_SYNC, |_| AHEAD_FROM_US);
    }
    Guests::down(hosts, guests::config(&shape), || Box::new(Marking))
}

pub(super) fn marking(f: usize) -> Guests {
    let mut cluster = without_guests(f);
    (0..cluster.n()).for_each(|i| cluster.restart_guest(i));
    cluster.pass(30);
    assert!((0..cluster.n()).all(|i| cluster.hosts.registers(i).marks_votes()));
    cluster
}

/// Server 0 admits a proposal, and sends it ahead to these peers. It has not synced yet.
pub(super) fn propose(cluster: &mut Guests, count: u64, peers: &[usize]) {
    cluster.send(0, order(cluster.n(), 0, 1, count, b"write"));
    write(cluster, 0);
    let frame = cluster.hosts.host(0).take_ahead().expect("the proposal goes ahead");
    peers.iter().for_each(|peer| cluster.hosts.step(*peer, Input::PeerFrame(id(0), &frame)));
}

/// A guest takes its turn, and its host admits what it has written.
pub(super) fn write(cluster: &mut Guests, i: usize) {
    cluster.turn(i);
    cluster.hosts.admit(i);
}

pub(super) fn sync(cluster: &mut Guests, i: usize) {
    cluster.hosts.host(i).must_ring();
}

pub(super) fn cut_power(cluster: &mut Guests, i: usize) {
    cluster.kill_host(i);
    cluster.hosts.servers[i].read.power_failure(|| false);
}

/// Starts a machine again, without links.
pub(super) fn boot(cluster: &mut Guests, i: usize) {
    cluster.hosts.start_in_boot(i, 1);
    cluster.hosts.host(i).always_sync_first();
    cluster.restart_guest(i);
}
