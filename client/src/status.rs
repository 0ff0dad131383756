//! Asks single servers for their status, their trace or their plan, for an operator's tools.
//!
//! An operator needs these answers most when the cluster has no quorum. So each query has its own
//! connection and time limit, and no answer is compared with those of other servers. A result is
//! therefore only the word of one server's *guest*, the untrusted process that answers clients.
//!
//! A guest needs its trusted *host* to authenticate. While the host is down or stalled, the guest
//! can only send a notice that anybody could forge. A status has the counter `unverified` if and
//! only if it was made from such a notice.
//!
//! `docs/internals/protocol` has the rules that labels such as E3 name, and a glossary.

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use protocol::generation::SignedPlan;
use protocol::messages::{Status, ToClient, ToServer, max_frame_bytes};
use protocol::tickets::{Endpoint, NoHost};
use protocol::trace::Points;
use shared_registers::channel::Party;
use shared_registers::cluster::{Cluster, OperatorKeys};
use shared_registers::crypto::Secret;
use shared_registers::ids::ServerId;
use shared_registers::ticket::boot_time;
use tokio::task::JoinHandle;
use tokio::time::{Instant, timeout};

use crate::connection::{Connection, Incoming, Peer};
use crate::error::{HAS_NEW_KEYS, ServerAccount};

/// Why a server's status is not known.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StatusError {
    /// The operator's key file has no key for the server.
    #[error("keys/operator.key has no key for this server")]
    NoKey,
    /// Connecting failed, with the operating system's error text.
    #[error("unreachable ({0})")]
    Unreachable(String),
    /// The server does not hold the operator's key.
    #[error("its MAC does not verify (keys/operator.key does not match the server's key file)")]
    WrongKey,
    /// The connection ended before an answer.
    #[error("the connection ended without an answer")]
    Ended,
    /// No answer came in time.
    #[error("no answer in time")]
    TimedOut,
}

impl StatusError {
    /// Whether the operator's key or `cluster.toml` does not fit the server.
    pub fn is_mismatch(&self) -> bool {
        match self {
            StatusError::NoKey | StatusError::WrongKey => true,
            StatusError::Unreachable(why) => why == HAS_NEW_KEYS,
            StatusError::Ended | StatusError::TimedOut => false,
        }
    }
}

/// Queries the status of all servers in parallel, and waits at most `wait`. Returns one result per
/// server, by id. A compromised server can report anything.
///
/// A guest cannot authenticate while its host agent is down or stalled. Its status then says
/// only that, and has the counter `unverified`. Anybody on the network can forge it.
pub async fn query_status(
    cluster: &Cluster,
    keys: &OperatorKeys,
    wait: Duration,
) -> Vec<Result<Status, StatusError>> {
    let spawn_query = |server| spawn_query(cluster, keys, server, wait, ToServer::Status, status);
    let asked: Vec<_> = ServerId::all(cluster.n()).map(spawn_query).collect();
    let mut answers = Vec::with_capacity(asked.len());
    for question in asked {
        answers.push(await_answer(question).await);
    }
    answers
}

/// Like [`query_status`], for one server.
///
/// # Errors
///
/// See [`StatusError`].
pub async fn query_server(
    cluster: &Cluster,
    keys: &OperatorKeys,
    server: ServerId,
    wait: Duration,
) -> Result<Status, StatusError> {
    await_answer(spawn_query(cluster, keys, server, wait, ToServer::Status, status)).await
}

/// Fetches a server's trace points, starting at number `from`: see [`Points`]. The query turns
/// tracing on until 10 seconds after the last query. A compromised server can report anything.
///
/// # Errors
///
/// See [`StatusError`].
pub async fn query_trace(
    cluster: &Cluster,
    keys: &OperatorKeys,
    server: ServerId,
    from: u64,
    wait: Duration,
) -> Result<Points, StatusError> {
    let points = |message| match message {
        ToClient::Trace(points) => Some(points),
        _ => None,
    };
    await_answer(spawn_query(cluster, keys, server, wait, ToServer::Trace { from }, points)).await
}

/// Asks the guests at these addresses, each with its server id, for the plan of their generation.
/// Only a guest of another generation than `cluster` tells it. Returns the answers that the admin
/// key of `cluster` has signed. Anybody who has seen a plan can give it as an answer.
pub async fn query_plans(
    cluster: &Cluster,
    guests: impl IntoIterator<Item = (ServerId, String)>,
    wait: Duration,
) -> Vec<SignedPlan> {
    let Some(admin) = cluster.admin_key() else { return Vec::new() };
    let max_frame = max_frame_bytes(cluster.limits.max_payload_bytes);
    let ask = |(server, address)| {
        let endpoint = Endpoint { me: Party::Operator, cluster: cluster.id(), max_frame };
        // The plan comes in place of the handshake, so no key is needed.
        let key = Secret::new([0; 32]).mac_key();
        let mut connection = Connection::new(Peer { address, server, endpoint, key });
        tokio::spawn(async move {
            let _ =
                timeout(wait, run_query(&mut connection, server, ToServer::Status, status)).await;
            SignedPlan::decode(&connection.offered_plan?).ok()
        })
    };
    let mut plans = Vec::new();
    // Spawn all queries before awaiting any, so that they run in parallel.
    let queries: Vec<_> = guests.into_iter().map(ask).collect();
    for query in queries {
        plans.extend(query.await.ok().flatten().filter(|plan| plan.is_signed_by(&admin)));
    }
    plans
}

fn status(message: ToClient) -> Option<Status> {
    match message {
        ToClient::Status(status) => Some(*status),
        _ => None,
    }
}

type Query<T> = JoinHandle<Result<T, StatusError>>;

async fn await_answer<T>(question: Option<Query<T>>) -> Result<T, StatusError> {
    match question {
        // The task is neither aborted nor does it panic.
        Some(task) => task.await.unwrap_or(Err(StatusError::Ended)),
        None => Err(StatusError::NoKey),
    }
}

/// Sends a query on a new connection. `is_answer` picks the answer from the server's messages.
/// Returns `None` if there is no address or no key for the server.
fn spawn_query<T: Send + 'static>(
    cluster: &Cluster,
    keys: &OperatorKeys,
    server: ServerId,
    wait: Duration,
    question: ToServer,
    is_answer: fn(ToClient) -> Option<T>,
) -> Option<Query<T>> {
    let max_frame = max_frame_bytes(cluster.limits.max_payload_bytes);
    let mut connection = Connection::new(Peer {
        address: cluster.payload_addresses().get(server.index())?.clone(),
        server,
        endpoint: Endpoint { me: Party::Operator, cluster: cluster.id(), max_frame },
        key: keys.replies.get(server.index())?.mac_key(),
    });
    Some(tokio::spawn(async move {
        let answer = run_query(&mut connection, server, question, is_answer);
        timeout(wait, answer).await.unwrap_or(Err(StatusError::TimedOut))
    }))
}

async fn run_query<T>(
    connection: &mut Connection,
    server: ServerId,
    question: ToServer,
    is_answer: fn(ToClient) -> Option<T>,
) -> Result<T, StatusError> {
    let mut scratch = vec![0; 1 << 14];
    poll_fn(|cx| {
        loop {
            let next = connection.poll_next(cx, Instant::now(), &mut scratch);
            // An expired key may be stolen, so check it between reading a frame and using it (E3).
            if connection.close_if_expired(Instant::now(), boot_time()) {
                return Poll::Ready(Err(StatusError::Ended));
            }
            connection.flush(cx);
            match next {
                Poll::Ready(Incoming::Open) => {
                    connection.send(&question);
                    connection.flush(cx);
                }
                Poll::Ready(Incoming::Message(mut message, _)) => {
                    // Only this module may set the marker. A guest that has authenticated must not
                    // pass its status off as one that anybody could have forged.
                    if let ToClient::Status(status) = &mut message {
                        status.counters.retain(|(name, _)| name != UNVERIFIED);
                    }
                    if let Some(answer) = is_answer(message) {
                        return Poll::Ready(Ok(answer));
                    }
                }
                Poll::Ready(Incoming::Lost) => {
                    // A notice that the host is away is the best answer to a status query. For
                    // other queries, `is_answer` rejects it.
                    let said = connection.no_host.map(|notice| unverified_status(server, notice));
                    let answer =
                        said.and_then(|status| is_answer(ToClient::Status(Box::new(status))));
                    return Poll::Ready(answer.ok_or_else(|| status_error(connection.problem())));
                }
                Poll::Ready(_) => {}
                Poll::Pending => return Poll::Pending,
            }
        }
    })
    .await
}

/// The counter that marks a status which nothing authenticates.
const UNVERIFIED: &str = "unverified";

/// The status of a guest that cannot authenticate, because its host gives it no key for the
/// connection.
fn unverified_status(id: ServerId, notice: NoHost) -> Status {
    let counters = [
        (UNVERIFIED, 1),
        ("host_still_ms", notice.still_ms),
        ("host_sync_ms", notice.sync_ms),
        ("host_sync_hangs", notice.sync_hangs.into()),
    ];
    let counters = counters.map(|(name, value)| (name.to_owned(), value)).into();
    // `still_ms` is 0 if the host agent is not running. Otherwise the agent is up, but stalled.
    Status { id, host_up: notice.still_ms > 0, counters, ..Status::default() }
}

fn status_error(problem: &ServerAccount) -> StatusError {
    match problem {
        ServerAccount::Unreachable(why) => StatusError::Unreachable(why.clone()),
        ServerAccount::WrongKey => StatusError::WrongKey,
        _ => StatusError::Ended,
    }
}
