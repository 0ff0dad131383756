//! Counts calls by their method. As in etcd, a call in JSON counts as its method of gRPC.

use std::fmt;
use std::sync::{Arc, OnceLock};

use prometheus_client::encoding::EncodeMetric;
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::histogram::Histogram;
use tonic::Code;

use super::{Labels, Page};
use crate::stages::Stages;

const UNARY: &str = "unary";
const STREAM: &str = "server_stream";
const DUPLEX: &str = "bidi_stream";
const AUTH: &str = "etcdserverpb.Auth";

/// The service, name, JSON path and kind of each method. No other label exists.
const METHODS: [(&str, &str, &str, &str); 45] = [
    ("etcdserverpb.KV", "Range", "kv/range", UNARY),
    ("etcdserverpb.KV", "RangeStream", "", STREAM),
    ("etcdserverpb.KV", "Put", "kv/put", UNARY),
    ("etcdserverpb.KV", "Txn", "kv/txn", UNARY),
    ("etcdserverpb.KV", "DeleteRange", "kv/deleterange", UNARY),
    ("etcdserverpb.KV", "Compact", "kv/compaction", UNARY),
    ("etcdserverpb.Watch", "Watch", "watch", DUPLEX),
    ("etcdserverpb.Lease", "LeaseGrant", "lease/grant", UNARY),
    ("etcdserverpb.Lease", "LeaseKeepAlive", "lease/keepalive", DUPLEX),
    ("etcdserverpb.Lease", "LeaseRevoke", "lease/revoke", UNARY),
    ("etcdserverpb.Lease", "LeaseLeases", "lease/leases", UNARY),
    ("etcdserverpb.Lease", "LeaseTimeToLive", "lease/timetolive", UNARY),
    ("v3lockpb.Lock", "Lock", "lock/lock", UNARY),
    ("v3lockpb.Lock", "Unlock", "lock/unlock", UNARY),
    ("v3electionpb.Election", "Campaign", "election/campaign", UNARY),
    ("v3electionpb.Election", "Proclaim", "election/proclaim", UNARY),
    ("v3electionpb.Election", "Leader", "election/leader", UNARY),
    ("v3electionpb.Election", "Observe", "election/observe", STREAM),
    ("v3electionpb.Election", "Resign", "election/resign", UNARY),
    ("etcdserverpb.Cluster", "MemberList", "cluster/member/list", UNARY),
    ("etcdserverpb.Maintenance", "Status", "maintenance/status", UNARY),
    ("etcdserverpb.Maintenance", "Alarm", "maintenance/alarm", UNARY),
    ("etcdserverpb.Maintenance", "Defragment", "maintenance/defragment", UNARY),
    ("etcdserverpb.Maintenance", "Snapshot", "maintenance/snapshot", STREAM),
    ("etcdserverpb.Maintenance", "Hash", "maintenance/hash", UNARY),
    ("etcdserverpb.Maintenance", "HashKV", "maintenance/hashkv", UNARY),
    (AUTH, "Authenticate", "auth/authenticate", UNARY),
    (AUTH, "AuthEnable", "auth/enable", UNARY),
    (AUTH, "AuthDisable", "auth/disable", UNARY),
    (AUTH, "AuthStatus", "auth/status", UNARY),
    (AUTH, "UserAdd", "auth/user/add", UNARY),
    (AUTH, "UserGet", "auth/user/get", UNARY),
    (AUTH, "UserList", "auth/user/list", UNARY),
    (AUTH, "UserDelete", "auth/user/delete", UNARY),
    (AUTH, "UserChangePassword", "auth/user/changepw", UNARY),
    (AUTH, "UserGrantRole", "auth/user/grant", UNARY),
    (AUTH, "UserRevokeRole", "auth/user/revoke", UNARY),
    (AUTH, "RoleAdd", "auth/role/add", UNARY),
    (AUTH, "RoleGet", "auth/role/get", UNARY),
    (AUTH, "RoleList", "auth/role/list", UNARY),
    (AUTH, "RoleDelete", "auth/role/delete", UNARY),
    (AUTH, "RoleGrantPermission", "auth/role/grant", UNARY),
    (AUTH, "RoleRevokePermission", "auth/role/revoke", UNARY),
    ("grpc.health.v1.Health", "Check", "", UNARY),
    ("grpc.health.v1.Health", "Watch", "", STREAM),
];

/// Go's names of gRPC's codes, by number.
const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

/// etcd's buckets, in seconds. Alerts and dashboards may name them.
const BUCKETS: [f64; 11] = [0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];

/// The counts of one method.
pub(crate) struct Counts {
    service: &'static str,
    pub(crate) name: &'static str,
    json_path: &'static str,
    kind: &'static str,
    started: Counter,
    handled: [Counter; CODES.len()],
    seconds: Histogram,
    pub(crate) received: Traffic,
    pub(crate) sent: Traffic,
}

#[derive(Default)]
pub(crate) struct Traffic {
    messages: Counter,
    bytes: Counter,
}

impl Traffic {
    pub(crate) fn count(&self, bytes: usize) {
        self.messages.inc();
        self.bytes.inc_by(bytes as u64);
    }
}

impl Counts {
    pub(crate) fn is_about_users(&self) -> bool {
        self.service == AUTH
    }

    /// Whether a call has one request and one answer. A stream may rightly last for days.
    pub(crate) fn is_unary(&self) -> bool {
        self.kind == UNARY
    }

    fn labels(&self) -> Labels<'static> {
        vec![("grpc_method", self.name), ("grpc_service", self.service), ("grpc_type", self.kind)]
    }

    fn has(&self, path: &str) -> bool {
        match path.strip_prefix('/') {
            Some(grpc) => grpc.split_once('/') == Some((self.service, self.name)),
            // Some methods of leases have a second path.
            None => {
                !self.json_path.is_empty()
                    && [Some(path), path.strip_prefix("kv/")].contains(&Some(self.json_path))
            }
        }
    }
}

pub(crate) struct Calls([Arc<Counts>; METHODS.len()]);

impl Calls {
    pub(super) fn new() -> Calls {
        Calls(METHODS.map(|(service, name, json_path, kind)| {
            let (started, handled, received, sent) = Default::default();
            let seconds = Histogram::new(BUCKETS);
            Counts { service, name, json_path, kind, started, handled, seconds, received, sent }
                .into()
        }))
    }

    /// Counts the start of a call. `None` if the path names no method.
    pub(crate) fn start(&self, path: &str) -> Option<Tally> {
        let counts = self.0.iter().find(|counts| counts.has(path))?.clone();
        counts.started.inc();
        Some(Tally { counts, stages: Stages::start(), code: OnceLock::new() })
    }

    pub(super) fn write(&self, page: &mut Page) -> fmt::Result {
        let counter = |name| (name, MetricType::Counter);
        let each = |count: fn(&Counts) -> &Counter| {
            self.0.iter().map(move |method| (method.labels(), count(method).get() as f64))
        };
        page.family(counter("grpc_server_started_total"), "Calls", each(|it| &it.started))?;
        let (received, sent) = (each(|it| &it.received.messages), each(|it| &it.sent.messages));
        page.family(counter("grpc_server_msg_received_total"), "Requests", received)?;
        page.family(counter("grpc_server_msg_sent_total"), "Answers", sent)?;
        let [received, sent] = [each(|it| &it.received.bytes), each(|it| &it.sent.bytes)]
            .map(|methods| methods.map(|(_, bytes)| bytes).sum());
        let name = counter("etcd_network_client_grpc_received_bytes_total");
        page.single(name, received, "Bytes of requests")?;
        page.single(
            counter("etcd_network_client_grpc_sent_bytes_total"),
            sent,
            "Bytes of answers",
        )?;

        // Zeros too, because `rate` misses the first error of a series that is new.
        let mut handled = Vec::new();
        for method in &self.0 {
            for (code, count) in CODES.into_iter().zip(&method.handled) {
                let labels = [vec![("grpc_code", code)], method.labels()].concat();
                handled.push((labels, count.get() as f64));
            }
        }
        page.family(counter("grpc_server_handled_total"), "Calls that have ended", handled)?;

        let name = "grpc_server_handling_seconds";
        let help = "How long calls took, without deliberate waits";
        let mut family = page.0.encode_descriptor(name, help, None, MetricType::Histogram)?;
        self.0.iter().try_for_each(|it| it.seconds.encode(family.encode_family(&it.labels())?))
    }
}

/// One call. Dropping it counts its end: as cancelled, unless it was given a code.
pub(crate) struct Tally {
    pub(crate) counts: Arc<Counts>,
    pub(crate) stages: Stages,
    code: OnceLock<Code>,
}

impl Tally {
    /// The first code stays.
    pub(crate) fn end(&self, code: Code) {
        self.code.get_or_init(|| code);
    }

    fn code(&self) -> usize {
        *self.code.get().unwrap_or(&Code::Cancelled) as usize
    }

    /// The call's result, as the metrics name it.
    pub(crate) fn result(&self) -> &'static str {
        CODES[self.code()]
    }
}

impl Drop for Tally {
    fn drop(&mut self) {
        self.counts.handled[self.code()].inc();
        self.counts.seconds.observe(self.stages.spent().latency().as_secs_f64());
    }
}
