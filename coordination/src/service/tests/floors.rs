//! A space that is created again reuses no number (U25), with the canaries.

use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::*;

const SPACE: &str = "db";

impl Server {
    /// Writes a numbered key. Returns its revision and its number.
    fn write_numbered(&mut self, space: &str) -> (Revision, i64) {
        let put = Put { numbered: true, ..Put::new(key!["job"], "") };
        let reply = self.in_named(space, SpaceRequest::Batch(then(put)));
        let Ok(Answer::Batch(done)) = reply.answer else { panic!("{reply:?}") };
        let Outcome::Put { number: Some(number), .. } = done.outcomes[0] else { panic!() };
        (reply.revision, number)
    }

    fn create_again(&mut self, space: &str) {
        self.in_named(space, SpaceRequest::Delete).answer.unwrap();
        self.create(space, Who::All);
    }

    /// Copies an etcd that is at `revision` into the space. The move stays undecided.
    fn take_over(&mut self, after: Option<u64>, revision: Revision) -> u64 {
        let id = self.begin_take_over(SPACE, after);
        self.move_step(SPACE, id, MoveStep::Clear);
        self.move_step(SPACE, id, MoveStep::Import { run: 1, oldest: 0 });
        self.finish_import(SPACE, revision);
        id
    }
}

#[test]
fn u25_an_old_condition_fails_and_an_old_watch_must_read_afresh() {
    catches(&[BeginsAtOne], || {
        let mut server = Server::at_level(6);
        let old = server.put(1, 1);
        server.create_again(DEFAULT_SPACE);
        assert!(server.put(1, 1) > old);
        let unchanged = Test::new(key![1], Compare::Equal, Subject::Changed(old));
        let answer = server.run(Batch::default().when(unchanged)).answer;
        assert!(matches!(answer, Ok(Answer::Batch(done)) if !done.passed));
        let from = Position::after(old);
        let changes = server.ask(SpaceRequest::Changes { range: Range::ALL, from, old: false });
        let read = server.run(then(Get { revision: Some(old), ..Get::new(Range::ALL) }));
        for reply in [changes, read] {
            assert!(matches!(reply.answer, Err(Error::TooOld { .. })), "{reply:?}");
        }

        server.create("another", Who::All);
        server.create_again("another");
        assert_eq!(server.show("another").revision, 1, "nothing was written under this name");
    });
}

#[test]
fn u25_the_floors_stay_bounded_and_one_that_gives_way_still_counts() {
    catches(&[ForgetsEvictedFloors], || {
        let mut server = Server::at_level(6);
        let first = server.write_numbered(DEFAULT_SPACE);
        server.ask(SpaceRequest::Delete).answer.unwrap();
        for name in (0..REMEMBERED_NAMES + 2).map(|number| number.to_string()) {
            server.create(&name, Who::All);
            server.write_numbered(&name);
            server.write_numbered(&name);
            server.in_named(&name, SpaceRequest::Delete).answer.unwrap();
            server.service.advance(1);
            if name == (REMEMBERED_NAMES - 1).to_string() {
                server.restart();
                server.create(DEFAULT_SPACE, Who::All);
                let next = server.write_numbered(DEFAULT_SPACE);
                assert!(next.0 > first.0 && next.1 > first.1, "{next:?} follows {first:?}");
            }
        }
        server.service.check_invariants();
    });
}

#[test]
fn u25_a_move_keeps_the_revisions_of_etcd_unless_the_space_has_used_higher_ones() {
    catches(&[MovesBelowFloor], || {
        let mut server = Server::at_level(6);
        server.create(SPACE, Who::All);
        server.write_numbered(SPACE);
        let mut latest = None;
        // A second attempt finds etcd as the first has left it, or further on.
        for revision in [50, 50, 51] {
            let id = server.take_over(latest, revision);
            let info = server.show(SPACE);
            assert_eq!((info.revision, info.oldest), (revision, 0));
            server.move_step(SPACE, id, MoveStep::Undo);
            latest = Some(id);
        }
        let (used, _) = server.write_numbered(SPACE);
        assert!(used > 51);
        server.take_over(latest, 20);
        let info = server.show(SPACE);
        assert!(info.revision > used && info.oldest > used + 1, "{info:?}");
    });
}

/// Clients write while spaces are deleted, imported into, taken over, and restored from old
/// backups. Each number that they get must exceed all earlier ones.
fn no_number_returns(seed: u64) {
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    let mut server = Server::at_level(6);
    server.create(SPACE, Who::All);
    let (mut highest, mut highest_lease, mut latest_move) = ((0, 0), 0, None);
    let mut backup = server.service.snapshot();
    for step in 1..=80 {
        match rng.random_range(0..12) {
            0 | 1 => server.create_again(SPACE),
            2 => {
                server.in_named(SPACE, SpaceRequest::Batch(then(Delete::new(Range::ALL))));
                server.import(SPACE, rng.random_range(2..60));
            }
            3 => {
                let id = server.take_over(latest_move, rng.random_range(2..60));
                let commit = MoveStep::Commit(SpaceOptions::open_to(Who::All));
                server.move_step(SPACE, id, if rng.random() { commit } else { MoveStep::Undo });
                latest_move = Some(id);
            }
            4 => backup = server.service.snapshot(),
            5 if rng.random_ratio(1, 3) => {
                server.service.restore(&backup).unwrap();
                server.service.on_cluster_restored(Micros(step * 10_000));
                latest_move = None;
            }
            6 => {
                let lease = SpaceRequest::Lease { number: None, ttl_ms: 1000 };
                let Ok(Answer::Lease(lease)) = server.in_named(SPACE, lease).answer else {
                    panic!()
                };
                assert!(lease.number > highest_lease, "seed {seed}");
                highest_lease = lease.number;
            }
            _ => {
                let next = server.write_numbered(SPACE);
                let is_above = next.0 > highest.0 && next.1 > highest.1;
                assert!(is_above, "seed {seed}: {next:?} follows {highest:?}");
                highest = next;
            }
        }
        server.restart();
        server.service.advance(1);
        server.service.check_invariants();
    }
}

#[test]
fn u25_no_number_returns_whatever_replaces_the_space() {
    let canaries = [BeginsAtOne, ReusesNumbers, MovesBelowFloor, RestoreReusesNumbers];
    catches(&canaries, || (0..40).for_each(no_number_returns));
}

#[test]
fn u25_a_space_with_a_new_key_passes_its_numbers_on() {
    let mut server = Server::at_level(6);
    let first = server.write_numbered(DEFAULT_SPACE);
    let revision = server.run(then(Delete::new(Range::ALL))).revision;
    let key = KeyId { counter: 1, digest: [7; 16] };
    let steps = [ImportStep::BeginConversion(key), ImportStep::FinishConversion(revision)];
    for (index, step) in (0..).zip(steps) {
        let space = DEFAULT_SPACE.into();
        server.send(0, LargeRequest::Import { space, run: 1, index, step }).unwrap();
    }
    server.create_again(DEFAULT_SPACE);
    let next = server.write_numbered(DEFAULT_SPACE);
    assert!(next.0 > revision && next.1 > first.1, "{next:?} follows {first:?}");
}
