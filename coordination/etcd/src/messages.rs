//! etcd's messages, with their protobuf field numbers.
//!
//! Fields that the front end neither reads nor sets are left out. The members of a `oneof` are
//! ordinary fields, which is the same on the wire.

mod nested;

use bytes::Bytes;
use serde_json::Value;

use self::nested::NestedTxn;
use crate::json::{self, Json, Names};

/// Declares structs that convert to and from protobuf and JSON. A field is `NUMBER name: kind,`.
macro_rules! messages {
    ($($name:ident { $($fields:tt)* })+) => { $(messages!(@next $name [] $($fields)*);)+ };

    (@next $name:ident $done:tt $tag:tt $field:ident: $kind:tt, $($rest:tt)*) => {
        messages!(@kind $kind ($name $done $tag $field $($rest)*));
    };
    (@kind bool $at:tt) => { messages!(@add $at (bool) bool, &[]); };
    (@kind i64 $at:tt) => { messages!(@add $at (int64) i64, &[]); };
    (@kind u32 $at:tt) => { messages!(@add $at (uint32) u32, &[]); };
    (@kind u64 $at:tt) => { messages!(@add $at (uint64) u64, &[]); };
    (@kind String $at:tt) => { messages!(@add $at (string) String, &[]); };
    (@kind [String] $at:tt) => { messages!(@add $at (string, repeated) Vec<String>, &[]); };
    (@kind Bytes $at:tt) => { messages!(@add $at (bytes = "bytes") Bytes, &[]); };
    (@kind [Bytes] $at:tt) => { messages!(@add $at (bytes = "bytes", repeated) Vec<Bytes>, &[]); };
    (@kind (enum $of:ident) $at:tt) => { messages!(@add $at (int32) i32, $of::NAMES); };
    (@kind [enum $of:ident] $at:tt) => {
        messages!(@add $at (int32, repeated) Vec<i32>, $of::NAMES);
    };
    (@kind (box $of:ident) $at:tt) => { messages!(@add $at (message) Option<Box<$of>>, &[]); };
    (@kind [$of:ident] $at:tt) => { messages!(@add $at (message, repeated) Vec<$of>, &[]); };
    (@kind $of:ident $at:tt) => { messages!(@add $at (message) Option<$of>, &[]); };
    (@add ($name:ident [$($done:tt)*] $tag:tt $field:ident $($rest:tt)*) $($how:tt)+) => {
        messages!(@next $name [$($done)* ($tag $field $($how)+)] $($rest)*);
    };

    (@next $name:ident [$(($tag:tt $field:ident ($($wire:tt)+) $type:ty, $names:expr))*]) => {
        #[derive(Clone, prost::Message)]
        pub(crate) struct $name {
            $(#[prost($($wire)+, tag = $tag)] pub(crate) $field: $type,)*
        }

        impl Json for $name {
            fn read(&mut self, value: &Value, _: Names) -> Result<(), String> {
                json::read_object(value, &mut [$((stringify!($field), &mut self.$field, $names)),*])
            }

            fn write(&self, out: &mut String, _: Names) {
                json::write_object(out, &[$((stringify!($field), &self.$field, $names)),*]);
            }
        }
    };
}

/// Declares a module of constants for each enum. The numbers count from 0.
macro_rules! enums {
    ($($name:ident { $($number:literal $value:ident),+ })+) => {$(
        pub(crate) mod $name {
            pub(super) const NAMES: super::Names = &[$(stringify!($value)),+];
            $(#[allow(dead_code, reason = "JSON needs every name")]
            pub(crate) const $value: i32 = $number;)+
        }
    )+};
}

enums! {
    event_type { 0 PUT, 1 DELETE }
    sort_order { 0 NONE, 1 ASCEND, 2 DESCEND }
    sort_target { 0 KEY, 1 VERSION, 2 CREATE, 3 MOD, 4 VALUE }
    compare_result { 0 EQUAL, 1 GREATER, 2 LESS, 3 NOT_EQUAL }
    compare_target { 0 VERSION, 1 CREATE, 2 MOD, 3 VALUE, 4 LEASE }
    filter { 0 NOPUT, 1 NODELETE }
    alarm_action { 0 GET, 1 ACTIVATE, 2 DEACTIVATE }
    alarm_type { 0 NONE, 1 NOSPACE, 2 CORRUPT }
    permission_type { 0 READ, 1 WRITE, 2 READWRITE }
    serving_status { 0 UNKNOWN, 1 SERVING, 2 NOT_SERVING, 3 SERVICE_UNKNOWN }
}

messages! {
    Empty {}
    Header { 1 cluster_id: u64, 2 member_id: u64, 3 revision: i64, 4 raft_term: u64, }
    HeaderResponse { 1 header: Header, }
    KeyValue {
        1 key: Bytes, 2 create_revision: i64, 3 mod_revision: i64, 4 version: i64, 5 value: Bytes,
        6 lease: i64,
    }

    RangeRequest {
        1 key: Bytes, 2 range_end: Bytes, 3 limit: i64, 4 revision: i64,
        5 sort_order: (enum sort_order), 6 sort_target: (enum sort_target), 7 serializable: bool,
        8 keys_only: bool, 9 count_only: bool, 10 min_mod_revision: i64, 11 max_mod_revision: i64,
        12 min_create_revision: i64, 13 max_create_revision: i64,
    }
    RangeResponse { 1 header: Header, 2 kvs: [KeyValue], 3 more: bool, 4 count: i64, }
    RangeStreamResponse { 1 range_response: RangeResponse, }
    PutRequest {
        1 key: Bytes, 2 value: Bytes, 3 lease: i64, 4 prev_kv: bool, 5 ignore_value: bool,
        6 ignore_lease: bool,
    }
    PutResponse { 1 header: Header, 2 prev_kv: KeyValue, }
    DeleteRangeRequest { 1 key: Bytes, 2 range_end: Bytes, 3 prev_kv: bool, }
    DeleteRangeResponse { 1 header: Header, 2 deleted: i64, 3 prev_kvs: [KeyValue], }
    RequestOp {
        1 request_range: (box RangeRequest), 2 request_put: (box PutRequest),
        3 request_delete_range: (box DeleteRangeRequest), 4 request_txn: NestedTxn,
    }
    ResponseOp {
        1 response_range: RangeResponse, 2 response_put: PutResponse,
        3 response_delete_range: DeleteRangeResponse, 4 response_txn: TxnResponse,
    }
    Comparison {
        1 result: (enum compare_result), 2 target: (enum compare_target), 3 key: Bytes,
        4 version: i64, 5 create_revision: i64, 6 mod_revision: i64, 7 value: Bytes, 8 lease: i64,
        64 range_end: Bytes,
    }
    TxnRequest { 1 compare: [Comparison], 2 success: [RequestOp], 3 failure: [RequestOp], }
    TxnResponse { 1 header: Header, 2 succeeded: bool, 3 responses: [ResponseOp], }
    CompactionRequest { 1 revision: i64, }

    WatchRequest {
        1 create_request: WatchCreateRequest, 2 cancel_request: WatchCancelRequest,
        3 progress_request: Empty,
    }
    WatchCreateRequest {
        1 key: Bytes, 2 range_end: Bytes, 3 start_revision: i64, 4 progress_notify: bool,
        5 filters: [enum filter], 6 prev_kv: bool, 7 watch_id: i64, 8 fragment: bool,
    }
    WatchCancelRequest { 1 watch_id: i64, }
    WatchResponse {
        1 header: Header, 2 watch_id: i64, 3 created: bool, 4 canceled: bool,
        5 compact_revision: i64, 6 cancel_reason: String, 7 fragment: bool, 11 events: [Event],
    }
    Event { 1 kind: (enum event_type), 2 kv: KeyValue, 3 prev_kv: KeyValue, }

    LeaseGrantRequest { 1 ttl: i64, 2 id: i64, }
    LeaseNumber { 1 id: i64, }
    LeaseTimeToLiveRequest { 1 id: i64, 2 keys: bool, }
    LeaseResponse { 1 header: Header, 2 id: i64, 3 ttl: i64, 4 granted_ttl: i64, 5 keys: [Bytes], }
    LeaseLeasesResponse { 1 header: Header, 2 leases: [LeaseNumber], }

    Member { 1 id: u64, 2 name: String, 3 peer_urls: [String], 4 client_urls: [String], }
    MemberListResponse { 1 header: Header, 2 members: [Member], }
    AlarmRequest { 1 action: (enum alarm_action), 3 alarm: (enum alarm_type), }
    AlarmMember { 1 member: u64, 2 alarm: (enum alarm_type), }
    AlarmResponse { 1 header: Header, 2 alarms: [AlarmMember], }
    HashRequest { 1 revision: i64, }
    HashResponse { 1 header: Header, 2 hash: u32, 3 compact_revision: i64, 4 hash_revision: i64, }
    HealthCheckRequest { 1 service: String, }
    HealthCheckResponse { 1 status: (enum serving_status), }
    SnapshotResponse { 1 header: Header, 2 remaining_bytes: u64, 3 blob: Bytes, 4 version: String, }
    StatusResponse {
        1 header: Header, 2 version: String, 3 db_size: u64, 4 leader: u64, 5 raft_index: u64,
        6 term: u64, 7 raft_applied_index: u64, 8 errors: [String], 9 db_size_in_use: u64,
        11 storage_version: String, 12 db_size_quota: u64, 13 downgrade_info: Empty,
    }

    LockRequest { 1 name: Bytes, 2 lease: i64, }
    LockResponse { 1 header: Header, 2 key: Bytes, }
    UnlockRequest { 1 key: Bytes, }
    CampaignRequest { 1 name: Bytes, 2 lease: i64, 3 value: Bytes, }
    CampaignResponse { 1 header: Header, 2 leader: LeaderKey, }
    LeaderKey { 1 name: Bytes, 2 key: Bytes, 3 rev: i64, 4 lease: i64, }
    LeaderRequest { 1 name: Bytes, }
    LeaderResponse { 1 header: Header, 2 kv: KeyValue, }
    ResignRequest { 1 leader: LeaderKey, }
    ProclaimRequest { 1 leader: LeaderKey, 2 value: Bytes, }

    Name { 1 name: String, }
    RoleName { 1 role: String, }
    Login { 1 name: String, 2 password: String, }
    AuthenticateResponse { 1 header: Header, 2 token: String, }
    AuthStatusResponse { 1 header: Header, 2 enabled: bool, 3 auth_revision: u64, }
    UserOptions { 1 no_password: bool, }
    UserAddRequest {
        1 name: String, 2 password: String, 3 options: UserOptions, 4 hashed_password: String,
    }
    NewPassword { 1 name: String, 2 password: String, 3 hashed_password: String, }
    GrantRoleRequest { 1 user: String, 2 role: String, }
    RevokeRoleRequest { 1 name: String, 2 role: String, }
    Permission { 1 perm_type: (enum permission_type), 2 key: Bytes, 3 range_end: Bytes, }
    GrantRequest { 1 name: String, 2 perm: Permission, }
    RevokeRequest { 1 role: String, 2 key: Bytes, 3 range_end: Bytes, }
    UsersResponse { 1 header: Header, 2 users: [String], }
    RolesResponse { 1 header: Header, 2 roles: [String], }
    PermissionsResponse { 1 header: Header, 2 perm: [Permission], }
}

/// The name of a field in an answer in JSON.
pub(crate) fn json_name(field: &str) -> &str {
    match field {
        "kind" => "type",
        "id" => "ID",
        "member" => "memberID",
        "ttl" => "TTL",
        "granted_ttl" => "grantedTTL",
        "auth_revision" => "authRevision",
        "perm_type" => "permType",
        "peer_urls" => "peerURLs",
        "client_urls" => "clientURLs",
        "db_size" => "dbSize",
        "db_size_in_use" => "dbSizeInUse",
        "db_size_quota" => "dbSizeQuota",
        "storage_version" => "storageVersion",
        "downgrade_info" => "downgradeInfo",
        "raft_index" => "raftIndex",
        "raft_applied_index" => "raftAppliedIndex",
        "term" => "raftTerm",
        same => same,
    }
}

impl Event {
    pub(crate) fn key(&self) -> &[u8] {
        self.kv.as_ref().map_or(&[], |kv| &kv.key)
    }

    pub(crate) fn revision(&self) -> u64 {
        self.kv.as_ref().map_or(0, |kv| kv.mod_revision as u64)
    }

    /// Its bytes in memory, which are more than those on the wire.
    pub(crate) fn size(&self) -> usize {
        let both = self.kv.iter().chain(&self.prev_kv);
        size_of::<Event>() + both.map(|kv| kv.key.len() + kv.value.len()).sum::<usize>()
    }
}
