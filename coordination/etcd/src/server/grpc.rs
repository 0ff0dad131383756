//! Serves a call as gRPC. tonic cuts the requests into messages. The answers are framed here,
//! because tonic would copy each into one buffer.

use std::convert::Infallible;
use std::error::Error;
use std::future::ready;

use bytes::{Buf, Bytes};
use futures_util::stream::BoxStream;
use futures_util::{Stream, StreamExt, TryStreamExt, stream};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Body as HttpBody, Frame, Incoming};
use hyper::header::{CONTENT_TYPE, HeaderName, HeaderValue};
use hyper::{HeaderMap, Request, Response};
use tonic::body::Body;
use tonic::codec::{BufferSettings, DecodeBuf, Decoder};
use tonic::{Code, Status, Streaming};

use super::admitted::Admitted;
use super::cores::Cores;
use super::intake;
use super::joining::joined;
use crate::encoding::{Encoded, PREFIX_BYTES, prefix};
use crate::errors::{Messages, Result, TOO_LONG, too_large};
use crate::limits::MAX_REQUEST_BYTES;
use crate::methods::Answers;

/// The size at which the buffer of a call begins. Most requests are smaller.
const BUFFER_BYTES: usize = 512;
const GRPC_ENCODING: HeaderName = HeaderName::from_static("grpc-encoding");
const GRPC_STATUS: HeaderName = HeaderName::from_static("grpc-status");

pub(super) async fn answer(
    admitted: Result<Admitted>,
    request: Request<Incoming>,
    cores: &Cores,
) -> Response<Body> {
    let answers = match run(admitted, request, cores).await {
        // Most calls end here, with two frames that are ready.
        Ok(Answers::One(Encoded::Whole(all))) => {
            return respond(stream::iter([Frame::data(all), success()]));
        }
        Ok(Answers::One(answer)) => stream::once(ready(Ok(answer))).boxed(),
        Ok(Answers::Stream(answers)) => joined(answers),
        Err(error) => return error.into_http(),
    };
    respond(stream::unfold(Some((answers, None)), next_frame))
}

fn respond(frames: impl Stream<Item = Frame<Bytes>> + Send + 'static) -> Response<Body> {
    let mut response = Response::new(Body::new(StreamBody::new(frames.map(Ok::<_, Infallible>))));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    response
}

async fn run(
    admitted: Result<Admitted>,
    request: Request<Incoming>,
    cores: &Cores,
) -> Result<Answers> {
    let admitted = admitted?;
    let record = admitted.record.clone();
    if request.headers().get(GRPC_ENCODING).is_some_and(|name| name != "identity") {
        let error = Status::unimplemented("the request is compressed; turn compression off");
        record.fail(&error);
        return Err(error);
    }
    let body = intake::read(request.into_body(), &admitted, cores);
    admitted.run(requests(body, move |start| record.keep_request(start))).await
}

/// Cuts a body into messages. If the first is too large to read, `refused` gets its beginning.
pub(super) fn requests(
    body: impl HttpBody<Data = Bytes, Error: Error + Send + Sync> + Send + 'static,
    refused: impl FnOnce(&Bytes) + Send + 'static,
) -> Messages<Bytes> {
    let mut refused = Some(refused);
    let body = body.map_frame(move |frame| {
        if let Some((refused, data)) = refused.take().zip(frame.data_ref())
            && let Some(&[_, length @ ..]) = data.first_chunk::<PREFIX_BYTES>()
            && u32::from_be_bytes(length) as usize > MAX_REQUEST_BYTES
        {
            refused(&data.slice(PREFIX_BYTES..));
        }
        frame
    });
    let requests = Streaming::new_request(Unchanged, body, None, Some(MAX_REQUEST_BYTES));
    requests.map_err(|why| if why.code() == Code::OutOfRange { too_large() } else { why }).boxed()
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
        None => return Some((success(), None)),
    };
    let mut trailers = HeaderMap::new();
    // It escapes the text, so it cannot fail.
    let _ = end.add_header(&mut trailers);
    Some((Frame::trailers(trailers), None))
}

/// The last frame of a call without an error.
fn success() -> Frame<Bytes> {
    let mut trailers = HeaderMap::with_capacity(1);
    trailers.insert(GRPC_STATUS, HeaderValue::from_static("0"));
    Frame::trailers(trailers)
}

/// The beginning of a message on the wire, and its rest.
fn framed(answer: Encoded) -> Result<(Bytes, Option<BoxStream<'static, Bytes>>)> {
    match answer {
        Encoded::Whole(all) => Ok((all, None)),
        Encoded::Long(length, pieces) => {
            let length = u32::try_from(length).map_err(|_| TOO_LONG)?;
            Ok((Bytes::copy_from_slice(&prefix(length)), Some(pieces)))
        }
    }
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
