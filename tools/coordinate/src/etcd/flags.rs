//! All flags of etcd 3.4 to 3.7, and what each means here. The names of etcd's variables and the
//! keys of its configuration file are derived from them.

/// What `difato etcd` does with a flag.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Meaning {
    /// It is applied. The strongest source wins.
    Applied,
    /// It is applied, or it refuses the start. All sources must agree.
    Security,
    /// It has no meaning here.
    Ignored,
}

/// The names, with `?` after those that need no value.
const TABLE: &[(Meaning, &str)] = &[
    (
        Meaning::Applied,
        "advertise-client-urls auth-token-ttl bcrypt-cost config-file listen-client-http-urls
         listen-client-urls listen-metrics-urls log-level max-txn-ops name version?
         warning-unary-request-duration watch-progress-notify-interval",
    ),
    // `ca-file` is from etcd 3.3. `client-cert-allowed-cn` is only in etcd's configuration file.
    (
        Meaning::Security,
        "auth-token auto-tls? ca-file cert-file cipher-suites client-cert-allowed-cn
         client-cert-allowed-hostname client-cert-auth? client-crl-file host-whitelist key-file
         proxy tls-max-version tls-min-version trusted-ca-file",
    ),
    // These are options of the space here, so they go into a command for the operator.
    (
        Meaning::Applied,
        "auto-compaction-mode auto-compaction-retention max-request-bytes quota-backend-bytes",
    ),
    // Members and Raft. The servers of a cluster have keys of their own.
    (
        Meaning::Ignored,
        "downgrade-check-time election-timeout force-new-cluster? heartbeat-interval
         initial-advertise-peer-urls initial-cluster initial-cluster-state initial-cluster-token
         initial-election-tick-advance? listen-peer-urls max-learners
         next-cluster-version-compatible? peer-auto-tls? peer-cert-allowed-cn
         peer-cert-allowed-hostname peer-cert-file peer-client-cert-auth? peer-client-cert-file
         peer-client-key-file peer-crl-file peer-key-file peer-skip-client-san-verification?
         peer-trusted-ca-file pre-vote? raft-read-timeout raft-write-timeout
         strict-reconfig-check?",
    ),
    // Discovery.
    (
        Meaning::Ignored,
        "discovery discovery-cacert discovery-cert discovery-dial-timeout discovery-endpoints
         discovery-fallback discovery-insecure-skip-tls-verify? discovery-insecure-transport?
         discovery-keepalive-time discovery-keepalive-timeout discovery-key discovery-password
         discovery-proxy discovery-request-timeout discovery-srv discovery-srv-name discovery-token
         discovery-user",
    ),
    // Storage.
    (
        Meaning::Ignored,
        "backend-batch-interval backend-batch-limit backend-bbolt-freelist-type
         bootstrap-defrag-threshold-megabytes compact-hash-check-time compaction-batch-limit
         compaction-sleep-interval corrupt-check-time data-dir max-snapshots max-wals memory-mlock?
         snapshot-catchup-entries snapshot-count unsafe-no-fsync? wal-dir",
    ),
    // Serving. Web pages are always refused, and the client pair is for etcd's calls to itself.
    (
        Meaning::Ignored,
        "client-cert-file client-key-file cors enable-grpc-gateway?
         enable-v2? feature-gates grpc-keepalive-interval grpc-keepalive-min-time
         grpc-keepalive-timeout max-concurrent-streams proxy-dial-timeout
         proxy-failure-wait proxy-read-timeout proxy-refresh-interval proxy-write-timeout
         self-signed-cert-validity socket-reuse-address? socket-reuse-port? v2-deprecation",
    ),
    // Logs and traces.
    (
        Meaning::Ignored,
        "debug? distributed-tracing-address distributed-tracing-instance-id
         distributed-tracing-sampling-rate distributed-tracing-service-name
         enable-distributed-tracing? enable-log-rotation? enable-pprof? log-format
         log-output log-outputs log-package-levels log-rotation-config-json logger metrics
         warning-apply-duration",
    ),
    (
        Meaning::Ignored,
        "experimental-backend-bbolt-freelist-type experimental-bootstrap-defrag-threshold-megabytes
         experimental-compact-hash-check-enabled? experimental-compact-hash-check-time
         experimental-compaction-batch-limit experimental-compaction-sleep-interval
         experimental-corrupt-check-time experimental-distributed-tracing-address
         experimental-distributed-tracing-instance-id experimental-distributed-tracing-sampling-rate
         experimental-distributed-tracing-service-name experimental-downgrade-check-time
         experimental-enable-distributed-tracing? experimental-enable-lease-checkpoint?
         experimental-enable-lease-checkpoint-persist? experimental-enable-v2v3
         experimental-initial-corrupt-check? experimental-max-learners experimental-memory-mlock?
         experimental-peer-skip-client-san-verification? experimental-snapshot-catchup-entries
         experimental-stop-grpc-service-on-defrag? experimental-txn-mode-write-with-shared-buffer?
         experimental-warning-apply-duration",
    ),
    // etcd itself accepts and ignores these.
    (
        Meaning::Ignored,
        "cluster-active-size cluster-remove-delay cluster-sync-interval config force?
         max-result-buffer max-retry-attempts peer-election-timeout peer-heartbeat-interval
         retry-interval snapshot? test.coverprofile test.outputdir v? vv?",
    ),
];

/// The names that applied flags had before etcd 3.6. The present ones lack the first word.
pub(super) const OLD_NAMES: [&str; 2] =
    ["experimental-watch-progress-notify-interval", "experimental-warning-unary-request-duration"];

/// The present name of a flag that is in [`OLD_NAMES`].
pub(super) fn renamed(old: &str) -> &str {
    old.trim_start_matches("experimental-")
}

/// One flag of etcd.
#[derive(Clone, Copy)]
pub(super) struct Flag {
    /// Without dashes in front.
    pub(super) name: &'static str,
    pub(super) meaning: Meaning,
    pub(super) is_boolean: bool,
}

pub(super) fn all() -> impl Iterator<Item = Flag> {
    TABLE.iter().flat_map(|&(meaning, names)| {
        names.split_ascii_whitespace().map(move |name| Flag {
            name: name.trim_end_matches('?'),
            meaning,
            is_boolean: name.ends_with('?'),
        })
    })
}

pub(super) fn find(name: &str) -> Option<Flag> {
    let name = if OLD_NAMES.contains(&name) { renamed(name) } else { name };
    all().find(|flag| flag.name == name)
}
