use prost::Message;

use super::*;
use crate::messages::{Comparison, Member, PutRequest, RequestOp, TxnRequest};
use crate::samples::{Samples, cases};

fn read<T: Json + Default>(text: impl AsRef<[u8]>) -> Result<T, String> {
    let mut message = T::default();
    parse(text.as_ref(), &mut message).map(|()| message)
}

fn written(message: &impl Json) -> String {
    let mut text = String::new();
    message.write(&mut text, &[]);
    text
}

fn assert_round_trip<T: Json + Message + Default>(message: &T) {
    let text = written(message);
    assert_eq!(read::<T>(&text).unwrap().encode_to_vec(), message.encode_to_vec(), "{text}");
}

fn txn(random: &mut Samples, depth: usize) -> TxnRequest {
    let compare = random.list(2, |it| Comparison {
        target: it.pick(&[0, 1, 2, 3, 4, 5, -1]),
        version: it.integer(),
        ..Comparison::default()
    });
    let success = random.list(2, |it| {
        let (key, prev_kv) = (it.bytes(9).into(), it.pick(&[false, true]));
        let put = PutRequest { key, prev_kv, ..PutRequest::default() };
        RequestOp { request_put: Some(put.into()), ..RequestOp::default() }
    });
    let failure = random.list(depth, |it| RequestOp {
        request_txn: Some(txn(it, depth - 1).into()),
        ..RequestOp::default()
    });
    TxnRequest { compare, success, failure }
}

#[test]
fn what_is_written_is_read_back() {
    for mut random in cases() {
        assert_round_trip(&txn(&mut random, 2));
        let (id, name) = (random.integer() as u64, random.text());
        let [peer_urls, client_urls] = [(); 2].map(|()| random.list(3, Samples::text));
        assert_round_trip(&Member { id, name, peer_urls, client_urls });
    }
}

#[test]
fn any_bytes_are_a_message_or_get_one_printable_line() {
    for mut random in cases() {
        let text = written(&txn(&mut random, 1));
        let field = random.pick(&["target", "key", "version"]);
        let value = random.pick(&["null", "true", "-7", "1e99", "0.5", "\"\\n=\"", "[1]", "{}"]);
        let mistyped = format!(r#"{{"compare": [{{"{field}": {value}}}]}}"#);
        for bytes in [random.damage(text.into()), random.bytes(20), mistyped.into()] {
            match read::<TxnRequest>(bytes) {
                Ok(message) => assert_round_trip(&message),
                Err(why) => assert!(!why.contains(char::is_control), "{why}"),
            }
        }
    }
}

#[test]
fn other_spellings_are_accepted() {
    let text = r#"{"Target": "mod", "result": 2, "key": "-_8\n", "modRevision": 7.0, "x": [1]}"#;
    assert_eq!(
        written(&read::<Comparison>(format!("\u{feff}{text}\r\n")).unwrap()),
        r#"{"result":"LESS","target":"MOD","key":"+/8=","mod_revision":"7"}"#
    );
}

#[test]
fn an_integer_is_never_rounded() {
    assert_eq!(read("9007199254740993"), Ok(9_007_199_254_740_993_i64));
    for text in ["9007199254740993.0", "-9007199254740993.0", "9223372036854775808", "1.5"] {
        assert!(read::<i64>(text).is_err(), "{text}");
    }
}

#[test]
fn deep_nesting_is_refused() {
    let nested =
        |depth| r#"{"success":[{"request_txn":"#.repeat(depth) + "{}" + &"}]}".repeat(depth);
    assert_eq!(written(&read::<TxnRequest>(nested(128)).unwrap()), nested(128));
    assert!(read::<TxnRequest>(nested(100_000)).unwrap_err().contains("levels deep"));
}
