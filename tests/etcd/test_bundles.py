"""Counts the requests that the cluster orders for calls that arrive together.

On a busy machine a query may time out, so a test repeats its calls until their count is low.
"""

import json
import os
import struct
import tempfile
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest import mock

import frames
from accounts import Accounts, difato, only_difato
from callers import PATHS, Caller, message_type, prefix, to_protobuf
from frames import DATA, END_HEADERS, END_STREAM, GOAWAY, HEADERS, RESET, SETTINGS, WINDOW, frame
from harness import until

KEYS = [b"k/%04d" % number for number in range(1000)]


def together(caller, method, requests):
    """Sends all calls at once. Returns their answers, with None for each that is refused."""
    fields = {
        ":method": "POST",
        ":scheme": "http",
        ":path": PATHS[method][0],
        ":authority": "localhost",
        "content-type": "application/grpc",
        **caller.headers,
    }
    block = "".join(f"\0{chr(len(k))}{k}{chr(len(v))}{v}" for k, v in fields.items()).encode()
    streams = range(1, 2 * len(requests), 2)
    sent = frame(WINDOW, 0, 0, struct.pack(">I", 1 << 30))
    for stream, request in zip(streams, requests, strict=False):
        message = to_protobuf(method, request)
        sent += frame(HEADERS, END_HEADERS, stream, block)
        sent += frame(DATA, END_STREAM, stream, struct.pack(">BI", 0, len(message)) + message)
    data = defaultdict(bytes)
    unanswered = set(streams)
    with frames.connect(caller.endpoint.url) as link, link.makefile("rb") as received:
        link.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(SETTINGS, 0, 0) + sent)
        while unanswered:
            length, kind, flags, stream = struct.unpack(">3sBBI", received.read(9))
            body = received.read(int.from_bytes(length, "big"))
            assert kind not in (RESET, GOAWAY), body
            if kind == DATA:
                data[stream] += body
            if kind == HEADERS and flags & END_STREAM:
                unanswered.remove(stream)
    parse = message_type(method, "Response").FromString
    return [parse(data[stream][5:]) if data[stream] else None for stream in streams]


def side_by_side(calls, keys):
    with ThreadPoolExecutor(len(keys)) as pool:
        list(pool.map(calls, keys))


@only_difato
class OwnCluster(Accounts):
    def start_cluster(self, lies=False):
        """Starts three servers and a front end. A guest can lie only in a faulty build."""
        folder = Path(self.enterContext(tempfile.TemporaryDirectory())) / "c"
        self.enterContext(mock.patch.dict(os.environ, DIFATO_DIR=str(folder)))
        difato("cluster", "init", folder, "--durability=process")
        correct = [os.environ["DIFATO"]]
        guests = [correct] * 3
        if lies and (faulty := os.environ.get("DIFATO_FAULTY")):
            guests[2] = ["env", "DIFATO_FAULT=liar", faulty]
        for server, guest in enumerate(guests):
            self.launch(*correct, "host-agent", "--dir", folder, "--id", server)
            self.launch(*guest, "guest-replica", "--dir", folder, "--id", server)
        self.root = Caller(self.serve("etcd"))
        self.root.Put(key=b"ready")

    def counts(self):
        """A request that is answered has reached one of the first two servers."""
        servers = json.loads(difato("status", "--json"))[:2]
        return {
            "ordered": max(it["delivered"] for it in servers),
            "queries": max(it["counters"]["queries_answered"] for it in servers),
        }

    def cost(self, calls):
        before = self.counts()
        calls()
        cost = {name: count - before[name] for name, count in self.counts().items()}
        print(calls.__name__, cost)
        return cost

    def read_serializably(self, spans):
        answers = together(self.root, "Range", [it | {"serializable": True} for it in spans])
        self.assertEqual([it.kvs[0].value for it in answers], [it["key"] for it in spans])

    def put_all(self):
        answers = together(self.root, "Put", [{"key": key, "value": key} for key in KEYS])
        revisions = [answer.header.revision for answer in answers]
        self.assertEqual(sorted(revisions), list(range(min(revisions), max(revisions) + 1)))
        [stored] = together(self.root, "Range", [prefix(b"k/") | {"keys_only": True}])
        self.assertEqual([entry.mod_revision for entry in stored.kvs], revisions)


class Writes(OwnCluster):
    def until_bundled(self):
        until(lambda: self.cost(self.put_all)["ordered"] < len(KEYS) / 5)

    def test_writes_share_requests_only_if_they_arrive_together(self):
        def put_singly():
            for key in KEYS[:20]:
                self.root.Put(key=key)

        self.start_cluster()
        self.until_bundled()
        until(lambda: self.cost(put_singly)["ordered"] == 20)

    def test_each_write_has_its_own_result_and_stamp_beside_a_liar(self):
        self.start_cluster(lies=True)
        self.until_bundled()
        # The results of the transactions that fail do not fit into the reply to a bundle.
        self.root.Put(key=b"long", value=b"v" * 2000)
        create = [
            {
                "compare": [{"key": key, "target": "VERSION", "version": 0}],
                "success": [{"request_put": {"key": key}}],
                "failure": [
                    {"request_put": {"key": b"failures"}},
                    {"request_range": {"key": b"long"}},
                ],
            }
            for key in [b"a", b"b", b"c", b"d"] * 250
        ]
        failed = [it for it in together(self.root, "Txn", create) if not it.succeeded]
        values = [it.responses[1].response_range.kvs[0].value for it in failed]
        self.assertEqual(values, [b"v" * 2000] * 996)
        self.assertEqual(self.root.Range(key=b"failures")["kvs"][0]["version"], "996")

        busy = self.root.endpoint
        self.root = Caller(self.serve("etcd"))
        self.enable()
        self.add_user("ann", WRITE=b"k/")
        ann = self.login("ann", busy)
        leases = [0, 77, self.lease(b"k/own"), self.lease(b"foreign")] * 250
        puts = [{"key": key, "lease": lease} for key, lease in zip(KEYS, leases, strict=False)]
        self.assertEqual([it is None for it in together(ann, "Put", puts)], [False, True] * 500)
        # The busy front end still has the policy that allows them.
        self.root.UserRevokeRole(name="ann", role="ann")
        self.assertEqual(together(ann, "Put", puts), [None] * 1000)


class ManyKeys(OwnCluster):
    def test_serializable_reads_share_queries(self):
        def read_keys():
            self.read_serializably([{"key": key} for key in KEYS])

        def are_bundled():
            cost = self.cost(read_keys)
            return cost["ordered"] == 0 and cost["queries"] < len(KEYS) / 5

        self.start_cluster()
        self.put_all()
        until(are_bundled)


class Values(OwnCluster):
    def test_the_read_for_a_test_of_a_value_is_not_ordered_behind_writes(self):
        def replace(key):
            # With `prev_kv`, each transaction is a request of its own.
            put = {"request_put": {"key": key, "value": key, "prev_kv": True}}
            for value in [key, b"another"] * 10:
                test = {"key": key, "target": "VALUE", "value": value}
                answer = self.root.Txn(compare=[test], success=[put])
                self.assertEqual(answer.get("succeeded", False), value == key)

        def replace_side_by_side():
            side_by_side(replace, KEYS[:16])

        def is_cheap():
            cost = self.cost(replace_side_by_side)
            return cost["queries"] >= 320 and cost["ordered"] < 1.1 * 320

        self.start_cluster()
        self.put_all()
        until(is_cheap)


class ManyLists(OwnCluster):
    def test_lists_wait_for_their_queries_and_are_not_ordered(self):
        def read_lists():
            self.read_serializably([prefix(KEYS[0])])  # Now this list is known to be small.
            self.read_serializably([prefix(KEYS[0])] * len(KEYS))

        self.start_cluster()
        self.put_all()
        until(lambda: self.cost(read_lists)["ordered"] == 0)
