//! L1: the time that a host writes into each PROPOSE.

use shared_registers::ids::{Batch, Micros, Term};
use shared_registers::record::{Body, Propose, Record};
use testing::bodies::{accept, change, encoded};
use testing::hosts::{Hosts, Shape};

use crate::signed;

fn hosts() -> Hosts {
    Hosts::connected(Shape { lease_clock: true, ..Shape::small(3) })
}

fn propose(term: u64) -> Vec<u8> {
    let term = Term(term);
    let batch = Batch(0);
    encoded(&Body::Propose(Propose { term, batch, evidence: vec![], orders: vec![] }))
}

/// The stamp of the last record that guest 0 wrote, at this host.
fn last_elapsed(hosts: &Hosts, host: usize) -> u32 {
    let record = hosts.record(host, 0, hosts.servers[0].written).unwrap();
    Record::decode(&record, 3).unwrap().stamp.elapsed
}

/// Advances only the raw clock, lets guest 0 write `body`, and returns its stamp.
fn write_after(hosts: &mut Hosts, micros: u64, body: &[u8]) -> u32 {
    hosts.now.raw.0 += micros;
    hosts.write_only(0, body);
    hosts.admit(0);
    last_elapsed(hosts, 0)
}

#[test]
fn l1_only_proposals_of_the_term_after_the_last_change_count() {
    let mut hosts = hosts();
    let stamps = [
        (propose(0), 0),
        (propose(0), 10),
        (accept(1), 0),
        (propose(3), 0),
        (propose(0), 30),
        (change(0), 0),
        (propose(0), 0),
        (propose(1), 0),
        (propose(0), 0),
        (propose(1), 20),
    ];
    for (step, (body, elapsed)) in stamps.iter().enumerate() {
        assert_eq!(write_after(&mut hosts, 10, body), *elapsed, "step {step}");
    }
}

#[test]
fn l1_a_dropped_proposal_takes_no_time_away() {
    let mut hosts = hosts();
    write_after(&mut hosts, 0, &propose(0));
    hosts.pass(Micros(10));
    hosts.write_only(0, &signed(1, 0, b"forged"));
    hosts.admit(0);
    hosts.servers[0].written -= 1;
    assert!(hosts.guest(0).drop_notice().is_some());
    assert_eq!(write_after(&mut hosts, 5, &propose(0)), 15);
}

#[test]
fn l1_the_number_saturates() {
    let mut hosts = hosts();
    let stamps = [0, (1 << 32) + 5, 5].map(|micros| write_after(&mut hosts, micros, &propose(0)));
    assert_eq!(stamps, [0, u32::MAX, 5]);
}

#[test]
fn l1_the_clock_is_read_after_the_frame_was_copied() {
    let mut hosts = hosts();
    write_after(&mut hosts, 0, &propose(0));
    hosts.write_only(0, &propose(0));
    assert!(hosts.poll_write_file(0).more);
    assert_eq!(hosts.copied(0, 0), 1);
    hosts.pass(Micros(500));
    assert!(!hosts.poll_write_file(0).more);
    assert_eq!(last_elapsed(&hosts, 0), 500);
}

#[test]
fn l1_a_restart_adds_no_time_and_loses_no_frame() {
    let mut hosts = hosts();
    write_after(&mut hosts, 0, &change(0));
    write_after(&mut hosts, 0, &propose(1));
    // The host has copied this frame, but not admitted it.
    hosts.write(0, &propose(1));
    hosts.crash(0);
    hosts.pass(Micros(500));
    hosts.restart_confirmed(0);
    hosts.admit(0);
    assert_eq!((hosts.copied(0, 0), last_elapsed(&hosts, 0)), (3, 0));
    assert_eq!(write_after(&mut hosts, 7, &propose(1)), 7);
}

#[test]
fn l1_a_host_without_the_setting_writes_zero_and_accepts_the_stamps_of_others() {
    let mut hosts = Hosts::new(3);
    assert_eq!([9, 9].map(|micros| write_after(&mut hosts, micros, &propose(0))), [0, 0]);
    hosts.shape.lease_clock = true;
    hosts.crash(0);
    hosts.restart_confirmed(0);
    assert_eq!([9, 9].map(|micros| write_after(&mut hosts, micros, &propose(0))), [0, 9]);
    hosts.connect_all();
    assert_eq!(last_elapsed(&hosts, 1), 9);
    assert_eq!(hosts.read(1, 0).len(), 4);
}
