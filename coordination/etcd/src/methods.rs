//! The methods of the API. A path and encoded requests go in, and encoded answers come out.

use std::sync::Arc;
use std::task::Poll;

use bytes::Bytes;
use coordination_client::raw::Trail;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, TryStreamExt, stream};
use prost::Message;
use tokio::sync::OwnedSemaphorePermit;
use tonic::Status;

use crate::admission::ConnectionQueues;
use crate::auth::needs::Need;
use crate::auth::{Caller, Permit, needs, service as auth};
use crate::context::Context;
use crate::deadline::Deadline;
use crate::encoding::{Answer, Encoded, Format};
use crate::errors::{Messages, Result, too_large};
use crate::front::Front;
use crate::json::{self, Json};
use crate::limits::{MAX_REQUEST_BYTES, RETRY_PAUSE};
use crate::messages::Empty;
use crate::stages::{Stage, Stages};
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
    pub(crate) caller: Caller,
    pub(crate) format: Format,
    pub(crate) deadline: Deadline,
    /// The URLs of the front end, if the method lists them.
    pub(crate) urls: Vec<String>,
    pub(crate) place: Arc<OwnedSemaphorePermit>,
    pub(crate) queues: ConnectionQueues,
    pub(crate) stages: Stages,
    pub(crate) trail: Trail,
    /// A stream of one renewal. After most errors in it, Patroni 3 demotes its primary at once.
    pub(crate) is_patroni_renewal: bool,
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
        // Each call would fail at once, and some clients open their stream again without a pause.
        if self.front.is_key_refused() {
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        match method {
            Method::Single(answer) => {
                let receiving = self.stages.enter(Stage::Receiving);
                let request = only(requests).await?;
                drop(receiving);
                answer(self, request).await
            }
            Method::Duplex(answer) => Ok(self.stream(answer(&self, requests))),
        }
    }

    fn context(&self, need: Need) -> Context {
        Context::new(self.front.clone(), Permit::new(self.caller.clone(), need), self.deadline)
            .waiting_in(self.queues.clone())
            .observed_by(self.stages.clone(), self.trail.clone())
    }

    fn encode_all(&self, answers: Messages<impl Answer>) -> Messages<Encoded> {
        let format = self.format;
        let front = self.front.clone();
        let encode = move |answer| {
            let front = front.clone();
            async move { format.encode_when_room(answer, &front.budget).await }
        };
        answers.and_then(encode).boxed()
    }

    /// Ends a stream after its first error, or with an error when the front end interrupts it.
    fn stream(&self, answers: Messages<Encoded>) -> Answers {
        let interrupted: BoxFuture<'static, Status> = match self.is_patroni_renewal {
            // A front end that stops still answers it, as it answers a put.
            true => Box::pin(std::future::pending()),
            false => Box::pin(self.front.clone().interrupted(self.deadline.needs_quorum)),
        };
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
            error = self.front.clone().interrupted(self.deadline.needs_quorum) => Err(error),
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

/// Each macro takes the function in [`needs`] that says what the caller needs (A7).
macro_rules! unary {
    ($need:ident, |$call:ident, $context:ident, $request:pat_param| $answer:expr) => {
        Method::Single(|$call, request| {
            Box::pin(async move {
                let request = $call.format.decode(request)?;
                let $context = $call.context(needs::$need(&request));
                let $request = request;
                let answer = $answer?;
                $context.check_at_least_once().await?;
                Ok(Answers::One($call.format.encode(answer, &$call.front.budget).await?))
            })
        })
    };
    ($need:ident, waiting $function:path) => {
        unary!($need, |call, context, request| {
            call.waiting($function(&context, call.place.clone(), request)).await
        })
    };
    ($need:ident, $function:path) => {
        unary!($need, |call, context, request| $function(&context, request).await)
    };
}

macro_rules! streaming {
    ($need:ident, $function:path) => {
        Method::Single(|call, request| {
            Box::pin(async move {
                let request = call.format.decode(request)?;
                let context = call.context(needs::$need(&request));
                let answers = $function(context, request).await?;
                Ok(call.stream(call.encode_all(answers)))
            })
        })
    };
}

macro_rules! duplex {
    ($need:ident, $function:path) => {
        Method::Duplex(|call, requests| {
            let format = call.format;
            let requests = requests.map(move |request| format.decode(request?)).boxed();
            let answers = $function(call.context(needs::$need(&())), requests);
            call.encode_all(answers)
        })
    };
}

pub(crate) const MEMBER_LIST: [&str; 2] =
    ["/etcdserverpb.Cluster/MemberList", "cluster/member/list"];

/// Renewals and probes. Room is kept for them.
pub(crate) const URGENT: [&str; 3] =
    ["/etcdserverpb.Lease/LeaseKeepAlive", "lease/keepalive", "/grpc.health.v1.Health/Check"];

/// The calls that wait for the memory of a long request. A campaign could keep it for any time.
pub(crate) const WRITES: [&str; 4] =
    ["/etcdserverpb.KV/Put", "/etcdserverpb.KV/Txn", "kv/put", "kv/txn"];

/// Finds a method by its gRPC path, or by its JSON path after `/v3/`.
pub(crate) fn find(path: &str) -> Result<Option<Method>> {
    Ok(Some(match path.strip_prefix("/etcdserverpb.").unwrap_or(path) {
        "KV/Range" | "kv/range" => unary!(range, kv::range),
        "KV/RangeStream" => streaming!(range, kv::range_stream),
        "KV/Put" | "kv/put" => unary!(put, kv::put),
        "KV/DeleteRange" | "kv/deleterange" => unary!(delete, kv::delete),
        "KV/Txn" | "kv/txn" => unary!(txn, kv::txn),
        "KV/Compact" | "kv/compaction" => unary!(root, kv::compact),
        // Each watch of the stream has a check of its own.
        "Watch/Watch" | "watch" => duplex!(nothing, watch::watch),
        "Lease/LeaseGrant" | "lease/grant" => unary!(user, leases::grant),
        "Lease/LeaseKeepAlive" | "lease/keepalive" => duplex!(user, leases::keep_alive),
        "Lease/LeaseRevoke" | "lease/revoke" | "kv/lease/revoke" => unary!(user, leases::revoke),
        "Lease/LeaseLeases" | "lease/leases" | "kv/lease/leases" => unary!(root, leases::list),
        "Lease/LeaseTimeToLive" | "lease/timetolive" | "kv/lease/timetolive" => {
            unary!(user, leases::time_to_live)
        }
        "/v3lockpb.Lock/Lock" | "lock/lock" => unary!(lock, waiting elections::lock),
        "/v3lockpb.Lock/Unlock" | "lock/unlock" => unary!(unlock, elections::unlock),
        "/v3electionpb.Election/Campaign" | "election/campaign" => {
            unary!(campaign, waiting elections::campaign)
        }
        "/v3electionpb.Election/Proclaim" | "election/proclaim" => {
            unary!(proclaim, elections::proclaim)
        }
        "/v3electionpb.Election/Leader" | "election/leader" => unary!(leader, elections::leader),
        "/v3electionpb.Election/Observe" | "election/observe" => {
            streaming!(leader, elections::observe)
        }
        "/v3electionpb.Election/Resign" | "election/resign" => unary!(resign, elections::resign),
        "Maintenance/Status" | "maintenance/status" => unary!(user, maintenance::status),
        "Maintenance/Alarm" | "maintenance/alarm" => unary!(alarm, maintenance::alarm),
        "Maintenance/Defragment" | "maintenance/defragment" => {
            unary!(root, maintenance::defragment)
        }
        "Maintenance/Hash" | "maintenance/hash" => unary!(root, kv::hash),
        "Maintenance/HashKV" | "maintenance/hashkv" => unary!(root, kv::hash_kv),
        "Maintenance/Snapshot" | "maintenance/snapshot" => streaming!(root, snapshot::snapshot),
        "/grpc.health.v1.Health/Check" => unary!(nothing, health::check),
        "/grpc.health.v1.Health/Watch" => streaming!(nothing, health::watch),
        "Auth/Authenticate" | "auth/authenticate" => unary!(nothing, auth::authenticate),
        "Auth/AuthEnable" | "auth/enable" => unary!(root, auth::enable),
        "Auth/AuthDisable" | "auth/disable" => unary!(root, auth::disable),
        "Auth/AuthStatus" | "auth/status" => unary!(nothing, auth::status),
        "Auth/UserAdd" | "auth/user/add" => unary!(root, auth::add_user),
        "Auth/UserGet" | "auth/user/get" => unary!(that_user, auth::get_user),
        "Auth/UserList" | "auth/user/list" => unary!(root, auth::list_users),
        "Auth/UserDelete" | "auth/user/delete" => unary!(root, auth::delete_user),
        "Auth/UserChangePassword" | "auth/user/changepw" => unary!(root, auth::change_password),
        "Auth/UserGrantRole" | "auth/user/grant" => unary!(root, auth::grant_role),
        "Auth/UserRevokeRole" | "auth/user/revoke" => unary!(root, auth::revoke_role),
        "Auth/RoleAdd" | "auth/role/add" => unary!(root, auth::add_role),
        "Auth/RoleGet" | "auth/role/get" => unary!(that_role, auth::get_role),
        "Auth/RoleList" | "auth/role/list" => unary!(root, auth::list_roles),
        "Auth/RoleDelete" | "auth/role/delete" => unary!(root, auth::delete_role),
        "Auth/RoleGrantPermission" | "auth/role/grant" => unary!(root, auth::grant_permission),
        "Auth/RoleRevokePermission" | "auth/role/revoke" => unary!(root, auth::revoke_permission),
        _ if MEMBER_LIST.contains(&path) => {
            unary!(nothing, |call, context, Empty {}| Result::<_>::Ok(maintenance::members(
                &call.front,
                call.urls
            )))
        }
        other => return unsupported(other).map_or(Ok(None), |why| Err(Status::unimplemented(why))),
    }))
}

fn unsupported(path: &str) -> Option<&'static str> {
    Some(match path.split_once('/')? {
        ("Cluster" | "cluster", _) => {
            "difato etcd does not change members; start or stop front ends instead"
        }
        ("Maintenance", "Downgrade") | ("maintenance", "downgrade") => {
            "difato etcd has no storage to downgrade; --etcd-version sets the reported version"
        }
        ("Maintenance", _) | ("maintenance", "transfer-leadership") => {
            "difato etcd has no leader or storage of its own; see `difato status`"
        }
        _ => return None,
    })
}
