//! The state of a cluster that was restored from a backup.

use protocol::application::Micros;

use crate::support::*;

const NOW: u64 = 1_800_000_000_000_000;

#[test]
fn leases_end_without_a_grant_and_uncollected_entries_return() {
    let mut s = Server::new();
    for client in [1, 2] {
        let lock = when(Test::absent(key!["lock"])).then(put("lock", "").leased(client.into()));
        s.ok(client, lease(client.into(), MAX_TTL_MS));
        s.ok(client, wait(1, client.into(), lock.then(put(&format!("ran {client}"), ""))));
    }
    s.ok(3, take("job", LONG));
    s.ok(1, put("job", "work"));
    s.service.on_cluster_restored(Micros(NOW));
    for _ in 0..2 {
        assert_eq!(s.keys(), [key!["job"], key!["ran 1"]]);
        assert_eq!(s.ask(0, Request::Tick).next_expiry_us, None);
        assert!(s.collect(2, 0).open.is_empty());
        s.restart();
    }
    let any = SpaceRequest::Lease { number: None, ttl_ms: 10 };
    assert!(inner!(Answer::Lease, s.ok(1, any)).number > NOW as LeaseId);
}

#[test]
fn revisions_jump_in_old_and_new_spaces_and_never_fall() {
    let mut s = Server::new();
    s.ok(1, put("old", ""));
    s.service.on_cluster_restored(Micros(NOW));
    s.restart();
    s.ok(1, put("new", ""));
    assert_eq!(["old", "new"].map(|name| s.entry(name).unwrap().created), [2, NOW + 1]);
    assert_eq!(s.refused(1, changes(500)), Error::TooOld { oldest: NOW });
    assert_eq!(inner!(Answer::Changes, s.ok(1, changes(NOW))).events.len(), 1);
    assert_eq!(s.ask(0, to("later", SpaceRequest::Create(open()))).revision, NOW + 1);
    s.service.on_cluster_restored(Micros(5));
    assert!(s.revision() > NOW + 1);
}

#[test]
fn revisions_follow_the_short_clock_unless_they_have_followed_the_long_one() {
    let (mut s, short) = (Server::new(), 3_277_440_000_000);
    assert_eq!(s.service.restore_clock(Micros(NOW)), Micros(short));
    assert_eq!(s.service.restore_clock(Micros(NOW / 2)), Micros(NOW / 2), "a time before 2026");
    s.service.on_cluster_restored(Micros(short));
    assert_eq!(s.service.restore_clock(Micros(NOW + 50)), Micros(short + 5));
    s.service.on_cluster_restored(Micros(NOW));
    assert_eq!(s.service.restore_clock(Micros(NOW + 50)), Micros(NOW + 50));
}
