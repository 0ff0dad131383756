//! The [`Application`] trait, which you implement to replicate a service, and the built-in
//! applications.
//!
//! This is state machine replication. Every server runs its own copy of the application (a
//! *replica*), in an untrusted process or virtual machine, its *guest*. The protocol gives all
//! replicas the same requests in the same order. Up to `f` servers may lie, so a client believes a
//! reply only when `f + 1` servers have sent the same one. Snapshots let servers forget old
//! requests, and let a server that has fallen behind catch up.
//!
//! What must always hold: the state, the replies and the snapshots depend only on the ordered
//! calls. A replica that reads a clock, uses randomness or iterates over a `HashMap` drifts away
//! from the others, and is then as useless as a liar.
//!
//! Names such as Q4 refer to the rules in `docs/internals/protocol.md`.

mod kv;

use std::sync::Arc;

pub use bytes::Bytes;
pub use shared_registers::codec::Malformed;
pub use shared_registers::ids::{ClientId, Micros, OrderId, OrderNumber};

use crate::snapshot::Part;
pub use kv::KeyValue;

/// A delivered message.
#[derive(Clone, Copy, Debug)]
pub struct Delivered<'a> {
    /// The order number: the request's number in the total order, counted from 1.
    pub order: OrderNumber,
    /// The request's id: client, session and count.
    pub id: OrderId,
    /// The delivery time: the same at every replica, and never going back (C2).
    pub time: Micros,
    /// The message.
    pub payload: &'a [u8],
}

/// A read that is not ordered: see [`Application::query`].
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Query<'a> {
    /// The client that asks.
    pub client: ClientId,
    /// The request.
    pub payload: &'a [u8],
    /// The time since this server last executed a batch, by the guest's own clock. The lease clock
    /// is about this far behind. Use it only to decide whether to decline.
    pub idle: Micros,
}

impl Query<'_> {
    /// A query from `client`. The arguments are the fields of the same names.
    pub fn new(client: ClientId, payload: &[u8], idle: Micros) -> Query<'_> {
        Query { client, payload, idle }
    }
}

/// What an application says to a [poll](Application::poll).
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Polled {
    /// The application does not answer this poll. The client has to find out in another way.
    Declined,
    /// There is no result yet. The server asks again after later batches.
    NotYet,
    /// There is a result.
    Ready {
        /// The result. It should be the same in later states, because servers differ in progress.
        bytes: Vec<u8>,
        /// A number that says how far this server has come. It is no part of the result.
        mark: u64,
    },
}

/// The size of an application's state (U12).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Footprint {
    /// About how much memory the state takes. Snapshots share that memory, and are no larger.
    pub bytes: u64,
    /// The limit within which the application keeps `bytes`, if it has one.
    pub capacity: Option<u64>,
}

impl Footprint {
    /// A state of `bytes`, which the application keeps within `capacity` if that is set.
    pub fn new(bytes: u64, capacity: Option<u64>) -> Footprint {
        Footprint { bytes, capacity }
    }
}

/// The default [application name](Application::application_name).
pub const UNNAMED: &str = "an application of your own";

/// What a status puts before the name of a [gauge](Application::gauges).
pub const GAUGE_PREFIX: &str = "application_";

/// The largest [preview](Application::news_preview).
pub const MAX_PREVIEW_BYTES: usize = 8 << 10;

/// A deterministic state machine. Replicas that execute the same messages must give the same
/// replies, so an implementation must not read a clock or use randomness.
///
/// Only [`execute`](Self::execute), [`snapshot`](Self::snapshot) and [`restore`](Self::restore) are
/// required. The other methods add optional features. Requests are committed in *batches*. For each
/// batch, a server calls [`advance`](Self::advance), then `execute` for each request, and then
/// [`take_clients_with_news`](Self::take_clients_with_news). The server orders nothing while a call
/// runs.
pub trait Application: Send {
    /// The name of the application that owns the state.
    ///
    /// A server stores the name beside its snapshots. It refuses to start an application with
    /// another name on them, because that application would take over the state. An unnamed
    /// application may take a name later. The name must be the same on all servers, and in every
    /// version that can [restore](Self::restore) the snapshots of earlier versions.
    ///
    /// The default is [`UNNAMED`].
    fn application_name(&self) -> &str {
        UNNAMED
    }

    /// Executes a message and returns the reply to its sender. Called for each delivered request,
    /// in the total order. After a restart, the requests since the restored snapshot are executed
    /// again.
    ///
    /// The reply and the new state must depend only on the old state and on `message`. The payload
    /// can be anything, so answer a malformed one instead of panicking. A reply longer than the
    /// cluster's `max_payload_bytes` is replaced by an empty one.
    fn execute(&mut self, message: &Delivered<'_>) -> Vec<u8>;

    /// Answers a read without ordering it, which is faster (Q4). Called when a client sends a
    /// query. Return `None` to decline, as the default does. The client then has the request
    /// ordered and [executed](Self::execute).
    ///
    /// The result must depend only on the state, the client and the payload, because the client
    /// compares the results of several servers. The call must be quick, because this server orders
    /// nothing meanwhile.
    fn query(&self, query: &Query<'_>) -> Option<Vec<u8>> {
        let _ = query;
        None
    }

    /// Like [`Self::query`], which the default calls. Servers call this one, so an application can
    /// write long results into a buffer that it keeps.
    fn query_shared(&self, query: &Query<'_>) -> Option<Bytes> {
        self.query(query).map(Bytes::from)
    }

    /// Answers a query that may wait for its result, as in long polling (N4). Called when the poll
    /// arrives, and again after later batches while the answer is [`Polled::NotYet`].
    ///
    /// The client believes `f + 1` equal results, which may be of any age. The call must be quick.
    /// The default declines.
    fn poll(&self, client: ClientId, payload: &[u8]) -> Polled {
        let _ = (client, payload);
        Polled::Declined
    }

    /// Estimates the bytes of the state that a request would copy or go through, or 0 if it is
    /// light. The sequencer (the leading server) asks before it orders the request, and lets light
    /// requests pass the heavy ones of other processes (P1).
    ///
    /// The payload can be anything. No result depends on the estimate, and the call must be quick.
    /// By default, every request is light.
    fn work_of(&self, client: ClientId, payload: &[u8]) -> u64 {
        let _ = (client, payload);
        0
    }

    /// What [`Self::work_of`] would have said of the request that was just executed. Called after
    /// each request, so that servers do not take heavy work for a slow sequencer. The default is 0.
    fn last_work(&self) -> u64 {
        0
    }

    /// Returns the state in chunks. Equal states must give equal chunks, whatever their history.
    ///
    /// Keep chunks to about 256 KiB. Larger ones work, but an interrupted transfer repeats more. A
    /// snapshot is taken every few thousand messages (section 6), and every 10 to 20 s (U7). The
    /// times differ by server, so a call must not affect later chunks. Return the same `Bytes` for
    /// an unchanged chunk, so that it is not hashed again.
    fn snapshot(&mut self) -> Vec<Bytes>;

    /// Replaces the state by the one in `chunks`, which [`Self::snapshot`] returned on this server
    /// or on another. Called when a server starts from a snapshot, or has fallen too far behind to
    /// catch up request by request.
    ///
    /// If the application cannot decode the chunks, it must leave its state unchanged.
    fn restore(&mut self, chunks: &[Bytes]) -> Result<(), Malformed>;

    /// Announces that the state that is about to be restored includes all requests up to `last`.
    /// Only the guest's own wrapper needs this, to name the place of a crash (U10). The default
    /// does nothing.
    fn starts_after(&mut self, last: OrderNumber) {
        let _ = last;
    }

    /// Advances the *lease clock*, the replicated clock on which an application can time its
    /// deadlines (L2). Called for each committed batch before its requests, even if all of them are
    /// skipped. The default does nothing.
    ///
    /// Every replica gets the same values, and their sum never runs ahead of real time by more than
    /// the clocks of the servers' trusted hosts do. Keep the sum in the snapshot. The value is 0
    /// unless `cluster.toml` has `lease_clock = true`, as a new cluster has.
    fn advance(&mut self, micros: u64) {
        let _ = micros;
    }

    /// Whether the state has a deadline on the lease clock that is still ahead. An idle cluster
    /// then calls [`Self::advance`] every few seconds (L3). Otherwise a restart or a sequencer
    /// change loses all time since the last request.
    ///
    /// Servers ask often, so the call must be quick. The default is `false`.
    fn waits_for_lease_clock(&self) -> bool {
        false
    }

    /// Whether the application has background work of which each [`advance`](Self::advance) does a
    /// step, such as freeing what was deleted. An idle cluster then orders one *tick*, a batch
    /// without a client's request, after the other. The work must end, or the cluster never rests.
    ///
    /// Servers ask often, so the call must be quick. The default is `false`.
    fn has_upkeep(&self) -> bool {
        false
    }

    /// Whether the application allows marked records (Y9). If all guests say so, the hosts change
    /// the format of their files for good, which saves syncs. The default is `false`.
    fn allows_marks(&self) -> bool {
        false
    }

    /// The size of the state. Servers ask between batches, and use a capacity to bound the memory
    /// that snapshots hold (U14). The call must be quick. The default is `None`: the application
    /// does not measure its state.
    fn footprint(&self) -> Option<Footprint> {
        None
    }

    /// Offers the hashed chunks (*parts*) of a snapshot, in their order. Called after each
    /// [snapshot](Self::snapshot) and [restore](Self::restore).
    ///
    /// An application with a [capacity](Footprint::capacity) keeps each part as long as its chunk
    /// is in the state, so that a replaced chunk can leave memory early (U14). Return the parts
    /// that you do not keep: they stay in memory until the next snapshot. The default returns all.
    fn keep_parts(&mut self, parts: Vec<Arc<Part>>) -> Vec<Arc<Part>> {
        parts
    }

    /// The total bytes of all [kept parts](Self::keep_parts) that the application has dropped so
    /// far. A snapshot that is not yet on disk still holds such parts, so the server pauses between
    /// requests if this number grows too fast (U14).
    ///
    /// The number is no part of the state. The call must be quick. The default is 0.
    fn replaced_bytes(&self) -> u64 {
        0
    }

    /// Returns the clients whose [news](Self::news) have changed since the last call, so that the
    /// server notifies them. Called after each committed batch. The list is not part of the state.
    /// The default is empty.
    fn take_clients_with_news(&mut self) -> Vec<ClientId> {
        Vec::new()
    }

    /// The client's *news*: the last order number that concerned this client, or 0 if there is
    /// none. Servers send the number unasked, so that the client need not keep asking for changes
    /// (N1). Called when a client connects, or was [listed](Self::take_clients_with_news).
    ///
    /// The number must be part of the state. A client learns only of numbers that grow. The default
    /// is 0.
    fn news(&self, client: ClientId) -> OrderNumber {
        let _ = client;
        OrderNumber(0)
    }

    /// Bytes to send along with the client's [news](Self::news), which can save the client a
    /// request. Called when the server sends news. The default is empty.
    ///
    /// The bytes must depend on the state alone. A preview longer than [`MAX_PREVIEW_BYTES`] is
    /// left out. A client may miss any preview, so it must be able to get the same information with
    /// a request.
    fn news_preview(&self, client: ClientId) -> Vec<u8> {
        let _ = client;
        Vec::new()
    }

    /// Whether each process of a client has news of its own, so that a change need not wake them
    /// all (M8). The answer must never change. With the default, `false`, all processes get the
    /// client's news.
    ///
    /// With `true`, the three methods for news also take and return the `lane` of
    /// [`Self::execute_in_lane`], and the client's own news reach only its processes without a
    /// lane.
    fn has_news_by_lane(&self) -> bool {
        false
    }

    /// Called instead of [`Self::execute`], with the same duties, for a process that shares its
    /// client's key with other processes. Each such process has its own series of requests, a
    /// *lane*.
    ///
    /// `lane` stands for that process until [`Self::on_lane_closed`], and is no client's id. The
    /// default ignores `lane` and calls `execute`.
    fn execute_in_lane(&mut self, lane: ClientId, message: &Delivered<'_>) -> Vec<u8> {
        let _ = lane;
        self.execute(message)
    }

    /// Called when a lane is closed, because its process has ended or will go on in another lane.
    /// Drop here what the state holds for that lane. The default does nothing.
    fn on_lane_closed(&mut self, lane: ClientId) {
        let _ = lane;
    }

    /// Called when the cluster was created by `difato restore`: after the last request of the
    /// backup, and before the first new one. `time` is the time of the restore, in microseconds
    /// since 1970. It is the same at every replica. Only the built-in coordination service gets
    /// another clock.
    ///
    /// The old cluster may have run on after the backup. End here what it has granted, and move
    /// counters past every value that it may have used. All lanes are closed, without a call of
    /// [`Self::on_lane_closed`]. The default does nothing.
    fn on_cluster_restored(&mut self, time: Micros) {
        let _ = time;
    }

    /// Figures about the state, each with a name. Only the operator gets them, as the counters
    /// `application_NAME` of a status. `difato status` prints those whose name has only `a-z`,
    /// `0-9` and `_`. A guest asks for each query of the operator, so the call must be cheap.
    /// The default has no figures.
    fn gauges(&self) -> Vec<(String, u64)> {
        Vec::new()
    }

    /// Whether every client may read all requests. If not, servers refuse subscriptions (N3). A
    /// guest asks once, before it executes anything. The default is `false`, because a listener
    /// would see the requests of all other clients, whatever rights the application checks.
    fn order_is_public(&self) -> bool {
        false
    }

    /// Panics if the state breaks one of its invariants. Only tests, the simulator and the fuzzers
    /// call this. All servers have the same state, so in production it would stop them all at once.
    fn check_invariants(&self) {}
}

/// [`Application::restore`] for a stateless application.
fn no_state(chunks: &[Bytes]) -> Result<(), Malformed> {
    if chunks.is_empty() { Ok(()) } else { Err(Malformed) }
}

/// An application without state, for clients that need only the order. The reply is the order
/// number: 8 bytes, little-endian.
#[derive(Debug, Default)]
pub struct Log;

impl Application for Log {
    fn application_name(&self) -> &str {
        "log"
    }

    fn order_is_public(&self) -> bool {
        true
    }

    fn execute(&mut self, message: &Delivered<'_>) -> Vec<u8> {
        message.order.0.to_le_bytes().to_vec()
    }

    fn snapshot(&mut self) -> Vec<Bytes> {
        Vec::new()
    }

    fn restore(&mut self, chunks: &[Bytes]) -> Result<(), Malformed> {
        no_state(chunks)
    }
}

/// An application for benchmarks. A request that begins with [`EchoSized::MAGIC`] and a size
/// (`u32`, little-endian) gets a reply of that size. Any other request gets an empty reply.
#[derive(Debug, Default)]
pub struct EchoSized;

impl EchoSized {
    /// How a request that asks for a size begins.
    pub const MAGIC: [u8; 4] = *b"ECHO";
    /// Bytes of a request before its filling: the magic and the size.
    pub const HEADER_BYTES: usize = 8;

    /// A request of `request` bytes (and the header) that asks for a reply of `reply` bytes.
    pub fn request(request: usize, reply: u32) -> Vec<u8> {
        let mut payload = Vec::with_capacity(Self::HEADER_BYTES + request);
        payload.extend_from_slice(&Self::MAGIC);
        payload.extend_from_slice(&reply.to_le_bytes());
        payload.resize(Self::HEADER_BYTES + request, b'q');
        payload
    }
}

impl Application for EchoSized {
    fn application_name(&self) -> &str {
        "echo-sized"
    }

    fn order_is_public(&self) -> bool {
        true
    }

    fn execute(&mut self, message: &Delivered<'_>) -> Vec<u8> {
        let asked = message.payload.strip_prefix(&Self::MAGIC).and_then(|rest| rest.first_chunk());
        let size = asked.map_or(0, |size| u32::from_le_bytes(*size) as usize);
        // The client chooses the size, and must not make every server allocate gigabytes.
        let size = if size > crate::limits::ECHO_REPLY_BYTES { 0 } else { size };
        vec![b'r'; size]
    }

    fn snapshot(&mut self) -> Vec<Bytes> {
        Vec::new()
    }

    fn restore(&mut self, chunks: &[Bytes]) -> Result<(), Malformed> {
        no_state(chunks)
    }
}

/// Returns the constructor of `log`, `echo-sized` or `kv`. The guest adds `coordination`.
pub fn by_name(name: &str) -> Option<fn() -> Box<dyn Application>> {
    match name {
        "log" => Some(|| Box::new(Log)),
        "echo-sized" => Some(|| Box::new(EchoSized)),
        "kv" => Some(|| Box::new(KeyValue::default())),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn execute(app: &mut dyn Application, payload: &[u8]) -> Vec<u8> {
        let (order, time) = (OrderNumber(7), Micros(0));
        app.execute(&Delivered { order, id: OrderId::default(), time, payload })
    }

    #[test]
    fn what_cluster_toml_names_is_called_so_and_others_need_no_name() {
        struct Own;
        impl Application for Own {
            fn execute(&mut self, _: &Delivered<'_>) -> Vec<u8> {
                Vec::new()
            }
            fn snapshot(&mut self) -> Vec<Bytes> {
                Vec::new()
            }
            fn restore(&mut self, chunks: &[Bytes]) -> Result<(), Malformed> {
                no_state(chunks)
            }
        }
        for name in ["log", "echo-sized", "kv"] {
            assert_eq!(by_name(name).unwrap()().application_name(), name);
            assert!(by_name(name).unwrap()().order_is_public());
        }
        assert_eq!(Own.application_name(), UNNAMED);
        assert!(!Own.order_is_public());
        assert!(by_name(UNNAMED).is_none());
    }

    #[test]
    fn log_replies_with_the_order_number() {
        assert_eq!(execute(&mut Log, b"x"), 7u64.to_le_bytes());
    }

    #[test]
    fn echo_sized_replies_with_the_size_that_is_asked_for() {
        assert_eq!(execute(&mut EchoSized, &EchoSized::request(5, 4096)).len(), 4096);
        assert_eq!(EchoSized::request(5, 0).len(), EchoSized::HEADER_BYTES + 5);
        assert!(execute(&mut EchoSized, &EchoSized::request(0, u32::MAX)).is_empty());
        for text in [&b""[..], b"ECHO", b"ECHO\x01\0\0", b"hello, world"] {
            assert!(execute(&mut EchoSized, text).is_empty());
        }
    }
}
