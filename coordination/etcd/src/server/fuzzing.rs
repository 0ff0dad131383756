//! The decoders as plain functions, for the fuzz targets in `tests/fuzz`. This is no stable API.

use std::convert::Infallible;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use http_body_util::StreamBody;
use hyper::body::{Body, Frame};
use prost::Message;
use tokio::io::AsyncReadExt;

use super::{authority, gateway, grpc};
use crate::deadline::parse_timeout;
use crate::encoding::Format;
use crate::errors::Messages;
use crate::json::Json;
use crate::messages::*;
use crate::refusals::key;

/// The bytes of a request as protobuf, at most.
pub const MAX_REQUEST_BYTES: usize = crate::limits::MAX_REQUEST_BYTES;

/// A request that was accepted, in both encodings.
#[derive(Debug, PartialEq, Eq)]
pub struct Decoded {
    /// As protobuf.
    pub protobuf: Vec<u8>,
    /// As JSON.
    pub json: String,
}

fn decode_as<T: Message + Json + Default>(format: Format, bytes: Bytes) -> Option<Decoded> {
    let (request, mut json) = (format.decode::<T>(bytes).ok()?, String::new());
    request.write(&mut json, &[]);
    Some(Decoded { protobuf: request.encode_to_vec(), json })
}

/// Decodes a request of the type that `kind` picks. The bytes also go to the smaller readers.
pub fn decode(kind: u8, is_json: bool, bytes: &[u8]) -> Option<Decoded> {
    let format = if is_json { Format::Json } else { Format::Protobuf };
    let bytes = Bytes::copy_from_slice(bytes);
    parse_timeout(&bytes);
    crate::auth::Caller::new(Some(&bytes), None);
    ["Put", "Txn", "Resign"].into_iter().for_each(|method| _ = key::find(format, method, &bytes));
    if let Ok(txn) = format.decode(bytes.clone()) {
        crate::kv::check_for_fuzzing(&txn);
    }
    let decoders = [
        decode_as::<TxnRequest>,
        decode_as::<RangeRequest>,
        decode_as::<PutRequest>,
        decode_as::<DeleteRangeRequest>,
        decode_as::<WatchRequest>,
        decode_as::<ProclaimRequest>,
        decode_as::<CampaignRequest>,
        decode_as::<LeaseGrantRequest>,
        decode_as::<LeaseTimeToLiveRequest>,
        decode_as::<AlarmRequest>,
        decode_as::<HealthCheckRequest>,
        decode_as::<UserAddRequest>,
        decode_as::<GrantRequest>,
    ];
    decoders[usize::from(kind) % decoders.len()](format, bytes)
}

/// The messages of a body of gRPC that arrives in these pieces, and whether it ends with an error.
pub fn cut_grpc(pieces: &[&[u8]]) -> (Vec<Bytes>, bool) {
    collect(grpc::requests(body(pieces), |_| ()))
}

/// The same for the objects of a body of JSON.
pub fn cut_json(pieces: &[&[u8]]) -> (Vec<Bytes>, bool) {
    collect(gateway::requests(body(pieces), |_| ()))
}

/// What HTTP gets of a connection whose bytes arrive in these pieces, in reads of `room` bytes.
pub fn repair_authority(pieces: &[&[u8]], room: usize) -> Vec<u8> {
    let reader = authority::Repaired::new(Pieces(pieces.iter().rev().copied().collect()));
    let (mut reader, mut buffer, mut all) = (reader, vec![0; room], Vec::new());
    while let count @ 1.. = finish(reader.read(&mut buffer)).expect("memory can be read") {
        all.extend(&buffer[..count]);
    }
    all
}

/// Gives at most one piece to each read. The next piece is the last in the list.
struct Pieces<'a>(Vec<&'a [u8]>);

impl tokio::io::AsyncRead for Pieces<'_> {
    fn poll_read(
        mut self: std::pin::Pin<&mut Self>,
        _: &mut Context<'_>,
        out: &mut tokio::io::ReadBuf<'_>,
    ) -> Poll<std::io::Result<()>> {
        let piece = self.0.pop().unwrap_or_default();
        let (now, later) = piece.split_at(piece.len().min(out.remaining()));
        out.put_slice(now);
        self.0.extend((!later.is_empty()).then_some(later));
        Poll::Ready(Ok(()))
    }
}

fn body(pieces: &[&[u8]]) -> impl Body<Data = Bytes, Error = Infallible> + Unpin + use<> {
    let frames = pieces.iter().map(|piece| Ok(Frame::data(Bytes::copy_from_slice(piece))));
    StreamBody::new(stream::iter(Vec::from_iter(frames)))
}

fn collect(mut messages: Messages<Bytes>) -> (Vec<Bytes>, bool) {
    let mut all = Vec::new();
    while let Some(message) = finish(messages.next()) {
        let Ok(message) = message else { return (all, true) };
        all.push(message);
    }
    (all, false)
}

/// All input is there, so the work needs no runtime.
fn finish<T>(work: impl Future<Output = T>) -> T {
    match pin!(work).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => result,
        Poll::Pending => panic!("a decoder waits although all its input has arrived"),
    }
}
