"""Converts etcd's messages between dictionaries, protobuf and JSON.

The generated code of `etcd3` lacks newer fields, and is slow. Here a decoded message has no field
with a default value, and keeps an unknown field under its number, so a comparison sees it.
"""

import base64
import re

# A field is `NUMBER name:type`, and `*` means repeated. The default type is a signed integer.
SCHEMA = """
Empty
Header 1 cluster_id 2 member_id 3 revision 4 raft_term
Done 1 header:Header
KeyValue 1 key:bytes 2 create_revision 3 mod_revision 4 version 5 value:bytes 6 lease
Range 1 key:bytes 2 range_end:bytes 3 limit 4 revision 5 sort_order:enum 6 sort_target:enum
    7 serializable:bool 8 keys_only:bool 9 count_only:bool 10 min_mod_revision 11 max_mod_revision
    12 min_create_revision 13 max_create_revision
Found 1 header:Header 2 kvs:*KeyValue 3 more:bool 4 count
Chunk 1 range_response:Found
Put 1 key:bytes 2 value:bytes 3 lease 4 prev_kv:bool 5 ignore_value:bool 6 ignore_lease:bool
Written 1 header:Header 2 prev_kv:KeyValue
Delete 1 key:bytes 2 range_end:bytes 3 prev_kv:bool
Deleted 1 header:Header 2 deleted 3 prev_kvs:*KeyValue
Compare 1 result:enum 2 target:enum 3 key:bytes 4 version 5 create_revision 6 mod_revision
    7 value:bytes 8 lease 64 range_end:bytes
Operation 1 request_range:Range 2 request_put:Put 3 request_delete_range:Delete 4 request_txn:Txn
Outcome 1 response_range:Found 2 response_put:Written 3 response_delete_range:Deleted
    4 response_txn:Outcomes
Txn 1 compare:*Compare 2 success:*Operation 3 failure:*Operation
Outcomes 1 header:Header 2 succeeded:bool 3 responses:*Outcome
Revision 1 revision 2 physical:bool
Create 1 key:bytes 2 range_end:bytes 3 start_revision 5 filters:*enum 6 prev_kv:bool 7 watch_id
    8 fragment:bool
Cancel 1 watch_id
Watch 1 create_request:Create 2 cancel_request:Cancel 3 progress_request:Empty
Event 1 type:enum 2 kv:KeyValue 3 prev_kv:KeyValue
Events 1 header:Header 2 watch_id 3 created:bool 4 canceled:bool 5 compact_revision
    6 cancel_reason:text 7 fragment:bool 11 events:*Event
Grant 1 TTL 2 ID
Id 1 ID 2 keys:bool
Lease 1 header:Header 2 ID 3 TTL 4 grantedTTL 5 keys:*bytes
Leases 1 header:Header 2 leases:*Id
Claim 1 name:bytes 2 lease
Member 1 ID 2 name:text 3 peerURLs:*text 4 clientURLs:*text
Members 1 header:Header 2 members:*Member
Hash 1 header:Header 2 hash 3 compact_revision 4 hash_revision
Piece 1 header:Header 2 remaining_bytes 3 blob:bytes 4 version:text
Downgrade 1 enabled:bool 2 targetVersion:text
Status 1 header:Header 2 version:text 3 dbSize 4 leader 5 raftIndex 6 raftTerm 7 raftAppliedIndex
    8 errors:*text 9 dbSizeInUse 10 isLearner:bool 11 storageVersion:text 12 dbSizeQuota
    13 downgradeInfo:Downgrade
Options 1 no_password:bool
Name 1 name:text
Login 1 name:text 2 password:text 3 options:Options
Token 1 header:Header 2 token:text
Switch 1 header:Header 2 enabled:bool 3 authRevision
Role 1 role:text
GrantRole 1 user:text 2 role:text
RevokeRole 1 name:text 2 role:text
Permission 1 permType:enum 2 key:bytes 3 range_end:bytes
GrantRange 1 name:text 2 perm:Permission
RevokeRange 1 role:text 2 key:bytes 3 range_end:bytes
Permissions 1 header:Header 2 perm:*Permission
Users 1 header:Header 2 users:*text
Roles 1 header:Header 2 roles:*text
"""

# Each method has its service, its request, its answer, and its path in JSON.
METHODS = {
    "Range": ("KV", "Range", "Found", "kv/range"),
    "RangeStream": ("KV", "Range", "Chunk", None),
    "Put": ("KV", "Put", "Written", "kv/put"),
    "DeleteRange": ("KV", "Delete", "Deleted", "kv/deleterange"),
    "Txn": ("KV", "Txn", "Outcomes", "kv/txn"),
    "Compact": ("KV", "Revision", "Done", "kv/compaction"),
    "Watch": ("Watch", "Watch", "Events", None),
    "LeaseGrant": ("Lease", "Grant", "Lease", "lease/grant"),
    "LeaseRevoke": ("Lease", "Id", "Done", "lease/revoke"),
    "LeaseKeepAlive": ("Lease", "Id", "Lease", None),
    "LeaseTimeToLive": ("Lease", "Id", "Lease", "lease/timetolive"),
    "LeaseLeases": ("Lease", "Empty", "Leases", "lease/leases"),
    "Lock": ("v3lockpb.Lock", "Claim", "Done", None),
    "Campaign": ("v3electionpb.Election", "Claim", "Done", None),
    "MemberList": ("Cluster", "Empty", "Members", "cluster/member/list"),
    "Status": ("Maintenance", "Empty", "Status", "maintenance/status"),
    "Hash": ("Maintenance", "Empty", "Hash", "maintenance/hash"),
    "HashKV": ("Maintenance", "Revision", "Hash", "maintenance/hashkv"),
    "Snapshot": ("Maintenance", "Empty", "Piece", None),
    "AuthEnable": ("Auth", "Empty", "Done", "auth/enable"),
    "AuthDisable": ("Auth", "Empty", "Done", "auth/disable"),
    "AuthStatus": ("Auth", "Empty", "Switch", "auth/status"),
    "Authenticate": ("Auth", "Login", "Token", "auth/authenticate"),
    "UserAdd": ("Auth", "Login", "Done", "auth/user/add"),
    "UserGet": ("Auth", "Name", "Roles", "auth/user/get"),
    "UserList": ("Auth", "Empty", "Users", "auth/user/list"),
    "UserDelete": ("Auth", "Name", "Done", "auth/user/delete"),
    "UserChangePassword": ("Auth", "Login", "Done", "auth/user/changepw"),
    "UserGrantRole": ("Auth", "GrantRole", "Done", "auth/user/grant"),
    "UserRevokeRole": ("Auth", "RevokeRole", "Done", "auth/user/revoke"),
    "RoleAdd": ("Auth", "Name", "Done", "auth/role/add"),
    "RoleGet": ("Auth", "Role", "Permissions", "auth/role/get"),
    "RoleList": ("Auth", "Empty", "Roles", "auth/role/list"),
    "RoleDelete": ("Auth", "Role", "Done", "auth/role/delete"),
    "RoleGrantPermission": ("Auth", "GrantRange", "Done", "auth/role/grant"),
    "RoleRevokePermission": ("Auth", "RevokeRange", "Done", "auth/role/revoke"),
}
# The names of numbers that JSON answers have.
ENUMS = {"WRITE": 1, "READWRITE": 2}

BY_NAME, BY_NUMBER = {}, {}
for line in re.split(r"\n(?! )", SCHEMA.strip()):
    fields = re.findall(r"(\d+) (\w+):?(\*?)(\w*)", line)
    BY_NAME[line.split()[0]] = {name: (int(at), many, kind) for at, name, many, kind in fields}
    BY_NUMBER[line.split()[0]] = {int(at): (name, many, kind) for at, name, many, kind in fields}


def varint(number):
    number, out = number % 2**64, bytearray()
    while number > 127:
        out.append(number & 127 | 128)
        number >>= 7
    return bytes(out) + bytes([number])


def encode(message, fields):
    out = []
    for name, value in fields.items():
        number, many, kind = BY_NAME[message][name]
        for item in value if many else [value]:
            if kind in ("", "bool", "enum"):
                out += varint(number << 3), varint(item)
                continue
            if kind != "bytes":
                item = item.encode() if kind == "text" else encode(kind, item)
            out += varint(number << 3 | 2), varint(len(item)), item
    return b"".join(out)


def read_varint(data, at):
    number = shift = 0
    while data[at] > 127:
        number, shift, at = number | (data[at] & 127) << shift, shift + 7, at + 1
    return number | data[at] << shift, at + 1


def decode(message, data):
    fields, at = {}, 0
    while at < len(data):
        tag, at = read_varint(data, at)
        value, at = read_varint(data, at)
        name, many, kind = BY_NUMBER[message].get(tag >> 3, (tag >> 3, "", "bytes"))
        if tag & 7 == 2:
            value, at = data[at : at + value], at + value
            if kind != "bytes":
                value = value.decode() if kind == "text" else decode(kind, value)
        elif value >= 2**63:
            value -= 2**64
        if many:
            fields.setdefault(name, []).append(value)
        elif value or kind in BY_NAME:
            fields[name] = bool(value) if kind == "bool" else value
    return fields


def convert(message, fields, scalar):
    """Applies `scalar(kind, value)` at every depth."""

    def one(kind, value):
        return convert(kind, value, scalar) if kind in BY_NAME else scalar(kind, value)

    out = {}
    for name, value in fields.items():
        _, many, kind = BY_NAME[message].get(name, (0, "", "text"))
        out[name] = [one(kind, item) for item in value] if many else one(kind, value)
    return out


def to_json(message, fields):
    def scalar(kind, value):
        if kind == "bytes":
            return base64.b64encode(value).decode()
        return str(value) if kind == "" else value

    return convert(message, fields, scalar)


def from_json(message, fields):
    def scalar(kind, value):
        if kind == "bytes":
            return base64.b64decode(value)
        return int(value) if kind == "" else ENUMS[value] if kind == "enum" else value

    return convert(message, fields, scalar)
