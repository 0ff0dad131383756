//! Scenes in which a host starts, and must ask its peers before it admits a record (R13).

use host_agent::{Input, PeerFault};
use shared_registers::ids::Micros;
use shared_registers::layout::LinkState;
use testing::bodies::accept;
use testing::hosts::{Hosts, id};

use super::{assert_all_agree, cluster, write};

/// Server 1 is off during a write, and server 0 is then rolled back. Both start together and meet,
/// while host 2 runs and has the write. It connects after `delay`.
fn two_start_beside_the_keeper(delay: fn(&mut Hosts), is_listening: bool) {
    let mut world = cluster();
    let copy = world.copy_disk(0);
    world.crash(1);
    write(&mut world, &[0, 2]);
    let answered = world.record(2, 0, 2);
    world.put_back(0, &copy);
    world.start_in_boot(1, 1);
    [0, 1].into_iter().for_each(|i| world.host(i).note_port(id(2), is_listening));
    world.connect(0, 1);
    world.exchanges(1);
    delay(&mut world);
    world.write(0, &accept(9));
    world.join(2);
    world.exchanges(5);
    assert_all_agree(&world);
    assert!(answered.is_some() && world.record(0, 0, 2) == answered);
}

pub(super) fn the_keeper_connects_last() {
    two_start_beside_the_keeper(|world| world.exchanges(38), false);
}

pub(super) fn the_keepers_dial_is_pending() {
    two_start_beside_the_keeper(|world| world.exchanges(198), true);
}

pub(super) fn the_starting_hosts_stall() {
    two_start_beside_the_keeper(|world| world.pass(Micros::from_ms(60_000)), true);
}

/// The guest must not give that peer more time if it becomes the sequencer.
pub(super) fn a_peer_stays_down() {
    let mut world = cluster();
    [0, 1].into_iter().for_each(|i| world.crash(i));
    world.restart(0);
    world.join(0);
    world.exchanges(1);
    let links = |world: &mut Hosts| Vec::from_iter(world.guest(0).hints().map(|hint| hint.state));
    assert_eq!(links(&mut world)[1..], [LinkState::Never, LinkState::Up]);
    world.outwait_absent_peers();
    assert_eq!(links(&mut world), [LinkState::Never, LinkState::Lost, LinkState::Up]);
}

pub(super) fn a_volume_is_rolled_back_and_starts_first() {
    let mut world = cluster();
    let copy = world.copy_disk(0);
    write(&mut world, &[0, 0]);
    let answered = world.record(2, 0, 2);
    world.put_back_without_reboot(0, &copy);
    world.write(0, &accept(9));
    world.pass(Micros::from_ms(60_000));
    world.poll_write_file(0);
    world.join(0);
    world.exchanges(5);
    assert_all_agree(&world);
    assert!(answered.is_some() && world.record(0, 0, 2) == answered);
}

/// Host 0 is rebuilt on another machine, and the old process then restarts with a record that no
/// peer has. If it recovered, the two machines would displace each other for ever.
pub(super) fn a_second_machine_has_the_same_keys() {
    let mut world = cluster();
    (1..3).for_each(|peer| world.cut(0, peer));
    write(&mut world, &[0]);
    let old_machine = world.copy_disk(0);
    world.replace(0);
    world.exchanges(5);
    world.put_back_without_reboot(0, &old_machine);
    assert!(world.host(0).is_unconfirmed());
    world.connect(0, 1);
    world.send(0, 1);
    assert_eq!(next_frame_from_host_1(&mut world), Err(PeerFault::Over { floor: 2 }));
}

fn next_frame_from_host_1(world: &mut Hosts) -> Result<(), PeerFault> {
    let now = world.now;
    let mut frame = Vec::new();
    assert!(world.host(1).next_frame(id(0), &mut frame));
    world.host(0).step(now, Input::PeerFrame(id(1), &frame)).map(drop)
}
