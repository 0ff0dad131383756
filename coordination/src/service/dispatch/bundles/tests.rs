//! A client sends bundles with old stamps, forbidden requests and noise among its writes. A second
//! service gets each write that has run as a request of its own, and must agree.

use std::cell::Cell;

use protocol::application::{Application, ClientId, Delivered, Micros, OrderId, OrderNumber};
use protocol::limits::SMALL_REPLY_BYTES;
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use shared_registers::crypto::Secret;

use super::*;
use crate::encryption::SpaceKey;
use crate::limits::{BUNDLED_STEPS, DEFAULT_CAPACITY};
use crate::{
    Batch, Delete, Get, Guard, LargeRequest, Mistake, Position, Put, Range, Reply, SpaceOptions,
    Stamp, Test, Ticket, Who, key,
};

thread_local!(static BROKEN: Cell<Option<BundleCanary>> = const { Cell::new(None) });

pub(super) fn is_broken(canary: BundleCanary) -> bool {
    BROKEN.get() == Some(canary)
}

fn stamped(policy: &[u8], request: SpaceRequest) -> Bytes {
    let key = SpaceKey::new("s", 1, Secret::new([7; 32]));
    let envelope = Envelope::encode(key.id(), &Guard::new(Stamp::of(policy), None));
    [envelope, Request::Space("s".into(), request).encode()].concat().into()
}

fn encode(batch: Batch) -> Bytes {
    stamped(b"", SpaceRequest::Batch(batch))
}

fn put(key: i64, bytes: usize) -> Batch {
    Batch::default().then(Put::new(key![key], vec![7; bytes]))
}

fn execute(service: &mut Service, payload: &[u8]) -> Vec<u8> {
    let order = OrderNumber(service.order + 1);
    service.execute(&Delivered { order, id: OrderId::default(), time: Micros(0), payload })
}

fn ask(service: &mut Service, request: SpaceRequest) -> Answer {
    Reply::decode(&execute(service, &stamped(b"", request))).unwrap().answer.unwrap()
}

/// It has a wait that takes the key 0.
fn start(level: u32) -> Service {
    let mut service = Service::at_level(level, DEFAULT_CAPACITY).unwrap();
    ask(&mut service, SpaceRequest::Create(SpaceOptions::open_to(Who::All)));
    ask(&mut service, SpaceRequest::Lease { number: Some(1), ttl_ms: 60_000 });
    let wait = SpaceRequest::Wait {
        ticket: Ticket { run: 1, number: 1 },
        lease: 1,
        tests: vec![Test::exists(key![0_i64])],
        then: vec![Delete::new(key![0_i64]).into()],
    };
    ask(&mut service, wait);
    service
}

fn forbidden() -> Vec<Bytes> {
    let many = (0..=BUNDLED_STEPS as i64).map(|at| Delete::new(key![at]));
    vec![
        Bytes::new(),
        LargeRequest::Bundle(vec![encode(put(1, 50))]).encode().into(),
        stamped(b"", SpaceRequest::End(1)),
        encode(put(1, BUNDLED_WRITE_BYTES)),
        encode(put(1, 50).when(Test::exists(Range::ALL))),
        encode(Batch::default().then(Delete::new(Range::ALL))),
        encode(many.fold(Batch::default(), Batch::then)),
    ]
}

fn draw(rng: &mut ChaCha8Rng, forbidden: &[Bytes]) -> Bytes {
    let at: i64 = rng.random_range(0..8);
    let write = put(at, 1 << rng.random_range(6..13));
    match rng.random_range(0..7) {
        0 => forbidden[rng.random_range(0..forbidden.len())].clone(),
        1 => stamped(b"another policy", SpaceRequest::Batch(write)),
        2 => encode(Batch::default().then(Delete::new(key![at]))),
        3 => encode(write.then(Put::new(key![9_i64], vec![7; 50]).leased(at))),
        4 => {
            let undone = Put::new(key![8_i64], vec![7; 50]);
            encode(
                write.when(Test::absent(key![at])).otherwise(undone).otherwise(Get::new(key![at])),
            )
        }
        _ => encode(write),
    }
}

fn compare_with_single_requests(seed: u64) {
    let mut rng = ChaCha8Rng::seed_from_u64(seed);
    let mut bundled = start(3);
    let mut single = start(3);
    let forbidden = forbidden();
    for _ in 0..4 {
        let writes = Vec::from_iter((0..WRITES_PER_BUNDLE).map(|_| draw(&mut rng, &forbidden)));
        let bytes = execute(&mut bundled, &LargeRequest::Bundle(writes.clone()).encode());
        assert!(bytes.len() <= SMALL_REPLY_BYTES);
        let (_, replies) = Reply::decode_with_bundle(&bytes).unwrap();
        assert_eq!(replies.len(), writes.len());
        assert!(replies.iter().any(Option::is_some));
        for (write, reply) in writes.iter().zip(replies) {
            let Some(reply) = reply else { continue };
            assert!(!forbidden.contains(write));
            let alone = Reply::decode(&execute(&mut single, write)).unwrap();
            assert_eq!((reply.revision, reply.answer), (alone.revision, alone.answer));
        }
    }
    let changes = SpaceRequest::Changes { range: Range::ALL, from: Position::after(1), old: false };
    for read in [changes, SpaceRequest::Show] {
        assert_eq!(ask(&mut bundled, read.clone()), ask(&mut single, read));
    }
}

#[test]
fn l6_each_write_runs_as_if_alone_or_changes_nothing() {
    use BundleCanary::*;
    let check = || (0..50).for_each(compare_with_single_requests);
    check();
    for canary in [OneStamp, AnyRequest, LongReply, PassesWaits] {
        BROKEN.set(Some(canary));
        let result = std::panic::catch_unwind(check);
        BROKEN.set(None);
        assert!(result.is_err(), "{canary:?} survived");
    }
}

#[test]
fn l6_a_bundle_needs_level_3_and_has_a_bound() {
    let send = |level, count| {
        execute(&mut start(level), &LargeRequest::Bundle(vec![encode(put(1, 50)); count]).encode())
    };
    let refusal = |bytes: Vec<u8>| Reply::decode(&bytes).unwrap().answer.unwrap_err();
    assert_eq!(refusal(send(2, 1)), Mistake::Encoding.into());
    let too_many = Error::TooLarge(Measure::Operations, WRITES_PER_BUNDLE as u64);
    assert_eq!(refusal(send(3, WRITES_PER_BUNDLE + 1)), too_many);
    let (_, replies) = Reply::decode_with_bundle(&send(3, WRITES_PER_BUNDLE)).unwrap();
    assert!(replies.into_iter().all(|reply| reply.unwrap().answer.is_ok()));
}

#[test]
fn p1_the_work_of_light_writes_adds_up_in_a_bundle() {
    let mut service = start(3);
    ask(&mut service, SpaceRequest::Batch(put(1, 10_000)));
    let write = encode(put(2, 50).otherwise(Get::new(key![1_i64])));
    assert_eq!(service.work_of(ClientId(0), &write), 0);
    let bundle = LargeRequest::Bundle(vec![write; 20]).encode();
    let work = service.work_of(ClientId(0), &bundle);
    assert!(work >= 200_000);
    execute(&mut service, &bundle);
    assert_eq!(service.last_work(), work);
}
