use allocation_counter::measure;
use coordination_client::{Key, key};
use futures_util::FutureExt;
use prost::Message;

use super::*;
use crate::budget::Budget;
use crate::encoding::{Encoded, Format};
use crate::keys::key_value;
use crate::limits::MIN_MEMORY_BUDGET;

const ENTRIES: usize = 1000;
const VALUE_BYTES: usize = 1024;

fn entry(key: Key, value: Bytes) -> Entry {
    Entry {
        key,
        value,
        created: 2,
        changed: 3,
        version: 2,
        owner: 1,
        readers: None,
        lease: None,
        secret: false,
    }
}

/// Its values share their memory, as they do after a query.
fn shared_page() -> Vec<Entry> {
    let mut values = Bytes::from(vec![7; ENTRIES * VALUE_BYTES]);
    let keys = (0..ENTRIES).map(|i| key![format!("/registry/pods/default/{i:04}").as_bytes()]);
    keys.map(|key| entry(key, values.split_to(VALUE_BYTES))).collect()
}

#[test]
fn an_answer_allocates_nothing_for_a_listed_entry() {
    let budget = Budget::new(MIN_MEMORY_BUDGET);
    let kvs = shared_page().into_iter().filter_map(key_value).collect();
    let message = RangeResponse { kvs, ..RangeResponse::default() }.encode_to_vec();
    let expected = [&[0], &(message.len() as u32).to_be_bytes()[..], &message].concat();
    let list = |page| {
        let mut answer = RangeResponse::default();
        add_page(&mut answer, page, |_| true);
        let answer = RangeRequest::default().arrange(answer, 0);
        let encoded = Format::Protobuf.encode(answer, &budget).now_or_never();
        assert!(matches!(encoded, Some(Ok(Encoded::Whole(bytes))) if bytes == expected));
    };
    list(shared_page());
    let page = shared_page();
    let taken = measure(|| list(page));
    assert!(taken.count_total <= 16, "{taken:?}");
    assert!(taken.bytes_total < expected.len() as u64 / 4, "{taken:?}");
}

#[test]
fn a_filtered_list_does_not_keep_its_page() {
    let mut answer = RangeResponse::default();
    let taken = measure(|| _ = add_page(&mut answer, shared_page(), |kv| kv.key.ends_with(b"007")));
    assert_eq!(answer.kvs.len(), 1);
    assert!(taken.bytes_current < 2 * VALUE_BYTES as i64, "{taken:?}");
}

#[test]
fn only_keys_of_one_field_of_bytes_are_listed() {
    let shown = [&b""[..], b"a", b"\0", b"a\0\x01", b"\0\xff\0"];
    let hidden = [key!["a"], key![1], key![b"a", b"b"], key![b"a", 1], key![b"a", true]];
    let keys = hidden.into_iter().chain(shown.map(|bytes| key![bytes]));
    let mut answer = RangeResponse { count: 10, ..RangeResponse::default() };
    add_page(&mut answer, keys.map(|key| entry(key, Bytes::new())).collect(), |_| true);
    assert_eq!(Vec::from_iter(answer.kvs.iter().map(|kv| &kv.key[..])), shown);
    assert_eq!(answer.count, 5);
}
