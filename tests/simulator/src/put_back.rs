//! Scenes in which disks go back to an earlier state (R12, R13). They move the frames of production
//! hosts by hand, because each rule matters in only a few orders of events. A scene that fails
//! panics.

mod starts;

use host_agent::{Input, PeerFault};
use protocol::canary::Canary;
use shared_registers::ids::Micros;
use testing::bodies::{accept, claim};
use testing::hosts::{Hosts, Shape, id};

/// Each scene, with the broken rule that it must notice.
pub const SCENES: [(fn(), Canary); 18] = [
    (two_histories, Canary::R12Unchecked),
    (the_new_history_is_far_ahead, Canary::R12Reclaimed),
    (the_old_history_is_far_ahead, Canary::R12Reclaimed),
    (the_old_history_is_far_ahead, Canary::R12WaitsForAll),
    (two_peers_send_one_position, Canary::R12Duplicate),
    (a_copy_changes_after_the_comparison, Canary::R12SendsUnchecked),
    (only_the_writer_has_evidence, Canary::R13AfterAdmitting),
    (only_the_writer_has_evidence, Canary::R12Forgets),
    (the_old_history_has_a_later_incarnation, Canary::R12EarlyFloors),
    (the_odd_host_is_retired, Canary::R12ComparesRetired),
    (all_are_put_back, Canary::R13CountsOutdated),
    (all_are_put_back, Canary::R13CountsRecovering),
    (starts::the_keeper_connects_last, Canary::R13QuorumIsEnough),
    (starts::the_keepers_dial_is_pending, Canary::R13IgnoresPort),
    (starts::the_starting_hosts_stall, Canary::R13CountsOwnStall),
    (starts::a_peer_stays_down, Canary::R13WaitsTwice),
    (starts::a_volume_is_rolled_back_and_starts_first, Canary::R13OnlyAfterReboot),
    (starts::a_second_machine_has_the_same_keys, Canary::R13StartIsReboot),
];

fn cluster() -> Hosts {
    let mut shape = Shape { durable: true, ..Shape::small(3) };
    shape.limits.ring_bytes = 1 << 12;
    let mut world = Hosts::connected(shape);
    write(&mut world, &[0, 1, 2]);
    world
}

fn write(world: &mut Hosts, writers: &[usize]) {
    for i in writers {
        world.restart_guest(*i);
        world.write(*i, &accept(1));
        world.host(*i).must_ring();
        world.exchanges(1);
    }
}

/// The writers go on until they have reclaimed all their present records.
fn lap(world: &mut Hosts, writers: [usize; 2]) {
    for batch in 1..40 {
        write(world, &writers);
        let cut = world.exposed(writers[0]);
        writers.iter().for_each(|i| world.write(*i, &claim(batch, 7, &cut)));
        world.settle();
    }
    assert!(world.first(writers[1])[writers[0]] > 20);
}

/// The cluster lives through `old`. Then hosts 0 and 2 are put back, and reach only each other.
fn put_back_after(old: fn(&mut Hosts)) -> Hosts {
    let mut world = cluster();
    let copies = [0, 2].map(|i| world.copy_disk(i));
    old(&mut world);
    world.put_back(0, &copies[0]);
    world.put_back(2, &copies[1]);
    world.connect(0, 2);
    world.outwait_absent_peers();
    world
}

fn restart(world: &mut Hosts, i: usize) {
    world.crash(i);
    world.restart(i);
    world.join(i);
}

/// Host 1 comes back and keeps its records, while the others go on. Then it is rebuilt.
fn assert_host_1_is_apart(mut world: Hosts) {
    let kept = world.copied_all(1);
    restart(&mut world, 1);
    world.exchanges(5);
    let before = world.exposed(2);
    write(&mut world, &[0, 2]);
    assert_eq!([0, 1, 2].map(|i| world.differing(i)), [vec![1], vec![0, 2], vec![1]]);
    assert_eq!(world.copied_all(1), kept);
    assert_eq!(world.exposed(2), [before[0] + 1, 1, before[2] + 1]);
    world.replace(1);
    world.exchanges(5);
    assert_all_agree(&world);
}

fn assert_all_agree(world: &Hosts) {
    for i in 0..3 {
        assert_eq!((world.differing(i), world.waits(i)), (vec![], None));
        assert_eq!(world.exposed(i), world.exposed(0));
    }
}

fn two_histories() {
    let mut world = put_back_after(|world| write(world, &[0, 1]));
    write(&mut world, &[0, 2, 0, 2]);
    assert_host_1_is_apart(world);
}

/// A jump would discard the history of host 1.
fn the_new_history_is_far_ahead() {
    let mut world = put_back_after(|world| write(world, &[0, 1]));
    lap(&mut world, [0, 2]);
    [0, 2].into_iter().for_each(|i| world.crash(i));
    [0, 2].into_iter().for_each(|i| world.restart(i));
    world.connect(0, 2);
    assert_host_1_is_apart(world);
}

/// After its restart, host 0 takes itself for outdated, and a jump would discard the new history.
fn the_old_history_is_far_ahead() {
    let mut world = put_back_after(|world| lap(world, [0, 1]));
    write(&mut world, &[0, 2]);
    restart(&mut world, 0);
    world.send(1, 0);
    assert!(world.waits(0).is_some());
    assert_host_1_is_apart(world);
}

/// Hosts 0 and 1 have different second records of stream 0, and host 2 has neither.
fn undecided() -> Hosts {
    let mut world = put_back_after(|world| write(world, &[0, 0]));
    world.write(0, &accept(2));
    world.connect(1, 2);
    world
}

fn two_peers_send_one_position() {
    let mut world = undecided();
    // So host 1 forwards at once.
    world.cut(0, 2);
    world.send_all(2, 1);
    world.send(1, 2);
    world.connect(0, 2);
    world.send_all(2, 0);
    world.send_all(0, 2);
    world.send_all(1, 2);
    assert_eq!((world.registers(2).appended(id(0)).0, world.differing(2)), (2, vec![1]));
}

fn a_copy_changes_after_the_comparison() {
    let mut world = undecided();
    world.send(1, 2);
    world.send_all(2, 1);
    (0..2).for_each(|_| world.write(0, &accept(2)));
    world.send_all(0, 2);
    world.send_all(2, 1);
    assert_eq!((world.registers(1).appended(id(0)).0, world.differing(1)), (3, vec![2]));
}

/// Host 1 has jumped over the records that differ.
fn only_the_writer_has_evidence() {
    let mut world = put_back_after(|world| {
        lap(world, [0, 2]);
        world.replace(1);
        world.exchanges(5);
    });
    write(&mut world, &[0]);
    world.connect(0, 1);
    for _ in 0..2 {
        world.exchanges(5);
        assert_eq!((world.copied(0, 0), world.differing(0)), (2, vec![1]));
        restart(&mut world, 0);
    }
}

fn the_old_history_has_a_later_incarnation() {
    let mut world = put_back_after(|world| {
        world.replace(0);
        world.exchanges(5);
        write(world, &[0, 0]);
    });
    write(&mut world, &[0]);
    world.connect(1, 2);
    world.send(1, 2);
    assert_eq!(world.registers(2).floor(id(0)), 0);
    assert_host_1_is_apart(world);
}

fn the_odd_host_is_retired() {
    let mut world = put_back_after(|world| write(world, &[0]));
    write(&mut world, &[0]);
    world.join(1);
    world.exchanges(2);
    assert_eq!(world.differing(0), [1]);
    world.step(0, Input::Floor(id(1), 1));
    world.send_all(0, 2);
    assert!(world.differing(0).is_empty() && world.differing(2).is_empty());
    let now = world.now;
    let mut frame = Vec::new();
    assert!(world.host(0).next_frame(id(1), &mut frame));
    let told = world.host(1).step(now, Input::PeerFrame(id(0), &frame));
    assert_eq!(told, Err(PeerFault::Over { floor: 1 }));
}

/// The copies are made in the order 0, 1, 2, and host 2 starts last. In the second round, hosts 0
/// and 1 also have outdated incarnations.
fn all_are_put_back() {
    let mut world = cluster();
    let mut copies = [0, 1, 2].map(|i| {
        write(&mut world, &[0, 1, 2]);
        world.copy_disk(i)
    });
    for _ in 0..2 {
        let all = world.exposed(2);
        (0..3).for_each(|i| world.put_back(i, &copies[i]));
        world.connect(0, 1);
        // Host 0 does not know yet that it is outdated.
        world.send(0, 1);
        world.pass(Micros::from_ms(1_000));
        world.exchanges(5);
        world.outwait_absent_peers();
        assert!(world.waits(0).is_some() && world.host(1).is_unconfirmed());
        world.join(2);
        world.exchanges(5);
        assert_all_agree(&world);
        assert!(world.exposed(0) == all && !world.host(2).is_unconfirmed());
        copies[2] = world.copy_disk(2);
    }
}
