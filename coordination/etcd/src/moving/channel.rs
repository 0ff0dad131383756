//! gRPC calls to a member of etcd. A method and a message go in, and messages come out.

use std::fmt::Display;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use h2::RecvStream;
use h2::client::{Builder, SendRequest};
use hyper::{HeaderMap, Request};
use prost::Message;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::ServerName;
use tonic::{Code, Status};
use zeroize::Zeroizing;

use crate::limits::{MAX_MEMBER_ANSWER_BYTES, MEMBER_PATIENCE, MEMBER_WINDOW_BYTES};
use crate::server::{Address, pinned_client};

/// A flag for compression, and the length of the message.
const PREFIX_BYTES: usize = 5;

pub(super) type Result<T> = std::result::Result<T, MemberError>;

/// Why a call to etcd has failed.
#[derive(Debug, thiserror::Error)]
pub enum MemberError {
    /// There is no answer, or none that can be used.
    #[error("{0}")]
    Unanswered(String),
    /// etcd has answered with this error.
    #[error("it says \"{0}\"")]
    Refused(String),
}

impl MemberError {
    pub(super) fn says(&self, text: &str) -> bool {
        matches!(self, MemberError::Refused(said) if said.contains(text))
    }

    /// Whether the call needs another user or password.
    pub fn is_denial(&self) -> bool {
        let texts = [
            "user name is empty",
            "user name not found",
            "user not found",
            "permission denied",
            "authentication failed",
        ];
        texts.iter().any(|text| self.says(text))
    }
}

pub(super) fn unanswered(why: impl Display) -> MemberError {
    MemberError::Unanswered(why.to_string())
}

async fn in_time<T, E: Display>(
    work: impl Future<Output = std::result::Result<T, E>>,
) -> Result<T> {
    let silent = |_| unanswered(format!("it was silent for {} s", MEMBER_PATIENCE.as_secs()));
    timeout(MEMBER_PATIENCE, work).await.map_err(silent)?.map_err(unanswered)
}

trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// How a member on this machine is reached.
#[derive(Clone)]
pub struct Endpoint {
    /// One of its client URLs.
    pub url: String,
    /// The certificate that it must show at an `https` URL.
    pub server_certificate: Option<PathBuf>,
    /// The client's certificate and its key.
    pub identity: Option<(PathBuf, PathBuf)>,
}

impl Endpoint {
    async fn open(&self, protocol: &str) -> Result<Box<dyn Stream>> {
        let Address { secure, host, port, .. } = self.url.parse().map_err(unanswered)?;
        let socket = in_time(TcpStream::connect((&host[..], port))).await?;
        socket.set_nodelay(true).map_err(unanswered)?;
        if secure != Some(true) {
            return Ok(Box::new(socket));
        }
        let unknown = || unanswered("the file with its certificate is unknown");
        let server = self.server_certificate.as_ref().ok_or_else(unknown)?;
        let mut config = pinned_client(server, self.identity.as_ref()).map_err(unanswered)?;
        config.alpn_protocols = vec![protocol.into()];
        let name = ServerName::try_from(host).map_err(unanswered)?;
        Ok(Box::new(in_time(TlsConnector::from(Arc::new(config)).connect(name, socket)).await?))
    }

    /// Fetches a page such as `/health`. Returns the HTTP status, and the start of the body.
    pub async fn get(&self, path: &str) -> Result<(u16, String)> {
        let mut stream = self.open("http/1.1").await?;
        // HTTP/1.0 has no chunks, and ends the connection after the body.
        in_time(stream.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes())).await?;
        let mut bytes = Vec::new();
        let mut answer = stream.take(MAX_MEMBER_ANSWER_BYTES as u64);
        let ended = in_time(answer.read_to_end(&mut bytes)).await;
        let text = String::from_utf8_lossy(&bytes);
        let status = text.split(' ').nth(1).and_then(|status| status.parse().ok());
        match status.zip(text.split_once("\r\n\r\n")) {
            Some((status, (_, body))) => Ok((status, body.to_owned())),
            None => Err(ended.err().unwrap_or_else(|| unanswered("its answer is not HTTP"))),
        }
    }
}

/// One connection.
pub(super) struct Channel {
    endpoint: Endpoint,
    pub(super) token: Option<Zeroizing<String>>,
    sender: SendRequest<Bytes>,
}

impl Channel {
    pub(super) async fn open(endpoint: Endpoint) -> Result<Channel> {
        let handshake = Builder::new()
            .initial_window_size(MEMBER_WINDOW_BYTES)
            .initial_connection_window_size(MEMBER_WINDOW_BYTES)
            .max_frame_size(MEMBER_WINDOW_BYTES)
            .handshake(endpoint.open("h2").await?);
        let (sender, connection) = in_time(handshake).await?;
        // It ends with the last call, and the calls report its errors.
        tokio::spawn(connection);
        Ok(Channel { endpoint, token: None, sender })
    }

    /// Calls a method that has one answer, such as `Maintenance/Status`.
    pub(super) async fn ask<T: Message + Default>(
        &self,
        method: &str,
        request: impl Message,
    ) -> Result<T> {
        let answer = self.call(method, request).await?.next().await?;
        answer.ok_or_else(|| unanswered("its answer is empty"))
    }

    pub(super) async fn call(&self, method: &str, request: impl Message) -> Result<Answers> {
        let address: Address = self.endpoint.url.parse().map_err(unanswered)?;
        let mut head = Request::post(format!("{address}/etcdserverpb.{method}"))
            .header("content-type", "application/grpc")
            .header("te", "trailers");
        if let Some(token) = &self.token {
            head = head.header("token", token.as_str());
        }
        let head = head.body(()).map_err(unanswered)?;
        let mut body = vec![0];
        body.put_u32(request.encoded_len() as u32);
        request.encode(&mut body).map_err(unanswered)?;
        let mut sender = in_time(self.sender.clone().ready()).await?;
        let (response, mut upload) = sender.send_request(head, false).map_err(unanswered)?;
        upload.send_data(body.into(), true).map_err(unanswered)?;
        let response = in_time(response).await?;
        if !response.status().is_success() {
            return Err(unanswered(format!("it answers with HTTP {}", response.status())));
        }
        check_status(response.headers())?;
        Ok(Answers { body: response.into_body(), unread: BytesMut::new() })
    }
}

fn check_status(headers: &HeaderMap) -> Result<()> {
    let failure = Status::from_header_map(headers).filter(|status| status.code() != Code::Ok);
    failure.map_or(Ok(()), |it| Err(MemberError::Refused(it.message().escape_debug().to_string())))
}

/// The answers of one call. Dropping them cancels it.
pub(super) struct Answers {
    body: RecvStream,
    /// At most one message and one frame.
    unread: BytesMut,
}

impl Answers {
    pub(super) async fn next<T: Message + Default>(&mut self) -> Result<Option<T>> {
        loop {
            if let Some(message) = self.whole_message()? {
                return T::decode(message).map(Some).map_err(unanswered);
            }
            let frame = in_time(async { self.body.data().await.transpose() }).await?;
            let Some(frame) = frame else { break };
            self.body.flow_control().release_capacity(frame.len()).map_err(unanswered)?;
            self.unread.extend_from_slice(&frame);
        }
        check_status(&in_time(self.body.trailers()).await?.unwrap_or_default())?;
        if self.unread.is_empty() { Ok(None) } else { Err(unanswered("its answer is cut off")) }
    }

    fn whole_message(&mut self) -> Result<Option<Bytes>> {
        let Some(mut length) = self.unread.get(1..PREFIX_BYTES) else { return Ok(None) };
        let length = length.get_u32() as usize;
        if length > MAX_MEMBER_ANSWER_BYTES {
            return Err(unanswered(format!("it sends a message of {length} bytes")));
        }
        if self.unread.len() < PREFIX_BYTES + length {
            return Ok(None);
        }
        self.unread.advance(PREFIX_BYTES);
        Ok(Some(self.unread.split_to(length).freeze()))
    }
}
