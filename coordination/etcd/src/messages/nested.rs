//! A transaction inside another, which may be deeper than prost allows.
//!
//! prost stops at 100 nested messages, which are 50 levels of a transaction, and etcd accepts 129.
//! Switching that bound off would let anybody overflow the stack with nested unknown fields. So
//! each level that the service accepts gets a fresh bound, and beyond them prost's own applies.

use std::cell::Cell;
use std::ops::Deref;

use bytes::{Buf, BufMut};
use coordination_client::limits::LONG_BATCH_DEPTH;
use prost::encoding::{DecodeContext, WireType};
use prost::{DecodeError, Message};
use serde_json::Value;

use super::TxnRequest;
use crate::json::{Json, Names};

thread_local! {
    /// How many nested transactions this thread is decoding.
    static DEPTH: Cell<usize> = const { Cell::new(0) };
}

#[derive(Clone, Debug, Default)]
pub(crate) struct NestedTxn(Box<TxnRequest>);

impl From<TxnRequest> for NestedTxn {
    fn from(request: TxnRequest) -> NestedTxn {
        NestedTxn(request.into())
    }
}

impl Deref for NestedTxn {
    type Target = TxnRequest;

    fn deref(&self) -> &TxnRequest {
        &self.0
    }
}

impl Message for NestedTxn {
    fn encode_raw(&self, out: &mut impl BufMut) {
        self.0.encode_raw(out);
    }

    fn merge_field(
        &mut self,
        tag: u32,
        wire_type: WireType,
        bytes: &mut impl Buf,
        inherited: DecodeContext,
    ) -> Result<(), DecodeError> {
        let depth = DEPTH.replace(DEPTH.get() + 1);
        let context = if depth < LONG_BATCH_DEPTH { DecodeContext::default() } else { inherited };
        let merged = self.0.merge_field(tag, wire_type, bytes, context);
        DEPTH.set(depth);
        merged
    }

    fn encoded_len(&self) -> usize {
        self.0.encoded_len()
    }

    fn clear(&mut self) {
        self.0.clear();
    }
}

impl Json for NestedTxn {
    fn read(&mut self, value: &Value, names: Names) -> Result<(), String> {
        self.0.read(value, names)
    }

    fn write(&self, out: &mut String, names: Names) {
        self.0.write(out, names);
    }
}

#[cfg(test)]
mod tests {
    use prost::encoding::encode_varint;

    use super::*;
    use crate::encoding::Format;

    /// The bytes of so many transactions, each the only operation of the one around it.
    fn nested(levels: usize) -> Vec<u8> {
        let mut reversed = Vec::new();
        for key in [0x22, 0x12].into_iter().cycle().take(2 * (levels - 1)) {
            let mut head = vec![key];
            encode_varint(reversed.len() as u64, &mut head);
            reversed.extend(head.iter().rev());
        }
        reversed.into_iter().rev().collect()
    }

    #[test]
    fn the_deepest_transaction_is_decoded_and_no_deeper_bytes_overflow_the_stack() {
        let decode = |bytes: Vec<u8>| Format::Protobuf.decode::<TxnRequest>(bytes.into());
        let start_of_unknown_group = 0x7b;
        assert!(decode(nested(100_000)).is_err());
        assert!(decode(vec![start_of_unknown_group; 1 << 20]).is_err());
        let deepest = nested(LONG_BATCH_DEPTH);
        assert_eq!(decode(deepest.clone()).unwrap().encode_to_vec(), deepest);
    }
}
