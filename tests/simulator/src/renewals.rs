//! Bundles of renewals behind a burst of heavy requests (P1, L4). A seed goes in, and a [`Report`]
//! comes out.
//!
//! The burst is under way when two bundles arrive: one from another client, which may only read,
//! and one from another lane of the same key. Both must pass it.

use coordination::level::LEVEL;
use coordination::limits::DEFAULT_CAPACITY;
use coordination::{
    Answer, Batch, ETCD_SPACE, LargeRequest, Put, Reply, Request, Service, SpaceOptions,
    SpaceRequest, Who, key,
};
use protocol::lanes::{Control, FIRST_LANE, switch};
use protocol::limits::PIPELINE;
use protocol::messages::{Body, OrderMessage, ToClient};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use shared_registers::ids::{OrderId, ServerId};
use testing::guests::{self, Guests};
use testing::keys::{CLUSTER, order};

use crate::{Options, Report};

const WRITER: u32 = 1;
const READER: u32 = 2;
const TTL_MS: u64 = 20_000;

fn encode(request: SpaceRequest) -> Vec<u8> {
    Request::Space(ETCD_SPACE.into(), request).encode()
}

fn puts(keeps_values: bool) -> Vec<u8> {
    let puts = (0..8).map(|at: i64| Put::new(key![at], "value"));
    let puts = puts.map(|put| if keeps_values { Put { content: None, ..put } } else { put });
    encode(SpaceRequest::Batch(puts.fold(Batch::default(), Batch::then)))
}

/// A cluster in which the writer has lease 1 and a lane, and the reader has lease 2.
fn start(f: usize) -> Guests {
    let shape = guests::roomy(f);
    let mut cluster = Guests::running(shape, guests::config(&shape), || {
        Box::new(Service::at_level(LEVEL, DEFAULT_CAPACITY).expect("this level is known"))
    });
    let options =
        SpaceOptions { add: Who::Only([WRITER].into()), ..SpaceOptions::open_to(Who::All) };
    let lease = |number| encode(SpaceRequest::Lease { number: Some(number), ttl_ms: TTL_MS });
    for (client, session, count, payload) in [
        (0, 1, 1, switch(&CLUSTER).to_vec()),
        (0, 1, 2, encode(SpaceRequest::Change(options))),
        (WRITER, 1, 1, lease(1)),
        (WRITER, 1, 2, puts(false)),
        (WRITER, FIRST_LANE + 1, 1, Control { token: Default::default(), window: 4 }.encode()),
        (READER, 1, 1, lease(2)),
    ] {
        cluster.send(0, order(shape.n, client, session, count, &payload));
        cluster.settle();
    }
    cluster
}

/// The order number of a bundle, and the times in its reply.
fn result(cluster: &mut Guests, id: OrderId) -> Option<(u64, Vec<u64>)> {
    cluster.fetch_reply(0, id);
    let ToClient::Reply(reply) = cluster.received.get(&(id.client, ServerId(0)))?.last()? else {
        return None;
    };
    let Body::Here(bytes) = &reply.body else { return None };
    let Answer::Leases { leases, .. } = Reply::decode(bytes).ok()?.answer.ok()? else {
        return None;
    };
    Some((reply.order.0, leases.iter().map(|lease| lease.ttl_ms).collect()))
}

/// Runs one seed.
pub fn run(seed: u64, _: &Options) -> Report {
    crate::guarded(seed, || {
        let mut rng = ChaCha8Rng::seed_from_u64(seed);
        let mut cluster = start(rng.random_range(1..=2));
        let n = cluster.n();
        let before = cluster.status(0).1.0;
        let burst = rng.random_range(20..200);
        (0..burst).for_each(|at| cluster.send(0, order(n, WRITER, 1, 3 + at, &puts(true))));
        cluster.act(0);
        let bundle = LargeRequest::Renew(ETCD_SPACE.into(), vec![1, 2]).encode();
        let bundles: [(OrderMessage, _); 2] = [
            (order(n, READER, 1, 2, &bundle), [0, TTL_MS]),
            (order(n, WRITER, FIRST_LANE + 1, 2, &bundle), [TTL_MS; 2]),
        ];
        bundles.iter().for_each(|(bundle, _)| cluster.send(0, bundle.clone()));
        cluster.settle();
        let delivered = before + burst + 2;
        assert!(cluster.delivered(delivered), "the burst is not delivered");
        // One heavy request in each batch in flight, and one in that of the two bundles.
        let latest = before + PIPELINE + 3;
        let mut failures = Vec::new();
        for (bundle, expected) in bundles {
            match result(&mut cluster, bundle.id) {
                Some((at, times)) if at <= latest && times == expected => {}
                other => {
                    failures.push(format!("renewals: {other:?} is not {expected:?} by {latest}"))
                }
            }
        }
        Report { seed, delivered, failures, ..Report::default() }
    })
}
