"""Many leases, and their renewals in bundles."""

import json
import os
import signal
import socket
import struct
import tempfile
import threading
import time
from pathlib import Path
from unittest import mock

from accounts import DENIED, Accounts, difato, only_difato
from callers import Caller
from etcd3.etcdrpc import rpc_pb2
from harness import HOST, PATIENCE_S, REAL_ETCD, until

LEASE = "/etcdserverpb.Lease/"
DATA, HEADERS, RESET, SETTINGS, GOAWAY, WINDOW_UPDATE = 0, 1, 3, 4, 7, 8
MANY = 200_000 if os.environ.get("CI_LONG") else 21_000


def frame(kind, flags, stream, body):
    return len(body).to_bytes(3, "big") + struct.pack(">BBI", kind, flags, stream) + body


def renew_in_frames(endpoint, ids):
    """Sends all renewals at once, each in its own frame. Returns the ID and TTL of each answer."""
    fields = {
        ":method": "POST",
        ":scheme": "http",
        ":path": LEASE + "LeaseKeepAlive",
        ":authority": endpoint.address,
        "content-type": "application/grpc",
        "te": "trailers",
    }
    block = "".join(f"\0{chr(len(k))}{k}{chr(len(v))}{v}" for k, v in fields.items()).encode()
    requests = [rpc_pb2.LeaseKeepAliveRequest(ID=it).SerializeToString() for it in ids]
    sent = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
    sent += frame(SETTINGS, 0, 0, struct.pack(">HI", 4, 1 << 30))
    sent += frame(WINDOW_UPDATE, 0, 0, struct.pack(">I", 1 << 30)) + frame(HEADERS, 4, 1, block)
    sent += b"".join(frame(DATA, 0, 1, struct.pack(">BI", 0, len(it)) + it) for it in requests)
    address = HOST, int(endpoint.address.rpartition(":")[2])
    answers = []
    data = bytearray()
    with socket.create_connection(address, PATIENCE_S) as link, link.makefile("rb") as received:
        link.sendall(sent)
        while len(answers) < len(ids):
            head = received.read(9)
            body = received.read(int.from_bytes(head[:3], "big"))
            assert head and head[3] not in (RESET, GOAWAY), (len(answers), body)
            data += body if head[3] == DATA else b""
            while len(data) >= (end := 5 + int.from_bytes(data[1:5], "big")):
                answer = rpc_pb2.LeaseKeepAliveResponse.FromString(bytes(data[5:end]))
                answers.append((answer.ID, answer.TTL))
                del data[:end]
    return answers


def grant_all(endpoint, ids, ttl=lambda _: 600):
    """Has 3,000 grants under way at a time."""
    grant = endpoint.channel.unary_unary(LEASE + "LeaseGrant")
    for first in range(0, len(ids), 3000):
        requests = (
            rpc_pb2.LeaseGrantRequest(ID=it, TTL=ttl(it)) for it in ids[first : first + 3000]
        )
        for call in [grant.future(it.SerializeToString()) for it in requests]:
            call.result(PATIENCE_S)


def listed(caller):
    return [int(lease["ID"]) for lease in caller.LeaseLeases().get("leases", [])]


class Leases(Accounts):
    def test_many_leases_are_granted_renewed_at_once_listed_and_moved(self):
        self.start(enable=False)
        ids = range(1, MANY + 1)
        grant_all(self.a, ids, ttl=lambda it: (MANY + 1 - it) * 1000)
        self.root.LeaseRevoke(ID=77)
        expected = [(it, 0 if it == 77 else (MANY + 1 - it) * 1000) for it in ids[:6000]]
        self.assertTrue(renew_in_frames(self.b, ids[:6000]) == expected)
        by_expiry = [it for it in reversed(ids) if it != 77]
        self.assertTrue(listed(self.root) == by_expiry)
        if not REAL_ETCD:
            file = f"{tempfile.mkdtemp()}/snapshot"
            self.etcdctl(self.a, None, "snapshot", "save", file)
            space = self.new_space()
            difato("etcd", "import", file, "--space", space, "--client=0")
            self.assertTrue(listed(Caller(self.serve(space))) == by_expiry)

    @only_difato
    def test_a_denied_renewal_ends_only_its_own_stream(self):
        self.start()
        users = [self.user(name, READWRITE=f"{name}/".encode()) for name in ("ann", "bob")]
        leases = [self.lease(b"ann/1"), self.lease(b"bob/1")]
        pairs = list(zip(users, leases, strict=False)) * 2
        streams = [(self.open(user, "LeaseKeepAlive", ID=own), own) for user, own in pairs]
        for turn in range(100):
            if turn == 30:
                # The other front end has not seen this policy yet.
                self.add_user("eve")
            for stream, own in streams:
                stream.send({"ID": own})
        streams[0][0].send({"ID": leases[1]})
        for stream, own in streams:
            stream.send({"ID": own})
        for stream, own in streams:
            self.assertEqual([stream.next()["ID"] for _ in range(101)], [own] * 101)
        with self.refused(DENIED):
            streams[0][0].next()
        self.assertEqual([stream.next()["TTL"] for stream, _ in streams[1:]], ["600"] * 3)


@only_difato
class OwnCluster(Accounts):
    """A lone server, whose requests a test can count."""

    def setUp(self):
        super().setUp()
        folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.enterContext(mock.patch.dict(os.environ, DIFATO_DIR=str(folder / "c")))
        difato("cluster", "init", folder / "c", "--f=0")
        for role in "host-agent", "guest-replica":
            self.guest = self.launch(os.environ["DIFATO"], role, "--dir", folder / "c", "--id=0")
        self.a = self.serve("etcd")
        self.root = Caller(self.a)
        self.root.Put(key=b"ready")

    def delivered(self):
        return json.loads(difato("status", "--json"))[0]["delivered"]

    def requests_to_renew(self, ids):
        """Returns how many requests the server has ordered for these renewals."""
        before = self.delivered()
        self.assertEqual(renew_in_frames(self.a, ids), [(it, 600) for it in ids])
        return self.delivered() - before

    def test_one_call_ends_all_leases_that_have_run_out(self):
        grant_all(self.a, range(1, 4001), ttl=lambda _: 5)
        time.sleep(5)  # Their time passes without a request.
        self.root.Put(key=b"late")

        def data_bytes():
            return json.loads(difato("status", "--json"))[0]["service"]["data_bytes"]

        until(lambda: data_bytes() < 10_000)

    def test_renewals_share_requests_and_their_streams_outlast_slow_writes(self):
        ids = range(1, 1501)
        grant_all(self.a, ids)
        until(lambda: self.requests_to_renew(ids) < len(ids) / 10)

        def renewals():
            yield rpc_pb2.LeaseKeepAliveRequest(ID=1).SerializeToString()
            ended.wait(PATIENCE_S)

        ended = threading.Event()
        self.addCleanup(ended.set)
        self.guest.send_signal(signal.SIGSTOP)
        answers = self.a.channel.stream_stream(LEASE + "LeaseKeepAlive")(renewals())
        time.sleep(7)  # The length of the fault.
        self.guest.send_signal(signal.SIGCONT)
        self.assertEqual(rpc_pb2.LeaseKeepAliveResponse.FromString(next(answers)).TTL, 600)
