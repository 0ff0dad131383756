//! S16: a host erases old records when client 0 asks, and only those that it may reclaim.

use std::sync::atomic::Ordering;

use protocol::erasure::erase_payload;
use shared_registers::ids::OrderNumber;
use shared_registers::words::Words;
use testing::bodies::claim;
use testing::hosts::Hosts;

use crate::propose;

/// It is long enough to fill a whole word wherever it begins.
const OLD_VALUE: [u8; 16] = [0xa5; 16];

fn holds_old_value(world: &Hosts, host: usize) -> bool {
    let (read, _) = world.files(host);
    (0..read.len()).any(|word| read.load(word, Ordering::Relaxed) == u64::from_le_bytes([0xa5; 8]))
}

fn ask(world: &mut Hosts, client: u32) {
    world.write(0, &propose(0, &[(client, &erase_payload(OrderNumber(1)))]));
    world.settle();
}

/// Makes a checkpoint stable that covers all that host 0 has exposed.
fn checkpoint(world: &mut Hosts, batch: u64) {
    let cut = world.exposed(0);
    (0..2).for_each(|host| world.write(host, &claim(batch, 7, &cut)));
    world.settle();
}

/// Lets each host erase. Returns which of them still have the old value.
fn erase(world: &mut Hosts) -> [bool; 3] {
    [0, 1, 2].map(|host| {
        world.sync_now(host);
        world.host(host).erase_old_records();
        holds_old_value(world, host)
    })
}

fn with_old_value() -> Hosts {
    let mut world = Hosts::new(3);
    world.write(2, &propose(2, &[(1, &OLD_VALUE)]));
    world.settle();
    world
}

#[test]
fn s16_records_go_only_for_client_0() {
    let mut world = with_old_value();
    checkpoint(&mut world, 1);
    ask(&mut world, 1);
    assert_eq!(erase(&mut world), [true; 3]);
    assert_eq!(world.first(0), [0; 3]);
    ask(&mut world, 0);
    assert_eq!(erase(&mut world), [false; 3]);
}

#[test]
fn s16_records_wait_for_a_stable_checkpoint_also_across_a_restart() {
    let mut world = with_old_value();
    ask(&mut world, 0);
    assert_eq!(erase(&mut world), [true; 3]);
    world.crash(1);
    world.restart_confirmed(1);
    world.join(1);
    world.settle();
    checkpoint(&mut world, 1);
    assert_eq!(erase(&mut world), [false; 3]);

    // What is left of the file is whole, and later records are reclaimed as lazily as ever.
    world.crash(2);
    world.restart_confirmed(2);
    assert_eq!(world.copied_all(2), world.copied_all(0));
    let first = world.first(0);
    checkpoint(&mut world, 2);
    erase(&mut world);
    assert_eq!(world.first(0), first);
}

#[test]
fn s16_a_host_that_has_missed_the_request_erases_after_its_jump() {
    let mut world = with_old_value();
    (0..2).for_each(|host| world.cut(host, 2));
    ask(&mut world, 0);
    checkpoint(&mut world, 1);
    assert_eq!(erase(&mut world), [false, false, true]);
    world.join(2);
    world.exchanges(2);
    assert_eq!(erase(&mut world), [false; 3]);
}

#[test]
fn s16_a_record_that_arrives_late_goes_with_the_next_checkpoint() {
    let mut world = Hosts::new(3);
    (0..2).for_each(|host| world.cut(host, 2));
    world.write(2, &propose(2, &[(1, &OLD_VALUE)]));
    ask(&mut world, 0);
    checkpoint(&mut world, 1);
    erase(&mut world);
    world.join(2);
    world.exchanges(2);
    assert!(holds_old_value(&world, 0));
    checkpoint(&mut world, 2);
    assert_eq!(erase(&mut world), [false; 3]);
}
