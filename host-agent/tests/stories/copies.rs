//! Tests that a host that syncs first shows copies to its guest at once, and to nobody else (R10).

use host_agent::Input;
use shared_registers::host_side::HostRegisters;
use shared_registers::ids::Seq;
use shared_registers::layout::{SET, read};
use shared_registers::limits::SYNCS_PER_HEADER;
use shared_registers::words::WordsMut;
use testing::bodies::accept;
use testing::hosts::{Hosts, id};

use crate::sync_first::{marked, reboot};
use crate::synced::{heeded, synced};

/// Hosts that always sync first. Host 1 has an unsynced copy of record `seq` of stream 0.
fn with_a_copy(seq: u64) -> Hosts {
    let mut world = heeded();
    (0..3).for_each(|i| world.host(i).always_sync_first());
    for batch in 1..=seq {
        world.exchanges(1);
        world.write(0, &accept(batch));
        world.settle();
    }
    assert!(marked(&world, 1) && on_disk(&world, 0, 0) && !on_disk(&world, 1, 0));
    assert_eq!((world.exposed(1)[0], synced(&mut world, 1)[0]), (seq, seq - 1));
    world
}

fn first_word(world: &Hosts, writer: usize) -> usize {
    world.shape.geometry(0).stream_ring(id(writer)).base
}

fn on_disk(world: &Hosts, i: usize, writer: usize) -> bool {
    world.files(i).0.is_synced(first_word(world, writer)..first_word(world, writer + 1))
}

#[test]
fn r10_one_sync_covers_a_copy_and_the_vote_for_it() {
    let mut world = with_a_copy(1);
    world.guest(1).want_sync(Seq(1));
    world.host(1).must_ring();
    world.write(1, &accept(1));
    assert!(!on_disk(&world, 1, 0) && world.exposed(1) == [1, 0, 0]);
    world.settle();
    assert!(on_disk(&world, 1, 0) && on_disk(&world, 1, 1));
    assert_eq!(synced(&mut world, 1), [1, 1, 0]);
    // The sequencer writes no vote, so it has to ask.
    assert_eq!((world.exposed(0), synced(&mut world, 0)), (vec![1, 1, 0], vec![1, 0, 0]));
    world.guest(0).want_sync(Seq(0));
    world.host(0).must_ring();
    assert!(on_disk(&world, 0, 1) && synced(&mut world, 0) == [1, 1, 0]);
}

#[test]
fn r10_while_one_of_three_is_away_a_vote_is_synced_unasked_and_a_proposal_is_not() {
    let mut world = with_a_copy(1);
    world.crash(2);
    world.settle();
    world.write(0, &crate::propose(0, &[(0, b"request")]));
    world.settle();
    assert!(world.exposed(1)[0] == 2 && !on_disk(&world, 1, 0));
    world.write(1, &accept(1));
    world.settle();
    assert_eq!(synced(&mut world, 0), [2, 1, 0]);
}

#[test]
fn r10_a_copy_is_synced_before_it_is_counted_or_forwarded() {
    let mut world = with_a_copy(1);
    world.exchanges(1);
    assert!(on_disk(&world, 1, 0));
    world.cut(0, 2);
    world.exchanges(1);
    world.write(0, &accept(2));
    world.settle();
    assert!(world.copied(2, 0) == 2 && on_disk(&world, 1, 0));
}

#[test]
fn r10_a_guest_that_has_not_opted_in_sees_only_synced_copies() {
    let mut world = with_a_copy(1);
    world.step(1, Input::Greet);
    assert!(on_disk(&world, 1, 0));
    world.exchanges(1);
    world.write(0, &accept(2));
    world.settle();
    assert!(world.exposed(1)[0] == 2 && on_disk(&world, 1, 0));
    assert_eq!(synced(&mut world, 1), [SET; 3]);
}

#[test]
fn r10_whichever_pages_a_power_failure_leaves_the_host_needs_no_recovery() {
    for (seq, pages) in (1..=2).flat_map(|seq| (0..8_u64).map(move |pages| (seq, pages))) {
        let mut world = with_a_copy(seq);
        world.write(1, &accept(seq));
        let [header, copy, vote] = [0, 1, 2].map(|bit| pages >> bit & 1 == 1);
        let mut written = [header, copy, vote].into_iter();
        world.crash(1);
        world.crash(2);
        world.files(1).0.power_failure(|| written.next().unwrap_or(true));
        reboot(&mut world, 1);
        let votes = u64::from(copy && vote);
        let left = vec![seq - u64::from(!copy), votes, 0];
        assert_eq!((world.waits(1), world.exposed(1)), (None, left), "pages {pages:03b}");
        world.connect(0, 1);
        world.outwait_absent_peers();
        world.write(1, &accept(9));
        world.settle();
        assert_eq!(world.body(0, 1, votes + 1), Some(accept(9)));
    }
}

#[test]
fn r10_damage_to_a_synced_copy_is_not_taken_for_a_power_failure() {
    let mut world = with_a_copy(SYNCS_PER_HEADER + 2);
    world.crash(1);
    world.files(1).0.power_failure(|| false);
    world.poke(1, first_word(&world, 0) + 2, |time| time ^ 1);
    world.files(1).0.sync().unwrap();
    reboot(&mut world, 1);
    assert!(world.waits(1).is_some());
}

#[test]
fn r10_a_copy_that_is_gone_without_a_reboot_needs_a_recovery() {
    let mut world = with_a_copy(1);
    world.crash(1);
    world.poke(1, first_word(&world, 0) + 2, |time| time ^ 1);
    let (read, write) = world.files(1);
    let found = HostRegisters::reopen(world.shape.geometry(1), read, write, None).unwrap();
    assert!(found.may_lack_records(world.peek(1, read::BOOT)));
}
