//! An HTTP server with a bounded number of connections.

use std::collections::VecDeque;
use std::net::SocketAddr;

use axum::Router;
use hyper::server::conn::http1;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::net::{TcpListener, lookup_host};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::sleep;

use crate::Error;
use crate::limits::{ACCEPT_RETRY, CONNECTIONS, HEAD_BYTES, HEAD_TIMEOUT};

/// An open port that answers everyone who reaches it.
pub struct Port {
    listener: TcpListener,
    address: SocketAddr,
}

/// The addresses that a text stands for, IPv4 first.
pub(crate) async fn resolve(text: &str) -> Result<Vec<SocketAddr>, Error> {
    let lower = text.trim().to_ascii_lowercase();
    let address = match lower.trim_start_matches("http://").trim_end_matches('/') {
        port if port.bytes().all(|byte| byte.is_ascii_digit()) => format!("127.0.0.1:{port}"),
        port if port.rfind(':') == Some(0) => format!("0.0.0.0{port}"),
        address => address.to_owned(),
    };
    let found = lookup_host(address).await.map_err(|why| Error::Address(text.to_owned(), why))?;
    let mut found: Vec<_> = found.collect();
    found.sort();
    Ok(found)
}

impl Port {
    /// Opens `HOST:PORT`, `PORT` on loopback, or `:PORT` on all interfaces. Port 0 is any free one.
    ///
    /// # Errors
    ///
    /// [`Error::Address`] and [`Error::Bind`].
    pub async fn bind(address: &str) -> Result<Port, Error> {
        Port::bind_first(address, &resolve(address).await?).await
    }

    pub(crate) async fn bind_first(text: &str, found: &[SocketAddr]) -> Result<Port, Error> {
        let refused = |why| Error::Bind(text.to_owned(), why);
        let listener = TcpListener::bind(found).await.map_err(refused)?;
        Ok(Port { address: listener.local_addr().map_err(refused)?, listener })
    }

    /// `http://HOST:PORT`.
    pub fn origin(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Serves until the future is dropped, which closes all connections.
    pub async fn serve(self, router: Router) {
        let mut http = http1::Builder::new();
        http.timer(TokioTimer::new()).header_read_timeout(HEAD_TIMEOUT).max_buf_size(HEAD_BYTES);
        let mut tasks = JoinSet::new();
        let mut by_age: VecDeque<AbortHandle> = VecDeque::new();
        loop {
            let Ok((stream, _)) = self.listener.accept().await else {
                sleep(ACCEPT_RETRY).await;
                continue;
            };
            while tasks.try_join_next().is_some() {}
            by_age.retain(|task| !task.is_finished());
            if by_age.len() >= CONNECTIONS
                && let Some(oldest) = by_age.pop_front()
            {
                oldest.abort();
            }
            // If this fails, answers are only slower.
            let _ = stream.set_nodelay(true);
            let service = TowerToHyperService::new(router.clone());
            by_age.push_back(tasks.spawn(http.serve_connection(TokioIo::new(stream), service)));
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;
    use tokio::time::timeout;

    use super::*;

    #[tokio::test]
    async fn idle_connections_make_room_for_a_request() {
        let port = Port::bind("0").await.unwrap();
        let address = port.address;
        tokio::spawn(port.serve(crate::files(&[("/", "hello")])));
        let mut streams = Vec::new();
        for _ in 0..=CONNECTIONS {
            streams.push(TcpStream::connect(address).await.unwrap());
        }
        let mut answer = String::new();
        streams[CONNECTIONS].write_all(b"GET / HTTP/1.0\r\n\r\n").await.unwrap();
        streams[CONNECTIONS].read_to_string(&mut answer).await.unwrap();
        assert!(answer.ends_with("hello"), "{answer}");
        assert!(timeout(HEAD_TIMEOUT / 2, streams[0].read_u8()).await.unwrap().is_err());
    }
}
