//! Serves a call in JSON over a WebSocket, as etcd's gateway does. The caller's messages are the
//! body of the request, and each line of the answer is one message.
//!
//! The call runs in its connection's task, so it keeps that connection's slot, and counts against
//! the same budget as any other call. `frames` has the protocol.

mod frames;

use bytes::Bytes;
use futures_util::future::poll_immediate;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt, stream};
use http_body_util::BodyExt;
use hyper::body::Body as _;
use hyper::header::{
    CONNECTION, HeaderName, HeaderValue, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY,
    SEC_WEBSOCKET_PROTOCOL, SEC_WEBSOCKET_VERSION, UPGRADE,
};
use hyper::http::request::Parts;
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper::{Method, Response, StatusCode, Version};
use hyper_util::rt::TokioIo;
use tokio::io::{self, AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tonic::Status;
use tonic::body::Body;
use tungstenite::handshake::derive_accept_key;

use self::frames::{Frames, Incoming};
use super::admitted::Admitted;
use super::unsent::Unsent;
use super::{gateway, intake};
use crate::errors::{Result, SLOW_BODY};
use crate::limits::{BODY_TIMEOUT, JOINED_BYTES, REQUEST_TIMEOUT};
use crate::methods::Method::Single;
use crate::refusals::Limit;

/// etcd takes a token as the subprotocols `Bearer, TOKEN`, for libraries that can set no header.
const BEARER: &str = "Bearer";

type Socket = TokioIo<Upgraded>;
/// A piece of a line of the answer, and whether it ends that line.
type Piece = (Bytes, bool);

pub(super) fn is_requested(head: &Parts) -> bool {
    let has = |name: HeaderName, word: &str| {
        let values = head.headers.get_all(name).into_iter().filter_map(|value| value.to_str().ok());
        values.flat_map(|value| value.split(',')).any(|item| item.trim().eq_ignore_ascii_case(word))
    };
    head.method == Method::GET
        && head.version == Version::HTTP_11
        && has(UPGRADE, "websocket")
        && has(CONNECTION, "upgrade")
}

/// The token in the header `Sec-WebSocket-Protocol`, if there is one.
pub(super) fn token(protocols: &HeaderValue) -> Option<&[u8]> {
    let (first, token) = protocols.to_str().ok()?.split_once(',')?;
    (first.trim() == BEARER).then(|| token.trim().as_bytes())
}

/// A call that waits until HTTP has sent the handshake's answer and has given up the connection.
pub(super) struct Session {
    upgrade: OnUpgrade,
    admitted: Admitted,
}

/// Returns the handshake's answer, and the call that follows it.
pub(super) fn accept(mut head: Parts, admitted: Admitted) -> Result<(Response<Body>, Session)> {
    let is_known = head.headers.get(SEC_WEBSOCKET_VERSION).is_some_and(|version| version == "13");
    let key = head.headers.get(SEC_WEBSOCKET_KEY).filter(|_| is_known);
    let (Some(key), Some(upgrade)) = (key, head.extensions.remove::<OnUpgrade>()) else {
        let why = "a WebSocket needs the headers Sec-WebSocket-Key and Sec-WebSocket-Version: 13";
        let error = Status::invalid_argument(why);
        admitted.record.fail(&error);
        return Err(error);
    };
    let mut response = Response::builder()
        .status(StatusCode::SWITCHING_PROTOCOLS)
        .header(UPGRADE, "websocket")
        .header(CONNECTION, "Upgrade")
        .header(SEC_WEBSOCKET_ACCEPT, derive_accept_key(key.as_bytes()));
    if head.headers.get(SEC_WEBSOCKET_PROTOCOL).and_then(token).is_some() {
        response = response.header(SEC_WEBSOCKET_PROTOCOL, BEARER);
    }
    let response = response.body(Body::empty()).expect("these headers are valid");
    Ok((response, Session { upgrade, admitted }))
}

impl Session {
    /// Runs the call until it ends, or the caller closes the WebSocket.
    pub(super) async fn run(self, unsent: Unsent) {
        let Session { upgrade, admitted } = self;
        let Ok(socket) = upgrade.await else { return };
        let mut socket = TokioIo::new(socket);
        let mut frames = Frames::new(&admitted);
        let (requests, received) = mpsc::channel(1);
        let body = request_body(received, &admitted);
        let answer = answer(admitted, body, unsent);
        if carry(&mut socket, &mut frames, requests, answer).await.is_ok() {
            let _ = timeout(REQUEST_TIMEOUT, close(socket, frames)).await;
        }
    }
}

/// A caller cannot end the body without closing the WebSocket. So the body of a method with one
/// request ends after the first message.
fn request_body(mut received: mpsc::Receiver<Result<Bytes>>, admitted: &Admitted) -> Body {
    let messages = if matches!(admitted.method, Single(_)) {
        let first = async move {
            let message = timeout(BODY_TIMEOUT, received.recv()).await.ok().flatten();
            message.unwrap_or_else(|| Err(Limit::BodyTime.causes(SLOW_BODY)))
        };
        stream::once(first).boxed()
    } else {
        stream::poll_fn(move |context| received.poll_recv(context)).boxed()
    };
    intake::timed_body(messages, admitted)
}

fn answer(admitted: Admitted, request: Body, unsent: Unsent) -> BoxStream<'static, Piece> {
    let share = admitted.call.front.budget.answers.clone();
    let next = |mut body: Body| async move {
        let chunk = body.frame().await?.ok()?.into_data().ok()?;
        // JSON has no line break inside, and only the answers of a stream end with one.
        let length = chunk.strip_suffix(b"\n").unwrap_or(&chunk).len();
        let is_last = length < chunk.len() || body.is_end_stream();
        Some(((chunk.slice(..length), is_last), body))
    };
    let pieces = async move {
        let response = unsent.count(gateway::answer(admitted, request).await, share);
        stream::unfold(response.into_body(), next)
    };
    stream::once(pieces).flatten().fuse().boxed()
}

/// Moves messages in both directions. It reads nothing while a write or a request waits, so a
/// caller that does not read cannot make the front end hold more, not even answers to pings.
async fn carry(
    socket: &mut Socket,
    frames: &mut Frames,
    requests: mpsc::Sender<Result<Bytes>>,
    mut answer: BoxStream<'static, Piece>,
) -> io::Result<()> {
    let mut request = None;
    loop {
        if request.is_none() {
            match frames.next_incoming() {
                Incoming::Request(next) => request = Some(next),
                Incoming::Nothing => {}
                Incoming::Closed => return Ok(()),
            }
        }
        write(socket, frames).await?;
        tokio::select! {
            piece = answer.next() => {
                // A piece counts against the budget until it is dropped.
                let mut unwritten = Vec::new();
                let mut next = Some(piece);
                while let Some(piece) = next.take() {
                    let Some((bytes, is_last)) = piece else { return Ok(()) };
                    frames.send(bytes.clone(), is_last);
                    unwritten.push(bytes);
                    if frames.unwritten_bytes() < JOINED_BYTES {
                        next = poll_immediate(answer.next()).await;
                    }
                }
                write(socket, frames).await?;
            }
            room = requests.reserve(), if request.is_some() => match (room, request.take()) {
                (Ok(room), Some(request)) => room.send(request),
                // The call has all that it needs. After a refused message, no ping or close could
                // be read any more, so the socket ends.
                (_, Some(Err(_))) => return Ok(()),
                (_, Some(Ok(unwanted))) => frames.release(unwanted.len()),
                (_, None) => {}
            },
            count = socket.read_buf(frames.input()), if request.is_none() => match count? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                count => request = frames.on_read(count).err().map(Err),
            },
        }
    }
}

async fn write(socket: &mut Socket, frames: &mut Frames) -> io::Result<()> {
    let bytes = frames.take_output();
    if !bytes.is_empty() {
        socket.write_all(&bytes).await?;
        socket.flush().await?;
    }
    Ok(())
}

/// Reads on until the caller has closed too. Otherwise a caller that is still sending would see a
/// broken connection instead of the last answer.
async fn close(mut socket: Socket, mut frames: Frames) -> io::Result<u64> {
    frames.close();
    write(&mut socket, &mut frames).await?;
    // The call ends here, however long its caller takes to close.
    drop(frames);
    socket.shutdown().await?;
    io::copy(&mut socket, &mut io::sink()).await
}
