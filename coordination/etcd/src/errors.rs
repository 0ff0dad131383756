//! etcd's errors, and the service's refusals as these. Clients compare the texts.

use coordination_client::failure::{Capacity, ClientError, Measure, Mistake, Taken};
use coordination_client::{Error, Refusal};
use futures_util::stream::BoxStream;
use tonic::Code;
use tonic::Status;

use crate::limits::MAX_REQUEST_BYTES;
use crate::refusals::Limit;

pub(crate) type Result<T, E = Status> = std::result::Result<T, E>;
/// The requests or the answers of a call. The first error ends the call.
pub(crate) type Messages<T> = BoxStream<'static, Result<T>>;

/// An error with a fixed text.
#[derive(Clone, Copy)]
pub(crate) struct Known(Code, &'static str);

macro_rules! known {
    ($($name:ident: $code:ident, $text:literal;)+) => {
        $(pub(crate) const $name: Known = Known(Code::$code, $text);)+
    };
}

known! {
    NO_KEY: InvalidArgument, "etcdserver: key is not provided";
    KEY_NOT_FOUND: InvalidArgument, "etcdserver: key not found";
    VALUE_PROVIDED: InvalidArgument, "etcdserver: value is provided";
    LEASE_PROVIDED: InvalidArgument, "etcdserver: lease is provided";
    DUPLICATE_KEY: InvalidArgument, "etcdserver: duplicate key given in txn request";
    TOO_MANY_OPERATIONS: InvalidArgument, "etcdserver: too many operations in txn request";
    TOO_LARGE: InvalidArgument, "etcdserver: request is too large";
    INVALID_SORT: InvalidArgument, "etcdserver: invalid sort option";
    INVALID_COMPARISON: InvalidArgument, "a comparison has an unknown target or result";
    NO_USER_NAME: InvalidArgument, "etcdserver: user name is empty";
    NO_ROLE_NAME: InvalidArgument, "etcdserver: role name is empty";
    NO_PERMISSION: InvalidArgument, "etcdserver: permission not given";
    INVALID_MANAGEMENT: InvalidArgument, "etcdserver: invalid auth management";
    WRONG_PASSWORD: InvalidArgument,
        "etcdserver: authentication failed, invalid user ID or password";
    LONG_NAME: InvalidArgument, "the name of a user or role has at most 1024 bytes";
    LONG_PASSWORD: InvalidArgument, "a password has at most 72 bytes; choose a shorter one";
    COSTLY_HASH: InvalidArgument, "the hash has a bcrypt cost above 14; set the password anew";
    INVALID_TOKEN: Unauthenticated, "etcdserver: invalid auth token";
    LEASE_NOT_FOUND: NotFound, "etcdserver: requested lease not found";
    DENIED: PermissionDenied, "etcdserver: permission denied";
    SPACE_EXCEEDED: ResourceExhausted, "etcdserver: mvcc: database space exceeded";
    TOO_LONG: ResourceExhausted, "the answer exceeds 4 GiB; ask for fewer keys";
    TOO_MANY_REQUESTS: ResourceExhausted, "etcdserver: too many requests";
    TOO_MANY_RANGES: ResourceExhausted,
        "the writable ranges of a user with leases take at most 64 KiB; grant wider ones instead";
    LEASE_EXISTS: FailedPrecondition, "etcdserver: lease already exists";
    NO_AUTHENTICATION: FailedPrecondition, "etcdserver: authentication is not enabled";
    NO_ROOT: FailedPrecondition, "etcdserver: root user does not exist";
    NO_ROOT_ROLE: FailedPrecondition, "etcdserver: root user does not have root role";
    USER_EXISTS: FailedPrecondition, "etcdserver: user name already exists";
    USER_NOT_FOUND: FailedPrecondition, "etcdserver: user name not found";
    ROLE_EXISTS: FailedPrecondition, "etcdserver: role name already exists";
    ROLE_NOT_FOUND: FailedPrecondition, "etcdserver: role name not found";
    ROLE_NOT_GRANTED: FailedPrecondition, "etcdserver: role is not granted to the user";
    PERMISSION_NOT_GRANTED: FailedPrecondition, "etcdserver: permission is not granted to the role";
    AUTHENTICATION_REQUIRED: FailedPrecondition,
        "authentication is off, and this front end has --require-auth; switch it on with `difato \
         etcd reset-root --enable-auth --client 0`";
    USERS_ARE_GONE: FailedPrecondition,
        "authentication is off, but this front end has seen it on, as before a restore; switch it \
         on with `difato etcd reset-root --enable-auth --client 0`, or see \
         docs/tasks/etcd-users.md";
    UNGUARDED_PORT: FailedPrecondition,
        "authentication is off, and this port is beyond loopback; switch it on with `difato etcd \
         reset-root --enable-auth --client 0`, or give the front end --allow-anyone";
    OLDER_POLICY: FailedPrecondition,
        "the space has older users and roles than this front end has seen; if you have restored or \
         replaced it, restart the front end and check them";
    UNKNOWN_POLICY: FailedPrecondition,
        "a later release has stored the users and roles of this space; upgrade this front end";
    COMPACTED: OutOfRange, "etcdserver: mvcc: required revision has been compacted";
    FUTURE_REVISION: OutOfRange, "etcdserver: mvcc: required revision is a future revision";
    TTL_TOO_LARGE: OutOfRange, "etcdserver: too large lease TTL";
    TIMED_OUT: Unavailable, "etcdserver: request timed out";
    NO_QUORUM: Unavailable, "etcdserver: no leader";
    STOPPED: Unavailable, "etcdserver: server stopped";
    TOO_MANY_CONNECTIONS: Unavailable, "this front end has too many connections; use another one";
    OVERTAKEN: Unavailable, "the keys changed faster than they were read; ask for fewer at a time";
    CONTENDED: Aborted,
        "nothing was written, because the compared values kept changing, and servers cannot \
         compare encrypted values; try again, or compare mod_revision instead";
    SNAPSHOT_UNANSWERED: Aborted, "a snapshot needs a quorum; see `difato status`";
    ANSWER_LOST: Unknown,
        "the request was executed, but its long answer is lost; read its keys to see the result";
    SESSION_EXPIRED: Unknown, "mutex: session is expired";
    NO_PASSWORD: Unknown, "auth: authentication failed, password was given for no password user";
    NOT_LEADER: Unknown, "election: not leader";
    NO_LEADER: Unknown, "election: no leader";
    NO_LEADER_KEY: Unknown, "\"leader\" field must be provided";
    SLOW_BODY: DeadlineExceeded, "the body of the request did not arrive in time";
    UNEXPECTED: Internal, "the cluster's answer does not fit the request; check its release";
}

impl Known {
    pub(crate) fn is(self, status: &Status) -> bool {
        status.message() == self.1
    }
}

impl From<Known> for Status {
    fn from(Known(code, text): Known) -> Status {
        Status::new(code, text)
    }
}

pub(crate) fn require(holds: bool, error: Known) -> Result<()> {
    if holds { Ok(()) } else { Err(error.into()) }
}

/// Fails as the service would if `size` exceeds `most`.
pub(crate) fn at_most(size: usize, most: usize, what: Measure) -> Result<()> {
    if size <= most { Ok(()) } else { Err(refused(Refusal::TooLarge(what, most as u64))) }
}

pub(crate) fn too_large() -> Status {
    refused(Refusal::TooLarge(Measure::Request, MAX_REQUEST_BYTES as u64))
}

pub(crate) fn refused(refusal: Refusal) -> Status {
    match refusal {
        Refusal::TooLarge(what, most) => Limit::Size(what, most).causes(translate(refusal)),
        Refusal::Full(what, most) => Limit::Full(what, most).causes(translate(refusal)),
        _ => translate(refusal),
    }
}

fn translate(refusal: Refusal) -> Status {
    use Measure::{Depth, Entry, Key, Operations, Request, Steps, Ttl};
    Status::from(match refusal {
        Refusal::Denied { .. } => DENIED,
        Refusal::Exists(Taken::Lease(_)) => LEASE_EXISTS,
        Refusal::NotFound(_) => KEY_NOT_FOUND,
        Refusal::Expired(_) => LEASE_NOT_FOUND,
        Refusal::TooLarge(Request | Key | Entry, _) => TOO_LARGE,
        Refusal::TooLarge(Operations | Steps | Depth, _) => TOO_MANY_OPERATIONS,
        Refusal::TooLarge(Ttl, _) => TTL_TOO_LARGE,
        Refusal::Full(Capacity::Space | Capacity::Share | Capacity::Service, _) => SPACE_EXCEEDED,
        Refusal::TooOld { .. } => COMPACTED,
        Refusal::FutureRevision { .. } => FUTURE_REVISION,
        Refusal::Malformed(Mistake::ChangedTwice(_)) => DUPLICATE_KEY,
        Refusal::NoSpace(_) => return Status::unavailable(refusal.to_string()),
        Refusal::Full(..) => return Status::resource_exhausted(refusal.to_string()),
        _ => return Status::invalid_argument(refusal.to_string()),
    })
}

pub(crate) fn failed(error: Error) -> Status {
    match error {
        Error::Refused(refusal) => refused(refusal),
        Error::Closed => STOPPED.into(),
        Error::Forged { .. } => Status::data_loss(error.to_string()),
        Error::SpaceKey { .. } => Status::failed_precondition(error.to_string()),
        Error::EntriesLost { .. } => Status::unknown(error.to_string()),
        Error::Unanswered(ClientError::Gone(_)) => ANSWER_LOST.into(),
        Error::Overtaken => OVERTAKEN.into(),
        Error::Contended => CONTENDED.into(),
        // As in an outage, watches and locks then wait, until the front end ends their streams.
        error if error.is_key_refused() => TIMED_OUT.into(),
        error if error.is_transient() => TIMED_OUT.into(),
        error => Status::unavailable(error.to_string()),
    }
}
