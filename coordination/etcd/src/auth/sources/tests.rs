use std::net::{Ipv4Addr, Ipv6Addr};

use super::*;
use crate::limits::WAITING_PASSWORDS;

fn source(address: &str) -> Source {
    address.parse::<IpAddr>().unwrap().into()
}

fn in_site(network: u16, host: u16) -> Source {
    IpAddr::from(Ipv6Addr::new(0x2001, 0xdb8, 1, network, 0, 0, 0, host)).into()
}

/// Offers a job from each source, and returns how many were taken.
fn flood(queue: &mut FairQueue<&str>, sources: impl IntoIterator<Item = Source>) -> usize {
    let before = queue.len;
    for source in sources {
        if queue.has_room_for(source) {
            queue.push(source, "guess");
        }
    }
    queue.len - before
}

/// How many jobs run before a new one from this address.
fn jobs_before(queue: &mut FairQueue<&str>, address: &str) -> usize {
    assert!(queue.has_room_for(source(address)), "{address}");
    queue.push(source(address), "login");
    std::iter::from_fn(|| queue.pop()).position(|job| job == "login").unwrap()
}

#[test]
fn a13_one_address_fills_only_its_own_line() {
    for (guesser, neighbour) in [("192.0.2.1", "192.0.2.2"), ("2001:db8::1", "2001:db8::2")] {
        let mut queue = FairQueue::default();
        assert_eq!(flood(&mut queue, [source(guesser); 1000]), WAITING_PASSWORDS);
        assert_eq!(jobs_before(&mut queue, neighbour), 1);
    }
}

#[test]
fn a13_an_ipv4_address_is_the_same_on_a_port_for_ipv6() {
    let mut queue = FairQueue::default();
    flood(&mut queue, [source("192.0.2.1"); 1000]);
    assert!(!queue.has_room_for(source("::ffff:192.0.2.1")));
    assert_eq!(jobs_before(&mut queue, "::ffff:192.0.2.2"), 1);
}

#[test]
fn a13_all_addresses_of_a_network_or_a_site_have_one_turn() {
    let mut queue = FairQueue::default();
    let network = (0..5000).map(|host| in_site(0, host));
    assert_eq!(flood(&mut queue, network), ALL_WAITING_PASSWORDS / 4);
    assert_eq!(jobs_before(&mut queue, "2001:db8:1:1::1"), 1);

    let mut queue = FairQueue::default();
    let site = (0..5000).map(|network| in_site(network, 1));
    assert_eq!(flood(&mut queue, site), ALL_WAITING_PASSWORDS / 2);
    for other in ["2001:db8:2::1", "192.0.2.1"] {
        assert_eq!(jobs_before(&mut queue, other), 1);
    }
}

#[test]
fn a13_a_steady_flood_from_hundreds_of_addresses_leaves_room() {
    let guessers = || (0..300).map(|it| Source::from(IpAddr::from(Ipv4Addr::from_bits(it))));
    let mut queue = FairQueue::default();
    for _ in 0..20 {
        flood(&mut queue, guessers());
    }
    for _ in 0..20 {
        queue.pop();
        flood(&mut queue, guessers());
    }
    assert!(jobs_before(&mut queue, "192.0.2.1") <= 300);
}

#[test]
fn the_tree_is_bounded_and_keeps_nothing_of_jobs_that_have_run() {
    let mut queue = FairQueue::default();
    let all = (0..5000).map(|it| Source::from(IpAddr::from(Ipv4Addr::from_bits(it))));
    assert_eq!(flood(&mut queue, all), ALL_WAITING_PASSWORDS);
    assert_eq!(std::iter::from_fn(|| queue.pop()).count(), ALL_WAITING_PASSWORDS);
    assert!(queue.branches.is_empty());
}
