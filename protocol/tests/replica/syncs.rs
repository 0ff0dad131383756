//! R9: a guest asks for the syncs that its answers wait for.

use host_agent::Input;
use shared_registers::ids::Term;
use testing::guests::{CHANGE_MS, Guests, config, roomy};
use testing::hosts::Shape;
use testing::keys::order;

#[test]
fn r9_a_guest_asks_for_another_sync_if_the_awaited_votes_are_pruned() {
    let shape = Shape { durable: true, ..roomy(1) };
    let mut cluster = Guests::with(shape, config(&shape));
    let has_answered = |cluster: &Guests| cluster.replies(0, 1).iter().any(|reply| reply.0 == 2);
    cluster.pass(CHANGE_MS);
    cluster.hosts.slow_disk = Some(2);
    cluster.send(0, order(3, 0, 1, 1, b""));
    cluster.pass(10);
    let sync = cluster.hosts.host(2).begin_sync();
    cluster.kill_guest(0);
    cluster.hosts.step(0, Input::AtDoorbell(false));
    cluster.pass_until(CHANGE_MS, |cluster| cluster.replica(2).reader().oldest() == Term(1));
    cluster.hosts.step(2, Input::Synced(sync));
    cluster.pass(10);
    assert!(!has_answered(&cluster), "that sync has covered only the pruned votes");
    cluster.hosts.slow_disk = None;
    cluster.pass_until(10, has_answered);
}
