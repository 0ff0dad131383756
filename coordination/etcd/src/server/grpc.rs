//! Serves a call as gRPC. All methods pass through tonic as streams of bytes, which is the same on
//! the wire and compiles its code only once.

use std::future::ready;

use bytes::{Buf, BufMut, Bytes};
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, TryStreamExt, stream};
use hyper::body::Incoming;
use tonic::body::Body;
use tonic::codec::{BufferSettings, Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::server::{Grpc, StreamingService};
use tonic::{Code, Request, Response, Status, Streaming};

use crate::errors::{Messages, Result, TOO_LARGE};
use crate::limits::MAX_REQUEST_BYTES;
use crate::methods::{Answers, Call, Method};

/// The size at which the buffers of a call begin. Most messages are smaller.
const BUFFER_BYTES: usize = 512;
/// Answers that are ready are joined up to this size.
const JOINED_BYTES: usize = 32 << 10;

pub(super) async fn answer(
    admitted: Result<(Call, Method)>,
    request: hyper::Request<Incoming>,
) -> hyper::Response<Body> {
    let mut grpc = Grpc::new(Unchanged).max_decoding_message_size(MAX_REQUEST_BYTES);
    match admitted {
        Ok(admitted) => grpc.streaming(Service(Some(admitted)), request).await,
        Err(error) => error.into_http(),
    }
}

struct Service(Option<(Call, Method)>);

impl StreamingService<Bytes> for Service {
    type Response = Bytes;
    type ResponseStream = Messages<Bytes>;
    type Future = BoxFuture<'static, Result<Response<Messages<Bytes>>>>;

    fn call(&mut self, request: Request<Streaming<Bytes>>) -> Self::Future {
        let (call, method) = self.0.take().expect("tonic calls a service once");
        let requests = request.into_inner().map_err(|error| match error.code() {
            Code::OutOfRange => TOO_LARGE.into(),
            _ => error,
        });
        let requests = requests.boxed();
        Box::pin(async move {
            Ok(Response::new(match call.run(method, requests).await? {
                Answers::One(answer) => stream::once(ready(Ok(answer))).boxed(),
                Answers::Stream(answers) => answers,
            }))
        })
    }
}

/// The codec for messages that are encoded already.
struct Unchanged;

impl Codec for Unchanged {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Unchanged;
    type Decoder = Unchanged;

    fn encoder(&mut self) -> Unchanged {
        Unchanged
    }

    fn decoder(&mut self) -> Unchanged {
        Unchanged
    }
}

impl Encoder for Unchanged {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, out: &mut EncodeBuf<'_>) -> Result<()> {
        out.put_slice(&message);
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(BUFFER_BYTES, JOINED_BYTES)
    }
}

impl Decoder for Unchanged {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, message: &mut DecodeBuf<'_>) -> Result<Option<Bytes>> {
        Ok(Some(message.copy_to_bytes(message.remaining())))
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(BUFFER_BYTES, JOINED_BYTES)
    }
}
