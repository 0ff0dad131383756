//! Digests of all that servers compare, for seeded requests under each row of rules and across each
//! switch. A digest that moves means that this release would disagree with earlier ones.
//!
//! Never rewrite a line of `digests.txt`. A new level gets new lines, which the failing test
//! prints. The draws of `workload` and of `dice` must stay as they are for the rows that exist.

mod recorder;
mod workload;

use std::collections::BTreeSet;

use self::recorder::{Recorder, Row};
use crate::support::*;

const RECORDED: &str = include_str!("digests.txt");
const SIZES: Sizes =
    Sizes { segment_bytes: 256, history_changes: 24, page_bytes: 100, reply_bytes: 400 };
const ROWS: [Row; 8] = [
    Row::Small,
    Row::Large,
    Row::Level1,
    Row::Level2,
    Row::Level3,
    Row::Level4,
    Row::Level5,
    Row::Level6,
];

/// What the seeded requests must reach, in a row and in all later ones.
const OUTCOMES: [(Row, &str); 5] = [
    (
        Row::Small,
        "Done Batch Pending Collected Cancelled Changes Lease Leases Space Spaces Settings \
         NoSpace Denied Exists NotFound Expired TooLarge Full TooOld FutureRevision Malformed \
         grant update preview query:declined query:Batch query:Changes query:Space query:Spaces \
         query:Settings query:NoSpace query:Malformed stale:Batch stale:Page stale:Boundaries",
    ),
    (Row::Large, "limits query:Done imported"),
    (Row::Level1, "level"),
    (
        Row::Level2,
        "protection converted NoKey NotEncrypted NewerKey OtherKey Stale OldPolicy \
         query:NoKey query:NotEncrypted query:NewerKey query:OtherKey query:Stale \
         query:OldPolicy update:OldPolicy",
    ),
    (Row::Level3, "bundle held"),
];

fn assert_recorded(kind: &str, lines: &[String]) {
    let recorded = Vec::from_iter(RECORDED.lines().filter(|line| line.starts_with(kind)));
    assert!(recorded == lines, "digests.txt differs from these lines:\n{}", lines.join("\n"));
}

#[test]
fn seeded_requests_give_the_recorded_bytes_in_every_row_and_across_every_switch() {
    let mut lines = Vec::new();
    let mut reached = BTreeSet::new();
    // The bits of a seed choose the rows that follow the first.
    for seed in
        (0..8).chain([8, 9, 10, 12, 16, 18, 20, 24, 32, 33, 34, 36, 40, 48, 64, 65, 66, 68, 80, 96])
    {
        let mut recorder = Recorder::new(Service::with_sizes(SIZES), seed);
        for (index, row) in ROWS.into_iter().enumerate() {
            if index == 0 || seed & (1 << (index - 1)) != 0 {
                recorder.switch_to(row);
                recorder.send_seeded();
                assert_eq!(recorder.row(), row);
                lines.push(format!("seeded {seed} {row:?} {}", recorder.digests()));
                reached.extend(recorder.take_outcomes().into_iter().map(|name| (row, name)));
            }
        }
    }
    let mut missed = Vec::new();
    for (first, names) in OUTCOMES {
        for row in ROWS.into_iter().filter(|row| *row >= first) {
            let wanted = names.split(' ').map(|name| (row, name.to_owned()));
            missed.extend(wanted.filter(|outcome| !reached.contains(outcome)));
        }
    }
    assert_eq!(missed, []);
    assert_recorded("seeded", &lines);
}

#[test]
fn requests_at_the_real_limits_give_the_recorded_bytes_from_every_first_state() {
    let at_level = |level| Service::at_level(level, DEFAULT_CAPACITY).unwrap();
    let first_states = [
        Service::default(),
        Service::with_large_limits(),
        at_level(1),
        at_level(2),
        at_level(3),
        at_level(4),
        at_level(5),
        at_level(6),
    ];
    let lines = first_states.map(|service| {
        let mut recorder = Recorder::new(service, 0);
        recorder.send_at_limits();
        format!("limits {:?} {}", recorder.row(), recorder.digests())
    });
    assert_recorded("limits", &lines);
}

#[test]
fn bundles_of_writes_give_the_recorded_bytes() {
    let write = |at: usize| {
        let key = nth(at % 7);
        let put = Put::new(key.clone(), vec![7; 4 * at]);
        let batch = match at % 5 {
            0 => then(Delete::new(key)),
            1 => then(put.leased(9)),
            2 => when(Test::absent(key.clone())).then(put).otherwise(Get::new(key)),
            3 => all((0..at % 20).map(|i| Put::new(nth(10 + i), "value"))),
            _ => then(Put { old: at % 3 == 1, ..put }),
        };
        Bytes::from(batch.into_request().encode())
    };
    let lines = [2, 3].map(|level| {
        let mut recorder = Recorder::new(Service::at_level(level, DEFAULT_CAPACITY).unwrap(), 0);
        for numbers in [0..0, 0..65, 0..64, 200..264, 4050..4114] {
            recorder.send(1, &LargeRequest::Bundle(numbers.map(write).collect()).encode());
        }
        format!("bundles {:?} {}", recorder.row(), recorder.digests())
    });
    assert_recorded("bundles", &lines);
}

#[test]
fn receipts_give_the_recorded_bytes() {
    let lines = [3, 4].map(|level| {
        let mut recorder = Recorder::new(Service::at_level(level, DEFAULT_CAPACITY).unwrap(), 0);
        for bytes in [4000, 4100, 9000, 0] {
            let swap = Put { old: true, ..Put::new(nth(1), vec![7; bytes]) };
            recorder.send(1, &swap.into_request().encode());
            recorder.send(1, &LargeRequest::Recall { session: 0, count: 0 }.encode());
        }
        format!("receipts {:?} {}", recorder.row(), recorder.digests())
    });
    assert_recorded("receipts", &lines);
}

#[test]
fn filters_give_the_recorded_bytes() {
    let lines = [3, 4].map(|level| {
        let mut recorder = Recorder::new(Service::at_level(level, DEFAULT_CAPACITY).unwrap(), 0);
        for round in 0..12 {
            let put = |i: usize| Put::new(nth((round * 900 + i) * 7 % 9001), vec![7; round * 10]);
            recorder.send(1, &all((0..900).map(put)).into_request().encode());
        }
        for sort_by in [None, Some(SortBy::Created), Some(SortBy::Changed), Some(SortBy::Version)] {
            for (limit, revision) in [(Some(3), None), (Some(3), Some(11)), (None, None)] {
                let mut filter = Filter::default();
                (filter.sort_by, filter.descending) = (sort_by, revision.is_none());
                (filter.created, filter.changed, filter.fields) = (2..12, 3..13, Some(2));
                let get = Get { limit, revision, ..Get::new(Range::ALL) }.filtered(&filter);
                recorder.send(1, &then(get.clone()).then(get).into_request().encode());
            }
        }
        format!("filters {:?} {}", recorder.row(), recorder.digests())
    });
    assert_recorded("filters", &lines);
}

#[test]
fn moves_give_the_recorded_bytes() {
    let lines = [4, 5].map(|level| {
        let mut recorder = Recorder::new(Service::at_level(level, DEFAULT_CAPACITY).unwrap(), 0);
        let step = |step| LargeRequest::Move { space: DEFAULT_SPACE.into(), id: 7, step }.encode();
        let users = |clients: &[u32]| SpaceOptions::open_to(Who::only(clients.iter().copied()));
        let change = Request::Space(DEFAULT_SPACE.into(), SpaceRequest::Change(users(&[1])));
        let (direction, members) = (MoveDirection::Outward, BTreeSet::from([1, 2]));
        let begin = MoveStep::Begin { after: None, direction, members, if_undone: users(&[1, 2]) };
        recorder.send(0, &step(begin));
        recorder.send(0, &step(MoveStep::Change(users(&[0, 1, 2]))));
        recorder.send(0, &change.encode());
        recorder.send(1, &step(MoveStep::Undo));
        recorder.send(1, &step(MoveStep::Dissent));
        recorder.send(2, &step(MoveStep::Settled));
        format!("moves {:?} {}", recorder.row(), recorder.digests())
    });
    assert_recorded("moves", &lines);
}

#[test]
fn changes_admissions_and_deletions_give_the_recorded_bytes() {
    let lines = [5, 6].map(|level| {
        let mut recorder = Recorder::new(Service::at_level(level, DEFAULT_CAPACITY).unwrap(), 0);
        let space = || ETCD_SPACE.to_owned();
        let admit = |client| LargeRequest::Admit { space: space(), client, if_unchanged: true };
        let mut change = SpaceChange::admitting(3);
        (change.bytes, change.compaction) = (Some(1 << 20), Some(Compaction::Revisions(5)));
        let run = |batch| to(ETCD_SPACE, SpaceRequest::Batch(batch)).encode();
        let numbered = run(then(Put { numbered: true, ..put("job", "") }));
        for payload in [
            admit(1).encode(),
            LargeRequest::Change(space(), change).encode(),
            admit(2).encode(),
            LargeRequest::Configure { creators: Some(Who::All), max_entry_bytes: None }.encode(),
            run(all([put_for("secret", &[2], true), put_for("listed", &[2], false)])),
            run(then(put_for("secret", &[], true))),
            run(then(put("secret", ""))),
            run(then(put("listed", ""))),
            numbered.clone(),
            LargeRequest::DeleteIfEmpty(space()).encode(),
            run(then(Delete::new(Range::ALL))),
            LargeRequest::DeleteIfEmpty(space()).encode(),
            to(ETCD_SPACE, SpaceRequest::Create(open())).encode(),
            numbered.clone(),
        ] {
            recorder.send(0, &payload);
        }
        recorder.service.on_cluster_restored(protocol::application::Micros(5000));
        recorder.send(0, &numbered);
        format!("changes {:?} {}", recorder.row(), recorder.digests())
    });
    assert_recorded("changes", &lines);
}

#[test]
fn scrubs_give_the_recorded_bytes() {
    let lines = [5, 6].map(|level| {
        let mut service = Service::with_sizes(SIZES);
        service.raise_level(level, DEFAULT_CAPACITY).unwrap();
        let mut recorder = Recorder::new(service, 0);
        // The deleted space has the smaller part of each segment, so only a scrub rewrites it.
        for at in 0..40 {
            for (space, bytes) in [(DEFAULT_SPACE, 120), (ETCD_SPACE, 10)] {
                let put = then(Put::new(nth(at), vec![7; bytes]));
                recorder.send(1, &to(space, SpaceRequest::Batch(put)).encode());
            }
        }
        recorder.send(0, &to(ETCD_SPACE, SpaceRequest::Delete).encode());
        let rewriting = Scrub::Rewriting { from: 0, until: u64::MAX };
        for so_far in [Scrub::Freeing, Scrub::Freeing, rewriting] {
            recorder.send(0, &LargeRequest::Scrub(so_far).encode());
            recorder.service.advance(1);
        }
        format!("scrubs {:?} {}", recorder.row(), recorder.digests())
    });
    assert_recorded("scrubs", &lines);
}
