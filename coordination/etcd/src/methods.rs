//! The methods of the API. A path and encoded requests go in, and encoded answers come out.

use std::sync::Arc;
use std::task::Poll;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, TryStreamExt, stream};
use prost::Message;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::timeout;
use tonic::Status;

use crate::encoding::{Encoded, Format};
use crate::errors::{Messages, NO_AUTHENTICATION, Result, SLOW_BODY, too_large};
use crate::front::Front;
use crate::json::{self, Json};
use crate::limits::{BODY_TIMEOUT, MAX_REQUEST_BYTES};
use crate::messages::Empty;
use crate::refusals::Limit;
use crate::{elections, health, kv, leases, maintenance, snapshot, watch};

impl Format {
    pub(crate) fn decode<T: Message + Json + Default>(self, bytes: Bytes) -> Result<T> {
        let mut message = T::default();
        let read = match self {
            Format::Protobuf => message.merge(bytes).map_err(|why| why.to_string()),
            Format::Json => json::parse(&bytes, &mut message),
        };
        read.map_err(|why| Status::invalid_argument(format!("the request is invalid: {why}")))?;
        if message.encoded_len() > MAX_REQUEST_BYTES { Err(too_large()) } else { Ok(message) }
    }
}

/// A call that was admitted.
pub(crate) struct Call {
    pub(crate) front: Arc<Front>,
    pub(crate) format: Format,
    /// The caller has sent `hasleader`.
    pub(crate) needs_quorum: bool,
    /// The URLs of the front end, if the method lists them.
    pub(crate) urls: Vec<String>,
    pub(crate) place: Arc<OwnedSemaphorePermit>,
}

pub(crate) enum Answers {
    One(Encoded),
    Stream(Messages<Encoded>),
}

type Answering = BoxFuture<'static, Result<Answers>>;

/// The function behind a path.
#[derive(Clone, Copy)]
pub(crate) enum Method {
    /// It takes one request.
    Single(fn(Call, Bytes) -> Answering),
    /// It takes a stream of requests.
    Duplex(fn(&Call, Messages<Bytes>) -> Messages<Encoded>),
}

impl Call {
    pub(crate) async fn run(self, method: Method, requests: Messages<Bytes>) -> Result<Answers> {
        match method {
            Method::Single(answer) => {
                let request = timeout(BODY_TIMEOUT, only(requests)).await;
                let request = request.map_err(|_| Limit::BodyTime.causes(SLOW_BODY))?;
                answer(self, request?).await
            }
            Method::Duplex(answer) => Ok(self.stream(answer(&self, requests))),
        }
    }

    /// Ends a stream after its first error, or with an error when the front end interrupts it.
    fn stream(&self, answers: Messages<Encoded>) -> Answers {
        let interrupted = Box::pin(self.front.clone().interrupted(self.needs_quorum));
        let mut open = Some((answers, interrupted, self.place.clone()));
        Answers::Stream(Box::pin(stream::poll_fn(move |context| {
            let Some((answers, interrupted, _)) = &mut open else { return Poll::Ready(None) };
            let next = match interrupted.as_mut().poll(context) {
                Poll::Ready(error) => Some(Err(error)),
                Poll::Pending => std::task::ready!(answers.poll_next_unpin(context)),
            };
            open.take_if(|_| !matches!(next, Some(Ok(_))));
            Poll::Ready(next)
        })))
    }

    /// Runs work that may wait for any length of time.
    async fn waiting<T>(&self, work: impl Future<Output = Result<T>>) -> Result<T> {
        tokio::select! {
            biased;
            result = work => result,
            error = self.front.clone().interrupted(self.needs_quorum) => Err(error),
        }
    }
}

async fn only(mut requests: Messages<Bytes>) -> Result<Bytes> {
    let Some(first) = requests.next().await.transpose()? else { return Ok(Bytes::new()) };
    match requests.next().await.transpose()? {
        None => Ok(first),
        Some(_) => Err(Status::invalid_argument("the body goes on after the request; send one")),
    }
}

macro_rules! unary {
    (|$call:ident, $request:pat_param| $answer:expr) => {
        Method::Single(|$call, request| {
            Box::pin(async move {
                let $request = $call.format.decode(request)?;
                let answer = $answer;
                Ok(Answers::One($call.format.encode(answer).await?))
            })
        })
    };
    (waiting $function:path) => {
        unary!(|call, request| {
            call.waiting($function(&call.front, call.place.clone(), request)).await?
        })
    };
    ($function:path) => {
        unary!(|call, request| $function(&call.front, request).await?)
    };
}

macro_rules! duplex {
    ($function:path) => {
        Method::Duplex(|&Call { ref front, format, .. }, requests| {
            let requests = requests.map(move |request| format.decode(request?)).boxed();
            $function(front.clone(), requests).and_then(move |it| format.encode(it)).boxed()
        })
    };
}

fn observe(call: Call, request: Bytes) -> Answering {
    Box::pin(async move {
        let format = call.format;
        let leaders = elections::observe(call.front.clone(), format.decode(request)?).await?;
        Ok(call.stream(leaders.and_then(move |leader| format.encode(leader)).boxed()))
    })
}

fn save_snapshot(call: Call, request: Bytes) -> Answering {
    Box::pin(async move {
        let format = call.format;
        let Empty {} = format.decode(request)?;
        let pieces = snapshot::snapshot(call.front.clone());
        Ok(call.stream(pieces.and_then(move |piece| format.encode(piece)).boxed()))
    })
}

fn watch_health(call: Call, request: Bytes) -> Answering {
    Box::pin(async move {
        let format = call.format;
        let states = health::watch(&format.decode(request)?);
        Ok(call.stream(states.and_then(move |state| format.encode(state)).boxed()))
    })
}

pub(crate) const MEMBER_LIST: [&str; 2] =
    ["/etcdserverpb.Cluster/MemberList", "cluster/member/list"];

/// Finds a method by its gRPC path, or by its JSON path after `/v3/`.
pub(crate) fn find(path: &str) -> Result<Option<Method>> {
    Ok(Some(match path.strip_prefix("/etcdserverpb.").unwrap_or(path) {
        "KV/Range" | "kv/range" => unary!(kv::range),
        "KV/Put" | "kv/put" => unary!(kv::put),
        "KV/DeleteRange" | "kv/deleterange" => unary!(kv::delete),
        "KV/Txn" | "kv/txn" => unary!(kv::txn),
        "KV/Compact" | "kv/compaction" => unary!(kv::compact),
        "Watch/Watch" | "watch" => duplex!(watch::watch),
        "Lease/LeaseGrant" | "lease/grant" => unary!(leases::grant),
        "Lease/LeaseKeepAlive" | "lease/keepalive" => duplex!(leases::keep_alive),
        "Lease/LeaseRevoke" | "lease/revoke" | "kv/lease/revoke" => unary!(leases::revoke),
        "Lease/LeaseLeases" | "lease/leases" | "kv/lease/leases" => unary!(leases::list),
        "Lease/LeaseTimeToLive" | "lease/timetolive" | "kv/lease/timetolive" => {
            unary!(leases::time_to_live)
        }
        "/v3lockpb.Lock/Lock" | "lock/lock" => unary!(waiting elections::lock),
        "/v3lockpb.Lock/Unlock" | "lock/unlock" => unary!(elections::unlock),
        "/v3electionpb.Election/Campaign" | "election/campaign" => {
            unary!(waiting elections::campaign)
        }
        "/v3electionpb.Election/Proclaim" | "election/proclaim" => unary!(elections::proclaim),
        "/v3electionpb.Election/Leader" | "election/leader" => unary!(elections::leader),
        "/v3electionpb.Election/Observe" | "election/observe" => Method::Single(observe),
        "/v3electionpb.Election/Resign" | "election/resign" => unary!(elections::resign),
        "Maintenance/Status" | "maintenance/status" => unary!(maintenance::status),
        "Maintenance/Alarm" | "maintenance/alarm" => unary!(maintenance::alarm),
        "Maintenance/Defragment" | "maintenance/defragment" => unary!(maintenance::defragment),
        "Maintenance/Snapshot" | "maintenance/snapshot" => Method::Single(save_snapshot),
        "/grpc.health.v1.Health/Check" => unary!(health::check),
        "/grpc.health.v1.Health/Watch" => Method::Single(watch_health),
        "Auth/Authenticate" | "auth/authenticate" => Err(NO_AUTHENTICATION)?,
        _ if MEMBER_LIST.contains(&path) => {
            unary!(|call, Empty {}| maintenance::members(&call.front, call.urls))
        }
        other => return unsupported(other).map_or(Ok(None), |why| Err(Status::unimplemented(why))),
    }))
}

fn unsupported(path: &str) -> Option<&'static str> {
    Some(match path.split_once('/')? {
        ("Auth" | "auth", _) => {
            "difato etcd has no users or roles; use client certificates and the rights of the space"
        }
        ("Cluster" | "cluster", _) => {
            "difato etcd does not change members; start or stop front ends instead"
        }
        ("Maintenance", _)
        | ("maintenance", "hash" | "hashkv" | "transfer-leadership" | "downgrade") => {
            "difato etcd has no hashes or leader of its own; see `difato status`"
        }
        _ => return None,
    })
}
