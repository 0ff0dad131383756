//! A conversion while programs run, at real sizes. The simulator has the random requests.

use coordination::encryption::Nonces;

use crate::encryption::{at_level, enveloped, space_key};
use crate::support::*;

fn import(index: u64, step: ImportStep) -> Vec<u8> {
    LargeRequest::Import { space: DEFAULT_SPACE.into(), run: RUN, index, step }.encode()
}

/// Encrypts the plain space `default`.
#[derive(Default)]
struct Copier {
    index: u64,
    next: CopyStep,
}

impl Copier {
    fn begin(s: &mut Server) -> Copier {
        s.execute(0, &import(0, ImportStep::BeginConversion(space_key(1).id()))).answer.unwrap();
        Copier::default()
    }

    fn request(&mut self) -> Vec<u8> {
        self.index += 1;
        import(self.index, ImportStep::Copy(self.next.clone()))
    }

    fn reach(&mut self, s: &mut Server, goal: CopyStage) {
        for _ in 0..100 {
            let bytes = s.execute_raw(0, &self.request());
            assert!(bytes.len() <= MAX_MESSAGE_BYTES);
            let (_, page) = Reply::decode_with_copy(&bytes).unwrap();
            let stage = page.stage;
            self.next = space_key(1).next_step(None, page, &mut Nonces::new(&[0; 32]), drop);
            if stage == goal {
                return;
            }
        }
        panic!("the copy does not reach {goal:?}");
    }
}

fn with_key(s: &mut Server, request: impl IntoRequest) -> Answer {
    s.execute(1, &enveloped(&Guard::default(), &request.into_request().encode())).answer.unwrap()
}

fn estimate(s: &mut Server) -> u64 {
    let bytes = s.execute_raw(0, &LargeRequest::LevelWithCopy(DEFAULT_SPACE.into()).encode());
    Reply::decode_with_level(&bytes).unwrap().1.data_bytes
}

#[test]
fn u11_level_2_does_not_know_these_requests() {
    let mut s = at_level(2);
    let step = Copier::begin(&mut s).request();
    let before = s.service.snapshot();
    for payload in [step, LargeRequest::LevelWithCopy(DEFAULT_SPACE.into()).encode()] {
        assert_eq!(s.execute(0, &payload), s.execute(0, b"no request"));
    }
    assert_eq!(s.service.snapshot(), before);
}

#[test]
fn s11_a_copy_catches_up_after_a_mass_deletion_and_a_compaction() {
    let mut s = at_level(3);
    s.fill(0..EXAMINED_PER_COPY + 1, 10);
    let mut copier = Copier::begin(&mut s);
    copier.reach(&mut s, CopyStage::Held);
    s.pass_ms(HOLD_US / 1000);
    s.ok(1, Delete::new(Range::Between(Some(nth(2)), None)));
    s.ok(1, Put::new(nth(0), "changed"));
    let revision = s.ask(1, put("added", "new")).revision;
    s.ok(0, SpaceRequest::Forget(revision));
    while s.service.has_upkeep() {
        s.pass_ms(1);
    }
    s.restart();
    let all = Get::new(Range::ALL);
    let before = s.get(1, all.clone()).entries;
    copier.reach(&mut s, CopyStage::Switched);
    s.restart();
    let mut done = inner!(Answer::Batch, with_key(&mut s, all.clone()));
    let mut entries = inner!(Outcome::Get, done.outcomes.remove(0)).entries;
    space_key(1).open_page(&all, &mut entries).unwrap();
    assert_eq!(entries, before);
}

#[test]
fn s11_the_estimate_covers_the_copy_and_does_not_count_that_of_a_killed_run() {
    for (entries, value_bytes) in [(10_000, 0), (500, 10_000)] {
        let mut s = at_level(3);
        s.fill(0..entries, value_bytes);
        let first = estimate(&mut s);
        Copier::begin(&mut s).reach(&mut s, CopyStage::Held);
        let real = s.service.level_info().data_bytes;
        assert!((real..real + real / 8).contains(&first), "{first} for {real}");
        assert!((real - real / 100..=first).contains(&estimate(&mut s)));
    }
}

#[test]
fn s11_the_largest_entry_and_many_waits_fit_into_the_steps() {
    let mut s = at_level(3);
    let mut limits = SpaceLimits::default();
    limits.max_entry_bytes = Some(LARGE_ENTRY_BYTES);
    let request = LargeRequest::Limits(DEFAULT_SPACE.into(), Some(limits));
    s.execute(0, &request.encode()).answer.unwrap();
    let mut copier = Copier::begin(&mut s);
    copier.reach(&mut s, CopyStage::Open);
    s.ok(1, Put::new(key!["a"], vec![0; LARGE_ENTRY_BYTES as usize - 1]));
    let lock = when(Test::absent(key!["a"])).then(Put::new(key!["a"], vec![0; 60_000]));
    for number in 0..20 {
        s.ok(1, wait(number, LONG, lock.clone()));
    }
    copier.reach(&mut s, CopyStage::Switched);
    let ended = s.collect(1, 0).grants;
    assert!(ended.iter().all(|it| it.outcome == Err(Objection::NewerKey.to_error(1))));
    assert!(ended.iter().map(|it| it.ticket.number).eq(4..20));
}

#[test]
fn s11_a_value_of_another_length_ends_the_conversion() {
    let mut s = at_level(3);
    s.ok(1, put("a", "1"));
    let mut copier = Copier::begin(&mut s);
    copier.reach(&mut s, CopyStage::Open);
    copier.next.values[0].1 = "1".into();
    assert_eq!(s.execute(0, &copier.request()).answer, Err(Mistake::Encoding.into()));
    assert_eq!(s.execute(0, &copier.request()).answer, Err(Error::Expired(RUN as LeaseId)));
}

#[test]
fn s12_a_hold_ends_with_its_conversion() {
    let endings: [fn(&mut Server); 4] = [
        |s| _ = s.execute(0, &import(0, ImportStep::Abort)),
        |s| _ = Copier::begin(s),
        |s| s.service.on_cluster_restored(protocol::application::Micros(1 << 40)),
        |s| {
            s.ok(0, SpaceRequest::Delete);
            s.ok(0, SpaceRequest::Create(open()));
        },
    ];
    for end in endings {
        let mut s = at_level(3);
        Copier::begin(&mut s).reach(&mut s, CopyStage::Held);
        s.restart();
        assert_eq!(s.refused(1, put("a", "")), Objection::Held.to_error(1));
        end(&mut s);
        s.ok(1, put("a", ""));
        s.pass_ms(1);
        s.pass_ms(IMPORT_PAUSE_US / 1000);
        s.restart();
    }
}

#[test]
fn s13_the_operator_still_sees_who_waits_for_a_lock() {
    let mut s = at_level(3);
    let lock = Put::new(key!["lock", "a"], "");
    s.ok(1, lock.clone());
    s.ok(2, wait(1, LONG, when(Test::absent(&lock.key)).then(lock)));
    let waits = |s: &Server| s.service.gauges().into_iter().find(|it| it.0.starts_with("waits:"));
    let before = waits(&s).unwrap();
    Copier::begin(&mut s).reach(&mut s, CopyStage::Switched);
    assert_eq!(waits(&s), Some(before));
}
