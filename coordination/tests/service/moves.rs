//! Moves: the first decision counts, and a move that is over changes nothing (O8, O10).

use std::collections::BTreeSet;

use protocol::application::Micros;

use crate::encryption::at_level;
use crate::imports::request;
use crate::support::*;

const MEMBER: u32 = 1;

/// The server restarts after the step.
fn try_step(s: &mut Server, client: u32, id: u64, step: MoveStep) -> Result<MoveInfo, Error> {
    let request = LargeRequest::Move { space: DEFAULT_SPACE.into(), id, step };
    let bytes = s.execute_raw(client, &request.encode());
    s.restart();
    let refusal = |_| Reply::decode(&bytes).unwrap().answer.err().unwrap_or(Error::Expired(0));
    Reply::decode_with_move(&bytes).map(|(_, info)| info).map_err(refusal)
}

#[track_caller]
fn step(s: &mut Server, client: u32, id: u64, step: MoveStep) -> MoveInfo {
    try_step(s, client, id, step).unwrap()
}

fn begin(after: Option<u64>) -> MoveStep {
    let (members, if_undone) = (BTreeSet::from([MEMBER, 2]), SpaceOptions::open_to(Who::All));
    MoveStep::Begin { after, direction: MoveDirection::Inward, members, if_undone }
}

fn closed() -> SpaceOptions {
    SpaceOptions { read: Who::only([0, MEMBER]), ..SpaceOptions::open_to(Who::NOBODY) }
}

fn space(s: &mut Server) -> SpaceInfo {
    inner!(Answer::Space, s.ok(0, SpaceRequest::Show))
}

fn import_step(s: &mut Server, index: u64, step: ImportStep) -> Result<Answer, Error> {
    s.execute(0, &request(RUN, index, step).encode()).answer
}

fn change() -> ImportStep {
    let new = Some(ImportedVersion { value: "v".into(), created: 5, version: 1, lease: None });
    ImportStep::Changes(vec![ImportedChange { key: key!["k"], revision: 5, new }])
}

/// The move 7 has closed and cleared the space, and has begun an import.
fn importing() -> Server {
    let mut s = at_level(4);
    s.fill(0..3, 1);
    let import = MoveStep::Import { run: RUN, oldest: 0 };
    for next in [begin(None), MoveStep::Change(closed()), MoveStep::Clear, import] {
        assert_eq!(step(&mut s, 0, 7, next).outcome, None);
    }
    assert_eq!((s.keys(), s.revision()), (Vec::new(), 1));
    import_step(&mut s, 1, change()).unwrap();
    s
}

fn copied() -> Server {
    let mut s = importing();
    import_step(&mut s, 2, ImportStep::Finish { revision: 5, leases: vec![(9, 1000)] }).unwrap();
    s
}

fn gauges(s: &Server) -> Vec<String> {
    let names = s.service.gauges().into_iter().map(|(name, _)| name);
    names.filter(|name| name.starts_with("move:")).collect()
}

#[test]
fn o8_a_commit_opens_the_space_and_no_later_undo_counts() {
    let mut s = copied();
    let commit = MoveStep::Commit(SpaceOptions::open_to(Who::only([MEMBER])));
    assert_eq!(step(&mut s, 0, 7, commit).outcome, Some(MoveOutcome::Committed));
    assert_eq!(step(&mut s, MEMBER, 7, MoveStep::Undo).outcome, Some(MoveOutcome::Committed));
    assert_eq!((s.keys(), space(&mut s).options.add), (vec![key!["k"]], Who::only([MEMBER])));
}

#[test]
fn o8_undoing_drops_the_copy_before_it_gives_the_rights_back() {
    for mut s in [importing(), copied()] {
        assert_eq!(step(&mut s, MEMBER, 7, MoveStep::Undo).outcome, Some(MoveOutcome::Undone));
        let commit = MoveStep::Commit(closed());
        assert_eq!(step(&mut s, 0, 7, commit).outcome, Some(MoveOutcome::Undone));
        assert!(import_step(&mut s, 2, change()).is_err());
        assert_eq!((s.keys(), s.revision(), space(&mut s).options.add), (Vec::new(), 1, Who::All));
    }
}

#[test]
fn o7_undoing_deletes_nothing_that_is_not_its_copy() {
    let mut s = at_level(4);
    s.fill(0..3, 1);
    for next in [begin(None), MoveStep::Change(closed()), MoveStep::Undo] {
        step(&mut s, 0, 7, next);
    }
    assert_eq!((s.keys().len(), space(&mut s).options.add), (3, Who::All));

    let mut s = copied();
    s.ok(0, SpaceRequest::Change(SpaceOptions::open_to(Who::only([MEMBER]))));
    step(&mut s, MEMBER, 7, MoveStep::Undo);
    assert_eq!((s.keys().len(), space(&mut s).options.add), (1, Who::only([MEMBER])));
}

#[test]
fn o7_a_space_that_was_made_anew_is_not_opened() {
    let mut s = copied();
    s.ok(0, SpaceRequest::Delete);
    s.ok(0, SpaceRequest::Create(closed()));
    let commit = MoveStep::Commit(SpaceOptions::open_to(Who::All));
    assert_eq!(try_step(&mut s, 0, 7, commit), Err(Error::NoSpace(DEFAULT_SPACE.into())));
    assert_eq!(step(&mut s, MEMBER, 7, MoveStep::Undo).outcome, Some(MoveOutcome::Undone));
    assert_eq!(space(&mut s).options.add, Who::NOBODY);
}

#[test]
fn o10_a_move_that_is_over_changes_nothing() {
    let mut s = copied();
    assert_eq!(step(&mut s, 0, 8, begin(Some(7))).id, 7, "the latest is undecided");
    step(&mut s, 0, 7, MoveStep::Commit(SpaceOptions::open_to(Who::All)));
    assert_eq!(step(&mut s, 0, 8, begin(None)).id, 7, "this run has not seen the latest");
    for is_superseded in [false, true] {
        if is_superseded {
            assert_eq!(step(&mut s, 0, 8, begin(Some(7))).id, 8);
        }
        let before = (space(&mut s), step(&mut s, 0, 0, MoveStep::Show));
        let import = MoveStep::Import { run: RUN, oldest: 0 };
        let late = [MoveStep::Change(closed()), MoveStep::Clear, import, MoveStep::Undo];
        for late in late.into_iter().chain([MoveStep::Commit(closed())]) {
            let latest = step(&mut s, 0, 7, late);
            assert_eq!((space(&mut s), latest), before);
        }
    }
}

#[test]
fn o8_a_member_may_only_undo_its_own_move() {
    let mut s = copied();
    let denied = |client| Err(Error::Denied { client, action: Action::Administer });
    assert_eq!(try_step(&mut s, 3, 7, MoveStep::Undo), denied(3));
    for other in
        [begin(Some(7)), MoveStep::Change(closed()), MoveStep::Clear, MoveStep::Commit(closed())]
    {
        assert_eq!(try_step(&mut s, MEMBER, 7, other), denied(MEMBER));
    }
    assert_eq!(step(&mut s, MEMBER, 6, MoveStep::Undo).outcome, None);
}

#[test]
fn o8_the_gauges_show_a_move_until_all_have_settled() {
    let mut s = copied();
    step(&mut s, MEMBER, 7, MoveStep::Settled);
    assert_eq!(gauges(&s), ["move:inward:decision:default"]);
    step(&mut s, 0, 7, MoveStep::Commit(closed()));
    step(&mut s, MEMBER, 7, MoveStep::Settled);
    assert_eq!(gauges(&s), ["move:inward:members:default"]);
    step(&mut s, 2, 7, MoveStep::Settled);
    assert_eq!(gauges(&s), ["move:inward:operator:default"]);
    step(&mut s, 0, 7, MoveStep::Settled);
    assert_eq!(gauges(&s), [""; 0]);
}

#[test]
fn u11_moves_need_level_4_and_a_restore_forgets_them() {
    assert_eq!(try_step(&mut at_level(3), 0, 7, begin(None)), Err(Mistake::Encoding.into()));
    let mut s = copied();
    s.service.on_cluster_restored(Micros(1000));
    assert_eq!(gauges(&s), [""; 0]);
    assert_eq!(step(&mut s, 0, 8, begin(None)).id, 8);
}
