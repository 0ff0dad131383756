"""Crowds at one front end, and clusters that are slow or silent."""

import base64
import json
import os
import queue
import signal
import subprocess
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor, wait
from itertools import islice
from pathlib import Path

import grpc
from etcd3 import etcdrpc as rpc
from frames import END_STREAM, Call, connect
from harness import KIND, PATIENCE_S, Process, run, until
from single import Single, front_end, only_difato, request
from test_monitoring import scrape

LONG = bool(os.environ.get("CI_LONG"))
MIB = 1 << 20
BUDGET = 128 * MIB
HAS_LEADER = [("hasleader", "true")]
PUT = rpc.PutRequest(key=b"small")
LARGE_PUT = rpc.PutRequest(key=b"large", value=b"v" * 1_000_000)
WATCH = rpc.WatchRequest(create_request={"key": b"small"})


def first_mib(count):
    """The request for so many MiB of the list."""
    return rpc.RangeRequest(key=b"list/", range_end=b"list/%02d" % count)


def put_tiny(kv, prefix, count):
    def put(first):
        keys = [b"%s%05d" % (prefix, number) for number in range(first, first + 125)]
        puts = [{"request_put": {"key": key}} for key in keys]
        return kv.Txn.future(rpc.TxnRequest(success=puts), PATIENCE_S)

    for done in [put(first) for first in range(0, count, 125)]:
        done.result()


class Clients(Single):
    def channel(self):
        """Each has its own connection."""
        options = [("grpc.max_receive_message_length", -1), ("grpc.use_local_subchannel_pool", 1)]
        channel = grpc.insecure_channel(self.url.removeprefix("http://"), options)
        self.addCleanup(channel.close)
        return channel

    def kv(self):
        return rpc.KVStub(self.channel())

    def used(self, share):
        return scrape(self.url)("difato_etcd_budget_used_bytes", share=share)

    def call(self, method):
        call = Call(self.url, method)
        self.addCleanup(call.close)
        return call

    def renewal(self):
        grant = rpc.LeaseStub(self.channel()).LeaseGrant(rpc.LeaseGrantRequest(TTL=600), PATIENCE_S)
        return rpc.LeaseKeepAliveRequest(ID=grant.ID)

    def assert_renews(self, renewal):
        call = self.call("Lease/LeaseKeepAlive")
        call.send(renewal)
        self.assertEqual(next(call.answers(rpc.LeaseKeepAliveResponse)).TTL, 600)


@only_difato
class Crowds(Clients):
    @classmethod
    def setUpClass(cls):
        change = "space", "change", os.environ["SUITE"], "--client=0", "--max-entry-bytes=1.5MiB"
        run(os.environ["DIFATO"], *change)

    def setUp(self):
        self.url = self.serve("--listen=0", f"--memory-budget={BUDGET}")
        self.idle_memory = self.peak_memory()

    def peak_memory(self):
        status = Path(f"/proc/{self.server.pid}/status").read_text()
        return int(status.partition("VmHWM:")[2].split()[0]) << 10

    def assert_within_budget(self):
        self.assertLess(self.peak_memory() - self.idle_memory, BUDGET)

    def fill(self):
        kv = self.kv()
        if kv.Range(first_mib(1), PATIENCE_S).count == 0:
            for part in range(36):
                keys = [b"list/%02d/%02d" % (part, number) for number in range(32)]
                puts = [{"request_put": {"key": key, "value": b"v" * (MIB // 32)}} for key in keys]
                kv.Txn(rpc.TxnRequest(success=puts), PATIENCE_S)

    def test_many_lists_stay_within_the_budget_while_writes_go_on(self):
        self.fill()
        sizes = [30, 2] * 200 if LONG else [12, 2] * 20

        def count(mib):
            return len(self.kv().Range(first_mib(mib), 5 * PATIENCE_S, HAS_LEADER).kvs) // 32

        kv = self.kv()
        with ThreadPoolExecutor(len(sizes)) as pool:
            lists = [pool.submit(count, mib) for mib in sizes]
            while not all(one.done() for one in lists):
                kv.Put(PUT, metadata=HAS_LEADER)
        self.assertEqual([one.result() for one in lists], sizes)
        self.assert_within_budget()
        until(lambda: self.used("bulk") + self.used("pages") + self.used("requests") == 0)

    def test_a_list_beyond_its_share_runs_alone_and_its_stalled_reader_has_to_go(self):
        self.fill()
        self.call("KV/Range").send(first_mib(36), flags=END_STREAM)
        until(lambda: self.used("bulk") > 36 * MIB)
        kv = self.kv()
        # These need nothing of what that reader holds.
        kv.Put(PUT, PATIENCE_S)
        self.assertEqual(kv.Range(first_mib(1), PATIENCE_S).count, 32)
        self.assertGreater(self.used("bulk"), 36 * MIB)
        self.assertEqual(len(kv.Range(first_mib(36), PATIENCE_S).kvs), 36 * 32)
        self.until_logged("did not read its answers")

    def test_short_lists_pass_a_slow_reader_and_the_long_list_that_waits_for_it(self):
        self.fill()
        reader = self.call("KV/Range")
        reader.send(first_mib(36), flags=END_STREAM)
        reader.take(1)
        other = self.kv().Range.future(first_mib(36), PATIENCE_S)
        channel = self.channel()
        stream = channel.unary_stream("/etcdserverpb.KV/RangeStream")
        # It reads just fast enough to keep its connection.
        with ThreadPoolExecutor() as pool:
            short = [
                pool.submit(rpc.KVStub(channel).Range, first_mib(4), PATIENCE_S),
                pool.submit(lambda: list(stream(first_mib(5).SerializeToString(), PATIENCE_S))),
                pool.submit(request, self.url, "/v3/lease/leases", body="{}"),
            ]
            while wait(short, 0.1).not_done:
                reader.take(120_000)
        self.assertEqual(len(short[0].result().kvs), 4 * 32)
        self.assertGreater(sum(map(len, short[1].result())), 5 * MIB)
        self.assertEqual(short[2].result()[0], 200)
        self.assertGreater(self.used("bulk"), 18 * MIB)
        self.assertEqual(next(reader.answers(rpc.RangeResponse)).count, 36 * 32)
        self.assertEqual(other.result().count, 36 * 32)

    def test_an_answer_gives_its_bytes_back_as_it_is_sent(self):
        self.fill()
        reader = self.call("KV/Range")
        reader.send(first_mib(36), flags=END_STREAM)
        reader.take(30 * MIB)
        self.assertTrue(5 * MIB < self.used("bulk") < 10 * MIB, self.used("bulk"))
        self.assertEqual(len(self.kv().Range(first_mib(7), PATIENCE_S).kvs), 7 * 32)
        self.assertEqual(next(reader.answers(rpc.RangeResponse)).count, 36 * 32)

    def test_lists_that_are_longer_than_they_begin_stay_within_the_budget(self):
        self.fill()
        put_tiny(self.kv(), b"list-", 10_500)

        def count(number):
            # No two have the same range, so no size is known.
            asked = rpc.RangeRequest(key=b"list-%05d" % number, range_end=b"list/20")
            return len(self.kv().Range(asked, 5 * PATIENCE_S).kvs) + number

        with ThreadPoolExecutor(12) as pool:
            self.assertEqual(set(pool.map(count, range(12))), {10_500 + 20 * 32})
        self.assert_within_budget()
        until(lambda: self.used("bulk") + self.used("pages") == 0)

    def test_stalled_readers_of_single_pages_stay_within_the_budget(self):
        self.fill()
        calls = [self.call("KV/Range") for _ in range(200)]
        for call in calls:
            call.send(first_mib(2), flags=END_STREAM)
        self.until_logged("did not read its answers")
        self.assert_renews(self.renewal())
        self.assert_within_budget()
        for call in calls:
            call.close()
        until(lambda: self.used("answers") == 0)

    def read_while_another_list_waits(self, bytes_per_s):
        """Reads a list at that rate for 8 s, and then the rest. Returns the count of its keys."""
        self.fill()
        reader = self.call("KV/Range")
        reader.send(first_mib(36), flags=END_STREAM)
        reader.take(1)
        other = self.kv().Range.future(first_mib(36), PATIENCE_S)
        began = time.monotonic()
        try:
            for step in range(80):
                time.sleep(max(0, began + step / 10 - time.monotonic()))
                reader.take(bytes_per_s // 10)
            return next(reader.answers(rpc.RangeResponse)).count
        finally:
            self.assertEqual(other.result().count, 36 * 32)

    def test_a_reader_above_the_least_rate_keeps_its_connection(self):
        self.assertEqual(self.read_while_another_list_waits(2_000_000), 36 * 32)

    def test_a_reader_below_the_least_rate_loses_its_connection(self):
        self.assertRaises(ConnectionError, self.read_while_another_list_waits, 100_000)
        self.until_logged("did not read its answers")

    def test_half_a_message_times_out_but_a_program_that_rests_is_left_alone(self):
        self.fill()
        resting = self.call("Watch/Watch")
        resting.send(rpc.WatchRequest(create_request={"key": bytes(4096)}))
        events = resting.answers(rpc.WatchResponse)
        self.assertTrue(next(events).created)
        reader = self.call("KV/Range")
        reader.send(first_mib(2), flags=END_STREAM)
        for method in "Watch/Watch", "KV/Range", "KV/Put":
            self.call(method).begin(MIB)
        until(lambda: self.used("requests") and self.used("writes"))
        self.until_logged("to arrive", 3)
        until(lambda: self.used("requests") + self.used("writes") == 0)
        resting.send(WATCH)
        self.assertTrue(next(events).created)
        self.assertEqual(next(reader.answers(rpc.RangeResponse)).count, 2 * 32)

    def test_large_writes_of_many_programs_wait_for_their_turn(self):
        stubs = [self.kv() for _ in range(300)]
        puts = [kv.Put.future(LARGE_PUT, 5 * PATIENCE_S, HAS_LEADER) for kv in stubs]
        body = json.dumps({"key": "AA==", "value": base64.b64encode(LARGE_PUT.value).decode()})
        with ThreadPoolExecutor(20) as pool:
            posts = pool.map(lambda _: request(self.url, "/v3/kv/put", body=body)[0], range(20))
            self.assertEqual(set(posts), {200})
        self.assertEqual(len({put.result().header.revision for put in puts}), 300)
        self.assert_within_budget()
        until(lambda: self.used("requests") + self.used("writes") == 0)

    def test_renewals_and_other_programs_pass_the_waiting_writes_of_a_connection(self):
        renewal = self.renewal()
        channel = self.channel()
        kv = rpc.KVStub(channel)
        # These take the memory of writes, until they have stalled for too long.
        for _ in range(3):
            self.call("KV/Put").begin(1_300_000)
        until(lambda: self.used("writes") > 7 * MIB)
        puts = [kv.Put.future(LARGE_PUT, 5 * PATIENCE_S) for _ in range(300 if LONG else 100)]
        until(lambda: self.used("requests") > MIB)
        renewed = next(rpc.LeaseStub(channel).LeaseKeepAlive(iter([renewal]), PATIENCE_S))
        passed = [renewed, kv.Put(PUT, PATIENCE_S), self.kv().Put(LARGE_PUT, PATIENCE_S)]
        revisions = sorted(put.result().header.revision for put in puts)
        self.assertLess(max(answer.header.revision for answer in passed), revisions[50])
        self.until_logged("stalled while others waited")

    def test_many_programs_get_values_that_the_front_end_did_not_expect_to_be_large(self):
        keys = [b"large/%d" % number for number in range(10)]
        stubs = [self.kv() for _ in range(300)]
        for key in keys:
            stubs[0].Put(rpc.PutRequest(key=key, value=LARGE_PUT.value), PATIENCE_S)
        # All are connected before the first one asks.
        for kv in stubs:
            kv.Range(rpc.RangeRequest(key=b"small"), PATIENCE_S)
        asked = zip(stubs, keys * 30, strict=True)
        gets = [kv.Range.future(rpc.RangeRequest(key=key), 5 * PATIENCE_S) for kv, key in asked]
        self.assertTrue(all(get.result().kvs[0].value == LARGE_PUT.value for get in gets))
        self.assert_within_budget()

    def test_a_snapshot_counts_as_bulk_and_waits_for_its_memory(self):
        self.fill()
        self.call("Maintenance/Snapshot").send(rpc.SnapshotRequest(), flags=END_STREAM)
        until(lambda: self.used("bulk") > 12 * MIB)
        pieces = rpc.MaintenanceStub(self.channel()).Snapshot(rpc.SnapshotRequest(), PATIENCE_S)
        self.assertGreater(sum(len(piece.blob) for piece in pieces), 36 * MIB)
        self.until_logged("did not read its answers")
        self.assert_within_budget()
        until(lambda: self.used("bulk") == 0)

    def test_unfinished_requests_stay_within_the_budget(self):
        head = b"POST /v3/kv/range HTTP/1.1\r\nContent-Length: 2000000\r\n\r\n"
        for _ in range(200):
            sender = connect(self.url)
            self.addCleanup(sender.close)
            sender.sendall(head + b" " * MIB)
        self.until_logged("unanswered requests fill their memory")
        self.kv().Put(rpc.PutRequest(key=b"small", value=bytes(10_000)), PATIENCE_S)
        self.assert_within_budget()

    def test_a_stream_takes_many_small_frames_while_its_answers_are_not_read(self):
        count = 60_000 if LONG else 10_000
        renewals = self.call("Lease/LeaseKeepAlive")
        renewals.send(self.renewal(), count)
        watches = self.call("Watch/Watch")
        watches.send(rpc.WatchRequest(cancel_request={"watch_id": 7}), 60_000)
        watches.send(WATCH)
        self.assertTrue(next(watches.answers(rpc.WatchResponse)).created)
        answers = islice(renewals.answers(rpc.LeaseKeepAliveResponse), count)
        self.assertEqual({answer.TTL for answer in answers}, {600})
        self.assertEqual(self.used("requests"), 0)

    def test_renewals_pass_when_no_other_call_does(self):
        renewal = self.renewal()
        watch = [self.channel().unary_stream("/grpc.health.v1.Health/Watch") for _ in range(2)]
        streams = [watch[number % 2](b"") for number in range(1100)]
        self.until_logged("896 calls are open")
        self.assert_renews(renewal)
        for stream in streams:
            stream.cancel()
        until(lambda: request(self.url, "/v3/lease/leases", body="{}")[0] == 200)

    def test_connections_follow_the_hard_limit_and_leave_room_for_probes_and_renewals(self):
        renewal = self.renewal()
        self.launch(["prlimit", "--nofile=100:528", *front_end("--listen=0")])
        self.url = self.server.line().split()[-1]
        idle = [connect(self.url) for _ in range(600)]
        self.until_logged("350 connections are open")
        self.assertEqual(request(self.url, "/livez")[0], 200)
        self.assert_renews(renewal)
        self.assertIn("too many connections", request(self.url, "/v3/lease/leases", body="{}")[1])
        for connection in idle:
            connection.close()
        until(lambda: request(self.url, "/v3/lease/leases", body="{}")[0] == 200)

    def test_a_tiny_budget_is_refused(self):
        self.assertIn("at least 128MiB", run(*front_end("--memory-budget=1MiB"), fails=True))


@only_difato
class BadDays(Clients):
    """Each test has its own cluster."""

    def setUp(self):
        difato = os.environ["DIFATO"]
        self.folder = Path(tempfile.mkdtemp())
        cluster = self.folder / "cluster"
        library = self.folder / "slow.so"
        source = Path(__file__).resolve().parents[1] / "cluster/slow_disks.c"
        run("cc", "-shared", "-fPIC", source, "-o", library)
        run(difato, "cluster", "init", cluster, KIND)
        slow = os.environ | {"LD_PRELOAD": str(library), "SLOW_DISK": f"{self.folder}/"}
        self.processes = []
        for server in "012":
            for role in "host-agent", "guest-replica":
                command = [difato, role, "--dir", cluster, "--id", server]
                self.processes.append(Process(*command, env=slow, stderr=subprocess.DEVNULL))
                self.addCleanup(self.processes[-1].close)
        self.launch([difato, "etcd", "--listen=0"], DIFATO_DIR=cluster)
        self.url = self.server.line().split()[-1]
        self.kv().Put(PUT, PATIENCE_S)

    def signal_two_servers(self, number):
        for process in self.processes[:4]:
            process.send_signal(number)

    def test_an_idle_front_end_notices_a_pause_and_a_call_without_a_deadline_outlasts_it(self):
        channel = self.channel()
        # This call sends nothing to the cluster.
        check = channel.unary_unary("/grpc.health.v1.Health/Check")
        self.signal_two_servers(signal.SIGSTOP)
        error = until(lambda: check.future(b"", metadata=HAS_LEADER).exception())
        self.assertEqual(error.details(), "etcdserver: no leader")
        put = rpc.KVStub(channel).Put.future(PUT)
        time.sleep(4)
        self.assertFalse(put.done())
        self.signal_two_servers(signal.SIGCONT)
        put.result(PATIENCE_S)
        check(b"", metadata=HAS_LEADER)

    def slow_down(self, milliseconds):
        for call in "msync", "fdatasync":
            (self.folder / call).write_text(str(milliseconds))

    def test_reads_that_wait_for_a_sync_let_the_next_ones_begin(self):
        kv = self.kv()
        put_tiny(kv, b"tiny/", 12_000)
        kv.Put(LARGE_PUT, PATIENCE_S)
        # The write keeps each from being answered without a sync.
        calls = []
        for wanted in {"key": b"tiny/", "range_end": b"tiny0"}, {"key": b"large"}:
            operations = [{"request_put": {"key": b"small"}}, {"request_range": wanted}]
            calls.append(rpc.TxnRequest(success=operations))
            kv.Txn(calls[-1], PATIENCE_S)
        calls = [calls[0]] * 2 + [calls[1]] * 22
        self.slow_down(5 * PATIENCE_S * 1000)
        answers = [self.kv().Txn.future(txn, 5 * PATIENCE_S) for txn in calls]
        # Only the first in line has memory before its turn, and 12 MiB have a turn at a time.
        until(lambda: self.used("pages") + self.used("bulk") > 20 * MIB)
        self.assertFalse(any(answer.done() for answer in answers))
        self.slow_down(0)
        found = [len(answer.result().responses[1].response_range.kvs) for answer in answers]
        self.assertEqual(found, [12_000] * 2 + [1] * 22)

    def test_q15_lists_beside_slow_writes_are_queried_and_give_the_same_answers(self):
        kv = self.kv()
        put_tiny(kv, b"tiny/", 1_000)
        revision = kv.Put(rpc.PutRequest(key=b"tiny/00500", value=b"new")).header.revision
        kinds = [
            {},
            {"limit": 100},
            {"limit": 300, "sort_order": "DESCEND"},
            {"keys_only": True, "revision": revision - 1},
            {"min_mod_revision": revision},
            {"limit": 3, "sort_target": "MOD", "sort_order": "DESCEND"},
            {"limit": 3, "sort_target": "VALUE", "sort_order": "DESCEND"},
        ]

        def ask(kind):
            found = kv.Range(rpc.RangeRequest(key=b"tiny/", range_end=b"tiny0", **kind), PATIENCE_S)
            return found.count, found.more, list(found.kvs)

        def answered():
            words = "status", "--json", "--dir", self.folder / "cluster"
            printed = subprocess.run([os.environ["DIFATO"], *words], capture_output=True).stdout
            return json.loads(printed)[1]["counters"]["queries_answered"]

        expected = [ask(kind) for kind in kinds]
        # Without a third server, a query that must be current fails while a write is open (Q11).
        for process in self.processes[4:]:
            process.close()
        self.slow_down(200)
        kv.Put(PUT, PATIENCE_S)

        def are_queried():
            before = answered()
            with ThreadPoolExecutor(len(kinds)) as pool:
                lists = [pool.submit(ask, kind) for kind in kinds]
                while not all(it.done() for it in lists):
                    kv.Put(PUT, PATIENCE_S)
            self.assertEqual([it.result() for it in lists], expected)
            return answered() >= before + len(kinds)

        until(are_queried)

    def test_slow_disks_do_not_look_like_a_lost_quorum(self):
        renewal = self.renewal()
        channel = self.channel()
        requests = queue.Queue()
        self.addCleanup(requests.put, None)
        renew = rpc.LeaseStub(channel).LeaseKeepAlive
        renewals = renew(iter(requests.get, None), 5 * PATIENCE_S, HAS_LEADER)
        watch = rpc.WatchStub(channel).Watch(iter([WATCH]), 5 * PATIENCE_S, HAS_LEADER)
        self.assertTrue(next(watch).created)
        self.kv().Put(PUT, PATIENCE_S)
        self.assertTrue(next(watch).events)
        self.slow_down(1500)
        for _ in range(8 if LONG else 1):
            requests.put(renewal)
            put = rpc.KVStub(channel).Put.future(PUT, metadata=HAS_LEADER)
            self.assertEqual(request(self.url, "/v3/kv/put", body='{"key": "AA=="}')[0], 200)
            revision = put.result(PATIENCE_S).header.revision
            self.assertEqual(next(renewals).TTL, 600)
            self.assertEqual(next(watch).events[0].kv.mod_revision, revision)
