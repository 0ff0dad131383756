//! The decoders of `difato etcd`. The first byte picks the type of request, or the size of the
//! pieces in which the rest arrives.

use coordination_etcd::fuzzing::{MAX_REQUEST_BYTES, cut_grpc, cut_json, decode, repair_authority};

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const FRAME_HEAD_BYTES: usize = 9;
const HEADERS: u8 = 1;

fn pieces(size: u8, bytes: &[u8]) -> Vec<&[u8]> {
    bytes.chunks(usize::from(size) + 1).collect()
}

/// A request that is accepted means the same after it was written and read again.
fn check_request(kind: u8, is_json: bool, bytes: &[u8]) {
    let Some(request) = decode(kind, is_json, bytes) else { return };
    assert_eq!(decode(kind, false, &request.protobuf).as_ref(), Some(&request));
    // JSON has more levels than protobuf for the same request, so it may be too deep.
    match decode(kind, true, request.json.as_bytes()) {
        Some(again) => assert_eq!(again, request),
        None => assert!(request.json.matches(['{', '[']).count() >= 128, "{}", request.json),
    }
}

pub(crate) fn protobuf(bytes: &[u8]) {
    let Some((&kind, request)) = bytes.split_first() else { return };
    check_request(kind, false, request);
}

/// A body is cut alike however it arrives, and loses only white space.
pub(crate) fn json(bytes: &[u8]) {
    let Some((&first, body)) = bytes.split_first() else { return };
    let (objects, failed) = cut_json(&pieces(first, body));
    assert_eq!((objects.clone(), failed), cut_json(&[body]));
    assert!(!failed && objects.concat().trim_ascii_end() == body.trim_ascii_end());
    objects.iter().for_each(|object| check_request(first, true, object));
}

/// The messages are those that the lengths announce, up to the first that is bad or incomplete.
pub(crate) fn grpc(bytes: &[u8]) {
    let Some((&size, body)) = bytes.split_first() else { return };
    let (mut rest, mut expected) = (body, Vec::new());
    while let Some((&[0, length @ ..], after)) = rest.split_first_chunk::<5>()
        && let length @ ..=MAX_REQUEST_BYTES = u32::from_be_bytes(length) as usize
        && let Some((message, after)) = after.split_at_checked(length)
    {
        expected.push(message);
        rest = after;
    }
    let (messages, failed) = cut_grpc(&pieces(size, body));
    assert_eq!(messages, expected);
    assert_eq!(failed, !rest.is_empty());
}

/// The repair does not depend on how the bytes arrive, adds none, and leaves HTTP/1.1 alone.
pub(crate) fn authority(bytes: &[u8]) {
    let Some((&size, frames)) = bytes.split_first() else { return };
    let sent = [PREFACE, frames].concat();
    let repaired = repair_authority(&[&sent], 4096);
    assert!(repaired.starts_with(PREFACE) && repaired.len() <= sent.len());
    check_frames(frames, &repaired[PREFACE.len()..]);
    assert_eq!(repair_authority(&pieces(size, &sent), usize::from(size / 3) + 1), repaired);
    assert_eq!(repair_authority(&[&repaired], 4096), repaired, "a second repair changes nothing");
    let other = [b"POST ", frames].concat();
    assert_eq!(repair_authority(&pieces(size, &other), 64), other);
}

/// Each complete frame arrives with its length, and only the payload of HEADERS may differ.
fn check_frames(mut sent: &[u8], mut repaired: &[u8]) {
    while let Some(&[high, middle, low, kind]) = sent.first_chunk()
        && let length = FRAME_HEAD_BYTES + u32::from_be_bytes([0, high, middle, low]) as usize
        && length <= sent.len()
    {
        let same = if kind == HEADERS { FRAME_HEAD_BYTES } else { length };
        assert_eq!(repaired[..same], sent[..same]);
        (sent, repaired) = (&sent[length..], &repaired[length..]);
    }
}
