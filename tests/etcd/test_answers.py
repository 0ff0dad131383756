"""A front end never answers from an old view, and never loses the outcome of a write.

These tests pause servers, or need them quiet, so they have clusters of their own.
"""

import os
import queue
import signal
import subprocess
import tempfile
import threading
import time
import unittest
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack, closing, contextmanager
from unittest import mock

from callers import prefix
from differential.stores import Failure, difato, failure, merged, new_space, start_front_end
from differential.watches import Stream
from harness import PATIENCE_S, REAL_ETCD, Process, until

SESSION_EXPIRED = Failure(2, "mutex: session is expired")
MOD_REVISION = 2
KEYS = [b"large/%03d" % number for number in range(100)]


def large(key):
    return key.ljust(1_000_000, b"v")


@contextmanager
def paused(*processes):
    for process in processes:
        process.send_signal(signal.SIGSTOP)
    try:
        yield
    finally:
        for process in processes:
            process.send_signal(signal.SIGCONT)


@contextmanager
def writing(store):
    """Writes an unrelated key again and again."""
    ended = threading.Event()

    def write():
        while not ended.is_set():
            store.ask("Put", key=b"busy")

    with ThreadPoolExecutor() as pool:
        writer = pool.submit(write)
        try:
            yield
        finally:
            ended.set()
        writer.result()


def burst(stores, method, requests):
    """Sends all requests at once, to the stores in turn."""
    return [stores[at % len(stores)].begin(method, it) for at, it in enumerate(requests)]


def answers_of(calls):
    failures = [failure(call) for call in calls if call.exception()]
    assert not failures, f"{len(failures)} calls have failed: {set(failures)}"
    return [call.result() for call in calls]


def count(store, start, **options):
    return store.ask("Range", **prefix(start), count_only=True, **options).get("count", 0)


@unittest.skipIf(REAL_ETCD, "it starts servers of DifATo")
class Answers(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        folder = cls.enterClassContext(tempfile.TemporaryDirectory()) + "/c"
        cls.enterClassContext(mock.patch.dict(os.environ, DIFATO_DIR=folder))
        difato("cluster", "init", folder, "--durability=process")

        def start(role, server):
            command = os.environ["DIFATO"], role, "--dir", folder, "--id", server
            return cls.enterClassContext(closing(Process(*command, stderr=subprocess.DEVNULL)))

        cls.hosts = [start("host-agent", server) for server in range(3)]
        for server in range(3):
            start("guest-replica", server)
        ready = os.environ["DIFATO"], "space", "list"
        until(lambda: subprocess.run(ready, capture_output=True).returncode == 0)

    def serve(self, space=None):
        """Returns two front ends of one space."""
        stack = self.enterContext(ExitStack())
        space = space or new_space()
        return [start_front_end(stack, space) for _ in range(2)]

    def test_a_burst_of_writes_gets_all_its_large_values(self):
        stores = self.serve("etcd")
        for key in KEYS:
            stores[0].ask("Put", key=key, value=large(key))
        conflicts = [
            {
                "compare": [{"key": key, "target": MOD_REVISION, "mod_revision": 1}],
                "success": [{"request_put": {"key": key}}],
                "failure": [{"request_range": {"key": key}}],
            }
            for key in KEYS
        ]
        deletes = [{"key": key, "prev_kv": True} for key in KEYS]
        for method, requests, entries in [
            ("Txn", conflicts, lambda it: it["responses"][0]["response_range"]["kvs"]),
            ("DeleteRange", deletes, lambda it: it["prev_kvs"]),
        ]:
            with self.subTest(method):
                # After small replies, a front end has many requests in flight.
                for store in stores * 60:
                    store.ask("Put", key=b"small")
                with paused(*self.hosts):
                    calls = burst(stores, method, requests)
                    time.sleep(0.2)  # The length of the fault.
                with paused(*(store.process for store in stores)):
                    time.sleep(1)  # Meanwhile the replies pile up at the servers.
                for key, answer in zip(KEYS, answers_of(calls), strict=True):
                    self.assertTrue([it["value"] for it in entries(answer)] == [large(key)], key)
        self.assertEqual(count(stores[0], b"large/"), 0)

    def test_an_expired_key_disappears_for_a_serializable_reader_in_a_quiet_cluster(self):
        writer, reader = self.serve()
        lease = writer.ask("LeaseGrant", TTL=600)["ID"]
        writer.ask("Put", key=b"holder/lives", lease=lease)

        def put_with_short_lease():
            lease = writer.ask("LeaseGrant", TTL=5)["ID"]
            answer = writer.call("Put", {"key": b"holder/dies", "lease": lease})
            return not isinstance(answer, Failure) and answer["header"]["revision"]

        written = until(put_with_short_lease)
        writer.process.kill()

        def has_expired():
            answer = reader.ask("Range", **prefix(b"holder/"), serializable=True)
            return answer["header"]["revision"] > written and answer["kvs"]

        self.assertEqual([entry["key"] for entry in until(has_expired)], [b"holder/lives"])

    def test_a_waiter_whose_lease_has_ended_does_not_lead(self):
        store, sleeper = self.serve()
        for method in "Lock", "Campaign":
            with self.subTest(method):
                self.revoke_behind_a_paused_front_end(method, store, sleeper)

    def revoke_behind_a_paused_front_end(self, method, store, sleeper):
        name = method.encode()
        leases = [store.ask("LeaseGrant", TTL=600)["ID"] for _ in range(3)]
        store.ask(method, name=name, lease=leases[0])
        second = sleeper.begin(method, {"name": name, "lease": leases[1]})
        until(lambda: count(store, name) == 2)
        third = store.begin(method, {"name": name, "lease": leases[2]})
        until(lambda: count(store, name) == 3)
        with closing(Stream(sleeper)) as events:
            # With this, the front end has handled all earlier events, and waits for the next.
            events.create(prefix(name + b"/"))
            events.catch_up(store.ask("Range", key=name)["header"]["revision"])
            with paused(sleeper.process):
                store.ask("LeaseRevoke", ID=leases[0])
                store.ask("LeaseRevoke", ID=leases[1])
                third.result()
            self.assertEqual(failure(second), SESSION_EXPIRED)

    def slow_grant(self, store):
        with paused(*self.hosts):
            grant = store.begin("LeaseGrant", {"TTL": 600})
            time.sleep(0.9)  # The length of the fault.
        return grant.result()["ID"]

    def renew_impatiently(self, store, lease):
        """Sends three renewals as Go's client does. Returns the stream of answers."""
        requests = queue.Queue()
        self.addCleanup(requests.put, None)
        answers = store.start("stream_stream", "LeaseKeepAlive", iter(requests.get, None), None)
        self.addCleanup(answers.cancel)
        for _ in range(3):
            requests.put({"ID": lease})
            time.sleep(0.5)
        return answers

    def test_the_first_renewal_does_not_revive_a_lease_that_was_revoked_elsewhere(self):
        granter, other = self.serve()
        lease = self.slow_grant(granter)
        other.ask("LeaseRevoke", ID=lease)
        with paused(*self.hosts):
            began = time.monotonic()
            answers = self.renew_impatiently(granter, lease)
        ttl = next(answers).get("TTL", 0)
        # On a starved machine, the front end may come to answer from its memory.
        self.assertTrue(ttl == 0 or time.monotonic() - began >= 2.5, ttl)

    def test_a_read_lets_the_first_renewal_be_answered_before_memory_alone_may(self):
        granter, _ = self.serve()

        def is_answered_early():
            lease = self.slow_grant(granter)
            with ThreadPoolExecutor() as pool, paused(*self.hosts):
                began = time.monotonic()
                answer = pool.submit(next, self.renew_impatiently(granter, lease))
                is_early = wait([answer], timeout=0.9).done and time.monotonic() - began < 2.5
            return is_early and 0 < answer.result()["TTL"] < 600

        until(is_answered_early)

    def test_a_range_stream_has_no_empty_chunk_after_many_deletions(self):
        store, other = self.serve()
        keys = [b"pods/%05d" % number for number in range(24_002)]
        for at in range(0, len(keys), 128):
            store.ask("Txn", success=[{"request_put": {"key": key}} for key in keys[at : at + 128]])
        doomed = [{"request_delete_range": {"key": key}} for key in keys[:-2]]
        for at in range(0, len(doomed), 128):
            revision = store.ask("Txn", success=doomed[at : at + 128])["header"]["revision"]
        other.ask("Put", key=b"busy")
        with writing(other):
            for options in {}, {"revision": revision}, {"revision": revision, "limit": 1}:
                answer = merged(store.stream("RangeStream", prefix(b"pods/") | options))
                expected = keys[-2:][: options.get("limit")]
                self.assertEqual([entry["key"] for entry in answer["kvs"]], expected)
                self.assertEqual((answer["count"], "more" in answer), (2, "limit" in options))

    def test_an_automatic_compaction_spares_a_watch_while_many_leases_expire(self):
        space = new_space()
        difato("space", "change", space, "--client=0", "--auto-compaction=1000")
        store, watcher = self.serve(space)
        leases = []
        with closing(Stream(watcher)) as events:
            events.create({"key": b"unrelated"})
            with paused(watcher.process), writing(store):
                while len(leases) < 3000:
                    grants = answers_of(burst([store], "LeaseGrant", [{"TTL": 5}] * 100))
                    new = [grant["ID"] for grant in grants]
                    puts = [{"request_put": {"key": b"node/%d" % it, "lease": it}} for it in new]
                    if not isinstance(store.call("Txn", {"success": puts}), Failure):
                        leases += new
                until(lambda: count(store, b"node/") == 0)
            store.ask("Put", key=b"unrelated")
            while not events.log[0]:
                events.take(PATIENCE_S)
            self.assertEqual(events.log[0][0].get("kv", {}).get("key"), b"unrelated", events.log)
