"""Python's `etcd3`."""

import queue
from concurrent.futures import ThreadPoolExecutor

import grpc
from etcd3.events import DeleteEvent
from etcd3.exceptions import PreconditionFailedError, RevisionCompactedError

from harness import PATIENCE_S, Suite, until


class Python(Suite):
    def setUp(self):
        self.client, self.other = self.connect(0), self.connect(1)

    def watch(self, prefix, **options):
        """Returns a function that waits for the next answer of a watch at the other endpoint."""
        answers = queue.Queue()
        watch = self.other.add_watch_prefix_callback(prefix, answers.put, **options)
        self.addCleanup(self.other.cancel_watch, watch)
        return lambda: answers.get(timeout=PATIENCE_S)

    def test_keys_and_values_are_any_bytes(self):
        keys = [b"bytes/", b"bytes/\0", b"bytes/\0\xff", "bytes/ü".encode(), b"bytes/\xff"]
        for key in keys:
            self.client.put(key, key)
        found = self.other.get_prefix("bytes/", sort_order="descend")
        self.assertEqual([(it.key, value) for value, it in found], list(zip(keys, keys))[::-1])
        self.assertEqual(self.client.delete_prefix("bytes/").deleted, len(keys))
        self.assertEqual(self.client.get(keys[0]), (None, None))

    def test_versions_begin_anew_after_a_delete(self):
        for _ in range(2):
            first = self.client.put("version", "same", prev_kv=True)
            self.assertFalse(first.HasField("prev_kv"))
            self.assertTrue(self.client.replace("version", "same", "same"))
            entry, created = self.other.get("version")[1], first.header.revision
            self.assertEqual((entry.create_revision, entry.mod_revision, entry.version),
                             (created, created + 1, 2))
            self.assertTrue(self.client.delete("version"))

    def test_nested_transactions_compare_the_state_before(self):
        op = self.client.transactions
        inner = op.txn([op.version("txn/a") == 0], [op.put("txn/b", "1")], [op.put("txn/b", "2")])
        for value, all_equal in (b"1", True), (b"2", False):
            _, answers = self.client.transaction(
                [], [op.put("txn/a", "1"), inner, op.get("txn/", "txn0")], [])
            self.assertEqual([value for value, _ in answers[2]], [b"1", value])
            passed, _ = self.client.transaction([op.value("txn/", "txn0") == "1"], [], [])
            self.assertEqual(passed, all_equal)
        with self.assertRaisesRegex(grpc.RpcError, "duplicate key given in txn request"):
            self.client.transaction([], [op.put("txn/b", "3"), inner], [])

    def test_watches_report_events_progress_and_compaction(self):
        op, answer = self.client.transactions, self.watch("watch/", prev_kv=True)
        first = self.client.put("watch/b", "1").header.revision
        self.assertEqual([event.mod_revision for event in answer().events], [first])
        self.client.transaction([], [op.delete("watch/b"), op.put("watch/a", "2")], [])
        self.assertEqual([(event.key, event.prev_value, event.value) for event in answer().events],
                         [(b"watch/b", b"1", b""), (b"watch/a", b"", b"2")])
        progress = self.watch("idle/", progress_notify=True)()
        self.assertEqual((progress.events, progress.header.revision), ([], first + 1))

        self.other.compact(first + 1)
        error = self.watch("watch/", start_revision=first)()
        self.assertIsInstance(error, RevisionCompactedError)
        self.assertEqual(error.compacted_revision, first + 1)
        self.client.put("watch/c", "3")
        self.assertEqual(answer().events[0].key, b"watch/c")

    def test_leases(self):
        lease = self.client.lease(600, lease_id=42)
        self.assertRaises(PreconditionFailedError, self.other.lease, 600, lease_id=42)
        for key in "lease/b", "lease/a", "lease/unbound":
            self.client.put(key, "", lease=lease)
        last = self.other.put("lease/unbound", "").header.revision
        self.assertEqual([renewal.TTL for renewal in self.other.refresh_lease(42)], [600])
        self.assertEqual(sorted(lease.keys), [b"lease/a", b"lease/b"])
        answer = self.watch("lease/")
        lease.revoke()
        self.assertEqual([(type(it), it.key, it.mod_revision) for it in answer().events],
                         [(DeleteEvent, key, last + 1) for key in (b"lease/a", b"lease/b")])
        self.assertEqual((lease.refresh()[0].TTL, lease.remaining_ttl), (0, -1))

    def test_a_lock_passes_on_when_its_lease_runs_out(self):
        first, second = self.client.lock("short", ttl=3), self.other.lock("short", ttl=600)
        answer = self.watch("/locks/short")
        self.assertTrue(first.acquire())
        until(second.acquire)
        values = []
        while len(values) < 3:
            values += [event.value for event in answer().events]
        self.assertEqual(values, [first.uuid, b"", second.uuid])
        self.assertEqual((first.release(), second.release()), (False, True))

    def test_concurrent_updates_lose_nothing(self):
        def add(client):
            until(lambda: client.replace("sum", old := client.get("sum")[0], str(int(old) + 1)))

        self.client.put("sum", "0")
        with ThreadPoolExecutor(4) as pool:
            list(pool.map(add, [self.client, self.other] * 20))
        self.assertEqual(self.client.get("sum")[0], b"40")

    def test_the_status_names_a_member_as_leader(self):
        status = self.client.status()
        self.assertIn(status.leader.id, [member.id for member in self.client.members])
        self.assertGreater(min(status.db_size, status.raft_index, status.raft_term), 0)
        self.assertEqual(list(self.client.list_alarms()), [])
