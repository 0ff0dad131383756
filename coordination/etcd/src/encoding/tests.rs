use serde_json::Value;

use super::*;
use crate::limits::MIN_MEMORY_BUDGET;
use crate::samples::{Samples, cases};

fn entry(samples: &mut Samples) -> KeyValue {
    let (key, value) = (samples.bytes(4).into(), samples.bytes(200).into());
    KeyValue { key, value, version: samples.integer(), ..KeyValue::default() }
}

fn header(samples: &mut Samples) -> Option<Header> {
    let header = Header { revision: samples.integer(), ..Header::default() };
    samples.pick(&[false, true]).then_some(header)
}

fn transaction(samples: &mut Samples, depth: usize) -> TxnResponse {
    let operation = |it: &mut Samples| {
        let (header, kvs, count) = (header(it), it.list(3, entry), it.integer());
        let mut op = ResponseOp::default();
        match it.up_to(if depth > 0 { 3 } else { 2 }) {
            0 => op.response_range = Some(RangeResponse { header, kvs, more: true, count }),
            1 => op.response_put = Some(PutResponse { header, prev_kv: Some(entry(it)) }),
            2 => {
                let delete = DeleteRangeResponse { header, deleted: count, prev_kvs: kvs };
                op.response_delete_range = Some(delete);
            }
            _ => op.response_txn = Some(transaction(it, depth - 1)),
        }
        op
    };
    TxnResponse { header: header(samples), succeeded: true, responses: samples.list(3, operation) }
}

fn check<T: Answer + Clone + Default>(answer: &T) {
    let joined = |format| Vec::from_iter(answer.clone().pieces(format).flat_map(|it| it.bytes));
    let bytes = joined(Format::Protobuf);
    assert_eq!(bytes.len(), answer.encoded_len());
    assert_eq!(T::decode(&bytes[..]).unwrap().encode_to_vec(), answer.encode_to_vec());
    let parsed = |text: Vec<u8>| serde_json::from_slice::<Value>(&text).unwrap();
    assert_eq!(parsed(joined(Format::Json)), parsed(Format::Json.whole(answer)));
}

#[test]
fn the_pieces_of_an_answer_say_the_same_as_the_whole() {
    for mut samples in cases() {
        check(&transaction(&mut samples, 2));
        let events = samples.list(3, |it| Event { kind: 1, kv: Some(entry(it)), prev_kv: None });
        check(&WatchResponse { events, header: header(&mut samples), ..Default::default() });
        let keys = samples.list(3, |it| it.bytes(4).into());
        check(&LeaseResponse { keys, ttl: samples.integer(), ..Default::default() });
    }
}

#[test]
fn a_long_list_is_cut_between_its_items() {
    let large = KeyValue { value: vec![7; PIECE_BYTES / 2].into(), ..KeyValue::default() };
    let answer = RangeResponse { kvs: vec![large; 9], count: 9, ..RangeResponse::default() };
    check(&answer);
    assert!(answer.pieces(Format::Protobuf).all(|piece| piece.bytes.len() < 2 * PIECE_BYTES));
}

/// The most that the budget counts of a list of 16 MiB while its last quarter is sent.
async fn held_near_the_end(format: Format, key: fn(u8) -> u8) -> usize {
    let budget = Budget::new(MIN_MEMORY_BUDGET);
    let value = Bytes::from(vec![7; PIECE_BYTES]);
    let kv =
        |at| KeyValue { key: vec![key(at)].into(), value: value.clone(), ..Default::default() };
    let answer = RangeResponse { kvs: (0..128).map(kv).collect(), ..RangeResponse::default() };
    let Ok(Encoded::Long(_, pieces)) = format.encode(answer, &budget).await else { panic!() };
    let held: Vec<usize> = pieces.map(|_| budget.bulk.used()).collect().await;
    assert!(held[0] > 16 << 20 && budget.bulk.used() == 0);
    held[held.len() - 32]
}

#[tokio::test]
async fn a_long_answer_gives_back_the_bytes_that_it_has_freed() {
    for format in [Format::Protobuf, Format::Json] {
        for key in [|at: u8| at, |at: u8| 255 - at] {
            assert!((4 << 20..8 << 20).contains(&held_near_the_end(format, key).await));
        }
        assert!(held_near_the_end(format, |at| at.wrapping_mul(37)).await > 16 << 20);
    }
}
