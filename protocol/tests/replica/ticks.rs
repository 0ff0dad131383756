//! L3: an idle cluster ticks, for its leases and for its guards.

use protocol::application::{Application, Bytes, Delivered, Malformed};
use protocol::limits::LEASE_TICK;
use shared_registers::ids::{Micros, OrderNumber, Seq, Term};
use shared_registers::layout::DropReason;
use shared_registers::order::TICK;
use testing::bodies::{change, propose};
use testing::guests::{Guests, config, roomy};
use testing::hosts::Shape;
use testing::keys::order;
use testing::mailboxes::Mailboxes;

use crate::lease_clock::clock_at;

const TICK_MS: u64 = LEASE_TICK.0 / 1000;

/// Has a lease from its first request until its clock shows three ticks.
#[derive(Default)]
struct Lease {
    mailboxes: Mailboxes,
    left: Option<u64>,
}

impl Application for Lease {
    fn execute(&mut self, message: &Delivered<'_>) -> Vec<u8> {
        self.left.get_or_insert(3 * LEASE_TICK.0);
        self.mailboxes.execute(message)
    }

    fn snapshot(&mut self) -> Vec<Bytes> {
        Vec::new()
    }

    fn restore(&mut self, _: &[Bytes]) -> Result<(), Malformed> {
        Err(Malformed)
    }

    fn advance(&mut self, micros: u64) {
        self.left = self.left.map(|left| left.saturating_sub(micros));
        self.mailboxes.advance(micros);
    }

    fn waits_for_lease_clock(&self) -> bool {
        self.left > Some(0)
    }
}

fn cluster() -> Guests {
    let shape = Shape { lease_clock: true, ..roomy(1) };
    Guests::running(shape, config(&shape), || Box::new(Lease::default()))
}

fn request(cluster: &mut Guests, count: u64) -> u64 {
    cluster.send_all(&order(3, 0, 1, count, b""));
    cluster.pass_until(5_000, |cluster| cluster.delivered(count));
    clock_at(cluster, count)
}

#[test]
fn l3_idle_time_outlasts_a_sequencer_change_and_takes_no_order_number() {
    let mut cluster = cluster();
    request(&mut cluster, 1);
    cluster.pass(2 * TICK_MS + 500);
    cluster.kill_host(0);
    assert_eq!(request(&mut cluster, 2), 2 * TICK_MS);
    assert_eq!(cluster.status(1), (Term(1), OrderNumber(2)));
}

#[test]
fn l3_ticks_begin_and_end_with_the_lease() {
    let mut cluster = cluster();
    cluster.pass(TICK_MS + 100);
    assert_eq!(cluster.hosts.copied(0, 0), 0);
    request(&mut cluster, 1);
    cluster.pass(5 * TICK_MS);
    assert_eq!(cluster.hosts.copied_all(0), [5; 3], "the request, three ticks and a beat");
}

#[test]
fn l3_no_tick_goes_into_a_cluster_that_cannot_commit_it() {
    let mut cluster = cluster();
    request(&mut cluster, 1);
    (1..3).for_each(|i| cluster.kill_host(i));
    cluster.pass(TICK_MS + 100);
    assert_eq!(cluster.hosts.copied(0, 0), 1);
}

#[test]
fn l3_backups_follow_an_idle_sequencer_that_has_left_its_term() {
    let mut cluster = cluster();
    request(&mut cluster, 1);
    cluster.forge_at(0, Seq(2), &change(0));
    cluster.pass(2 * TICK_MS + 100);
    assert_eq!(cluster.status(1), (Term(1), OrderNumber(1)));
    assert_eq!(cluster.counter(1, "orders_skipped"), 1, "the new sequencer ticks");
}

#[test]
fn l3_they_follow_it_without_a_lease_too() {
    let mut cluster = cluster();
    cluster.forge_at(0, Seq(1), &change(0));
    cluster.pass_until(TICK_MS + 100, |cluster| cluster.status(0).0 == Term(1));
}

#[test]
fn u4_guarded_guests_keep_writing_even_if_the_sequencer_is_silent() {
    let mut cluster = cluster();
    (0..3).for_each(|i| cluster.guest_mut(i).tick_every(Some(Micros::from_ms(20))));
    cluster.pass(70);
    assert_eq!(cluster.hosts.copied_all(0), [6; 3], "three ticks and three beats");
    cluster.kill_guest(0);
    cluster.pass(2_000);
    assert_eq!(cluster.hosts.copied_all(0), [6, 106, 106]);
    assert_eq!(cluster.status(1), (Term(0), OrderNumber(0)));
}

#[test]
fn l3_a_tick_carries_nothing() {
    let mut cluster = cluster();
    cluster.kill_guest(0);
    let mut loaded = order(3, 0, 1, 1, b"not nothing");
    loaded.id = TICK;
    cluster.forge_at(0, Seq(1), &propose(0, 1, &[loaded]));
    assert_eq!(cluster.hosts.dropped(0, DropReason::UnknownClient), 1);
}
