//! Tests the verdict on one round of reports.

use protocol::messages::{CatchingUp, Held};

use super::*;
use crate::health::counters::tests::completed;

fn server(id: u16) -> Status {
    let connected = ("host_connected_to".to_owned(), 0b111 & !(1 << id));
    let counters = vec![connected];
    completed(Status {
        id: ServerId(id),
        host_up: true,
        window: (0, 10),
        counters,
        ..Status::default()
    })
}

fn all() -> [Status; 3] {
    [0, 1, 2].map(server)
}

fn set(status: &mut Status, name: &str, value: u64) {
    status.counters.retain(|(found, _)| found != name);
    status.counters.push((name.to_owned(), value));
}

fn judge(reports: [Status; 3]) -> Result<(), Trouble> {
    can_order(1, &reports.map(Ok))
}

#[track_caller]
fn assert_says(reports: [Status; 3], transient: bool, words: &[&str]) {
    let trouble = judge(reports).unwrap_err();
    assert_eq!(trouble.transient, transient, "{trouble}");
    words.iter().for_each(|word| assert!(trouble.why.contains(word), "{word}: {trouble}"));
}

#[test]
fn it_takes_a_majority_at_work() {
    assert_eq!(judge(all()), Ok(()));
    let dead = || Err(StatusError::TimedOut);
    assert_eq!(can_order(1, &[dead(), Ok(server(1)), Ok(server(2))]), Ok(()));
    let trouble = can_order(1, &[dead(), Ok(server(1)), dead()]).unwrap_err().to_string();
    assert!(trouble.starts_with("1 of 3 servers are active, but 2 are needed: "), "{trouble}");
    assert!(trouble.ends_with(": servers 0, 2 do not answer: no answer in time"), "{trouble}");
}

#[test]
fn a_server_that_answers_may_not_be_at_work() {
    let mut reports = all();
    reports[0].host_up = false;
    assert_eq!(judge(reports.clone()), Ok(()));
    reports[1].catching_up = Some(CatchingUp::default());
    let words = ["the host agent of server 0 is not running", "server 1 is catching up"];
    assert_says(reports, false, &words);
    let mut reports = all();
    for (id, status) in reports.iter_mut().enumerate() {
        set(status, "host_recovers", 1);
        set(status, "host_waits_for", 0b111 & !(1 << id));
    }
    let waiting = "hosts of servers 0, 1, 2 are recovering and waiting for hosts 1, 2 on \
                   server 0 and hosts 0, 2 on server 1 and hosts 0, 1 on server 2";
    assert_says(reports.clone(), false, &["0 of 3 servers", waiting]);
    reports.iter_mut().for_each(|status| set(status, "host_waits_for", 0));
    assert_says(reports, false, &["waiting for records that their own streams depend on"]);
}

#[test]
fn r13_a_host_that_waits_for_its_peers_does_not_count_as_ordering() {
    let mut reports = [0, 1, 2].map(server);
    set(&mut reports[0], "host_unconfirmed", 1);
    assert_eq!(judge(reports.clone()), Ok(()));
    assert_eq!(not_serving(&reports.clone().map(Ok)).len(), 1);
    set(&mut reports[1], "host_unconfirmed", 1);
    assert_says(reports, true, &["host agents of servers 0, 1 have started, and wait for"]);
}

#[test]
fn retiring_is_advised_only_for_an_awaited_host_that_is_away() {
    let mut liar = server(0);
    set(&mut liar, "host_recovers", 1);
    set(&mut liar, "host_waits_for", !1);
    let reports = [Ok(liar), Ok(server(1)), Err(StatusError::TimedOut)];
    let why = why_inactive(ServerId(0), &reports).unwrap().1.to_string();
    assert!(why.contains("hosts 1, 2 (") && why.contains("retire --dir DIR --id 2`"), "{why}");
    assert_eq!(why.matches("retire").count(), 1, "{why}");
}

#[test]
fn it_takes_a_majority_or_the_server_itself_to_miss_its_vote() {
    let named = |masks: [u64; 3]| {
        let mut reports = all();
        reports.iter_mut().zip(masks).for_each(|(status, all)| set(status, "not_voting", all));
        Vec::from_iter(problems(&reports.map(Ok), |_| false).iter().map(|it| it.server.0))
    };
    assert_eq!(named([0, 0, u64::MAX]), [2]);
    assert_eq!(named([0b010, 0, 0b010]), [1]);
}

#[test]
fn a_disk_that_hangs_stops_the_answers_that_wait_for_it() {
    let mut reports = all();
    reports.iter_mut().for_each(|status| set(status, "host_sync_hangs", 1));
    assert_eq!(judge(reports.clone()), Ok(()));
    assert_eq!(not_serving(&reports.clone().map(Ok)).len(), 3);
    reports.iter_mut().for_each(|status| set(status, "answers_wait_for_disk", 1));
    assert_says(reports, false, &["the disks of servers 0, 1, 2 do not respond"]);
}

#[test]
fn a_host_agent_may_stand_still() {
    let mut reports = all();
    set(&mut reports[1], "host_still_ms", 3_210);
    assert_eq!(judge(reports.clone()), Ok(()));
    set(&mut reports[2], "host_still_ms", 1_001);
    assert_says(reports.clone(), false, &["the host agents of servers 1, 2 are stalled"]);
    set(&mut reports[2], "unverified", 1);
    let clauses = ["responding); the host agent of server 2 is", "responding) (unverified)"];
    assert_says(reports, false, &clauses);
}

#[test]
fn a_host_agent_is_not_stalled_while_slow_syncs_explain_its_pause() {
    let mut reports = all();
    for (name, ms) in [("host_sync_ms", 1_500), ("host_still_ms", 2_900), ("stalled_ms", 4_000)] {
        reports.iter_mut().for_each(|status| set(status, name, ms));
    }
    assert_eq!(judge(reports.clone()), Ok(()));
    reports.iter_mut().for_each(|status| set(status, "host_still_ms", 6_000));
    assert_says(reports, false, &["the host agents of servers 0, 1, 2 are stalled"]);
}

#[test]
fn what_waits_must_get_on() {
    let mut reports = all();
    set(&mut reports[0], "stalled_ms", 60_000);
    set(&mut reports[1], "stalled_ms", STALLED_MS - 1);
    assert_eq!(judge(reports.clone()), Ok(()), "one server alone can say anything");
    set(&mut reports[1], "stalled_ms", STALLED_MS);
    assert_says(reports.clone(), true, &["requests are waiting", "logs"]);
    set(&mut reports[1], "host_sync_ms", 300);
    assert_says(reports, true, &["the disk of server 1, where a sync has taken 300 ms"]);
}

#[test]
fn hosts_must_be_connected() {
    let mut reports = all();
    set(&mut reports[0], "host_connected_to", 0);
    assert_eq!(judge(reports.clone()), Ok(()), "1 and 2 are together");
    set(&mut reports[1], "host_connected_to", 1);
    let words = ["server 0 reaches no other", "server 1 reaches 0;", "server 2 reaches 0, 1"];
    assert_says(reports.clone(), true, &words);
}

#[test]
fn who_is_no_help_is_named_though_the_others_go_on() {
    let mut reports = all();
    let named = |reports: &[Status; 3]| {
        let reports: Vec<StatusReport> = reports.iter().cloned().map(Ok).collect();
        not_serving(&reports)
            .into_iter()
            .map(|it| (it.server.0, it.why.to_string()))
            .collect::<Vec<_>>()
    };
    assert_eq!(named(&reports), []);
    set(&mut reports[1], "host_connected_to", 0);
    set(&mut reports[2], "snapshots_fail", 1);
    let [(1, cut_off), (2, full)] = &named(&reports)[..] else { panic!("{:?}", named(&reports)) };
    assert!(cut_off.contains("connected with no other"), "{cut_off}");
    assert!(full.contains("cannot store snapshots"), "{full}");
    assert_eq!(judge(reports), Ok(()));
    let dead = || Err(StatusError::TimedOut);
    let missing = not_serving(&[dead(), Ok(server(1)), dead()]);
    assert_eq!(missing.len(), 2, "one that is alone is not cut off: {missing:?}");
}

#[test]
fn a_transient_problem_is_reported_once_it_lasts() {
    let (mut verdicts, start) = (Verdicts::default(), Instant::now());
    let mut ready = |second, transient: Option<bool>| {
        let trouble = transient.map(|transient| Trouble { why: String::new(), transient });
        verdicts.settle(start + Duration::from_secs(second), trouble.map_or(Ok(()), Err)).is_ok()
    };
    assert!(!ready(0, Some(true)), "it has never ordered");
    assert!(ready(1, None) && ready(2, Some(true)) && !ready(4, Some(true)));
    assert!(ready(5, None) && !ready(5, Some(false)) && !ready(6, Some(true)));
}

#[test]
fn a_sequencer_needs_room() {
    let mut reports = all();
    reports[0].window = (10, 10);
    assert_eq!(judge(reports.clone()), Ok(()));
    reports[1].window = (12, 10);
    set(&mut reports[2], "host_stream_full", 1);
    assert_says(reports, true, &["rings are full", "snapshot_store_failures"]);
}

#[test]
fn what_waits_needs_a_majority_in_one_term() {
    let mut reports = all();
    for (status, term) in reports.iter_mut().zip(4..) {
        status.term = Term(term);
    }
    assert_eq!(judge(reports.clone()), Ok(()), "nothing waits");
    reports[0].held = Held { orders: 1, ..Held::default() };
    assert_eq!(judge(reports.clone()), Ok(()), "one server alone can say anything");
    reports[1].held = reports[0].held;
    assert_says(
        reports.clone(),
        true,
        &["server 0 in term 4, server 1 in term 5, server 2 in term 6"],
    );
    reports[0].term = Term(5);
    assert_eq!(judge(reports), Ok(()));
}
