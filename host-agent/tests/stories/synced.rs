//! Tests durability `disk` (R9). A guest that holds back its replies until the sync sees records
//! before they are synced. Any other guest sees them afterwards.

use host_agent::Input;
use shared_registers::ids::Seq;
use shared_registers::layout::{SET, floor_to_word, floor_word};
use shared_registers::words::WordsMut;
use testing::bodies::accept;
use testing::hosts::{Hosts, Shape, id};

/// Connected hosts whose guests heed.
pub(crate) fn heeded() -> Hosts {
    let mut world = Hosts::connected(Shape { durable: true, ..Shape::small(3) });
    for i in 0..3 {
        assert_eq!(synced(&mut world, i), [SET; 3], "all that it is shown is synced first");
    }
    world.exchanges(1);
    assert!((0..3).all(|i| !world.registers(i).syncs_first()));
    world
}

/// What the guest of `i` sees to be synced.
pub(crate) fn synced(world: &mut Hosts, i: usize) -> Vec<u64> {
    world.guest(i).refresh_synced();
    assert!(world.guest(i).answers_wait());
    world.guest(i).synced().to_vec()
}

/// All machines lose their power, and whatever no disk has.
fn blackout(world: &mut Hosts) {
    for i in 0..3 {
        world.crash(i);
        world.files(i).0.power_failure(|| false);
        world.files(i).1.power_failure(|| false);
        world.recover(i);
    }
    world.connect_all();
    world.exchanges(10);
}

#[test]
fn what_the_guest_asked_for_and_was_told_to_be_synced_outlives_a_blackout() {
    let mut world = heeded();
    world.write(0, &accept(1));
    world.settle();
    for i in 0..3 {
        assert_eq!((world.exposed(i), synced(&mut world, i)), (vec![1, 0, 0], vec![0; 3]));
        assert!(!world.registers(i).wants_sync(), "nobody waits for it");
    }
    // Its second record is to be synced with what came before.
    world.guest(0).want_sync(Seq(2));
    assert!(!world.registers(0).wants_sync(), "it is not there yet");
    world.write(0, &accept(2));
    assert_eq!(synced(&mut world, 0), [2, 0, 0]);
    assert!(!world.registers(0).wants_sync(), "once is enough");
    world.write(0, &accept(3));
    assert_eq!(synced(&mut world, 0), [2, 0, 0], "the third came after it");
    blackout(&mut world);
    for i in 0..3 {
        assert_eq!((world.waits(i), world.exposed(i)), (None, vec![2, 0, 0]), "host {i}");
    }
}

#[test]
fn another_guest_is_shown_only_what_is_synced_until_it_heeds_that_too() {
    let mut world = heeded();
    world.write(0, &accept(1));
    world.step(0, Input::Greet);
    assert!(world.registers(0).syncs_first());
    // An older one knows nothing of it: whatever it answers for is on the disk.
    world.restart_guest(0);
    world.write(0, &accept(2));
    assert_eq!(world.registers(0).appended(id(0)).0, 2);
    assert_eq!(world.exposed(0), [1, 0, 0]);
    world.host(0).must_ring();
    assert_eq!(world.exposed(0), [2, 0, 0]);
    world.files(0).0.power_failure(|| false);
    assert_eq!(world.copied(0, 0), 2);
    world.exchanges(1);
    assert!(world.registers(0).syncs_first());
    assert_eq!(synced(&mut world, 0), [SET; 3]);
    world.exchanges(1);
    assert!(!world.registers(0).syncs_first());
}

#[test]
fn whoever_was_retired_and_is_not_back_yet_keeps_nothing_that_others_may_have_lost() {
    let mut world = Hosts::connected(Shape::small(3));
    world.write(1, &accept(1));
    world.settle();
    // In older releases, a host took records while it still counted as retired.
    world.poke(2, floor_word(id(2)), |_| floor_to_word(1));
    assert_eq!(world.copied(2, 1), 1);
    // Its disk alone has got that when the power fails.
    world.files(2).0.sync().unwrap();
    blackout(&mut world);
    for i in 0..3 {
        assert_eq!((world.waits(i), world.exposed(i)), (None, vec![0; 3]), "host {i}");
    }
}
