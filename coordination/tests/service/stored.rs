//! A stored snapshot, and stored requests with their replies. Every release must open the first and
//! answer the others the same, or servers would disagree during an upgrade.
//!
//! Never rewrite a `format-N.txt` or a `level-N.txt`. A new format or level gets a new file:
//! [`record`] and [`record_level_2`] print one.

use coordination::SpaceRequest::{Change, Create, End, Forget, Keep, Leases, Show, ShowLease};
use coordination::encryption::{Nonces, tests_of_values};

use crate::dice::Dice;
use crate::encryption::{self, SAFE, decided, enveloped, space_key};
use crate::support::*;

const FORMAT_1: &str = include_str!("format-1.txt");
const FORMAT_4: &str = include_str!("format-4.txt");
const FORMAT_5: &str = include_str!("format-5.txt");
/// Format 5 at level 2, with an encrypted space.
const LEVEL_2: &str = include_str!("level-2.txt");
const SIZES: Sizes =
    Sizes { segment_bytes: 256, history_changes: 24, page_bytes: 200, reply_bytes: 2000 };
/// The requests get the order numbers after this one.
const ORDER: u64 = 100;

fn lines(file: &'static str, kind: &str) -> impl Iterator<Item = &'static str> {
    file.lines().filter_map(move |line| line.strip_prefix(kind))
}

fn chunks_of(file: &'static str) -> Vec<Bytes> {
    lines(file, "chunk ").map(|line| hex::decode(line).unwrap().into()).collect()
}

pub(crate) fn chunks() -> Vec<Bytes> {
    chunks_of(FORMAT_1)
}

/// Executes a request a millisecond after the previous one. Returns the reply, and a digest of the
/// previews and the chunks, which servers compare too.
fn step(s: &mut Server, client: u32, payload: &[u8]) -> String {
    s.service.advance(1000);
    let reply = hex::encode(s.execute(client, payload).encode());
    let previews = (0..6).map(|client| s.service.news_preview(ClientId(client)).into());
    let mut digest = blake3::Hasher::new();
    for part in [previews.collect(), s.service.snapshot()].concat() {
        digest.update(blake3::hash(&part).as_bytes());
    }
    format!("{reply} {}", &digest.finalize().to_hex()[..8])
}

/// `first` is the state in which a server without a snapshot starts.
fn assert_replays(file: &'static str, mut first: Service) {
    assert_eq!(Vec::from_iter(lines(file, "new ")), [hex::encode(first.snapshot().concat())]);
    let mut s = Server::empty(SIZES);
    s.service.restore(&chunks_of(file)).unwrap();
    s.order = ORDER;
    for (request, reply) in lines(file, "request ").zip(lines(file, "reply ")) {
        let (client, payload) = request.split_once(' ').unwrap();
        let payload = hex::decode(payload).unwrap();
        let request = Request::decode(&payload);
        assert_eq!(step(&mut s, client.parse().unwrap(), &payload), reply, "{request:?}");
    }
    assert!(s.order > ORDER + 100);
}

#[test]
fn format_1_opens_and_gives_the_stored_replies() {
    assert_replays(FORMAT_1, Service::with_sizes(SIZES));
}

#[test]
fn format_4_opens_and_gives_the_stored_replies() {
    assert_replays(FORMAT_4, Service::with_large_limits());
}

#[test]
fn format_5_opens_and_gives_the_stored_replies() {
    assert_replays(FORMAT_5, Service::at_level(1, DEFAULT_CAPACITY).unwrap());
}

#[test]
fn level_2_opens_and_gives_the_stored_replies() {
    assert_replays(LEVEL_2, Service::at_level(2, DEFAULT_CAPACITY).unwrap());
}

#[test]
fn u11_the_stored_state_of_level_1_rises_to_level_2_and_can_be_encrypted() {
    let mut s = Server::empty(SIZES);
    s.service.restore(&chunks_of(FORMAT_5)).unwrap();
    let state =
        |s: &mut Server| (s.keys(), s.ok(0, Show), s.ok(0, changes(3)), s.service.capacity());
    let (before, create) =
        (state(&mut s), enveloped(&Guard::default(), &to(SAFE, Create(open())).encode()));
    assert_eq!(s.execute(0, &create).answer, Err(Mistake::Encoding.into()));
    let raise = LargeRequest::Level { level: 2, capacity: DEFAULT_CAPACITY };
    s.execute(0, &raise.encode()).answer.unwrap();
    s.restart();
    assert_eq!((s.service.level_info().level, state(&mut s)), (2, before));
    s.execute(0, &create).answer.unwrap();
}

/// Every key file and every encrypted space depends on these bytes.
#[test]
fn s5_a_stored_key_id_and_stored_values_stay_readable() {
    const ID: &str = "1-9f6eb8408585bd03108ad6bcbd2d6ed9";
    const STAMP: &str = "f7019f6eb8408585bd03108ad6bcbd2d6ed901e03bc616f29ab606b697e6b86970ac5300";
    const VALUE: &str = "014ad4585b91e269412782c27518f21f5577dbe39b01094f2037ca08af778606a5ce524f50df35844663a1f3c9";
    const NUMBERED: &str = "0226ac34d806b3c0293b1327eb0edeb6c51552402bf087b71416a3d8c78f5b88a98ba911ac8d43b2a115df3cec";
    const POLICY: &str = "03ae37828500ad9dae78a90255991e0411c737d0cec8900e177f1301b8f033ce79ea544546a262140d4755345b77";
    let (key, stored) = (space_key(1), |text| Bytes::from(hex::decode(text).unwrap()));
    assert_eq!((ID.parse(), key.id().to_string()), (Ok(key.id()), ID.into()));
    assert_eq!(key.open_policy(stored(POLICY)).unwrap(), "users");
    let envelope = enveloped(&Guard::new(Stamp::of(&stored(POLICY)), None), &[]);
    assert_eq!(hex::encode(envelope), STAMP);
    let mut entries = [(key!["a"], VALUE), (key!["a", 7], NUMBERED)].map(|(key, value)| {
        let (value, readers, lease, secret) = (stored(value), None, None, false);
        Entry { key, value, created: 2, changed: 2, version: 1, owner: 1, readers, lease, secret }
    });
    key.open_page(&Get::new(Range::ALL), &mut entries).unwrap();
    assert_eq!(entries.map(|entry| entry.value), ["text", "text"]);
}

/// Every `cluster.toml` that was made with first settings depends on this digest.
#[test]
fn a_stored_id_is_bound_to_its_stored_first_settings() {
    const ID: &str = "070707070707070707070707070707073173742d8154815f6c616e6573000001";
    const LINE: &str = "# first-settings: level=1 capacity=3758096384 automatic=true";
    let id = hex::decode(ID).unwrap().try_into().unwrap();
    let settings = first_settings::FirstSettings::read(&id, LINE).unwrap().unwrap();
    assert_eq!((settings.level, settings.capacity, settings.automatic), (1, 7 << 29, true));
    assert_eq!((settings.bind([7; 32]), settings.to_string()), (id, LINE.into()));
    let mut first = first_settings::first_state(&id, LINE).unwrap()();
    assert_eq!(Vec::from_iter(lines(FORMAT_5, "new ")), [hex::encode(first.snapshot().concat())]);
}

#[test]
fn formats_1_and_4_keep_their_entries_and_history_at_level_1() {
    for file in [FORMAT_1, FORMAT_4] {
        let mut s = Server::empty(SIZES);
        s.service.restore(&chunks_of(file)).unwrap();
        let before = (s.keys(), s.ok(0, Show), s.ok(0, changes(3)));
        s.service.raise_level(1, DEFAULT_CAPACITY).unwrap();
        s.restart();
        assert_eq!((s.keys(), s.ok(0, Show), s.ok(0, changes(3))), before);
    }
}

#[test]
fn format_1_keeps_its_entries_and_history_through_the_switch_to_large_limits() {
    let [mut old, mut new] = [Sizes::default(); 2].map(Server::empty);
    for s in [&mut old, &mut new] {
        s.service.restore(&chunks()).unwrap();
    }
    new.service.raise_limits();
    new.restart();
    assert!(new.service.snapshot()[0].starts_with(b"difato coordination 4"));
    for request in [SpaceRequest::Batch(then(Get::new(Range::ALL))), changes(2), Show] {
        assert_eq!(new.ok(1, request.clone()), old.ok(1, request));
    }
}

fn import(index: u64, step: ImportStep) -> Vec<u8> {
    LargeRequest::Import { space: ETCD_SPACE.into(), run: RUN, index, step }.encode()
}

/// A state with every kind of item.
fn state() -> Server {
    let mut s = Server::sized(SIZES);
    s.ok(0, to("other", Create(SpaceOptions { drop_oldest: true, bytes: 8, ..open() })));
    s.ok(1, all([put("old", "1"), put("gone", ""), Put { numbered: true, ..put("n", "") }]));
    s.ok(1, Put::new(key![true, -1, "é\0", b"\0\xff"], "all types").leased(LONG));
    s.ok(1, Forget(3));
    s.ok(2, lease(2, 10));
    s.ok(2, take("job", 2));
    s.ok(3, take("job", LONG));
    s.ok(4, watch(1, pattern!["a".."z"], None));
    s.ok(5, take("secret", LONG));
    s.ok(1, all([put("job", "x"), put("old", "2"), put_for("secret", &[2], true)]));
    s.collect(4, 0);
    s.ok(1, delete("gone"));
    s.service.raise_limits();
    s.execute(0, &limits(Some(4000), Compaction::Periodic { ms: 150 }).encode());
    s.fill(0..8, 1);
    s.ok(1, Delete::new(Range::Between(Some(nth(1)), Some(nth(6)))));
    s.ok(1, lease(3, 10));
    s.ok(1, all((10..14).map(|i| Put::new(nth(i), "").leased(3))));
    s.ok(1, End(3));
    let new = ImportedVersion { value: "v".into(), created: 2, version: 3, lease: Some(1) };
    let change = ImportedChange { key: key!["k"], revision: 9, new: Some(new) };
    s.execute(0, &import(0, ImportStep::Begin { oldest: 2 }));
    s.execute(0, &import(1, ImportStep::Changes(vec![change])));
    // With the least capacity, the stored replies depend on every charge.
    s.service.raise_level(1, 0).unwrap();
    s.order = ORDER;
    s
}

/// Every kind of request and error that random requests may miss.
fn requests() -> Vec<(u32, Vec<u8>)> {
    let settings = Settings { creators: Who::only([1]), max_entry_bytes: 2000 };
    let in_default = [
        SpaceRequest::Batch(then(Get::new(Range::ALL))),
        SpaceRequest::Batch(then(Put { content: None, ..put("none", "") })),
        changes(1),
        changes(2),
        changes(99),
        watch(1, Range::ALL, Some(3)),
        SpaceRequest::Lease { number: None, ttl_ms: 500 },
        lease(LONG, 1),
        lease(0, 1),
        lease(1, u64::MAX),
        Keep(LONG),
        Keep(2),
        ShowLease { number: LONG, keys: true },
        Leases { after: None },
        Forget(4),
        Change(open()),
    ];
    let mut all = Vec::from_iter((2..6).map(|c| (c, Request::Collect { run: RUN, after: 0 })));
    all.extend(in_default.map(|request| (0, request.into_request())));
    all.extend([
        (3, cancel(1, true)),
        (0, End(LONG).into_request()),
        (0, Request::Tick),
        (0, Request::Settings(Some(settings))),
        (1, Request::Spaces { after: Some("default".into()) }),
        (1, to("other", SpaceRequest::Batch(then(put("a", ""))))),
        (0, to("other", SpaceRequest::Delete)),
        (1, to("other", Show)),
        (1, to("other", Create(open()))),
    ]);
    let mut marked = then(Get::new(Range::ALL)).into_request().encode();
    Request::mark(&mut marked);
    let large = [
        marked,
        LargeRequest::Raise.encode(),
        LargeRequest::Level { level: 1, capacity: 1 }.encode(),
        LargeRequest::Capacity(Some(1)).encode(),
        LargeRequest::LeaseKeys { space: DEFAULT_SPACE.into(), number: LONG, after: None }.encode(),
        import(2, ImportStep::Finish { revision: 12, leases: vec![(1, 50)] }),
        import(3, ImportStep::Abort),
    ];
    let plain = all.into_iter().map(|(client, request)| (client, request.encode()));
    large.into_iter().map(|payload| (0, payload)).chain(plain).collect()
}

/// Overwrites in a full service, where history and removed items give way in turn (U13). Then a
/// scattered delete, which begins a defragmentation (U16).
fn requests_at_the_capacity() -> Vec<Vec<u8>> {
    let settings = Settings { creators: Who::only([0]), max_entry_bytes: 2000 };
    let mut rng = ChaCha8Rng::seed_from_u64(1);
    let in_space = |batch| to("full", SpaceRequest::Batch(batch)).encode();
    let mut requests =
        vec![Request::Settings(Some(settings)).encode(), to("full", Create(open())).encode()];
    requests.extend([DEFAULT_SPACE, ETCD_SPACE].map(|it| to(it, SpaceRequest::Delete).encode()));
    let keys = 80;
    requests.extend((0..keys).map(|at| in_space(then(Put::new(nth(at), vec![7; 190])))));
    let written = (0..keys).step_by(3).chain((0..100).map(|_| rng.random_range(0..keys)));
    let kept = written.map(|at| Put { content: None, ..Put::new(nth(at), "") });
    requests.extend(kept.map(|put| in_space(then(put))));
    let mut limits = SpaceLimits::default();
    limits.compaction = Compaction::Revisions(1);
    requests.push(LargeRequest::Limits("full".into(), Some(limits)).encode());
    let doomed = (0..keys).filter(|at| at % 5 < 2);
    requests.extend(doomed.map(|at| in_space(then(Delete::new(nth(at))))));
    requests.extend((0..5).map(|_| Request::Tick.encode()));
    requests
}

#[test]
#[ignore = "prints the file for a new format"]
fn record() {
    println!(
        "\nnew {}",
        hex::encode(Service::at_level(1, DEFAULT_CAPACITY).unwrap().snapshot().concat())
    );
    let (mut s, mut dice) = (state(), Dice { revision: 25, ..Dice::new(1) });
    s.service.snapshot().iter().for_each(|chunk| println!("chunk {}", hex::encode(chunk)));
    let (mut fixed, mut covered) = (requests().into_iter(), [0; 6]);
    for _ in 0..200 {
        let client = dice.client();
        let random = (client, dice.request(covered[client as usize]).encode());
        let (client, request) = fixed.next().unwrap_or(random);
        println!("request {client} {}", hex::encode(&request));
        println!("reply {}", step(&mut s, client, &request));
        if matches!(Request::decode(&request), Ok(Request::Collect { .. })) {
            covered[client as usize] = s.order;
        }
    }
    for request in requests_at_the_capacity() {
        println!("request 0 {}", hex::encode(&request));
        println!("reply {}", step(&mut s, 0, &request));
    }
}

/// A request to the encrypted space, with its verdicts.
fn encrypted(s: &mut Server, guard: &Guard, mut request: SpaceRequest) -> Vec<u8> {
    space_key(1).seal_request(&mut request, &mut Nonces::new(&[s.order as u8; 32]));
    // The reads are not recorded, so a copy of the service answers them.
    let mut copy = Server::empty(SIZES);
    copy.service.restore(&s.service.snapshot()).unwrap();
    for test in tests_of_values(&mut request).into_iter().filter(|it| it.range == Range::ALL) {
        *test = decided(&mut copy, test.clone());
    }
    enveloped(guard, &to(SAFE, request).encode())
}

/// A state with a policy, an outdated watch and an open conversion. Returns the policy's stamp too.
fn encrypted_state() -> (Server, Guard) {
    let (mut s, first) = (Server::sized(SIZES), Guard::new(Stamp::of(&[]), None));
    s.service.raise_level(2, DEFAULT_CAPACITY).unwrap();
    let entries = SpaceRequest::Batch(all([put("a", "x"), put("b", "x").leased(LONG)]));
    for request in [Create(open()), lease(LONG, MAX_TTL_MS), entries, watch(1, Range::ALL, None)] {
        let payload = encrypted(&mut s, &first, request);
        s.execute(0, &payload).answer.unwrap();
    }
    let policy = space_key(1).seal_policy(b"users", &mut Nonces::new(&[0; 32]));
    let begin = encryption::import(0, ImportStep::BeginConversion(space_key(2).id()));
    for payload in [begin, LargeRequest::Policy(SAFE.into(), policy.clone()).encode()] {
        s.execute(0, &enveloped(&first, &payload)).answer.unwrap();
    }
    s.order = ORDER;
    (s, Guard::new(Stamp::of(&policy), Some(vec![(key!["a"], Some(key!["b"]))])))
}

#[test]
#[ignore = "prints the file for a new level"]
fn record_level_2() {
    let first = Service::at_level(2, DEFAULT_CAPACITY).unwrap().snapshot().concat();
    println!("\nnew {}", hex::encode(first));
    let ((mut s, guard), mut dice) = (encrypted_state(), Dice::new(2));
    s.service.snapshot().iter().for_each(|chunk| println!("chunk {}", hex::encode(chunk)));
    let record = |s: &mut Server, payload: &[u8]| {
        println!("request 0 {}\nreply {}", hex::encode(payload), step(s, 0, payload));
    };
    let all_are = |value: &'static str| {
        let test = Test::new(Range::ALL, Compare::Equal, Subject::Value(value.into()));
        SpaceRequest::Batch(when(test).then(put("a", "y")))
    };
    let compared = [all_are("z"), all_are("x"), all_are("x"), Keep(LONG)];
    let mut fixed = compared.map(|request| encrypted(&mut s, &guard, request)).to_vec();
    fixed.extend([Request::Collect { run: RUN, after: 0 }.encode(), to(SAFE, Keep(1)).encode()]);
    fixed.push(encrypted(&mut s, &Guard::new(Stamp::of(&[]), None), Keep(1)));
    fixed.iter().for_each(|payload| record(&mut s, payload));
    for _ in 0..100 {
        let payload = match dice.request(0) {
            Request::Space(_, Change(_)) => {
                all(vec![Get::new(key!["a"]); 129]).into_request().encode()
            }
            Request::Space(_, request) => encrypted(&mut s, &guard, request),
            request => request.encode(),
        };
        record(&mut s, &payload);
    }
    for request in [End(-1), End(1), End(2), SpaceRequest::Batch(then(Delete::new(Range::ALL)))] {
        let payload = encrypted(&mut s, &Guard::default(), request);
        record(&mut s, &payload);
    }
    let last = encrypted(&mut s, &guard, SpaceRequest::Batch(then(put("a", "last"))));
    record(&mut s, &last);
    let reply = s.query(0, &enveloped(&guard, &to(SAFE, Show).encode()), 0).unwrap().reply;
    let (revision, key, readers, lease) = (reply.revision, key!["a"], None, Some(LONG));
    let value = space_key(2).seal_value(&key, false, b"last", &mut Nonces::new(&[0; 32]));
    let (created, changed, secret) = (revision, revision, false);
    let entry =
        Entry { key, value, created, changed, version: 1, owner: 0, readers, lease, secret };
    let steps = [
        ImportStep::FinishConversion(revision),
        ImportStep::Entries { written: vec![entry], deleted: vec![key!["b"]] },
        ImportStep::Policy("users".into()),
        ImportStep::FinishConversion(revision),
    ];
    for (index, step) in (1..).zip(steps) {
        record(&mut s, &enveloped(&guard, &encryption::import(index, step)));
    }
    record(&mut s, &last);
    assert_eq!(s.service.encrypted_spaces(), [(SAFE.to_owned(), space_key(2).id())]);
}
