//! Tests that a host syncs first while a peer is away, and then needs no recovery (R10).

use host_agent::Input;
use shared_registers::host_side::HostRegisters;
use shared_registers::ids::Micros;
use shared_registers::layout::{SET, read};
use shared_registers::words::WordsMut;
use testing::bodies::accept;
use testing::hosts::{Hosts, id};

use crate::synced::heeded;

pub(crate) fn marked(world: &Hosts, i: usize) -> bool {
    let on_disk = world.files(i).0.is_synced(read::DURABLE..read::DURABLE + 1);
    assert!(on_disk, "host {i} has not synced its mark");
    world.peek(i, read::DURABLE) == SET
}

/// Host `i` loses all that is not synced, and starts in a new boot as the agent does.
pub(crate) fn reboot(world: &mut Hosts, i: usize) {
    world.crash(i);
    let (read, write) = world.files(i);
    read.power_failure(|| false);
    let boot = world.peek(i, read::BOOT) + 1;
    let reopened = HostRegisters::reopen(world.shape.geometry(i), read.clone(), write, None);
    match reopened.ok().filter(|registers| !registers.may_lack_records(boot)) {
        Some(mut registers) => {
            registers.begin_use(boot);
            world.servers[i].host = Some(world.shape.process(i, registers, world.now));
            read.sync().unwrap();
        }
        None => world.recover(i),
    }
    world.restart_guest(i);
}

#[test]
fn r10_with_one_server_down_another_that_loses_power_goes_on() {
    let mut world = heeded();
    world.write(1, &accept(1));
    assert!(!marked(&world, 1));
    world.crash(2);
    assert!(marked(&world, 0) && marked(&world, 1));
    world.write(1, &accept(2));
    world.settle();
    reboot(&mut world, 1);
    assert_eq!((world.waits(1), world.copied(1, 1)), (None, 2));
    // It admits nothing until `f` peers have been heard, also if its process starts again.
    world.write(1, &accept(3));
    world.crash(1);
    world.restart(1);
    world.guest(1).refresh_synced();
    world.exchanges(1000);
    assert!(!world.admit(1) && marked(&world, 1));
    world.join(1);
    world.outwait_absent_peers();
    assert!(world.admit(1));
    world.exchanges(1000);
    assert!(world.copied(0, 1) == 3 && marked(&world, 1));
}

#[test]
fn r10_a_silent_or_recovering_peer_counts_as_away_for_ten_more_seconds() {
    let mut world = heeded();
    (0..7).for_each(|_| world.tick());
    assert!(!marked(&world, 0));
    world.tick();
    assert!(marked(&world, 0), "200 ms of silence");
    world.exchanges(399);
    assert!(marked(&world, 0));
    world.exchanges(2);
    assert!(!marked(&world, 0));
    // Host 2 cannot finish its recovery.
    world.replace(2);
    world.cut(1, 2);
    world.exchanges(1000);
    assert!(world.waits(2).is_some() && marked(&world, 0));
}

#[test]
fn r10_hosts_that_stall_for_their_own_disks_do_not_take_each_other_for_dead() {
    let mut world = heeded();
    world.pass(Micros::from_ms(300));
    world.settle();
    // Now only the peers stall, for two such syncs.
    (0..24).for_each(|_| world.tick());
    assert!(!marked(&world, 0));
    world.exchanges(800);
    (0..8).for_each(|_| world.tick());
    assert!(marked(&world, 0), "the stall is forgotten");
}

#[test]
fn r10_a_guest_that_leaves_its_doorbell_and_a_retired_host_are_no_reason() {
    let mut world = heeded();
    world.step(2, Input::AtDoorbell(false));
    world.exchanges(20);
    assert!(!marked(&world, 0));
    world.crash(2);
    world.step(0, Input::Floor(id(2), 1));
    world.exchanges(401);
    assert!(!marked(&world, 0) && !marked(&world, 1));
}

#[test]
fn r10_a_running_sync_ends_before_the_switch() {
    let mut world = heeded();
    let sync = world.host(0).begin_sync();
    world.crash(2);
    assert!(!marked(&world, 0));
    world.step(0, Input::Synced(sync));
    assert!(marked(&world, 0));
}

#[test]
fn r10_the_mark_ends_no_recovery() {
    let mut world = heeded();
    world.crash(2);
    world.replace(1);
    world.exchanges(5);
    assert!(marked(&world, 1));
    reboot(&mut world, 1);
    world.join(1);
    world.exchanges(5);
    assert_eq!(world.waits(1), Some(vec![2]));
}

#[test]
fn r10_a_disk_that_dropped_synced_writes_is_repaired_by_a_recovery() {
    let mut world = heeded();
    world.host(1).always_sync_first();
    world.write(1, &accept(1));
    world.exchanges(1);
    let words = (world.shape.geometry(1).read_file_bytes() / 8) as usize;
    let old = Vec::from_iter((0..words).map(|word| world.peek(1, word)));
    world.write(1, &accept(2));
    world.settle();
    (0..words).for_each(|word| world.poke(1, word, |_| old[word]));
    world.files(1).0.sync().unwrap();
    reboot(&mut world, 1);
    world.write(1, &accept(9));
    world.join(1);
    world.exchanges(5);
    assert_eq!((world.waits(1), world.copied(1, 1)), (None, 2));
    assert_eq!(world.body(1, 1, 2), Some(accept(2)));
    assert_eq!(world.guest(1).mended().0, 1);
}

#[test]
fn r10_hosts_that_always_sync_first_go_on_after_a_blackout_that_one_does_not_survive() {
    for always in [false, true] {
        let mut world = heeded();
        (0..3).filter(|_| always).for_each(|i| world.host(i).always_sync_first());
        world.pass(Micros::from_ms(25));
        world.write(0, &accept(1));
        world.settle();
        // No host sees another one fail.
        world.servers.iter_mut().for_each(|server| server.host = None);
        world.crash(2);
        (0..2).for_each(|i| reboot(&mut world, i));
        world.connect(0, 1);
        world.outwait_absent_peers();
        let goes_on = world.waits(0).is_none() && !world.host(0).is_unconfirmed();
        assert_eq!((goes_on, world.copied(1, 0)), (always, u64::from(always)));
    }
}

#[test]
fn t3_a_host_without_tags_admits_no_more_than_one_with_tags_can_hold() {
    let mut world = Hosts::new(3);
    world.tag_records(1);
    while !world.guest(0).stream_full() {
        world.write(0, &accept(1));
        world.settle();
    }
    assert_eq!(world.copied(1, 0), world.copied(0, 0));
    assert_eq!(world.guest(0).room(id(0)), world.guest(1).room(id(0)), "its guest knows that");
}
