//! Writes the corpus seeds that a fuzzer would not find by itself: one valid encoding of everything
//! that a decoder accepts. The fuzzer derived the rest of the corpus from these seeds. See
//! `tests/fuzz/README.md`.
//!
//! `cargo run -p fuzz-bodies --example seeds` writes them to `tests/fuzz/corpus/<target>/seed-*`.

use std::fs;
use std::io;
use std::path::Path;

use protocol::bodies::EncodeBody;
use protocol::messages::{
    Body as Bytes, Delivery, OrderMessage, Refusal, Reply, ServerFrame, Status, ToClient, ToGuest,
    ToServer, encode,
};
use protocol::news::News;
use protocol::reader::{Base, Mark, Start, WriterStart};
use protocol::roster::GuestPublics;
use protocol::signing::SigningKey;
use protocol::trace::{Moment, Point, Points};
use serde::Serialize;
use shared_registers::cluster::{
    ClientKeys, Cluster, HostKeys, OperatorKeys, PeerKey, ServerAddresses,
};
use shared_registers::crypto::{ClusterId, Digest, MacKey, Secret};
use shared_registers::ids::{
    Batch, ClientId, Micros, OrderId, OrderNumber, Position, Seq, ServerId, Term,
};
use shared_registers::record::{
    Accept, Body, Change, Checkpoint, Propose, Reason, Record, Stamp, Vote,
};

const N: usize = 3;
const ID: OrderId = OrderId { client: ClientId(1), session: 2, count: 3 };

fn main() -> io::Result<()> {
    write("to_server", to_server())?;
    write("to_client", to_client())?;
    let (bodies, records) = records();
    // The first byte: leave the CRC alone.
    let record = bodies.iter().chain(&records).map(|bytes| [&[0], &bytes[..]].concat());
    write("record", record.collect())?;
    let mut frames: Vec<_> = records.iter().map(|bytes| [&[0, 2], &bytes[..]].concat()).collect();
    // LENGTHS: two masks, a flag, a count and a floor for each stream, and the comparison.
    frames.push([&[0, 1, 5, 0, 0, 0, 2, 0, 0, 0], &[0; 1 + 12 * N + 5 + 8 * N][..]].concat());
    // A JUMP: three words that name a checkpoint and its digest, and per stream a cut and a term.
    let words = [1_u64, 9, 7, 7, 7, 7, 0, 0, 4, 2, 5, 0];
    let words = words.iter().flat_map(|word| word.to_le_bytes()).collect::<Vec<_>>();
    frames.push([&[0, 3], &words[..]].concat());
    write("peer_frame", frames)?;
    write("snapshot", snapshots())?;
    write("disk", guest_replica::fuzzing::seeds())?;
    write("replica", laps())?;
    // Polls, then answers from the old snapshot, from the new one, and with altered bytes.
    write("fetch", vec![vec![0; 64], [[0, 0, 0, 0, 1, 0], [0, 0, 0, 0, 2, 9]].concat().repeat(9)])?;
    // Undisturbed, with the right key and a wrong one, byte by byte and in large pieces.
    write("handshake", [0, 1, 252, 253].map(|first| [&[first][..], &[0; 200]].concat()).into())?;
    write(
        "coordination",
        [coordination_steps(), encrypted_steps(), vec![filter_steps(), change_steps()]].concat(),
    )?;
    // No change, small ones, and ones that need a branch. Damage follows each.
    write("etcd_snapshot", [(0, 0), (5, 9), (12, 200)].map(etcd_file).into())?;
    write_etcd_api()?;
    write("cluster_toml", vec![print(&cluster())])?;
    write("key_file", key_files())
}

fn write(target: &str, seeds: Vec<Vec<u8>>) -> io::Result<()> {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../corpus").join(target);
    fs::create_dir_all(&folder)?;
    for (i, seed) in seeds.iter().enumerate() {
        fs::write(folder.join(format!("seed-{i:02}")), seed)?;
    }
    Ok(())
}

fn etcd_file((changes, size): (u8, u8)) -> Vec<u8> {
    [vec![changes], [7, size, 1].repeat(changes.into()), vec![3, 200, 0, 1]].concat()
}

/// Requests to `difato etcd`. The first byte picks the type, or the size of the pieces.
fn write_etcd_api() -> io::Result<()> {
    let txn = r#"{"compare": [{"key": "YQ==", "target": "MOD", "mod_revision": 3}],
        "success": [{"request_put": {"key": "YQ==", "value": "Yg", "lease": "-7"}},
            {"request_txn": {"failure": [{"request_delete_range": {"key": "Yg=="}}]}}],
        "failure": [{"requestRange": {"key": "AA==", "range_end": "AA==", "sort_order": 2}}]}"#;
    let watch = r#"{"create_request": {"key": "YQ==", "filters": ["NOPUT", 1], "fragment": true}}"#;
    let requests = [
        (0, txn),
        (1, r#"{"key": "YQ==", "limit": 5.0, "unknown": [{"a": "\"}"}]}"#),
        (4, watch),
        (5, r#"{"leader": {"name": "YQ==", "key": "YS8x", "rev": "2"}, "value": null}"#),
        (10, r#"{"service": "\u00fc"}"#),
    ];
    let (mut json, mut protobuf, mut grpc) = (Vec::new(), Vec::new(), Vec::new());
    for (kind, text) in requests {
        let decoded = coordination_etcd::fuzzing::decode(kind, true, text.as_bytes());
        let message = decoded.expect("the seeds are valid").protobuf;
        let framed = [&[0], &(message.len() as u32).to_be_bytes()[..], &message].concat();
        json.push([&[kind], text.repeat(2).as_bytes()].concat());
        protobuf.push([&[kind], &message[..]].concat());
        grpc.push([&[kind], &framed[..], &[0; 5], &framed].concat());
    }
    write("etcd_json", json)?;
    write("etcd_protobuf", protobuf)?;
    write("etcd_grpc", grpc)?;
    let headers = |authority: &[u8]| {
        let block = [b"\x83\x40\x01a\x01b\x41", authority, b"\x3f\xe1\x1f"].concat();
        let frame = [&[0, 0, block.len() as u8, 1, 4, 0, 0, 0, 1], &block[..]].concat();
        [&[6], &frame[..], &[0, 0, 1, 0, 1, 0, 0, 0, 1, 9], &frame].concat()
    };
    let authorities: [&[u8]; 4] =
        [b"\x03a:1", b"\x0ahttp://a:1", b"\x0c#initially=[", b"\x86\x9d\x29\xad\x17\x18\x63"];
    write("etcd_authority", authorities.map(headers).into())
}

fn key(byte: u8) -> Secret {
    Secret::new([byte; 32])
}

fn order() -> OrderMessage {
    let keys: Vec<MacKey> = (0..N as u8).map(|host| key(host).mac_key()).collect();
    OrderMessage::new(&ClusterId([6; 32]), ID, b"hello".to_vec(), &keys)
}

fn signed() -> OrderMessage {
    order().signed(&SigningKey::new(&key(5)))
}

fn to_server() -> Vec<Vec<u8>> {
    let messages = [
        ToServer::Order(order()),
        ToServer::Order(signed()),
        ToServer::FetchReply { session: 2, count: 3 },
        ToServer::Subscribe { from: OrderNumber(1), messages: 1024, bytes: 1 << 20 },
        ToServer::Credit { messages: u64::MAX, bytes: u64::MAX },
        ToServer::FetchDelivery { order: OrderNumber(4) },
        ToServer::Status,
        ToServer::Trace { from: 7 },
        ToServer::Sent { session: 2, count: 3, ago: 4 },
    ];
    let mut seeds: Vec<_> = messages.iter().map(encode).collect();
    let digest = Digest([5; 32]);
    let to_guests = [
        ToGuest::Forward(order()),
        ToGuest::Fetch { digest, from: 8192 },
        ToGuest::Piece { digest, from: 8192, total: 8197, bytes: b"hello"[..].into() },
        ToGuest::Gone { digest },
    ];
    seeds.extend(to_guests.iter().map(encode));
    seeds
}

/// Snapshots that start at a base and after it, with one empty part of each kind.
fn snapshots() -> Vec<Vec<u8>> {
    let mark = Mark { seq: Seq(4), chain: Digest([1; 32]), history: 9 };
    let writer =
        WriterStart { read: Seq(5), change: Some((Seq(3), Term(1))), vote: Some(Batch(5)) };
    let mut start = Start {
        term: Term(2),
        opening: Seq(4),
        base: Base { batch: Batch(5), parent: Some(Term(0)), chain: Digest([2; 32]) },
        batch: (Batch(5), mark),
        floor: (Batch(5), mark),
        kept: Vec::new(),
        next_dead: true,
        writers: vec![writer; N],
    };
    let mut seeds = Vec::new();
    for (batch, kept) in [(5, 0), (7, 1)] {
        (start.batch.0, start.kept) = (Batch(batch), vec![mark; kept]);
        let mut seed = Vec::new();
        start.encode(&mut seed);
        seed.extend([0_u64, 7, 0, 1].iter().flat_map(|word| word.to_le_bytes()));
        seeds.push(seed.clone());
        for kind in 0..3 {
            seed.extend([kind, 4, 0, 0, 0, 0, 0, 0, 0]);
        }
        seeds.push(seed);
    }
    seeds
}

/// Guest scenarios in which the rings wrap around and an absent guest returns, with and without
/// snapshot stores. See `Act` in `guests.rs`. Four bytes select a variant, and setting the last
/// byte is enough.
fn laps() -> Vec<Vec<u8>> {
    const VARIANTS: u32 = 15;
    let act = |variant: u32, fields: &[u8]| {
        let drawn = (((variant << 8) + 128) / VARIANTS) as u8;
        [&[0, 0, 0, drawn], fields].concat()
    };
    let (round, pass) = (act(9, &[]), act(10, &[5, 0]));
    let store = (0..3).flat_map(|guest| act(14, &[guest])).collect::<Vec<_>>();
    // Sixty requests of each client, the first or later ones.
    let orders = |from| {
        let of = |client| [act(1, &[0, client, from, 60]), round.repeat(4), store.clone()].concat();
        [of(0), of(1), round.repeat(8), store.clone(), pass.clone()].concat()
    };
    let more = [orders(0), orders(143), orders(158)].concat();
    let restart =
        [act(12, &[2]), round.repeat(4), orders(173), act(12, &[0]), orders(188)].concat();
    // Calm scenarios without a Byzantine guest.
    [4, 4 | 16].map(|mode| [&[mode], &more[..], &restart].concat()).into()
}

fn to_client() -> Vec<Vec<u8>> {
    let reply = |body| {
        let (digest, order) = (Digest([7; 32]), OrderNumber(5));
        ToClient::Reply(Reply { session: 2, count: 3, order, digest, term: Term(1), body })
    };
    let delivery = Delivery {
        order: OrderNumber(5),
        id: ID,
        digest: Digest([7; 32]),
        time: Micros(9),
        payload: Bytes::Here(b"hello"[..].into()),
    };
    let status = Status { counters: vec![("orders_taken".to_owned(), 7)], ..Status::default() };
    let messages = [
        reply(Bytes::Elsewhere),
        reply(Bytes::Here(b"yes"[..].into())),
        reply(Bytes::Gone),
        ToClient::Delivery(delivery),
        ToClient::TooOld { from: OrderNumber(1), first: OrderNumber(9) },
        ToClient::Stale { session: 4, count: 1 },
        ToClient::Refused { session: 2, count: 3, reason: Refusal::TooLarge },
        ToClient::Status(Box::new(status)),
        ToClient::Trace(trace()),
        ToClient::Sign,
        ToClient::Refused { session: 2, count: 3, reason: Refusal::BadSignature },
    ];
    let news = ServerFrame::News(News { upto: OrderNumber(5), preview: b"new"[..].into() });
    messages.iter().map(encode).chain([news.encode(), ServerFrame::Private.encode()]).collect()
}

/// Scenarios for `coordination.rs`: a lock, a queue with a watch, a full space, and a reply.
fn coordination_steps() -> Vec<Vec<u8>> {
    use coordination::SpaceRequest::{self, Change, Create, Forget, Keep, Lease, Wait, Watch};
    use coordination::{
        Batch, Delete, Error, Get, Operation, Put, Range, Reply, Request, SpaceOptions, Test,
        Ticket, Who, key, pattern,
    };
    let (ticket, jobs, open) =
        (Ticket { run: 0, number: 1 }, pattern!["j", any], SpaceOptions::open_to(Who::All));
    // Each step takes a millisecond and restores the twin.
    let step = |client: u8, bytes: Vec<u8>| [vec![12 | client, bytes.len() as u8], bytes].concat();
    let ask = |client, request| step(client, Request::Space("s".into(), request).encode());
    let run = |op: Operation| ask(0, SpaceRequest::Batch(Batch::default().then(op)));
    let wait = |client: u8, test, op| {
        ask(client, Wait { ticket, lease: client.into(), tests: vec![test], then: vec![op] })
    };
    let lease = |n: u8| ask(n, Lease { number: Some(n.into()), ttl_ms: 8 * u64::from(n) });
    let lock =
        |n| wait(n, Test::absent(key!["l"]), Put::new(key!["l"], "").leased(n.into()).into());
    let take = |n| wait(n, Test::exists(jobs.clone()), Delete::new(jobs.clone()).into());
    let collect = |client, after| step(client, Request::Collect { run: 0, after }.encode());
    let cancel = step(2, Request::Cancel { ticket, give_back: true }.encode());
    let job = || run(Put { numbered: true, ..Put::new(key!["j"], "x") }.into());
    let watch = ask(3, Watch { ticket, lease: 3, range: Range::ALL, after: Some(1), old: true });
    let read = run(Get { revision: Some(3), ..Get::new(Range::Prefix(key!["j"])) }.into());
    let small = ask(0, Change(SpaceOptions { bytes: 2000, drop_oldest: true, ..open.clone() }));
    let answer = Err(Error::NotFound(key!["a", b"b", true]));
    let reply = step(0, Reply { revision: 1, news: 2, next_expiry_us: None, answer }.encode());
    let start = [ask(0, Create(open)), lease(1), lease(2), lease(3)].concat();
    let scenarios = [
        vec![lock(1), lock(2), lock(3), ask(2, Keep(2)).repeat(3), collect(2, 0), collect(2, 11)],
        vec![watch, take(1), take(2), job(), collect(3, 0), collect(3, 9), cancel],
        vec![small, job().repeat(5), read, ask(0, Forget(4)), ask(0, SpaceRequest::Delete)],
        vec![reply],
    ];
    scenarios.map(|steps| [start.clone(), steps.concat()].concat()).into()
}

/// One more at the newest level, with reads that the servers filter and sort.
fn filter_steps() -> Vec<u8> {
    use coordination::{
        Batch, DEFAULT_SPACE, Filter, Get, Operation, Put, Range, Request, SortBy, SpaceRequest,
        key,
    };
    let run = |op: Operation| {
        let batch = SpaceRequest::Batch(Batch::default().then(op));
        let bytes = Request::Space(DEFAULT_SPACE.into(), batch).encode();
        [vec![28 << 3 | 4, bytes.len() as u8], bytes].concat()
    };
    let puts = [3, 1, 2, 1, 4, 5].map(|n| run(Put::new(key![n], "value").into()));
    let orders = [(None, None), (Some(SortBy::Version), None), (Some(SortBy::Created), Some(4))];
    let reads = orders.map(|(sort_by, revision)| {
        let mut filter = Filter::default();
        (filter.sort_by, filter.descending, filter.changed) = (sort_by, true, 2..9);
        let get = Get { limit: Some(2), revision, resume: Some(key![1]), ..Get::new(Range::ALL) };
        run(get.filtered(&filter).into())
    });
    [puts.concat(), reads.concat()].concat()
}

/// One with the requests of level 6, in which a space is deleted and created again.
fn change_steps() -> Vec<u8> {
    use coordination::{
        Batch, Content, Delete, LargeRequest, Operation, Put, Range, Request, SpaceChange,
        SpaceOptions, SpaceRequest, Who, key,
    };
    let step = |bytes: Vec<u8>| [vec![28 << 3 | 4, bytes.len() as u8], bytes].concat();
    let ask = |request| step(Request::Space("s".into(), request).encode());
    let run = |op: Operation| ask(SpaceRequest::Batch(Batch::default().then(op)));
    let create = ask(SpaceRequest::Create(SpaceOptions::open_to(Who::only([0]))));
    let content = Some(Content { value: "v".into(), readers: Some(vec![1]), secret: true });
    let delete = step(LargeRequest::DeleteIfEmpty("s".into()).encode());
    let steps = [
        create.clone(),
        step(LargeRequest::Admit { space: "s".into(), client: 1, if_unchanged: true }.encode()),
        step(LargeRequest::Change("s".into(), SpaceChange::admitting(2)).encode()),
        step(LargeRequest::Configure { creators: Some(Who::All), max_entry_bytes: None }.encode()),
        run(Put { content, ..Put::new(key!["k"], "") }.into()),
        run(Put::new(key!["k"], "").into()),
        delete.clone(),
        run(Delete::new(Range::ALL).into()),
        delete,
        create,
    ];
    steps.concat()
}

/// More of them, in an encrypted space: a policy, a conversion, and answers for a client to open.
fn encrypted_steps() -> Vec<Vec<u8>> {
    use coordination::CopyStage::{Held, Switched};
    use coordination::ImportStep::{BeginConversion, Entries, FinishConversion, Policy};
    use coordination::SpaceRequest::{self, Changes, Create, Keep, Lease, Watch};
    use coordination::encryption::{Comparison, SpaceKey};
    use coordination::{
        Answer, Batch, BatchOutcome, Compare, Entry, Envelope, Event, Found, Get, Guard,
        LargeRequest, Outcome, Position, Put, Range, Reply, Request, SpaceOptions, Stamp, Subject,
        Test, Ticket, Who, key,
    };
    let step = |bits: u8, bytes: Vec<u8>| [vec![bits << 3 | 4, bytes.len() as u8], bytes].concat();
    let in_space = |request| Request::Space("s".into(), request).encode();
    let ask = |request| step(27, in_space(request));
    let id = |counter| SpaceKey::new("s", counter, Secret::new([0; 32])).id();
    let guard = Guard::new(Stamp::of(&[]), Some(vec![(key!["a"], Some(key!["b"]))]));
    let guarded = |bytes| step(1, [Envelope::encode(id(1), &guard), bytes].concat());
    let import = |index, it| {
        step(27, LargeRequest::Import { space: "s".into(), run: 0, index, step: it }.encode())
    };
    let copy = |goal| {
        let mut step = coordination::CopyStep::default();
        step.goal = goal;
        coordination::ImportStep::Copy(step)
    };
    let answer =
        |it| step(0, Reply { revision: 1, news: 0, next_expiry_us: None, answer: Ok(it) }.encode());
    let (key, value, readers, lease) = (key!["a", 1], vec![2; 42].into(), None, Some(1));
    let entry = Entry {
        key,
        value,
        created: 2,
        changed: 2,
        version: 1,
        owner: 0,
        readers,
        lease,
        secret: false,
    };
    let mut test = Test::new(Range::ALL, Compare::Equal, Subject::Value("x".into()));
    test.subject = Comparison::new(&test).verdict();
    let batch = Batch::default().when(test).otherwise(Get::new(Range::ALL));
    let batch = ask(SpaceRequest::Batch(batch.otherwise(Put::new(key!["a", 1], "x").leased(1))));
    let (ticket, from) = (Ticket { run: 0, number: 1 }, Position::after(1));
    let page = Found { entries: vec![entry.clone()], count: 1, uncounted: None, next: None };
    let outcomes = vec![Outcome::Get(page), Outcome::Put { number: None, old: None }];
    let events =
        vec![Event { at: from, key: entry.key.clone(), new: Some(entry.clone()), old: None }];
    let start = [
        step(28, Vec::new()),
        ask(Create(SpaceOptions::open_to(Who::All))),
        ask(Lease { number: Some(1), ttl_ms: 900 }),
        batch.clone(),
    ];
    let scenarios = [
        vec![
            guarded(in_space(Keep(1))),
            guarded(in_space(Watch {
                ticket,
                lease: 1,
                range: Range::ALL,
                after: None,
                old: true,
            })),
            guarded(LargeRequest::Policy("s".into(), "p".into()).encode()),
            step(1, LargeRequest::Protection { space: "s".into(), with_policy: true }.encode()),
            step(1, Request::Collect { run: 0, after: 0 }.encode()),
        ],
        vec![
            import(0, BeginConversion(id(2))),
            import(1, Entries { written: vec![entry], deleted: vec![key!["b"]] }),
            import(2, Policy("p".into())),
            import(3, FinishConversion(2)),
            batch,
        ],
        vec![import(0, BeginConversion(id(2))), import(1, copy(Held)), import(2, copy(Switched))],
        vec![
            answer(Answer::Batch(BatchOutcome { passed: false, outcomes })),
            ask(Changes { range: Range::ALL, from, old: true }),
            answer(Answer::Changes(coordination::Changes { events, next: from, more: false })),
        ],
    ];
    scenarios.map(|steps| [start.concat(), steps.concat()].concat()).into()
}

/// A point of each kind.
fn trace() -> Points {
    let (writer, seq, time) = (ServerId(1), Seq(2), Micros(9));
    let moments = [
        Moment::Received(ID),
        Moment::Written(seq),
        Moment::Read { writer, seq, time, order: Some(ID) },
        Moment::Read { writer, seq, time, order: None },
        Moment::Delivered(ID),
        Moment::Replied(ID),
    ];
    let point = |moment| Point { woke_ns: 8, at_ns: 9, moment };
    Points { first: 7, end: 13, points: moments.map(point).to_vec() }
}

/// Bodies of every kind, and a record of each.
fn records() -> (Vec<Vec<u8>>, Vec<Vec<u8>>) {
    let (message, signed) = (order(), signed());
    let [view, signed] = [&message, &signed].map(|order| order.view(ServerId(0)));
    let cited = |writer| Position { writer: ServerId(writer), seq: Seq(1) };
    let vote = Some(Vote { upto: Batch(2), chain: Digest([3; 32]) });
    let (digest, cut) = (Digest([4; 32]), vec![1; N]);
    let checkpoint = Some(Checkpoint { term: Term(0), batch: Batch(2), digest, cut });
    let propose = |term, batch, evidence, orders| {
        Body::Propose(Propose { term: Term(term), batch: Batch(batch), evidence, orders })
    };
    let bodies = [
        propose(0, 1, vec![], vec![view, signed]),
        propose(1, 0, vec![cited(0), cited(2)], vec![]),
        Body::Accept(Accept { term: Term(0), vote, checkpoint: None }),
        Body::Accept(Accept { term: Term(0), vote, checkpoint }),
        Body::Change(Change { term: Term(0), reason: Reason::Order(Digest([5; 32])) }),
        Body::Change(Change { term: Term(1), reason: Reason::Follow }),
    ];
    let bodies: Vec<_> = bodies
        .iter()
        .map(|body| {
            let mut bytes = Vec::new();
            body.encode(&mut bytes);
            bytes
        })
        .collect();
    let record = |body: &Vec<u8>| {
        let (writer, seen) = (ServerId(1), Box::from([0; N]));
        let stamp =
            Stamp { writer, seq: Seq(1), time: Micros(7), elapsed: 0, incarnation: 0, seen };
        let mut bytes = Vec::new();
        Record::encode(&stamp, body, &mut bytes);
        bytes
    };
    let records = bodies.iter().map(record).collect();
    (bodies, records)
}

fn cluster() -> Cluster {
    let address = |network: u8, id: u16| ([127, 0, network, id as u8 + 1], 7000).into();
    let servers = (0..N as u16).map(|id| ServerAddresses {
        id,
        trusted: address(1, id),
        payload: address(2, id),
    });
    Cluster::new(ClusterId([7; 32]), 1, 4, "log", servers.collect())
}

fn print<T: Serialize>(value: &T) -> Vec<u8> {
    toml::to_string(value).expect("these types can be printed").into_bytes()
}

fn key_files() -> Vec<Vec<u8>> {
    let keys = |count: u8| (0..count).map(key).collect::<Vec<_>>();
    let publics = || [1, 2].map(|seed| SigningKey::new(&key(seed)).public()).to_vec();
    let peers = || vec![PeerKey { server: 1, key: key(8) }, PeerKey { server: 2, key: key(9) }];
    vec![
        print(&HostKeys { orders: keys(2), publics: publics(), links: peers() }),
        print(&GuestPublics::new(publics())),
        print(&ClientKeys {
            signing: key(6),
            orders: keys(3),
            replies: keys(3),
            listen_only: false,
        }),
        print(&OperatorKeys { replies: keys(3) }),
    ]
}
