//! Serves a call as JSON over HTTP, as etcd's gateway does. A stream has one object on each line.

use std::convert::Infallible;
use std::error::Error;

use bytes::{Bytes, BytesMut};
use futures_util::stream::BoxStream;
use futures_util::{StreamExt, stream};
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::{Body as HttpBody, Frame, Incoming};
use hyper::header::{CONTENT_TYPE, HeaderValue};
use hyper::{Response, StatusCode};
use serde_json::json;
use tokio::time::timeout;
use tonic::body::Body;
use tonic::{Code, Status};

use super::admitted::Admitted;
use crate::encoding::Encoded;
use crate::errors::{INVALID_TOKEN, Messages, NO_USER_NAME, Result, TOO_LARGE};
use crate::json::Scan;
use crate::limits::{MAX_JSON_BYTES, REQUEST_TIMEOUT, SMALL_BYTES};
use crate::methods::Answers;
use crate::refusals::Limit;

pub(super) async fn answer(admitted: Admitted, body: Body) -> Response<Body> {
    let record = admitted.record.clone();
    let is_patroni_renewal = admitted.call.is_patroni_renewal;
    let requests = requests(body, move |start| record.keep_request(start));
    let mut answers = match admitted.run(requests).await {
        Ok(Answers::Stream(answers)) => answers,
        Ok(Answers::One(Encoded::Whole(answer))) => return whole(StatusCode::OK, answer),
        Ok(Answers::One(Encoded::Long(_, pieces))) => return chunked(StatusCode::OK, pieces),
        Err(error) => return failure(&error),
    };
    let first = answers.next().await;
    // With status 200, Patroni takes an error for the end of its lease, and asks for a new one.
    // That is wrong after a time-out. But nothing else makes Patroni 3 log in again here (A5).
    let status = match &first {
        Some(Err(error)) if !(is_patroni_renewal && needs_login(error)) => http_status(error),
        _ => StatusCode::OK,
    };
    chunked(status, stream::iter(first).chain(answers).flat_map(line).boxed())
}

fn needs_login(error: &Status) -> bool {
    INVALID_TOKEN.is(error) || NO_USER_NAME.is(error)
}

/// Cuts a body into objects. If one is too large to read, `refused` gets its beginning.
pub(super) fn requests(
    body: impl HttpBody<Data = Bytes, Error: Error + Send + Sync> + Send + Unpin + 'static,
    refused: impl FnOnce(&Bytes) + Send + 'static,
) -> Messages<Bytes> {
    let objects = stream::try_unfold((Objects::new(body), refused), |(mut all, refused)| async {
        match all.next().await {
            Ok(next) => Ok(next.map(|one| (one, (all, refused)))),
            Err(error) => {
                refused(&all.buffer.split().freeze());
                Err(error)
            }
        }
    });
    objects.boxed()
}

fn chunked(status: StatusCode, chunks: BoxStream<'static, Bytes>) -> Response<Body> {
    let frames = chunks.map(|chunk| Ok::<_, Infallible>(Frame::data(chunk)));
    respond(status, Body::new(StreamBody::new(frames)))
}

/// Some clients take each chunk for a line, so only a long answer has several.
fn line(answer: Result<Encoded>) -> BoxStream<'static, Bytes> {
    let [start, end] = ["{\"result\":", "}\n"].map(Bytes::from);
    let chunk = match answer {
        Ok(Encoded::Whole(result)) => [start, result, end].concat().into(),
        Ok(Encoded::Long(_, pieces)) => {
            return stream::iter([start]).chain(pieces).chain(stream::iter([end])).boxed();
        }
        Err(error) => {
            // etcd 3.6 has only `code` and `message`. Programs for older releases need the others.
            let error = json!({
                "code": error.code() as i32,
                "grpc_code": error.code() as i32,
                "http_code": http_status(&error).as_u16(),
                "http_status": http_status(&error).canonical_reason(),
                "message": error.message(),
            });
            format!("{{\"error\":{error}}}\n").into()
        }
    };
    stream::iter([chunk]).boxed()
}

pub(super) fn failure(error: &Status) -> Response<Body> {
    let text = error.message();
    let body = json!({"error": text, "message": text, "code": error.code() as i32});
    whole(http_status(error), body.to_string().into())
}

pub(super) fn whole(status: StatusCode, body: Bytes) -> Response<Body> {
    respond(status, Body::new(Full::new(body)))
}

pub(super) fn plain(status: StatusCode, line: &str) -> Response<Body> {
    let mut response = whole(status, format!("{line}\n").into());
    let text = HeaderValue::from_static("text/plain; charset=utf-8");
    response.headers_mut().insert(CONTENT_TYPE, text);
    response
}

/// Returns the response once the request's body is discarded.
pub(super) async fn after(mut body: Incoming, response: Response<Body>) -> Response<Body> {
    discard(&mut body).await;
    response
}

/// A client that is still sending would see a broken connection instead of the answer.
async fn discard(body: &mut (impl HttpBody + Unpin)) {
    let _ = timeout(REQUEST_TIMEOUT, async { while let Some(Ok(_)) = body.frame().await {} }).await;
}

fn respond(status: StatusCode, body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response
}

fn http_status(error: &Status) -> StatusCode {
    match error.code() {
        Code::InvalidArgument | Code::OutOfRange | Code::FailedPrecondition => {
            StatusCode::BAD_REQUEST
        }
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::Aborted => StatusCode::CONFLICT,
        Code::Cancelled | Code::DeadlineExceeded => StatusCode::REQUEST_TIMEOUT,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

/// Cuts a body into JSON objects as they arrive. It leaves checking them to the parser.
struct Objects<B> {
    body: B,
    /// At most [`MAX_JSON_BYTES`] and one frame.
    buffer: BytesMut,
    scan: Scan,
    /// Whether it has returned an object. An empty body counts as one.
    any: bool,
}

impl<B: HttpBody<Data = Bytes, Error: Error + Send + Sync + 'static> + Unpin> Objects<B> {
    fn new(body: B) -> Objects<B> {
        Objects { body, buffer: BytesMut::new(), scan: Scan::default(), any: false }
    }

    async fn next(&mut self) -> Result<Option<Bytes>> {
        let first = !std::mem::replace(&mut self.any, true);
        loop {
            let unseen = &self.buffer[self.scan.length..self.buffer.len().min(MAX_JSON_BYTES)];
            if unseen.iter().any(|byte| self.scan.ends_with(*byte)) {
                let length = std::mem::take(&mut self.scan).length;
                let object = self.buffer.split_to(length).freeze();
                // The rest would keep the object's memory for as long as the stream is open.
                if length >= SMALL_BYTES && self.buffer.len() < length {
                    self.buffer = BytesMut::from(&self.buffer[..]);
                }
                return Ok(Some(object));
            }
            if self.buffer.len() > MAX_JSON_BYTES {
                discard(&mut self.body).await;
                return Err(Limit::Json.causes(TOO_LARGE));
            }
            let Some(frame) = self.body.frame().await else {
                self.scan = Scan::default();
                let rest = self.buffer.split().freeze();
                return Ok((first || !rest.trim_ascii().is_empty()).then_some(rest));
            };
            if frame.is_err() {
                discard(&mut self.body).await;
            }
            let frame = frame.map_err(|why| Status::from_error(why.into()))?;
            self.buffer.extend_from_slice(&frame.into_data().unwrap_or_default());
        }
    }
}

#[cfg(test)]
mod tests;
