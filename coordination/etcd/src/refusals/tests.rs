use std::cell::RefCell;

use prost::Message;

use super::*;
use crate::encoding::Format;
use crate::errors::{TOO_MANY_REQUESTS, refused};
use crate::json::Json;
use crate::messages::{Comparison, PutRequest, RequestOp, TxnRequest};

thread_local! {
    static LINES: RefCell<Vec<String>> = RefCell::default();
}

fn refusals() -> Refusals {
    let warn = |line: &str| LINES.with_borrow_mut(|lines| lines.push(line.into()));
    Refusals { counts: Mutex::default(), space: "pg".into(), warn }
}

#[test]
fn a_flood_of_one_refusal_is_counted_and_hides_no_other() {
    let log = refusals();
    let busy = Limit::Calls(16384).causes(TOO_MANY_REQUESTS);
    (0..LOGGED_REFUSALS + 7).for_each(|_| log.note(&busy, "Range", || None));
    log.note(&Status::not_found("no limit"), "Put", || None);
    let full = refused(Refusal::Full(Capacity::Space, 9));
    log.note(&full, "Put", || Some(b"a\n\"\xff".into()));
    log.end_intervals(Instant::now() + WARNING_INTERVAL);
    log.note(&busy, "Txn", || None);
    assert_eq!(
        LINES.take()[LOGGED_REFUSALS as usize..],
        [
            "refused Put of key \"a\\n\\\"\\xff\": the space is full at 9 bytes; delete keys, or \
             raise it with `difato space change pg --client 0 --bytes SIZE`",
            "the limit `calls` refused 7 more, not logged",
            "refused Txn: 16384 calls are open; raise --memory-budget",
        ]
    );
    assert_eq!(log.totals(), [("calls", LOGGED_REFUSALS + 8), ("space", 1)]);
}

#[test]
fn the_advice_for_an_entry_fits_its_limit() {
    for (most, advice) in [
        (1 << 16, "space change pg --client 0 --max-entry-bytes"),
        (LARGE_ENTRY_BYTES, "this limit is fixed"),
    ] {
        let line = Limit::Size(Measure::Entry, most).explain("pg");
        assert!(line.contains(advice), "{line}");
    }
}

#[test]
fn the_key_of_the_largest_part_is_found_even_in_half_a_request() {
    let put = |key: &'static str, bytes| {
        let put =
            PutRequest { key: key.into(), value: vec![0; bytes].into(), ..Default::default() };
        RequestOp { request_put: Some(put.into()), ..RequestOp::default() }
    };
    let inner = TxnRequest { failure: vec![put("b", 1), put("large", 999)], ..Default::default() };
    let nested = RequestOp { request_txn: Some(inner.into()), ..RequestOp::default() };
    let compare = vec![Comparison { key: "c".into(), target: 2, ..Comparison::default() }];
    let txn =
        TxnRequest { compare, success: vec![put("a", 9), nested], failure: vec![put("z", 9)] };
    let mut json = String::new();
    txn.write(&mut json, &[]);
    for (format, bytes) in [(Format::Protobuf, txn.encode_to_vec()), (Format::Json, json.into())] {
        for length in [bytes.len(), bytes.len() / 2] {
            assert_eq!(key::find(format, "Txn", &bytes[..length]).unwrap(), b"large");
        }
    }
}
