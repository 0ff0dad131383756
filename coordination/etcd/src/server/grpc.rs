//! Serves a call as gRPC. tonic cuts the requests into messages. The answers are framed here,
//! because tonic would copy each into one buffer.

use std::convert::Infallible;
use std::future::ready;

use bytes::{Buf, Bytes};
use futures_util::stream::BoxStream;
use futures_util::{StreamExt, TryStreamExt, stream};
use http_body_util::StreamBody;
use hyper::body::{Frame, Incoming};
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::{HeaderMap, Request, Response};
use tonic::body::Body;
use tonic::codec::{BufferSettings, DecodeBuf, Decoder};
use tonic::{Code, Status, Streaming};

use crate::encoding::Encoded;
use crate::errors::{Messages, Result, TOO_LARGE, TOO_LONG};
use crate::limits::MAX_REQUEST_BYTES;
use crate::methods::{Answers, Call, Method};

/// The size at which the buffer of a call begins. Most requests are smaller.
const BUFFER_BYTES: usize = 512;

pub(super) async fn answer(
    admitted: Result<(Call, Method)>,
    request: Request<Incoming>,
) -> Response<Body> {
    let answers = match run(admitted, request).await {
        Ok(Answers::One(answer)) => stream::once(ready(Ok(answer))).boxed(),
        Ok(Answers::Stream(answers)) => answers,
        Err(error) => return error.into_http(),
    };
    let frames = stream::unfold(Some((answers, None)), next_frame).map(Ok::<_, Infallible>);
    let mut response = Response::new(Body::new(StreamBody::new(frames)));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response
}

async fn run(admitted: Result<(Call, Method)>, request: Request<Incoming>) -> Result<Answers> {
    let (call, method) = admitted?;
    if request.headers().get("grpc-encoding").is_some_and(|name| name != "identity") {
        return Err(Status::unimplemented("the request is compressed; turn compression off"));
    }
    let requests =
        Streaming::new_request(Unchanged, request.into_body(), None, Some(MAX_REQUEST_BYTES));
    let requests = requests.map_err(|error| match error.code() {
        Code::OutOfRange => TOO_LARGE.into(),
        _ => error,
    });
    call.run(method, requests.boxed()).await
}

/// The answers of a call that has not ended, and the rest of a long one.
type Open = Option<(Messages<Encoded>, Option<BoxStream<'static, Bytes>>)>;

async fn next_frame(open: Open) -> Option<(Frame<Bytes>, Open)> {
    let (mut answers, rest) = open?;
    if let Some(mut rest) = rest
        && let Some(piece) = rest.next().await
    {
        return Some((Frame::data(piece), Some((answers, Some(rest)))));
    }
    let end = match answers.next().await.map(|answer| framed(answer?)) {
        Some(Ok((start, rest))) => return Some((Frame::data(start), Some((answers, rest)))),
        Some(Err(error)) => error,
        None => Status::ok(""),
    };
    let mut trailers = HeaderMap::new();
    // It escapes the text, so it cannot fail.
    let _ = end.add_header(&mut trailers);
    Some((Frame::trailers(trailers), None))
}

/// The beginning of a message on the wire, and its rest.
fn framed(answer: Encoded) -> Result<(Bytes, Option<BoxStream<'static, Bytes>>)> {
    let (length, start, rest) = match answer {
        Encoded::Whole(bytes) => (bytes.len(), bytes, None),
        Encoded::Long(length, pieces) => (length, Bytes::new(), Some(pieces)),
    };
    let length = u32::try_from(length).map_err(|_| TOO_LONG)?.to_be_bytes();
    Ok(([&[0], &length[..], &start].concat().into(), rest))
}

/// Leaves decoding a message to its method.
struct Unchanged;

impl Decoder for Unchanged {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, message: &mut DecodeBuf<'_>) -> Result<Option<Bytes>> {
        Ok(Some(message.copy_to_bytes(message.remaining())))
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(BUFFER_BYTES, BUFFER_BYTES)
    }
}
