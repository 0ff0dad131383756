//! Imports: they take effect whole or not at all, and keep revisions, versions and leases.

use crate::large::finish_upkeep;
use crate::support::*;

fn switched() -> Server {
    let mut s = Server::new();
    s.service.raise_limits();
    s
}

pub(crate) fn request(run: u64, index: u64, step: ImportStep) -> LargeRequest {
    LargeRequest::Import { space: DEFAULT_SPACE.into(), run, index, step }
}

/// One step of client 0. The server restarts after it.
fn step(s: &mut Server, index: u64, step: ImportStep) -> Result<Answer, Error> {
    let answer = s.execute(0, &request(RUN, index, step).encode()).answer;
    s.restart();
    answer
}

fn import(s: &mut Server, oldest: Revision, changes: &[ImportedChange], revision: Revision) {
    step(s, 0, ImportStep::Begin { oldest }).unwrap();
    for (index, change) in (1..).zip(changes) {
        step(s, index, ImportStep::Changes(vec![change.clone()])).unwrap();
        assert_eq!(s.keys(), []);
    }
    let finish = ImportStep::Finish { revision, leases: vec![(7, 1000)] };
    step(s, 1 + changes.len() as u64, finish).unwrap();
}

fn written(name: &str, [created, revision, version]: [u64; 3], lease: LeaseId) -> ImportedChange {
    let (value, lease) = (format!("at {revision}").into(), (lease != 0).then_some(lease));
    let new = Some(ImportedVersion { value, created, version, lease });
    ImportedChange { key: key![name], revision, new }
}

fn deleted(name: &str, revision: Revision) -> ImportedChange {
    ImportedChange { key: key![name], revision, new: None }
}

fn one(name: &str, revision: Revision) -> ImportStep {
    ImportStep::Changes(vec![written(name, [revision, revision, 1], 0)])
}

fn finish() -> ImportStep {
    ImportStep::Finish { revision: 9, leases: Vec::new() }
}

const GONE: Result<Answer, Error> = Err(Error::Expired(RUN as LeaseId));

/// Checks that nothing is left of an import, not even in the state.
fn assert_unchanged(mut s: Server) {
    assert_eq!((s.keys(), s.revision()), (Vec::new(), 1));
    assert_eq!(step(&mut s, 2, finish()), GONE);
    finish_upkeep(&mut s);
    let mut fresh = switched();
    finish_upkeep(&mut fresh);
    // The open segment keeps removed items.
    let [mut gauges, mut wanted] = [&s, &fresh].map(|it| it.service.gauges());
    for all in [&mut gauges, &mut wanted] {
        all.retain(|(name, _)| name != usage::FOOTPRINT_BYTES);
    }
    assert_eq!(gauges, wanted);
}

#[test]
fn entries_keep_their_numbers_their_leases_and_their_history() {
    let mut s = switched();
    s.ok(1, watch(1, Range::ALL, None));
    let changes = [
        written("a", [3, 10, 4], 0),
        deleted("long gone", 20),
        written("b", [21, 21, 1], 0),
        written("c", [21, 21, 1], 7),
        written("a", [3, 25, 5], 0),
        deleted("b", 30),
    ];
    let id = |s: &mut Server| inner!(Answer::Space, s.ok(0, SpaceRequest::Show)).id;
    let before = id(&mut s);
    import(&mut s, 20, &changes, 40);
    assert_eq!(id(&mut s), before);
    assert_eq!((s.keys(), s.revision()), (vec![key!["a"], key!["c"]], 40));
    let a = s.entry("a").unwrap();
    assert_eq!((a.created, a.changed, a.version, a.value), (3, 25, 5, "at 25".into()));

    let events = inner!(Answer::Changes, s.ok(1, crate::support::changes(19))).events;
    let places = Vec::from_iter(events.iter().map(|event| (event.at.revision, event.at.index)));
    assert_eq!(places, [(21, 0), (21, 1), (25, 0), (30, 0)]);
    assert_eq!(s.refused(1, crate::support::changes(18)), Error::TooOld { oldest: 20 });
    let then = s.get(1, Get { revision: Some(22), ..Get::new(Range::ALL) }).entries;
    assert_eq!(Vec::from_iter(then.iter().map(|entry| entry.changed)), [10, 21, 21]);

    assert_eq!(s.collect(1, 0).open, [], "a watch of the empty space has ended");
    s.pass_ms(1000);
    assert_eq!((s.keys(), s.revision()), (vec![key!["a"]], 41));
}

#[test]
fn the_revision_of_a_space_that_was_in_use_does_not_fall_and_its_watchers_must_read_again() {
    let mut s = switched();
    for _ in 0..10 {
        s.ok(1, put("x", ""));
        s.ok(1, delete("x"));
    }
    let before = s.revision();
    import(&mut s, 0, &[written("a", [5, 5, 1], 0)], 6);
    let now = s.revision();
    assert!(now > before);
    assert_eq!(s.entry("a").unwrap().changed, 5);
    assert_eq!(s.refused(1, changes(before)), Error::TooOld { oldest: now });
    s.ok(1, changes(now - 1));
}

#[test]
fn it_needs_the_right_to_administer_and_an_empty_space() {
    let mut s = switched();
    let begin = request(RUN, 0, ImportStep::Begin { oldest: 0 }).encode();
    let denied = Error::Denied { client: 1, action: Action::Administer };
    assert_eq!(s.execute(1, &begin).answer, Err(denied));

    let in_use = Err(Error::Exists(Taken::Space(DEFAULT_SPACE.into())));
    s.execute(0, &begin).answer.unwrap();
    step(&mut s, 1, one("a", 2)).unwrap();
    s.ok(1, put("meanwhile", ""));
    assert_eq!(step(&mut s, 2, finish()), in_use);
    assert_eq!(s.execute(0, &begin).answer, in_use);
    assert_eq!(s.keys(), [key!["meanwhile"]]);
}

#[test]
fn whatever_ends_an_import_early_leaves_nothing_behind() {
    let mut large = written("b", [6, 6, 1], 0);
    large.new.as_mut().unwrap().value = vec![0; DEFAULT_ENTRY_BYTES as usize].into();
    let twice = ImportStep::Finish { revision: 9, leases: vec![(1, 5); 2] };
    let ends = [
        (2, ImportStep::Abort, Ok(Answer::Done)),
        (3, one("b", 6), GONE),
        (2, one("b", 4), Err(Error::TooOld { oldest: 5 })),
        (2, one("b", u64::MAX), Err(Error::TooLarge(Measure::Setting, MAX_IMPORTED_NUMBER))),
        (2, ImportStep::Changes(vec![large]), Err(too_large(Measure::Entry, 64 << 10))),
        (2, twice, Err(Error::Exists(Taken::Lease(1)))),
    ];
    let begun = || {
        let mut s = switched();
        step(&mut s, 0, ImportStep::Begin { oldest: 0 }).unwrap();
        step(&mut s, 1, one("a", 5)).unwrap();
        s
    };
    for (index, end, answer) in ends {
        let mut s = begun();
        assert_eq!(step(&mut s, index, end), answer);
        assert_unchanged(s);
    }

    let mut s = begun();
    s.pass_ms(IMPORT_PAUSE_US / 1000);
    assert_unchanged(s);

    let mut s = begun();
    s.execute(0, &request(1, 0, ImportStep::Begin { oldest: 0 }).encode()).answer.unwrap();
    assert_eq!(step(&mut s, 2, finish()), GONE);
    s.execute(0, &request(1, 1, finish()).encode()).answer.unwrap();
    assert_eq!((s.keys(), s.revision()), (Vec::new(), 9));
}

#[test]
fn an_import_ends_when_it_outgrows_the_space() {
    let mut s = Server::with(SpaceOptions { bytes: 100, per_client: Some(100), ..open() });
    s.service.raise_limits();
    step(&mut s, 0, ImportStep::Begin { oldest: 0 }).unwrap();
    step(&mut s, 1, one("a", 2)).unwrap();
    assert_eq!(step(&mut s, 2, one("b", 3)), Err(full(Capacity::Space, 100)));
    assert_eq!(step(&mut s, 3, finish()), GONE);
    assert_eq!(s.keys(), []);
}

#[test]
fn the_leases_that_an_import_ends_leave_room_for_its_own() {
    let mut s = switched();
    step(&mut s, 0, ImportStep::Begin { oldest: 0 }).unwrap();
    let leases = Vec::from_iter((1..=LEASES_PER_CLIENT as LeaseId).map(|number| (number, 5)));
    step(&mut s, 1, ImportStep::Finish { revision: 9, leases }).unwrap();
    assert_eq!(s.refused(0, lease(-1, 5)), full(Capacity::Leases, LEASES_PER_CLIENT));
}

#[test]
fn a_backup_does_not_continue_an_import() {
    let mut s = switched();
    step(&mut s, 0, ImportStep::Begin { oldest: 0 }).unwrap();
    step(&mut s, 1, one("a", 2)).unwrap();
    s.service.on_cluster_restored(protocol::application::Micros(1000));
    assert_eq!(step(&mut s, 2, finish()), GONE);
}
