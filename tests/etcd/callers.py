"""Calls any method of etcd over gRPC or JSON. Requests and answers have the gateway's form."""

import base64
import http.client
import json
import queue
import re
import socket
import threading
from contextlib import closing, suppress

import grpc
from etcd3.etcdrpc import auth_pb2, kv_pb2, rpc_pb2
from google.protobuf import descriptor_pb2, descriptor_pool, json_format, message_factory
from harness import PATIENCE_S

PROTOCOLS = "gRPC", "JSON"
# The methods of each service, with their JSON paths. A method without one is only in gRPC.
SERVICES = {
    "etcdserverpb.KV": """Range=kv/range RangeStream= Put=kv/put DeleteRange=kv/deleterange
        Txn=kv/txn Compact=kv/compaction""",
    "etcdserverpb.Watch": "Watch=watch",
    "etcdserverpb.Lease": """LeaseGrant=lease/grant LeaseRevoke=lease/revoke
        LeaseKeepAlive=lease/keepalive LeaseTimeToLive=lease/timetolive LeaseLeases=lease/leases""",
    "v3lockpb.Lock": "Lock=lock/lock Unlock=lock/unlock",
    "v3electionpb.Election": """Campaign=election/campaign Proclaim=election/proclaim
        Leader=election/leader Observe=election/observe Resign=election/resign""",
    "etcdserverpb.Cluster": "MemberList=cluster/member/list",
    "etcdserverpb.Maintenance": """Status=maintenance/status Alarm=maintenance/alarm
        Defragment=maintenance/defragment Snapshot=maintenance/snapshot Hash=maintenance/hash
        HashKV=maintenance/hashkv""",
    "etcdserverpb.Auth": """AuthEnable=auth/enable AuthDisable=auth/disable AuthStatus=auth/status
        Authenticate=auth/authenticate UserAdd=auth/user/add UserGet=auth/user/get
        UserList=auth/user/list UserDelete=auth/user/delete UserChangePassword=auth/user/changepw
        UserGrantRole=auth/user/grant UserRevokeRole=auth/user/revoke RoleAdd=auth/role/add
        RoleGet=auth/role/get RoleList=auth/role/list RoleDelete=auth/role/delete
        RoleGrantPermission=auth/role/grant RoleRevokePermission=auth/role/revoke""",
    "grpc.health.v1.Health": "HealthCheck= HealthWatch=",
}
# The gRPC path and the JSON path of each method.
PATHS = {
    name: (f"/{service}/{name.removeprefix('Health')}", path)
    for service, methods in SERVICES.items()
    for name, path in (method.split("=") for method in methods.split())
}
# Without a deadline, a front end gives up on a stalled cluster after a few seconds.
DEADLINE_S = 600
STREAMS = {"Watch", "LeaseKeepAlive", "Observe", "Snapshot", "RangeStream", "HealthWatch"}

# The fields that the package etcd3 lacks, as NUMBER:NAME:TYPE.
HEADER = "1:header:ResponseHeader"
NEWER_FIELDS = {
    "AuthStatusRequest": "",
    "AuthStatusResponse": f"{HEADER} 2:enabled:bool 3:authRevision:uint64",
    "UserAddOptions": "1:no_password:bool",
    "AuthUserAddRequest": "3:options:UserAddOptions 4:hashedPassword:string",
    "AuthUserChangePasswordRequest": "3:hashedPassword:string",
    "RangeStreamResponse": "1:range_response:RangeResponse",
    "LockRequest": "1:name:bytes 2:lease:int64",
    "LockResponse": f"{HEADER} 2:key:bytes",
    "UnlockRequest": "1:key:bytes",
    "UnlockResponse": HEADER,
    "LeaderKey": "1:name:bytes 2:key:bytes 3:rev:int64 4:lease:int64",
    "CampaignRequest": "1:name:bytes 2:lease:int64 3:value:bytes",
    "CampaignResponse": f"{HEADER} 2:leader:LeaderKey",
    "ProclaimRequest": "1:leader:LeaderKey 2:value:bytes",
    "ProclaimResponse": HEADER,
    "LeaderRequest": "1:name:bytes",
    "LeaderResponse": f"{HEADER} 2:kv:mvccpb.KeyValue",
    "ResignRequest": "1:leader:LeaderKey",
    "ResignResponse": HEADER,
    "HealthRequest": "",
    "HealthResponse": "1:status:int32",
}
# The messages of the methods that are not named after them.
MESSAGES = {
    "Compact": "Compaction",
    "Observe": "Leader",
    "HealthCheck": "Health",
    "HealthWatch": "Health",
}


def load_messages():
    pool, Field = descriptor_pool.DescriptorPool(), descriptor_pb2.FieldDescriptorProto
    kv, auth, rpc = (
        descriptor_pb2.FileDescriptorProto.FromString(module.DESCRIPTOR.serialized_pb)
        for module in (kv_pb2, auth_pb2, rpc_pb2)
    )
    known = {message.name: message for message in rpc.message_type}
    for name, fields in NEWER_FIELDS.items():
        message = known.get(name) or rpc.message_type.add(name=name)
        for number, field, kind in (field.split(":") for field in fields.split()):
            scalar = getattr(Field, f"TYPE_{kind.upper()}", None)
            kind = {"type": scalar} if scalar else {"type_name": kind}
            message.field.add(name=field, number=int(number), label=Field.LABEL_OPTIONAL, **kind)
    for field in known["AuthRoleRevokePermissionRequest"].field[1:]:
        field.type = Field.TYPE_BYTES  # They were strings.
    for file in kv, auth, rpc:
        pool.Add(file)
    return message_factory.MessageFactory(pool).GetMessages([rpc.name])


TYPES = load_messages()


def message_type(method, kind):
    name = "Range" if (method, kind) == ("RangeStream", "Request") else MESSAGES.get(method, method)
    return TYPES.get(f"etcdserverpb.{name}{kind}") or TYPES[f"etcdserverpb.Auth{name}{kind}"]


def to_json(request):
    return json.dumps(request, default=lambda data: base64.b64encode(data).decode())


def to_protobuf(method, request):
    return json_format.Parse(
        to_json(request), message_type(method, "Request")()
    ).SerializeToString()


def from_protobuf(method, data):
    answer = message_type(method, "Response").FromString(data)
    return json_format.MessageToDict(answer, preserving_proto_field_name=True)


def prefix(key):
    return {"key": key, "range_end": key[:-1] + bytes([key[-1] + 1])}


class Refused(Exception):
    """Its arguments are gRPC's code and the text."""


def check_watch(answer):
    """Raises the reason for which a watch was cancelled. Go's client compares it as a whole."""
    if reason := answer.get("cancel_reason"):
        found = re.fullmatch(r"rpc error: code = (\w+) desc = (.*)", reason)
        assert found, reason
        code = grpc.StatusCode[re.sub(r"\B([A-Z])", r"_\1", found[1]).upper()]
        raise Refused(code.value[0], found[2])
    return answer


class Stream:
    """The answers of a call, which a thread reads."""

    def __init__(self, answers, close, send=None):
        self.close, self.send, self.unread = close, send, queue.Queue()
        threading.Thread(target=self._read, args=[answers], daemon=True).start()

    def _read(self, answers):
        try:
            for answer in answers:
                self.unread.put(answer)
            self.unread.put(EOFError("the stream has ended"))
        except Exception as error:
            self.unread.put(error)

    def next(self):
        answer = self.unread.get(timeout=PATIENCE_S)
        if isinstance(answer, Exception):
            raise answer
        return check_watch(answer)


class Endpoint:
    """A server's port. `tls` is an authority's certificate, and the client's files if any."""

    def __init__(self, url, tls=None):
        self.url, self.address = url, url.partition("://")[2]
        if tls:
            authority, certificate, key = (file.read_bytes() for file in tls)
            credentials = grpc.ssl_channel_credentials(authority, key, certificate)
            self.channel = grpc.secure_channel(self.address, credentials)
        else:
            self.channel = grpc.insecure_channel(self.address)


class Caller:
    """Sends a token, if it has one. `caller.Put(key=b"a")` returns the first answer."""

    def __init__(self, endpoint, token=None, protocol="gRPC", header=None):
        self.endpoint, self.token, self.protocol = endpoint, token, protocol
        header = header or ("token" if protocol == "gRPC" else "authorization")
        self.headers = {} if token is None else {header: token}

    def at(self, endpoint):
        return Caller(endpoint, self.token, self.protocol)

    def over(self, protocol):
        return Caller(self.endpoint, self.token, protocol)

    def __getattr__(self, method):
        if method not in PATHS:
            raise AttributeError(method)
        return lambda **request: self.call(method, request)

    def call(self, method, request):
        with closing(self.open(method, request)) as stream:
            return stream.next()

    def open(self, method, request):
        """Starts a call. The request may also be the bytes to send."""
        return (self._open_grpc if self.protocol == "gRPC" else self._open_json)(method, request)

    def _open_grpc(self, method, request):
        requests = queue.Queue()

        def send(request):
            requests.put(request if isinstance(request, bytes) else to_protobuf(method, request))

        def answers():
            try:
                for answer in call:
                    yield from_protobuf(method, answer)
            except grpc.RpcError as error:
                raise Refused(error.code().value[0], error.details()) from None

        def close():
            requests.put(None)
            call.cancel()

        send(request)
        if method not in ("Watch", "LeaseKeepAlive"):
            requests.put(None)
        start = self.endpoint.channel.stream_stream(PATHS[method][0])
        call = start(
            iter(requests.get, None), metadata=list(self.headers.items()), timeout=DEADLINE_S
        )
        return Stream(answers(), close, send)

    def _open_json(self, method, request):
        connection = http.client.HTTPConnection(self.endpoint.address, timeout=2 * PATIENCE_S)
        body = request if isinstance(request, bytes) else to_json(request)
        headers = {"Grpc-Timeout": f"{DEADLINE_S}S", **self.headers}
        connection.request("POST", f"/v3/{PATHS[method][1]}", body, headers)
        stream = connection.sock

        def answers():
            with closing(connection), connection.getresponse() as lines:
                for answer in map(json.loads, lines):
                    error = answer["error"] if isinstance(answer.get("error"), dict) else answer
                    if code := error.get("grpc_code", error.get("code")):
                        raise Refused(code, error["message"])
                    yield answer["result"] if method in STREAMS else answer

        def close():
            with suppress(OSError):
                stream.shutdown(socket.SHUT_RDWR)

        return Stream(answers(), close)
