//! Lists as bytes. [`Server::query`] also compares each result with the general encoding.

use allocation_counter::measure;
use coordination::encryption::Nonces;
use coordination::kept_buffer::KeptBuffer;
use protocol::application::{Micros, Query};

use crate::encryption::{SAFE, at_level, enveloped, space_key};
use crate::support::*;

const ENTRIES: usize = 1000;
const VALUE_BYTES: usize = 1024;
/// The allocations that a list may take besides those for its entries.
const PER_LIST: u64 = 32;

fn payload(request: SpaceRequest) -> Vec<u8> {
    let mut payload = to(SAFE, request).encode();
    Request::mark(&mut payload);
    enveloped(&Guard::default(), &payload)
}

fn read(get: Get) -> SpaceRequest {
    SpaceRequest::Batch(then(get))
}

fn encrypted(puts: impl IntoIterator<Item = Put>) -> Server {
    let mut server = at_level(2);
    server.execute(0, &payload(SpaceRequest::Create(open()))).answer.unwrap();
    let mut batch = all(puts);
    space_key(1).seal_batch(&mut batch, &mut Nonces::new(&[1; 32]));
    server.execute(1, &payload(SpaceRequest::Batch(batch))).answer.unwrap();
    server
}

fn filled(prefix: &str, value_bytes: usize) -> Server {
    encrypted((0..ENTRIES).map(|i| Put::new(key![prefix, i as i64], vec![i as u8; value_bytes])))
}

fn list(server: &Server, payload: &[u8]) -> Bytes {
    server.service.query_shared(&Query::new(ClientId(1), payload, Micros(0))).unwrap()
}

/// Decrypts as for the reply to an ordered request.
fn opened_one_by_one(request: &SpaceRequest, bytes: &[u8]) -> Option<QueryReply> {
    let mut result = QueryReply::decode(bytes)?;
    if let Ok(answer) = &mut result.reply.answer {
        space_key(1).open_answer(request, answer).ok()?;
    }
    Some(result)
}

#[test]
fn a_server_allocates_nothing_for_a_listed_entry() {
    let server = filled("/registry/pods/default/", VALUE_BYTES);
    let payload = payload(read(Get::new(Range::ALL)));
    let length = list(&server, &payload).len();
    assert!(length > ENTRIES * VALUE_BYTES);
    let taken = measure(|| drop(list(&server, &payload)));
    assert!(taken.count_total <= PER_LIST, "{taken:?}");
    assert!(taken.bytes_total < length as u64 / 4, "{taken:?}");
}

#[test]
fn a_client_allocates_only_a_long_key_for_a_listed_entry() {
    let request = read(Get::new(Range::ALL));
    let key = space_key(1);
    for (prefix, per_entry) in [("short", 0), ("/registry/pods/default/", 1)] {
        let bytes = list(&filled(prefix, VALUE_BYTES), &payload(request.clone())).to_vec();
        let expected = opened_one_by_one(&request, &bytes).unwrap();
        let taken = measure(|| assert!(key.open_result(&request, bytes).unwrap() == expected));
        assert!(taken.count_total <= PER_LIST + per_entry * ENTRIES as u64, "{taken:?}");
        assert!(taken.bytes_total < (ENTRIES * VALUE_BYTES / 3) as u64, "{taken:?}");
    }
}

#[test]
fn short_values_do_not_keep_the_rest_of_their_reply() {
    let request = read(Get::new(Range::ALL));
    let bytes = list(&filled("short", 8), &payload(request.clone()));
    let mut value = Bytes::new();
    let taken = measure(|| {
        let result = space_key(1).open_result(&request, bytes.to_vec()).unwrap();
        let mut done = inner!(Answer::Batch, result.reply.answer.unwrap());
        value = inner!(Outcome::Get, done.outcomes.remove(0)).entries.remove(7).value;
    });
    assert_eq!(value, [7; 8][..]);
    assert!(taken.bytes_current < 9 * ENTRIES as i64, "{taken:?}");
}

#[test]
fn s6_a_list_that_is_opened_in_place_gets_the_same_checks() {
    let numbered = Put { numbered: true, ..put("d", "4") };
    let server = encrypted([put("a", ""), put("b", "2"), put_for("c", &[1, 2], true), numbered]);
    let whole = Get::new(Range::ALL);
    let bytes = list(&server, &payload(read(whole.clone())));
    let requests = [
        (read(whole.clone()), true),
        (read(Get { keys_only: true, ..whole.clone() }), true),
        (read(Get::new(key!["a"])), false),
        (read(Get::new(Range::Between(Some(key!["b"]), None))), false),
        (SpaceRequest::Batch(all([whole.clone(), whole])), false),
        (SpaceRequest::Show, false),
    ];
    let key = space_key(1);
    for (request, fits) in requests {
        assert_eq!(key.open_result(&request, bytes.to_vec()).is_some(), fits, "{request:?}");
        for bit in 0..8 * bytes.len() {
            let mut altered = bytes.to_vec();
            altered[bit / 8] ^= 1 << (bit % 8);
            for damaged in [altered, bytes[..bit / 8].to_vec()] {
                let expected = opened_one_by_one(&request, &damaged);
                assert_eq!(key.open_result(&request, damaged.clone()), expected);
                assert_eq!(QueryReply::decode(&damaged), QueryReply::decode_shared(damaged));
            }
        }
    }
}

#[test]
fn a_kept_buffer_overwrites_no_message_and_stays_within_its_bound() {
    const MOST: usize = 1 << 20;
    let buffer = KeptBuffer::new(MOST);
    let fill = |length, byte| buffer.fill(length, |out| out.extend(vec![byte; length]));
    let taken = measure(|| {
        let first = fill(MOST, 1);
        let second = fill(MOST, 2);
        assert!(first == vec![1; MOST] && second == vec![2; MOST]);
        let place = first.as_ptr();
        drop(first);
        drop(fill(2 * MOST, 3));
        let shorter = fill(MOST / 2, 4);
        assert!(shorter.as_ptr() == place && shorter == vec![4; MOST / 2]);
    });
    assert_eq!(taken.bytes_current as usize / 1024, MOST / 1024);
}
