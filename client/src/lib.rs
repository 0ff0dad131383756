//! The DifATo client library: send requests to a cluster, and subscribe to the ordered messages.
//!
//! A cluster of `2f + 1` servers puts all requests into one order, although `f` servers may lie. So
//! a client cannot trust any single server. This library talks to all of them, compares their
//! answers, and resends a request under the same id, so that it is ordered at most once.
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let config = client::ClientConfig::load("cluster".as_ref(), 0)?;
//! let client = client::Client::connect(config);
//! let reply = client.invoke(b"hello".to_vec()).await?;
//! println!("order number {}: {:?}", reply.order, reply.bytes);
//!
//! // Several in flight: they are ordered as they were submitted.
//! let first = client.submit(b"one".to_vec()).await?;
//! let second = client.submit(b"two".to_vec()).await?;
//! assert!(first.await?.order < second.await?.order);
//!
//! let mut messages = client.subscribe(reply.order);
//! println!("{:?}", messages.next().await?.payload);
//! client.close().await;
//! # Ok(())
//! # }
//! ```
//!
//! One background task owns the connections to all servers. It drives two state machines of the
//! `protocol` crate: the client session and the listener. A request wakes the task once to be sent,
//! and once per group of answers. The client accepts an answer only if `f + 1` servers agree (P5).
//!
//! A request that times out may still have been ordered, or be ordered later.
//! [`ClientError::outcome`] returns what is known. With [`ClientConfig::resume`] you can resend the
//! request, even from another process, and it is not ordered twice. A sender that may be killed
//! takes its ids from [`ClientConfig::new_session`].
//!
//! A program needs no other crate of DifATo. This one exports every type of its interface.
//!
//! # The main types
//!
//! | type | purpose |
//! |---|---|
//! | [`ClientConfig`] | the cluster, the keys and the time-outs |
//! | [`Client`] | sends requests and subscribes |
//! | [`Pending`], [`Reply`] | a request in flight, and what the application replied |
//! | [`Delivered`] | the order number of a request that was broadcast |
//! | [`Subscription`], [`Message`] | the ordered messages, and one of them |
//! | [`Position`] | where a listener resumes |
//! | [`ClientError`], [`Outcome`] | why a request failed, and whether it was ordered |
//! | [`Application`](application::Application) | a replicated state machine of your own |
//!
//! For locks, entries and watches, use the crate `coordination-client` instead.

// | module | purpose |
// |---|---|
// | `config` | the cluster, the keys, the time-outs |
// | `error` | what went wrong, and which server did what |
// | `outcome` | whether a request that failed was ordered |
// | `connection` | one server's connection |
// | `driver` | the background task |
// | `reading` | reads that need no ordering |
// | `subscription` | receiving the ordered messages |
// | `seeking`, `position` | where a subscription begins |
// | `new_session` | the first id of a sender that stores its ids |
// | `status` | status and trace queries |
// | `trail` | the ids of a caller's requests, for its log |
// | `check` | the test of an application of your own |

#![forbid(unsafe_code)]

mod check;
mod config;
mod connection;
pub mod directory;
mod driver;
mod error;
pub mod generation;
mod limits;
mod new_session;
mod outcome;
mod position;
mod reading;
mod seeking;
mod status;
mod subscription;
mod trail;

use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use protocol::listener::Start;
use tokio::sync::{Mutex, mpsc, oneshot, watch};
use tokio::task::JoinHandle;
use tokio::time::Instant;

use driver::{Command, Driver, Request};
use trail::Trail;

pub use config::ClientConfig;
pub use error::{ClientError, NoAnswer, Reach, ServerAccount};
pub use outcome::Outcome;
pub use position::{Position, ResumeError};
#[doc(inline)]
pub use protocol::{
    client_session::{Fallback, MAX_IN_FLIGHT, NoLane},
    log_end::End,
    messages::Refusal,
    news::News,
    queries::Freshness,
};
pub use reading::Read;
#[doc(inline)]
pub use shared_registers::{
    cluster::ConfigError,
    ids::{ClientId, Micros, OrderId, OrderNumber, ServerId},
};
pub use subscription::{Message, Subscription};
pub use tokio;

/// What an operator's tool needs: status queries, and reports of servers that lie.
pub mod admin {
    #[doc(inline)]
    pub use protocol::{ignored::Ignored, messages::Status};

    pub use crate::driver::roll_call::survey::{Delays, Survey};
    pub use crate::error::{SHARE_KEYS, name_liars};
    pub use crate::status::{StatusError, query_plans, query_server, query_status, query_trace};
    pub use crate::trail::Trail;
}

/// What an [`Application`](application::Application) needs, and [`check`](application::check) for
/// its tests. The feature `guest` adds `launch`, the whole `main` of a program that replicates it.
pub mod application {
    #[cfg(feature = "guest")]
    pub use guest_replica::program::{launch, launch_sandboxed};
    #[cfg(feature = "guest")]
    pub use guest_replica::{GuestError, Options, run_until, run_with};
    pub use protocol::application::*;
    #[doc(inline)]
    pub use protocol::snapshot::Part;

    pub use crate::check::check;
}

/// A cluster's description and keys, for [`ClientConfig::new`] and [`admin::query_status`].
pub mod cluster {
    pub use shared_registers::cluster::{
        ClientAuth, ClientKeys, Cluster, Durability, OperatorKeys, Paths, load_keys, parse_keys,
    };
    pub use shared_registers::crypto::{ClusterId, Secret};
}

/// What servers send: the parts of an [`admin::Status`] and of a trace, and what a
/// [`raw::Witness`] sees.
pub mod raw {
    #[doc(inline)]
    pub use protocol::messages::{
        Body, CatchingUp, Delivery, Held, Reply, StableAt, Stage, ToClient,
    };
    #[doc(inline)]
    pub use protocol::polls::PollEnd;
    #[doc(inline)]
    pub use protocol::trace::{Moment, Point, Points};
    pub use shared_registers::channel::ChannelError;
    pub use shared_registers::crypto::Digest;
    pub use shared_registers::ids::{Batch, Term};

    pub use crate::config::Witness;
}

/// Longer deadlines are capped at this value.
const MAX_DEADLINE: Duration = Duration::from_secs(365 * 24 * 3600);

/// The result of [`Client::broadcast`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Delivered {
    /// The order number of the request.
    pub order: OrderNumber,
    /// The id under which the request was delivered.
    pub id: OrderId,
}

/// The result of [`Client::invoke`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reply {
    /// The order number of the request.
    pub order: OrderNumber,
    /// The id under which the request was delivered.
    pub id: OrderId,
    /// What the application replied.
    pub bytes: Vec<u8>,
}

/// A client of a cluster. Several requests may be in flight at a time, from one task or many.
pub struct Client {
    commands: mpsc::UnboundedSender<Command>,
    task: JoinHandle<()>,
    /// The payload bytes of all requests without an answer. Each of those requests holds a
    /// reference, so the reference count is their number plus one.
    load: Arc<AtomicUsize>,
    config: Arc<ClientConfig>,
    /// See [`Self::f`]. The background task updates it.
    f: Arc<AtomicUsize>,
    /// This receiver is never marked as seen, so that each clone reports earlier news as a change.
    news: watch::Receiver<News>,
    /// Held by the one call of [`Self::end`] that the background task works for.
    end_turn: Mutex<()>,
}

impl Client {
    /// Starts connecting to every server, and retries forever. Requests wait for connections until
    /// their deadline. The client's session number is the system clock in microseconds.
    ///
    /// # Panics
    ///
    /// Outside of a tokio runtime with I/O and time enabled.
    pub fn connect(mut config: ClientConfig) -> Client {
        config.max_in_flight = config.max_in_flight.clamp(1, MAX_IN_FLIGHT);
        let config = Arc::new(config);
        let (commands, queue) = mpsc::unbounded_channel();
        let driver = Driver::new(config.clone(), queue);
        let (news, f) = (driver.news.subscribe(), driver.f.clone());
        let task = tokio::spawn(driver);
        Client { commands, task, load: Arc::default(), config, f, news, end_turn: Mutex::new(()) }
    }

    /// How many faulty servers the cluster tolerates. It can change with a new [`generation`].
    pub fn f(&self) -> usize {
        self.f.load(Ordering::Relaxed)
    }

    /// Queues a request after all earlier ones. Returns a future of the reply, which you can await
    /// later.
    ///
    /// The call waits while `max_in_flight` requests are unanswered, or while their payloads exceed
    /// what servers hold for one client. Waiting calls proceed in the order in which their futures
    /// were first polled.
    ///
    /// If you drop the returned future before the request is sent, it is never sent. Dropping it
    /// later does not cancel the request. Later requests go on if this one is dropped or fails,
    /// unless the client is [a pipeline](ClientConfig::in_pipeline).
    ///
    /// # Errors
    ///
    /// [`ClientError::TooLarge`] and [`ClientError::Closed`].
    pub async fn submit(&self, payload: Vec<u8>) -> Result<Pending, ClientError> {
        let (pending, slot) = self.enqueue(payload, true)?;
        if let Some(slot) = slot {
            // The sender is dropped when the request gets a slot or an answer.
            let _ = slot.await;
        }
        Ok(pending)
    }

    /// Like [`Self::submit`], but never waits, so the caller must bound its requests in flight. The
    /// request's deadline runs while it waits for its turn.
    ///
    /// # Errors
    ///
    /// As for [`Self::submit`].
    pub fn submit_without_waiting(&self, payload: Vec<u8>) -> Result<Pending, ClientError> {
        Ok(self.enqueue(payload, false)?.0)
    }

    /// Sends a request to be ordered and executed. Returns the application's reply.
    ///
    /// # Errors
    ///
    /// See [`ClientError`]. [`ClientError::outcome`] says whether the request was ordered.
    pub async fn invoke(&self, payload: Vec<u8>) -> Result<Reply, ClientError> {
        self.submit_without_waiting(payload)?.await
    }

    /// Hands a request to the background task. If no slot is free and `waits` is set, also returns
    /// a future that completes when the request gets a slot.
    fn enqueue(
        &self,
        payload: Vec<u8>,
        waits: bool,
    ) -> Result<(Pending, Option<oneshot::Receiver<()>>), ClientError> {
        let ClientConfig { max_in_flight, max_bytes_in_flight, .. } = *self.config;
        let (request, pending) = self.prepare(payload)?;
        // Requests that wait for a slot count too, so that later ones cannot overtake them.
        // The `+ 1` is the client's own reference to `load`.
        let full = self.load.load(Ordering::Relaxed) > max_bytes_in_flight
            || Arc::strong_count(&self.load) > max_in_flight + 1;
        let (slot_waiter, slot) = (waits && full).then(oneshot::channel).unzip();
        let request = Request { slot_waiter, ..request };
        self.commands.send(Command::Submit(request)).map_err(|_| ClientError::Closed)?;
        Ok((pending, slot))
    }

    /// Makes a request, and adds it to the load.
    fn prepare(&self, payload: Vec<u8>) -> Result<(Request, Pending), ClientError> {
        let (size, limit) = (payload.len(), self.config.max_payload_bytes);
        if size > limit {
            // If the task has ended, it takes no further request anyway.
            let _ = self.commands.send(Command::Run(Box::new(Driver::close_pipeline)));
            return Err(ClientError::TooLarge { size, limit });
        }
        let deadline = Instant::now() + self.config.deadline.min(MAX_DEADLINE);
        // A request above the limit counts as exactly the limit, so that it can still go alone.
        let (bytes, load) = (size.min(self.config.max_bytes_in_flight), self.load.clone());
        load.fetch_add(bytes, Ordering::Relaxed);
        let (answer, pending) = oneshot::channel();
        Ok((
            Request {
                payload,
                deadline,
                answer,
                slot_waiter: None,
                bytes,
                load,
                trail: Trail::current(),
                logged_as: None,
            },
            Pending(pending),
        ))
    }

    /// Sends a request to be ordered. Returns its order number.
    ///
    /// # Errors
    ///
    /// As for [`Self::invoke`], except that an expired reply is not an error.
    pub async fn broadcast(&self, payload: Vec<u8>) -> Result<Delivered, ClientError> {
        match self.invoke(payload).await {
            Ok(Reply { order, id, .. }) => Ok(Delivered { order, id }),
            Err(ClientError::Gone(delivered)) => Ok(delivered),
            Err(error) => {
                // If only the reply's bytes were late, the order number is known all the same.
                let known = match &error {
                    ClientError::Deadline(why) => why.delivered,
                    _ => None,
                };
                known.ok_or(error)
            }
        }
    }

    /// Subscribes to the ordered messages, starting at `from`. The first message has order
    /// number 1. A client has one subscription at a time: an earlier one ends with
    /// [`ClientError::Replaced`].
    pub fn subscribe(&self, from: OrderNumber) -> Subscription {
        Subscription::new(Start::At(from), self.commands.clone())
    }

    /// Like [`Self::subscribe`], but starts at the oldest available message. If messages expire as
    /// fast as new ones arrive, it starts a little later, so that its next messages do not expire
    /// at once.
    pub fn subscribe_oldest(&self) -> Subscription {
        Subscription::new(Start::Oldest, self.commands.clone())
    }

    /// The last order number that concerned this client, if the application
    /// [has news](protocol::application::Application::news). Up to `f` servers can neither invent
    /// news nor hide it.
    ///
    /// The value is a level, so numbers may be skipped. A preview may arrive later than its number,
    /// or never. The number can fall when connections are lost or renewed. It rises again when they
    /// are back, unless the servers have lost requests. The channel closes when the client stops.
    pub fn news(&self) -> watch::Receiver<News> {
        self.news.clone()
    }

    /// The requests that were sent and have no answer, in sending order. This includes requests
    /// whose callers have stopped waiting. Pass the first to [`ClientConfig::resume`].
    ///
    /// # Errors
    ///
    /// [`ClientError::Closed`].
    pub async fn unanswered(&self) -> Result<Vec<OrderId>, ClientError> {
        let ask = |driver: &mut Driver, _| {
            let unanswered = driver.unanswered();
            // The caller may pass these ids to `resume`, so the lane must stay open (M4).
            driver.may_be_resumed |= !unanswered.is_empty();
            unanswered
        };
        self.run_in_driver(ask).await
    }

    /// Which servers are connected, and why the others are not.
    ///
    /// # Errors
    ///
    /// [`ClientError::Closed`].
    pub async fn reach(&self) -> Result<Reach, ClientError> {
        self.run_in_driver(|driver, _| driver.reach()).await
    }

    /// Whether long messages may still be on their way, if the link is slow. A faulty server can
    /// make this true, so bound any wait that depends on it.
    pub async fn is_transferring(&self) -> bool {
        self.run_in_driver(Driver::is_transferring).await.unwrap_or(false)
    }

    /// Connects a client with the same key, but with its own lane and connections. Its requests do
    /// not wait for this client's. `None` unless this client has a [lane](ClientConfig::in_lane).
    pub async fn second_lane(&self) -> Option<Client> {
        self.run_in_driver(Driver::second_lane).await.ok()?.map(Client::connect)
    }

    /// Opens this client's lane without sending a request. Call it until it returns the lane's
    /// session. Sessions just above that one are free for new lanes, whatever the clocks say (J5).
    pub async fn open_lane(&self) -> Result<Option<u64>, NoLane> {
        self.run_in_driver(Driver::open_lane).await.unwrap_or(Ok(None))
    }

    /// Fails all requests in flight as if their deadlines had passed. Each error includes the
    /// outcome of its request. Call this before [`Self::close`], which discards that information.
    ///
    /// # Errors
    ///
    /// [`ClientError::Closed`].
    pub async fn give_up(&self) -> Result<(), ClientError> {
        self.run_in_driver(Driver::expire_all).await
    }

    /// Runs `question` in the background task, which owns the state, and returns its result.
    async fn run_in_driver<T: Send + 'static>(
        &self,
        question: fn(&mut Driver, Instant) -> T,
    ) -> Result<T, ClientError> {
        let (answer, result) = oneshot::channel();
        let ask = Box::new(move |driver: &mut Driver, now| {
            let _ = answer.send(question(driver, now));
        });
        self.commands.send(Command::Run(ask)).map_err(|_| ClientError::Closed)?;
        result.await.map_err(|_| ClientError::Closed)
    }

    /// Counts of the messages that this client ignored, by server and reason.
    /// [`admin::name_liars`] formats them.
    ///
    /// # Errors
    ///
    /// [`ClientError::Closed`].
    pub async fn ignored(&self) -> Result<Vec<admin::Ignored>, ClientError> {
        self.run_in_driver(|driver, _| driver.ignored()).await
    }

    /// Stops the client at once. Requests in flight fail with [`ClientError::Closed`]. They may
    /// have been ordered, or be ordered later. If you drop the client instead, it keeps running
    /// until its requests are answered and its subscription is dropped.
    pub async fn close(self) {
        self.task.abort();
        let _ = self.task.await;
    }
}

/// The future reply to a submitted request.
#[must_use = "the reply is lost unless you await it"]
pub struct Pending(oneshot::Receiver<Result<Reply, ClientError>>);

impl Future for Pending {
    type Output = Result<Reply, ClientError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let answer = Pin::new(&mut self.0).poll(cx);
        answer.map(|answer| answer.unwrap_or(Err(ClientError::Closed)))
    }
}
