//! Leases, waiting batches, watches and news.

use coordination::SpaceRequest::{End, Keep};
use coordination::waiters::{self, LockId};

use crate::support::*;

#[test]
fn a_lease_ends_exactly_its_time_after_the_last_renewal_also_across_a_restart() {
    let mut s = Server::new();
    s.ok(1, lease(1, 100));
    s.ok(1, all([put("b", "").leased(1), put("a", "").leased(1)]));
    s.pass_ms(60);
    s.ok(2, Keep(1));
    s.restart();
    assert_eq!(s.pass_ms(99).next_expiry_us, Some(1000));
    let shown = inner!(Answer::Lease, s.ok(1, SpaceRequest::ShowLease { number: 1, keys: true }));
    assert_eq!((shown.left_ms, shown.keys), (1, vec![key!["a"], key!["b"]]));
    s.service.advance(1000);
    assert_eq!(s.ask(1, Keep(1)).answer, Err(Error::Expired(1)), "it ends before the request");
    assert_eq!(s.keys(), []);
}

#[test]
fn each_lease_that_ends_with_keys_takes_one_revision() {
    let mut s = Server::new();
    for number in 1..=3 {
        s.ok(1, lease(number, 10));
    }
    s.ok(1, all([put("c", "").leased(1), put("b", "").leased(1), put("a", "").leased(3)]));
    s.pass_ms(10);
    let events = inner!(Answer::Changes, s.ok(1, changes(2))).events;
    let seen = Vec::from_iter(events.into_iter().map(|event| (event.at.revision, event.key)));
    assert_eq!(seen, [(3, key!["b"]), (3, key!["c"]), (4, key!["a"])]);
}

#[test]
fn a_lease_has_a_number_that_is_free_in_its_space() {
    let mut s = Server::new();
    s.ok(1, lease(1, 10));
    assert_eq!(s.refused(2, lease(1, 10)), Error::Exists(Taken::Lease(1)));
    assert_eq!(s.refused(1, to(ETCD_SPACE, Keep(1))), Error::Expired(1));
    for expected in [2, 3] {
        let any = SpaceRequest::Lease { number: None, ttl_ms: 10 };
        assert_eq!(inner!(Answer::Lease, s.ok(1, any)).number, expected);
        s.ok(1, End(expected));
    }
}

#[test]
fn a_lock_goes_to_the_living_in_order_of_arrival_with_growing_tokens() {
    let mut s = Server::new();
    for (client, ttl_ms) in [(5, 10), (4, 10), (3, 20), (2, 30)] {
        let lock = when(Test::absent(key!["lock"])).then(put("lock", "").leased(client.into()));
        s.ok(client, lease(client.into(), ttl_ms));
        assert_eq!(s.ok(client, wait(1, client.into(), lock)) == Answer::Pending, client != 5);
    }
    let holder = |s: &mut Server| s.entry("lock").map(|lock| (lock.owner, lock.created));
    assert_eq!(holder(&mut s), Some((5, 2)));
    s.restart();
    s.service.advance(10_000);
    assert_eq!(holder(&mut s), Some((3, 4)), "waits are served before the request");
    assert_eq!(s.news(2), 0, "only the first in line is woken");
    assert!(s.collect(4, 0).open.is_empty());
    s.pass_ms(10);
    assert_eq!(holder(&mut s), Some((2, 6)));
}

#[test]
fn each_served_wait_takes_a_revision_and_can_let_an_earlier_one_go_on() {
    let mut s = Server::new();
    s.ok(2, wait(1, LONG, when(Test::exists(key!["b"]))));
    s.ok(3, wait(1, LONG, when(Test::exists(key!["a"])).then(put("b", ""))));
    assert_eq!(s.ask(1, put("a", "")).revision, 2);
    assert_eq!([3, 2].map(|client| s.collect(client, 0).grants[0].revision), [3, 4]);
}

#[test]
fn a_taken_entry_returns_as_it_was_if_the_lease_ends_before_the_acknowledgement() {
    let mut s = Server::new();
    s.ok(2, lease(2, 10));
    s.ok(2, take("job", 2));
    s.ok(3, take("job", LONG));
    s.ok(1, put("job", "x"));
    let first = s.collect(2, 0).grants.remove(0);
    assert!(s.passes(1, Test::exists(key!["job"])) && s.entry("job").is_none());
    assert_eq!(s.news(3), 0);
    s.pass_ms(10);
    let second = s.collect(3, 0);
    assert_eq!(second.grants[0].outcome, first.outcome);
    s.collect(3, second.covers);
    s.ok(0, End(LONG));
    assert!(s.passes(1, Test::absent(key!["job"])));
}

#[test]
fn a_taken_entry_does_not_outlive_its_own_lease() {
    let mut s = Server::new();
    s.ok(1, lease(1, 10));
    s.ok(2, take("job", LONG));
    s.ok(1, put("job", "").leased(1));
    s.pass_ms(10);
    s.ok(2, cancel(1, true));
    assert_eq!(s.keys(), []);
}

#[test]
fn cancel_returns_the_grant_whether_it_was_sent_or_not() {
    for (sent, give_back) in [(false, false), (false, true), (true, false), (true, true)] {
        let mut s = Server::new();
        s.ok(2, take("job", LONG));
        assert_eq!(s.refused(2, take("job", LONG)), Error::Exists(Taken::Ticket(1)));
        s.ok(1, put("job", ""));
        if sent {
            s.collect(2, 0);
        }
        assert_eq!(s.ok(3, cancel(1, true)), Answer::Cancelled(None), "not its ticket");
        assert!(inner!(Answer::Cancelled, s.ok(2, cancel(1, give_back))).is_some());
        assert_eq!(s.passes(1, Test::exists(key!["job"])), give_back);
    }
}

#[test]
fn news_is_the_last_order_number_that_concerned_the_client() {
    let mut s = Server::new();
    s.ok(2, watch(1, pattern![any, 1], None));
    s.fill([1], 0);
    let concerned = s.order;
    s.fill([2], 0);
    assert_eq!(s.service.take_clients_with_news(), [ClientId(2)]);
    assert_eq!(s.service.take_clients_with_news(), []);
    s.restart();
    assert_eq!(s.ask(2, Keep(LONG)).news, concerned);
}

#[test]
fn collect_repeats_what_is_not_acknowledged_and_only_to_the_same_run() {
    let mut s = Server::new();
    s.ok(2, take("a", LONG));
    s.ok(2, watch(2, Range::ALL, None));
    s.ok(1, put("a", ""));
    let preview = Preview::decode(&s.service.news_preview(ClientId(2))).unwrap();
    assert_eq!((preview.grants.len(), preview.updates.len()), (1, 1));
    let other = inner!(Answer::Collected, s.ok(2, Request::Collect { run: 1, after: 0 }));
    assert!(other.grants.is_empty() && other.updates.is_empty());
    for _ in 0..2 {
        let Collected { covers, grants, updates, .. } = s.collect(2, 0);
        assert_eq!((covers, &Preview { grants, updates }), (s.order, &preview));
    }
    let last = s.collect(2, s.order);
    assert!(last.grants.is_empty() && last.updates.is_empty());
}

#[test]
fn watches_get_each_change_once_through_small_pages_and_lost_replies() {
    let mut s = Server::sized(SMALL);
    s.fill(0..10, 0);
    for number in 0..6 {
        s.ok(2, watch(number, Range::ALL, Some(1)));
    }
    s.fill(10..20, 0);
    let (mut seen, mut after) = (vec![Vec::new(); 6], 0);
    for round in 0..200 {
        let reply = s.collect(2, after);
        if round % 3 == 1 {
            continue;
        }
        after = reply.covers;
        for Update { ticket, changes } in reply.updates {
            seen[ticket.number as usize].extend(changes.unwrap().events.into_iter().map(|e| e.key));
        }
        if !reply.more {
            break;
        }
    }
    assert_eq!(seen, vec![Vec::from_iter((0..20).map(nth)); 6]);
}

#[test]
fn dropped_history_ends_a_slow_watch_but_not_an_idle_one() {
    let mut s = Server::sized(SMALL);
    s.ok(2, watch(1, Range::ALL, None));
    s.ok(3, watch(1, key!["a"], None));
    s.fill(0..30, 0);
    s.ok(1, put("a", ""));
    assert_eq!(s.collect(2, 0).updates[0].changes, Err(Error::TooOld { oldest: 3 }));
    assert_eq!(s.collect(3, 0).updates.remove(0).changes.unwrap().events.len(), 1);
}

#[test]
fn waits_and_watches_need_a_lease_and_end_with_it_or_with_their_space() {
    for end in [End(LONG), SpaceRequest::Delete] {
        let mut s = Server::new();
        assert_eq!(s.refused(2, take("a", 5)), Error::Expired(5));
        s.ok(2, take("a", LONG));
        s.ok(2, watch(2, Range::ALL, None));
        s.ok(0, end);
        assert_eq!(s.news(2), s.order);
        assert!(s.collect(2, 0).open.is_empty());
    }
}

#[test]
fn the_gauges_count_the_waits_for_each_lock_up_to_their_bound() {
    let (mut s, lock) = (Server::new(), key!["lock", "a"]);
    s.ok(1, lease(1, 100));
    s.ok(1, all([Put::new(lock.clone(), ""), put("other", "")]));
    let id = LockId::new(inner!(Answer::Space, s.ok(1, SpaceRequest::Show)).id, &lock);
    let waits = |s: &Server| {
        let gauges = s.service.gauges();
        waiters::from_gauges(gauges.iter().map(|(name, value)| (name.as_str(), *value)))
    };
    let alone = || when(Test::absent(Range::Under(lock.clone())));
    s.ok(2, wait(1, 1, alone()));
    s.ok(2, wait(2, 1, when(Test::absent(&lock))));
    s.ok(3, wait(1, 1, when(Test::absent(key!["other"]))));
    assert_eq!(Vec::from_iter(waits(&s)), [((id, 2), 2)]);
    s.ok(3, cancel(1, false));
    for number in 0..2 * REPORTED_WAITS as u64 {
        s.ok(10 + number as u32 / 32, wait(number, 1, alone()));
    }
    assert_eq!(waits(&s).values().sum::<u64>(), REPORTED_WAITS as u64);
}
