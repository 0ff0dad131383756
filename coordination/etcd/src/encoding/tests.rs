use serde_json::Value;

use super::*;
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
    let joined = |format| Vec::from_iter(answer.clone().pieces(format).flatten());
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
    assert!(answer.pieces(Format::Protobuf).all(|piece| piece.len() < 2 * PIECE_BYTES));
}
