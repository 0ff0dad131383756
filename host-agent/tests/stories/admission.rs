//! R1, R2, R3: what enters a stream, and what does not.

use std::sync::atomic::Ordering;

use protocol::messages::OrderMessage;
use shared_registers::host_side::Counter;
use shared_registers::ids::{ClientId, Seq, ServerId};
use shared_registers::layout::{DropReason, read, stream_word};
use shared_registers::words::WordsMut;
use testing::bodies::{self, accept, change};
use testing::hosts::Hosts;
use testing::keys::{order, signed_together, signing_key};

use crate::{propose, signed};

/// The largest payload.
const MAX_PAYLOAD: usize = 1000;

/// Records of the longest stream; those that are not exposed, and CHANGEs among them.
fn queues(world: &mut Hosts) -> [usize; 3] {
    let [here, waiting, changes, ..] = world.host(0).queues();
    [here, waiting, changes].map(|(_, length, _)| length)
}

/// Writes one frame that must be dropped for `reason`; returns the requests that were named.
fn dropped(world: &mut Hosts, body: &[u8], reason: DropReason) -> Vec<usize> {
    let before = (world.copied(0, 0), world.dropped(0, reason));
    world.write(0, body);
    world.servers[0].written -= 1;
    let notice = world.guest(0).drop_notice().expect("a notice");
    assert_eq!(notice.reason, Some(reason));
    assert_eq!(notice.seq, Seq(before.0 + 1));
    assert_eq!((world.copied(0, 0), world.dropped(0, reason)), (before.0, before.1 + 1));
    notice.orders
}

#[test]
fn well_formed_and_authentic_frames_enter_and_nothing_else() {
    let mut world = Hosts::new(3);
    world.write(0, &propose(0, &[(0, b"a"), (2, &[7; MAX_PAYLOAD])]));
    world.write(0, &accept(1));
    world.write(0, &change(0));
    let counts = [Counter::Proposes, Counter::Accepts, Counter::Changes];
    assert_eq!(counts.map(|counter| world.counter(0, counter)), [1, 1, 1]);

    // R1: not of the shape.
    assert!(dropped(&mut world, b"", DropReason::Malformed).is_empty());
    assert!(dropped(&mut world, b"no body", DropReason::Malformed).is_empty());
    let mut tail = accept(2);
    tail.push(0);
    dropped(&mut world, &tail, DropReason::Malformed);
    // R1: each request's client, size and MAC; all that fail are named.
    let unknown = propose(0, &[(0, b"a"), (3, b"b")]);
    assert_eq!(dropped(&mut world, &unknown, DropReason::UnknownClient), [1]);
    let large = propose(0, &[(0, &[7; MAX_PAYLOAD + 1]), (1, b"b")]);
    assert_eq!(dropped(&mut world, &large, DropReason::TooLarge), [0]);
    let foreign = propose(1, &[(0, b"a")]);
    assert_eq!(dropped(&mut world, &foreign, DropReason::OrderMac), [0]);

    world.write(0, &accept(3));
    assert_eq!(world.copied(0, 0), 4);
}

#[test]
fn a_signature_is_admitted_in_place_of_a_mac_by_every_host() {
    let mut world = Hosts::new(3);
    for host in 0..3 {
        world.write(host, &signed(0, 0, b"pay"));
        assert_eq!(world.counter(host, Counter::Proposes), 1);
    }
    // Another client's; and altered in its payload, its signature and its digest.
    assert_eq!(dropped(&mut world, &signed(1, 0, b"pay"), DropReason::OrderMac), [0]);
    for from_the_end in [1, 4, 4 + 64] {
        let mut altered = signed(0, 0, b"pay");
        let at = altered.len() - from_the_end;
        altered[at] ^= 1;
        assert_eq!(dropped(&mut world, &altered, DropReason::OrderMac), [0]);
    }
    assert_eq!(world.counter(0, Counter::OrderMacFailed), 4);
}

#[test]
fn a_shared_signature_admits_its_own_requests_and_no_others() {
    let mut world = Hosts::new(3);
    let group = signed_together(3, 0, 64);
    for part in [&group[..], &group[5..7], &group[63..]] {
        world.write(0, &bodies::propose(0, 1, part));
    }
    assert_eq!(world.counter(0, Counter::Proposes), 3);

    // Each forgery follows a request whose signature the host has just verified.
    let macs = group[1].macs.clone();
    let signature = group[1].signature;
    let invented = OrderMessage { macs, signature, ..order(3, 0, 1, 2, b"pay more") };
    let altered = OrderMessage { payload: b"pay more".to_vec(), ..group[1].clone() };
    let without_path = OrderMessage { macs: Vec::new(), ..group[1].clone() };
    let mut own = order(3, 0, 1, 1, b"a");
    let mut foreign = order(3, 1, 1, 1, b"b");
    signing_key(ClientId(0)).sign_together(&mut [&mut own, &mut foreign]);
    let first = &group[0];
    for (right, forged) in
        [(first, invented), (first, altered), (first, without_path), (&own, foreign)]
    {
        let body = bodies::propose(0, 1, &[right.clone(), forged.clone(), forged]);
        assert_eq!(dropped(&mut world, &body, DropReason::OrderMac), [1, 2]);
    }
}

#[test]
fn paths_must_be_whole_short_and_belong_to_signed_requests() {
    let mut world = Hosts::new(3);
    let step = |request: u8| [&[request, 0][..], &[7; 32]].concat();
    for (body, paths) in [
        (signed(0, 0, b"a"), step(0)[1..].to_vec()),
        (signed(0, 0, b"a"), step(0).repeat(7)),
        (signed(0, 0, b"a"), step(1)),
        (propose(0, &[(0, b"a")]), step(0)),
        (accept(1), step(0)),
    ] {
        dropped(&mut world, &[body, paths].concat(), DropReason::Malformed);
    }
}

#[test]
fn every_order_whose_mac_fails_is_named_and_the_rest_goes_through() {
    let mut world = Hosts::new(3);
    let mut body = propose(0, &[(0, b"one"), (1, b"two"), (2, b"three"), (0, b"four")]);
    for payload in [&b"two"[..], b"four"] {
        let at = body.windows(payload.len()).position(|w| w == payload).unwrap();
        body[at] ^= 1;
    }
    assert_eq!(dropped(&mut world, &body, DropReason::OrderMac), [1, 3]);
    assert_eq!(world.counter(0, Counter::OrderMacFailed), 2);
    world.write(0, &propose(0, &[(0, b"one")]));
    assert_eq!(world.copied(0, 0), 1);
}

#[test]
fn after_a_drop_everything_is_dropped_until_it_is_acknowledged() {
    let mut world = Hosts::new(3);
    // Pipelined: the guest does not know yet that the first one fails.
    world.write_only(0, b"bad");
    world.write_only(0, &accept(1));
    world.write_only(0, b"bad too");
    world.poll_write_file(0);
    assert_eq!(world.copied(0, 0), 0);
    assert_eq!(world.host(0).registers().drops(), 1);
    assert_eq!(world.counter(0, Counter::DroppedUnacknowledged), 2);
    // A frame with the right number that does not acknowledge is dropped as well.
    world.servers[0].written = 0;
    world.write(0, &accept(1));
    assert_eq!((world.copied(0, 0), world.counter(0, Counter::DroppedUnacknowledged)), (0, 3));

    assert_eq!(world.guest(0).drop_notice().unwrap().drops, 1);
    world.servers[0].written = 0;
    world.write(0, &accept(1));
    assert_eq!((world.copied(0, 0), world.host(0).registers().drops()), (1, 1));
}

#[test]
fn a_frame_out_of_its_place_is_dropped_and_one_admitted_before_is_passed_over() {
    let mut world = Hosts::new(3);
    world.write(0, &accept(1));
    world.servers[0].written = 0;
    world.write(0, &accept(1)); // R3: at most once
    assert_eq!((world.copied(0, 0), world.counter(0, Counter::DroppedStale)), (1, 1));
    assert!(world.guest(0).drop_notice().is_none(), "a stale frame needs no notice");

    world.servers[0].written = 2;
    world.write(0, &accept(2));
    let notice = world.guest(0).drop_notice().unwrap();
    assert_eq!((notice.reason, notice.seq), (Some(DropReason::Number), Seq(2)));
    world.servers[0].written = 1;
    world.write(0, &accept(2));
    assert_eq!(world.copied(0, 0), 2);
}

#[test]
fn garbage_in_the_write_file_is_told_and_skipped() {
    let mut world = Hosts::new(3);
    world.write_only(0, &accept(1));
    let frames = world.shape.geometry(0).frame_ring();
    world.servers[0].write.store(frames.base, 0x1234, Ordering::SeqCst);
    world.poll_write_file(0);
    let notice = world.guest(0).drop_notice().unwrap();
    assert_eq!((notice.reason, notice.seq), (Some(DropReason::Framing), Seq(1)));
    world.servers[0].written = 0;
    world.write(0, &accept(1));
    assert_eq!(world.copied(0, 0), 1);
}

#[test]
fn a_change_needs_f_plus_1_exposed_ones_of_the_term_before() {
    let mut world = Hosts::new(3);
    dropped(&mut world, &change(1), DropReason::Change); // nobody has left term 0
    world.write(0, &change(0));
    dropped(&mut world, &change(0), DropReason::Change); // not above its last
    dropped(&mut world, &change(1), DropReason::Change); // the own one alone is not f+1
    world.write(1, &change(0));
    dropped(&mut world, &change(1), DropReason::Change); // written, and not here yet
    world.settle();
    dropped(&mut world, &change(2), DropReason::Change);
    world.write(0, &change(1));
    // A host that restarts knows all that again from the streams.
    world.settle();
    world.crash(0);
    world.restart_confirmed(0);
    dropped(&mut world, &change(1), DropReason::Change);
    dropped(&mut world, &change(2), DropReason::Change);
    world.connect(0, 1);
    world.write(1, &change(1));
    world.settle();
    world.write(0, &change(2));
    assert_eq!(world.copied(0, 0), 3);
}

#[test]
fn a_host_that_restarts_knows_the_changes_before_anything_new_comes() {
    // R1. When it forgot them, a guest could write a CHANGE twice, and one whose sequencer was down
    // could never leave its term: nothing new came any more.
    let mut world = Hosts::new(3);
    world.write(0, &change(0));
    world.write(1, &change(0));
    world.settle();
    world.crash(0);
    world.restart_confirmed(0);
    dropped(&mut world, &change(0), DropReason::Change);
    world.crash(0);
    world.restart_confirmed(0);
    world.write(0, &change(1));
    assert_eq!(world.copied(0, 0), 2);
}

#[test]
fn a_change_that_is_here_and_hidden_allows_nothing() {
    // R1 counts what the guest may see (R4), not what the host holds.
    let mut world = Hosts::new(3);
    world.write(1, &accept(1));
    world.send_all(1, 2);
    world.write(2, &change(0));
    world.send_all(2, 0); // names server 1's record, which host 0 lacks
    world.write(0, &change(0));
    assert_eq!(world.copied(0, 2), 1);
    assert_eq!(queues(&mut world), [1, 1, 1]);
    dropped(&mut world, &change(1), DropReason::Change);
    world.send_all(1, 0);
    assert_eq!(queues(&mut world), [1, 0, 1]);
    world.write(0, &change(1));
    assert_eq!((world.copied(0, 0), queues(&mut world)), (2, [2, 0, 2]));
}

#[test]
fn a_guest_cannot_write_as_another() {
    // R2: the same frame through two hosts stands in two streams, each its host's.
    let mut world = Hosts::new(3);
    for i in [1, 2] {
        world.write(i, &accept(7));
    }
    world.settle();
    for reader in 0..3 {
        let counts = [0, 1, 2].map(|writer| world.read(reader, writer).len());
        assert_eq!(counts, [0, 1, 1]);
    }
}

#[test]
fn a_killed_host_goes_on_where_it_was_and_admits_no_frame_twice() {
    let mut world = Hosts::new(3);
    world.write(0, &accept(1));
    let consumed = world.peek(0, read::CONSUMED);
    world.write(0, &accept(2));
    world.crash(0);
    // Killed after the admission and before the frame counted as taken.
    world.poke(0, read::CONSUMED, |_| consumed);
    // And between the two stores of either end: R6 takes the counts.
    world.poke(0, stream_word(ServerId(0), read::COPIED_AT), |at| at + 64);
    world.poke(0, stream_word(ServerId(0), read::EXPOSED_AT), |_| 0);
    world.restart_confirmed(0);
    world.poll_write_file(0);
    assert_eq!((world.copied(0, 0), world.counter(0, Counter::DroppedStale)), (2, 1));
    world.write(0, &accept(3));
    world.connect(0, 1);
    world.connect(0, 2);
    world.settle();
    for reader in 0..3 {
        let bodies: Vec<_> = world.read(reader, 0).into_iter().map(|(_, body)| body).collect();
        assert_eq!(bodies, [accept(1), accept(2), accept(3)]);
    }
}

#[test]
fn a_drop_outlives_its_host() {
    let mut world = Hosts::new(3);
    let consumed = [read::CONSUMED, read::CONSUMED_CRCS].map(|word| (word, world.peek(0, word)));
    world.write_only(0, b"bad");
    world.write_only(0, &accept(1));
    world.poll_write_file(0);
    world.crash(0);
    consumed.into_iter().for_each(|(word, before)| world.poke(0, word, |_| before));
    world.restart_confirmed(0);
    world.poll_write_file(0);
    assert_eq!((world.copied(0, 0), world.host(0).registers().drops()), (0, 1));
    assert_eq!(world.counter(0, Counter::DroppedUnacknowledged), 3);
}
