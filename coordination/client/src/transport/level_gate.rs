//! Keeps a connection from using a cluster whose last upgrade is unfinished (U11).
//!
//! Such a cluster runs an old level. It would execute most requests, but by other rules than this
//! library expects, and no reply shows that. So requests wait here until the level is known. A
//! level never falls, so the gate stays open afterwards. It is open from the start if the cluster's
//! first settings have a level that is served.
//!
//! Each waiting caller asks for the level itself, within its own deadline. The first one to get an
//! answer submits all waiting requests, so they keep their order whichever callers are polled.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};

use client::admin::Trail;
use client::{Client, ClientError, Freshness, Read};
use coordination::level::OLDEST_SERVED_LEVEL;
use coordination::{LargeRequest, QueryReply, Reply, StaleQuery, StaleRead};
use tokio::sync::oneshot;

use super::{Transport, submit};
use crate::{BoxFuture, Error, Result, locked};

/// A request that the client has taken. The future gives its reply.
type Submitted = BoxFuture<Result<Read, ClientError>>;

pub(super) struct LevelGate {
    /// It is set while `held` is locked, and after the held requests have been submitted.
    is_open: AtomicBool,
    /// The requests that wait, in the order of their calls. Each has a caller that waits too.
    held: Mutex<Vec<Held>>,
}

struct Held {
    bytes: Vec<u8>,
    only_reads: bool,
    trail: Trail,
    caller: oneshot::Sender<Submitted>,
}

impl Held {
    fn submit(self, client: Arc<Client>) {
        let Held { bytes, only_reads, trail, caller } = self;
        if caller.is_closed() {
            return;
        }
        let mut request: Submitted =
            Box::pin(trail.follow(async move { submit(&client, bytes, only_reads).await }));
        // The first poll gives the request its place among the client's other requests.
        if let Poll::Ready(result) = request.as_mut().poll(&mut Context::from_waker(Waker::noop()))
        {
            request = Box::pin(std::future::ready(result));
        }
        // If the caller has left meanwhile, the request is given up like any other.
        let _ = caller.send(request);
    }
}

impl LevelGate {
    pub(super) fn new(is_open: bool) -> LevelGate {
        LevelGate { is_open: is_open.into(), held: Mutex::default() }
    }

    pub(super) fn is_open(&self) -> bool {
        self.is_open.load(Ordering::Acquire)
    }

    fn hold(&self, request: Held, client: Arc<Client>) {
        let mut held = locked(&self.held);
        held.retain(|earlier| !earlier.caller.is_closed());
        // A read changes nothing, so it travels together with the question, unless it would pass a
        // write. Its caller still gets the result only if the gate opens.
        if self.is_open() || request.only_reads && held.is_empty() {
            request.submit(client);
        } else {
            held.push(request);
        }
    }

    fn open(&self, client: &Arc<Client>) {
        let mut held = locked(&self.held);
        for request in held.drain(..) {
            request.submit(client.clone());
        }
        self.is_open.store(true, Ordering::Release);
    }
}

impl Transport {
    /// Whether the cluster is known to have a level that this library serves.
    pub(crate) fn is_level_checked(&self) -> bool {
        self.gate.is_open()
    }

    /// Submits a request once the level is known. After an error, a write has not been sent.
    pub(super) async fn pass_gate(&self, bytes: Vec<u8>, only_reads: bool) -> Result<Submitted> {
        let (caller, mut submitted) = oneshot::channel();
        self.gate.hold(Held { bytes, only_reads, trail: Trail::current(), caller }, self.client()?);
        if let Err(error) = self.check_level().await {
            // Another caller may have had more luck, and may have submitted this request.
            let _held = locked(&self.gate.held);
            if !self.gate.is_open() {
                submitted.close();
                return Err(error);
            }
        }
        submitted.await.map_err(|_| Error::Closed)
    }

    /// Opens the gate, or says why not. A refusal is not remembered, because the operator may
    /// finish the upgrade at any time.
    pub(crate) async fn check_level(&self) -> Result<()> {
        if self.gate.is_open() {
            return Ok(());
        }
        if !self.has_reached(OLDEST_SERVED_LEVEL).await? {
            return Err(Error::UnfinishedUpgrade);
        }
        self.gate.open(&self.client()?);
        Ok(())
    }

    /// Whether the cluster has this level, or a higher one. Code that uses a level above
    /// [`OLDEST_SERVED_LEVEL`] must ask this first, and must do without that level otherwise.
    pub(crate) async fn has_reached(&self, level: u32) -> Result<bool> {
        let client = self.client()?;
        let read = StaleRead::Level(level);
        let query = StaleQuery { space: String::new(), is_marked: false, read };
        let result = client.query(query.encode(), Freshness::Any).await;
        if result.is_some_and(|bytes| QueryReply::decode(&bytes).is_some()) {
            return Ok(true);
        }
        // Servers decline that query below the level, but also if they lag or run release 0.7.0.
        let reply = client.invoke(LargeRequest::Capacity(None).encode()).await;
        let bytes = reply.map_err(|error| self.explain(error))?.bytes;
        match Reply::decode_with_level(&bytes) {
            Ok((_, now)) => Ok(now.level >= level),
            // Level 0 refuses the request.
            Err(_) if Reply::decode(&bytes).is_ok() => Ok(false),
            Err(_) => Err(Error::WrongApplication),
        }
    }
}
