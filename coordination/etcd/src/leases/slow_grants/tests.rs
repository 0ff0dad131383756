use std::time::Duration;

use super::*;

const LEASE: LeaseInfo =
    LeaseInfo { number: 7, created: 1, owner: 0, ttl_ms: 20_000, left_ms: 20_000, keys: vec![] };

/// Asks for a lease of 20 s, which is granted and renewed so many seconds later. Returns the start.
fn grant_and_renew(grants: &SlowGrants, granted_at: u64, renewals: u64) -> Instant {
    let start = Instant::now();
    let granted = start + Duration::from_secs(granted_at);
    let answer = Ok(Answer::Lease(LEASE));
    let reply = Reply { revision: 1, news: Default::default(), next_expiry_us: None, answer };
    grants.on_grant(7, &reply, start, granted);
    for count in 0..renewals {
        assert_eq!(grants.on_renewals(&[7], granted), count == 0 && granted_at > 0);
    }
    start
}

/// The seconds of an early answer, if a read has found the lease.
fn promised(grants: &SlowGrants, granted_at: u64, renewals: u64, at: u64) -> Option<u64> {
    let now = grant_and_renew(grants, granted_at, renewals) + Duration::from_secs(at);
    grants.on_read(7, Some(&LEASE));
    let Ok(Answer::Lease(lease)) = grants.early_reply(7, now)?.answer else { panic!() };
    Some(lease.ttl_ms / 1000)
}

#[test]
fn l5_an_early_answer_promises_no_more_than_the_grant() {
    let ends_in_time = |grants| 6 + promised(&grants, 5, 3, 6).unwrap() <= 20;
    assert!(ends_in_time(SlowGrants::default()));
    assert!(!ends_in_time(SlowGrants { counts_from_reply: true, ..Default::default() }));
}

#[test]
fn l5_only_a_repeated_renewal_of_a_fresh_slow_grant_is_answered_early() {
    let grants = SlowGrants::default();
    assert_eq!(promised(&grants, 5, 2, 6), None, "a patient caller");
    assert_eq!(promised(&grants, 0, 3, 1), None, "a quick grant");
    assert_eq!(promised(&grants, 5, 3, 15), None, "an old grant");
    assert_eq!(promised(&grants, 19, 3, 20), None, "no time is left");
    assert_eq!(promised(&grants, 5, 3, 6), Some(14));
    grants.on_revoke(7);
    assert!(grants.early_reply(7, Instant::now()).is_none());
}

#[test]
fn l5_memory_alone_answers_only_after_2500_ms() {
    let grants = SlowGrants::default();
    let renewed = grant_and_renew(&grants, 5, 3) + Duration::from_secs(5);
    let answers_after = |ms| grants.early_reply(7, renewed + Duration::from_millis(ms)).is_some();
    assert_eq!([1000, 2499, 2500].map(answers_after), [false, false, true]);
}

#[test]
fn l5_a_lease_that_a_read_has_not_found_is_never_answered_early() {
    let answers = |grants: SlowGrants, found: Option<&LeaseInfo>| {
        let start = grant_and_renew(&grants, 5, 3);
        grants.on_read(7, found);
        (50..90).any(|it| grants.early_reply(7, start + Duration::from_millis(100 * it)).is_some())
    };
    let successor = LeaseInfo { created: 2, ..LEASE };
    assert!(!answers(SlowGrants::default(), None));
    assert!(!answers(SlowGrants::default(), Some(&successor)));
    assert!(answers(SlowGrants { takes_any_lease: true, ..Default::default() }, Some(&successor)));
}
