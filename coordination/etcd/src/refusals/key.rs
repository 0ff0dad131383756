//! Finds the key to log for a refused request. Its bytes go in, or only their beginning if it was
//! too large to read. In a transaction, the key is that of the largest part.

use prost::encoding::{WireType, decode_key, decode_varint};

use crate::encoding::Format;
use crate::json::from_base64;
use crate::limits::LOGGED_KEY_DEPTH;

/// `method` is its name in gRPC.
pub(crate) fn find(format: Format, method: &str, request: &[u8]) -> Option<Vec<u8>> {
    let key = match (format, method) {
        (Format::Json, _) => return in_json(request),
        (Format::Protobuf, "Txn") => in_txn(request),
        (Format::Protobuf, "Proclaim" | "Resign") => field(field(request, 1)?, 2),
        (Format::Protobuf, _) => field(request, 1),
    };
    key.map(Vec::from)
}

/// The number, the announced length and the available bytes of each field that has a length.
fn fields(mut message: &[u8]) -> impl Iterator<Item = (u32, u64, &[u8])> {
    std::iter::from_fn(move || {
        loop {
            let (number, kind) = decode_key(&mut message).ok()?;
            let length = decode_varint(&mut message).ok()?;
            match kind {
                WireType::Varint => {}
                WireType::LengthDelimited => {
                    let available = length.min(message.len() as u64) as usize;
                    return Some((number, length, message.split_off(..available)?));
                }
                // etcd's requests have no other kinds.
                _ => return None,
            }
        }
    })
}

fn field(message: &[u8], number: u32) -> Option<&[u8]> {
    fields(message).find(|field| field.0 == number).map(|field| field.2)
}

fn in_txn(mut txn: &[u8]) -> Option<&[u8]> {
    for _ in 0..LOGGED_KEY_DEPTH {
        let (number, _, part) = fields(txn).min_by_key(|field| std::cmp::Reverse(field.1))?;
        if number == 1 {
            return field(part, 3);
        }
        match fields(part).next()? {
            (4, _, nested) => txn = nested,
            (_, _, request) => return field(request, 1),
        }
    }
    None
}

fn in_json(request: &[u8]) -> Option<Vec<u8>> {
    // Keys and values are in base64, so no quote in them is escaped.
    let mut pieces = request.split(|byte| *byte == b'"');
    let (mut key, mut size, mut largest) = (None, 0, (None, 0));
    while let Some(piece) = pieces.next() {
        if piece.eq_ignore_ascii_case(b"key") || piece.eq_ignore_ascii_case(b"name") {
            key = pieces.nth(1);
            size = key.map_or(0, <[u8]>::len);
        }
        size += piece.len();
        if key.is_some() && size > largest.1 {
            largest = (key, size);
        }
    }
    from_base64(&str::from_utf8(largest.0?).ok()?.replace("\\/", "/")).map(Vec::from)
}
