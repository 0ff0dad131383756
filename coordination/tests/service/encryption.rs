//! Level 2 and encrypted spaces. The simulator has random requests, lies and conversions.

use coordination::encryption::{Comparison, Forgery, Nonces, SpaceKey};
use shared_registers::crypto::Secret;

use crate::support::*;

/// The encrypted space.
pub(crate) const SAFE: &str = "safe";

pub(crate) fn space_key(counter: u32) -> SpaceKey {
    SpaceKey::new(SAFE, counter, Secret::new([7; 32]))
}

pub(crate) fn enveloped(guard: &Guard, payload: &[u8]) -> Vec<u8> {
    [&Envelope::encode(space_key(1).id(), guard), payload].concat()
}

pub(crate) fn import(index: u64, step: ImportStep) -> Vec<u8> {
    LargeRequest::Import { space: SAFE.into(), run: RUN, index, step }.encode()
}

pub(crate) fn at_level(level: u32) -> Server {
    let mut s = Server::new();
    s.service.raise_level(level, DEFAULT_CAPACITY).unwrap();
    s
}

fn server(options: SpaceOptions) -> Server {
    let mut s = at_level(2);
    send(&mut s, 0, &to(SAFE, SpaceRequest::Create(options)).encode()).unwrap();
    s
}

fn send(s: &mut Server, client: u32, payload: &[u8]) -> Result<Answer, Error> {
    s.execute(client, &enveloped(&Guard::default(), payload)).answer
}

/// Encrypts the values that the batch writes. The answer stays encrypted.
fn run(s: &mut Server, client: u32, mut batch: Batch) -> Result<BatchOutcome, Error> {
    space_key(1).seal_batch(&mut batch, &mut Nonces::new(&[s.order as u8; 32]));
    let answer = send(s, client, &to(SAFE, SpaceRequest::Batch(batch)).encode());
    answer.map(|answer| inner!(Answer::Batch, answer))
}

fn read(s: &mut Server, client: u32, get: Get) -> Found {
    inner!(Outcome::Get, run(s, client, then(get)).unwrap().outcomes.remove(0))
}

/// The test with client 1's verdict on the present values.
pub(crate) fn decided(s: &mut Server, test: Test) -> Test {
    let mut comparison = Comparison::new(&test);
    while let Some(get) = comparison.next_read().cloned() {
        comparison.take(&space_key(1), read(s, 1, get)).unwrap();
    }
    Test { subject: comparison.verdict(), ..test }
}

fn gets(count: usize) -> Batch {
    all((0..count).map(|i| Get::new(nth(i))))
}

fn tests(count: usize) -> Batch {
    Batch { tests: vec![Test::absent(key!["a"]); count], ..Batch::default() }
}

#[test]
fn u11_below_level_2_the_new_requests_are_answered_as_by_earlier_releases() {
    let in_default = |step| {
        LargeRequest::Import { space: DEFAULT_SPACE.into(), run: RUN, index: 0, step }.encode()
    };
    let read = StaleRead::Batch(gets(1));
    let known = [
        put("a", "1").into_request().encode(),
        gets(1).into_request().encode(),
        to(SAFE, SpaceRequest::Create(open())).encode(),
        LargeRequest::Limits(DEFAULT_SPACE.into(), None).encode(),
        StaleQuery { space: DEFAULT_SPACE.into(), is_marked: false, read }.encode(),
    ];
    let mut new = known.map(|payload| enveloped(&Guard::default(), &payload)).to_vec();
    new.extend([
        LargeRequest::Protection { space: DEFAULT_SPACE.into(), with_policy: true }.encode(),
        LargeRequest::Policy(DEFAULT_SPACE.into(), "p".into()).encode(),
        in_default(ImportStep::Policy("p".into())),
        in_default(ImportStep::BeginConversion(space_key(1).id())),
        in_default(ImportStep::Entries { written: Vec::new(), deleted: Vec::new() }),
        in_default(ImportStep::FinishConversion(1)),
    ]);
    let mut large = Server::new();
    large.service.raise_limits();
    for mut s in [Server::new(), large, at_level(1)] {
        let (before, unknown) = (s.service.snapshot(), s.execute(0, b"no request"));
        assert_eq!(unknown.answer, Err(Mistake::Encoding.into()));
        for payload in &new {
            assert_eq!((s.query(0, payload, 0), s.execute(0, payload)), (None, unknown.clone()));
        }
        for wide in [gets(MAX_OPERATIONS + 1), tests(MAX_TESTS + 1)] {
            let refusal = too_large(Measure::Operations, 128);
            assert_eq!(s.refused(1, wait(1, LONG, wide.clone())), refusal);
            assert_eq!(s.refused(1, wide), refusal);
        }
        assert_eq!(s.service.snapshot(), before);
    }
}

#[test]
fn u11_at_level_2_a_batch_may_have_4096_steps() {
    let mut s = at_level(2);
    assert_eq!(s.run(1, all((0..4096).map(|i| Put::new(nth(i), "")))).outcomes.len(), 4096);
    assert!(s.run(1, tests(4096)).passed);
    assert_eq!(s.refused(1, gets(4097)), too_large(Measure::Operations, 4096));
    assert_eq!(s.refused(1, tests(4096).then(put("a", ""))), too_large(Measure::Steps, 4096));
}

#[test]
fn s3_a_request_needs_the_key_of_its_space_unless_it_deletes_the_space() {
    let (mut s, show) = (server(open()), to(SAFE, SpaceRequest::Show));
    let no_key = s.refused(1, to(SAFE, SpaceRequest::Batch(then(put("a", "")))));
    assert_eq!(no_key, Objection::NoKey.to_error(1));
    assert!(no_key.to_string().contains("this encrypted space"), "earlier programs print this");
    let in_plain = send(&mut s, 1, &put("a", "").into_request().encode());
    assert_eq!(in_plain, Err(Objection::NotEncrypted.to_error(1)));
    let whole = enveloped(&Guard::default(), &show.encode());
    for length in 0..whole.len() {
        assert_eq!(s.execute(1, &whole[..length]).answer, Err(Mistake::Encoding.into()));
    }
    assert_eq!(send(&mut s, 1, &whole), Err(Mistake::Encoding.into()));
    s.ok(0, to(SAFE, SpaceRequest::Delete));
    assert_eq!(s.service.encrypted_spaces(), []);
}

#[test]
fn s4_a_restored_cluster_keeps_the_key_and_the_values() {
    let mut s = server(open());
    run(&mut s, 1, then(put("a", "1"))).unwrap();
    s.restart();
    s.service.on_cluster_restored(protocol::application::Micros(1 << 40));
    assert_eq!(s.service.encrypted_spaces(), [(SAFE.to_owned(), space_key(1).id())]);
    assert!(decided_and_run(&mut s, value_is("a", "1")).unwrap());
}

fn decided_and_run(s: &mut Server, test: Test) -> Result<bool, Error> {
    let test = decided(s, test);
    run(s, 1, when(test)).map(|done| done.passed)
}

#[test]
fn s6_a_list_of_keys_has_only_keys_of_its_range() {
    let mut s = server(open());
    run(&mut s, 1, all([put("a", "1"), put("b", "1")])).unwrap();
    let mut entries = read(&mut s, 1, Get::new(Range::ALL)).entries;
    let get = Get { keys_only: true, ..Get::new(Range::Prefix(key!["a"])) };
    assert_eq!(space_key(1).open_page(&get, &mut entries), Err(Forgery::Entry(key!["b"])));
}

/// A plain space passes this test before the write, and fails it afterwards. It never refuses it.
#[test]
fn s7_a_test_is_refused_only_if_the_values_before_the_refused_one_have_not_changed() {
    let test = Test::new(Range::ALL, Compare::Equal, Subject::Value("1".into()));
    let (secret, unreadable) = (put_for("b", &[1], true), put_for("b", &[2], false));
    for (b, action) in
        [(secret, Action::CompareSecret(key!["b"])), (unreadable, Action::ReadEntry(key!["b"]))]
    {
        let mut s = server(open());
        run(&mut s, 2, all([put("a", "1"), put("c", "1")])).unwrap();
        let earlier = decided(&mut s, test.clone());
        run(&mut s, 2, all([put("a", "2"), b])).unwrap();
        assert_eq!(run(&mut s, 1, when(earlier)), Err(Objection::Stale.to_error(1)));
        assert_eq!(decided_and_run(&mut s, test.clone()), Ok(false));
        run(&mut s, 2, then(put("a", "1"))).unwrap();
        assert_eq!(decided_and_run(&mut s, test.clone()), Err(Error::Denied { client: 1, action }));
    }
}

#[test]
fn s7_a_test_examines_as_many_entries_as_in_a_plain_space() {
    let (mut s, numbers) = (server(open()), Vec::from_iter(0..EXAMINED_PER_READ));
    for some in numbers.chunks(MAX_STEPS) {
        run(&mut s, 1, all(some.iter().map(|&i| Put::new(nth(i), "1")))).unwrap();
    }
    let test = Test::new(Range::ALL, Compare::Equal, Subject::Value("1".into()));
    assert_eq!(decided_and_run(&mut s, test.clone()), Ok(true));
    run(&mut s, 1, then(put("z", "1"))).unwrap();
    assert_eq!(decided_and_run(&mut s, test), Err(too_large(Measure::Examined, EXAMINED_PER_READ)));
}

#[test]
fn s8_a_refused_step_ends_a_conversion_without_effect() {
    let mut s = server(SpaceOptions { administer: Who::only([1]), ..open() });
    run(&mut s, 2, then(put("a", "1"))).unwrap();
    let entry = read(&mut s, 1, Get::new(key!["a"])).entries.remove(0);
    let own = Entry { owner: 1, ..entry.clone() };
    let copy = |entry| ImportStep::Entries { written: vec![entry], deleted: Vec::new() };
    let value = vec![0; LARGE_ENTRY_BYTES as usize + ENCRYPTION_BYTES].into();
    let begin = |counter| import(0, ImportStep::BeginConversion(space_key(counter).id()));
    assert_eq!(send(&mut s, 1, &begin(1)), Err(Mistake::Encoding.into()));
    assert_eq!(
        send(&mut s, 2, &begin(2)),
        Err(Error::Denied { client: 2, action: Action::Administer })
    );
    for (step, refusal) in [
        (copy(entry.clone()), Error::Denied { client: 1, action: Action::TakeFrom(2) }),
        (copy(Entry { created: 3, ..own.clone() }), Error::FutureRevision { asked: 3, current: 2 }),
        (copy(Entry { value, ..own }), Error::TooLarge(Measure::Entry, LARGE_ENTRY_BYTES)),
        (ImportStep::Finish { revision: 2, leases: Vec::new() }, Mistake::Encoding.into()),
    ] {
        send(&mut s, 1, &begin(2)).unwrap();
        assert_eq!(send(&mut s, 1, &import(1, step)), Err(refusal));
        let finish = import(2, ImportStep::FinishConversion(2));
        assert_eq!(send(&mut s, 1, &finish), Err(Error::Expired(RUN as LeaseId)));
        s.restart();
        assert_eq!(read(&mut s, 1, Get::new(Range::ALL)).entries, std::slice::from_ref(&entry));
    }
}

#[test]
fn s8_a_full_space_can_be_encrypted_but_cannot_grow() {
    let mut s = at_level(2);
    s.ok(0, to(SAFE, SpaceRequest::Create(open())));
    s.ok(1, to(SAFE, SpaceRequest::Batch(then(put("a", "1")))));
    let bytes = inner!(Answer::Space, s.ok(0, to(SAFE, SpaceRequest::Show))).used_bytes;
    s.ok(
        0,
        to(SAFE, SpaceRequest::Change(SpaceOptions { bytes, per_client: Some(999), ..open() })),
    );
    let mut done = s.run(0, to(SAFE, SpaceRequest::Batch(then(Get::new(Range::ALL)))));
    let entry = inner!(Outcome::Get, done.outcomes.remove(0)).entries.remove(0);
    let full = Error::Full(Capacity::Space, bytes);
    for (value, expected) in [("12", Err(full.clone())), ("1", Ok(Answer::Done))] {
        let mut nonces = Nonces::new(&[0; 32]);
        let value = space_key(1).seal_value(&entry.key, false, value.as_bytes(), &mut nonces);
        let written = vec![Entry { value, ..entry.clone() }];
        s.execute(0, &import(0, ImportStep::BeginConversion(space_key(1).id()))).answer.unwrap();
        let step = ImportStep::Entries { written, deleted: Vec::new() };
        assert_eq!(s.execute(0, &import(1, step)).answer, expected);
    }
    s.execute(0, &import(2, ImportStep::FinishConversion(2))).answer.unwrap();
    run(&mut s, 1, then(put("a", "2"))).unwrap();
    assert_eq!(run(&mut s, 1, then(put("a", "22"))), Err(full));
}

#[test]
fn a1_a_policy_needs_the_right_take_has_a_limit_and_moves_no_revision() {
    let mut s = server(SpaceOptions { take: Who::only([1]), ..open() });
    let mut replace = |client, bytes| {
        let request = LargeRequest::Policy(SAFE.into(), vec![0; ENCRYPTION_BYTES + bytes].into());
        s.execute(client, &enveloped(&Guard::new(Stamp::of(&[]), None), &request.encode()))
    };
    assert_eq!(replace(2, 1).answer, Err(Error::Denied { client: 2, action: Action::Take }));
    let too_long = too_large(Measure::Setting, MAX_POLICY_BYTES);
    assert_eq!(replace(1, MAX_POLICY_BYTES + 1).answer, Err(too_long));
    let reply = replace(1, MAX_POLICY_BYTES);
    assert_eq!((reply.answer, reply.revision), (Ok(Answer::Done), 1));
    assert_eq!(replace(1, 1).answer, Err(Objection::OldPolicy.to_error(1)));
}

#[test]
fn a8_writable_ranges_ascend_and_have_a_limit() {
    let (mut s, show) = (server(open()), to(SAFE, SpaceRequest::Show).encode());
    let mut with = |starts: Vec<usize>| {
        let ranges = starts.into_iter().map(|i| (nth(i), Some(nth(i + 1)))).collect();
        s.execute(1, &enveloped(&Guard::new(Stamp::of(&[]), Some(ranges)), &show)).answer.err()
    };
    assert_eq!(with((0..1000).collect()), None);
    assert_eq!(with(vec![2, 1]), Some(Mistake::Encoding.into()));
    assert_eq!(with((0..MAX_ENVELOPE_BYTES / 16).collect()), Some(Mistake::Encoding.into()));
}
