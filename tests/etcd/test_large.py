"""etcd's sizes and etcd's history, in the space `etcd` as a new cluster has it."""

import os
import queue
import signal
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc
from etcd3 import etcdrpc as rpc
from harness import PATIENCE_S, REAL_ETCD, Suite, until

LONG = bool(os.environ.get("CI_LONG"))
MIB = 1 << 20
# etcd counts the fields around a value too.
LARGEST = 3 * MIB // 2 - 200


def under(prefix):
    return {"key": prefix, "range_end": prefix[:-1] + b"0"}


def numbered(prefix, count):
    return [b"%s%06d" % (prefix, number) for number in range(count)]


def put(key, value=b"", **options):
    return {"request_put": {"key": key, "value": value, **options}}


class Large(Suite):
    space = "etcd"

    def setUp(self):
        self.kv, self.other = (rpc.KVStub(self.channel(index)) for index in (0, 1))

    def channel(self, index):
        channel = grpc.insecure_channel(
            self.urls[index].removeprefix("http://"), [("grpc.max_receive_message_length", -1)]
        )
        self.addCleanup(channel.close)
        return channel

    def put(self, key, value=b"", **options):
        return self.kv.Put(rpc.PutRequest(key=key, value=value, **options), PATIENCE_S)

    def txn(self, *operations):
        return self.kv.Txn(rpc.TxnRequest(success=operations), PATIENCE_S)

    def delete(self, prefix, **options):
        return self.kv.DeleteRange(rpc.DeleteRangeRequest(**under(prefix), **options), PATIENCE_S)

    def fill(self, keys, value=b"", **options):
        step = max(1, min(128, MIB // (len(keys[0]) + len(value))))
        for first in range(0, len(keys), step):
            self.txn(*(put(key, value, **options) for key in keys[first : first + step]))

    def watch(self, *watches):
        """Creates watches in one stream at the second endpoint, which is read promptly.

        Returns a function that waits for so many further events, as pairs of watch and event.
        """
        stream = rpc.WatchStub(self.channel(1)).Watch(
            iter([rpc.WatchRequest(create_request=watch) for watch in watches])
        )
        answers, reader = queue.Queue(), ThreadPoolExecutor(1)
        reader.submit(lambda: [answers.put(answer) for answer in stream])
        self.addCleanup(reader.shutdown)
        self.addCleanup(stream.cancel)

        def next_answer():
            answer = answers.get(timeout=PATIENCE_S)
            self.assertFalse(answer.canceled, answer)
            return answer

        def events(count):
            found = []
            while len(found) < count:
                answer = next_answer()
                found += [(answer.watch_id, event) for event in answer.events]
            self.assertEqual(len(found), count)
            return found

        self.assertTrue(all(next_answer().created for _ in watches))
        return events

    def assert_reports_a_put(self, events, key):
        revision = self.put(key).header.revision
        [(_, event)] = events(1)
        self.assertEqual((event.kv.key, event.kv.mod_revision), (key, revision))

    def assert_values(self, entries, values):
        """Unlike `assertEqual`, it does not print them."""
        self.assertEqual(len(entries), len(values))
        self.assertTrue([entry.value for entry in entries] == values)

    def test_a_quiet_watch_outlasts_sixteen_writers(self):
        def overwrite(prefix):
            puts = [put(key, bytes(kib << 10)) for kib, key in enumerate(numbered(prefix, 27), 4)]
            for _ in range(50 if LONG else 4):
                self.txn(*puts)

        events = self.watch({"key": b"quiet"})
        with ThreadPoolExecutor(16) as pool:
            list(pool.map(overwrite, numbered(b"busy/", 16)))
        self.assert_reports_a_put(events, b"quiet")

    def test_a_watch_outlasts_a_large_delete_of_other_keys(self):
        self.fill(numbered(b"/cache/", 150), bytes(60_000))
        events = self.watch(under(b"/config/"))
        self.assertEqual(self.delete(b"/cache/").deleted, 150)
        self.assert_reports_a_put(events, b"/config/a")

    def test_a_waiting_lock_outlasts_many_changes_and_a_restart(self):
        holder = self.start_etcdctl("lock lock --ttl=600")
        first = holder.line()
        waiter = self.start_etcdctl("lock lock --ttl=600", at=[1])
        self.until_keys("lock/", 2)
        self.fill(numbered(b"unrelated/", 11_000))
        self.restart(1)
        self.assertTrue(waiter.unread.empty())
        holder.terminate()
        self.assertNotEqual(waiter.line(), first)

    def test_a_watch_begins_at_a_delete_of_many_keys(self):
        keys = numbered(b"many/", 12_000)
        self.fill(keys)
        revision = self.delete(b"many/").header.revision
        events = self.watch({**under(b"many/"), "start_revision": revision})
        self.assertTrue([event.kv.key for _, event in events(len(keys))] == keys)
        self.assert_reports_a_put(events, b"many/a")

    def test_a_lease_lists_many_long_keys(self):
        leases, keys = rpc.LeaseStub(self.channel(0)), numbered(b"leased/" + b"k" * 400, 12_000)
        lease = leases.LeaseGrant(rpc.LeaseGrantRequest(TTL=600), PATIENCE_S).ID
        self.fill(keys, lease=lease)
        shown = leases.LeaseTimeToLive(rpc.LeaseTimeToLiveRequest(ID=lease, keys=True), PATIENCE_S)
        self.assertEqual((shown.grantedTTL, len(shown.keys)), (600, len(keys)))
        self.assertTrue(sorted(shown.keys) == keys)

    def test_the_largest_values(self):
        keys, values = numbered(b"largest/", 3), [os.urandom(LARGEST) for _ in range(4)]
        live = self.watch({**under(b"largest/"), "prev_kv": True})
        first = min(
            self.put(key, value).header.revision
            for key, value in zip(keys, values[:3], strict=True)
        )
        self.assert_values([self.put(keys[0], values[3], prev_kv=True).prev_kv], values[:1])
        found = self.kv.Range(rpc.RangeRequest(**under(b"largest/"), revision=first + 2))
        self.assert_values(found.kvs, values[:3])

        read = {"request_range": under(b"largest/")}
        rest = {"range_end": b"largest0", "prev_kv": True}
        both, one = ({"request_delete_range": {"key": key, **rest}} for key in keys[1:])
        done = self.txn(read, put(keys[0], values[0], prev_kv=True), one, read, both).responses
        self.assert_values(done[0].response_range.kvs, [values[3], *values[1:3]])
        self.assert_values([done[1].response_put.prev_kv], values[3:])
        self.assert_values(done[2].response_delete_range.prev_kvs, values[2:3])
        self.assert_values(done[3].response_range.kvs, values[:2])
        self.assert_values(done[4].response_delete_range.prev_kvs, values[1:2])

        for key, value in zip(keys[1:], values[1:3], strict=True):
            self.put(key, value)
        self.assert_values(self.delete(b"largest/", prev_kv=True).prev_kvs, values[:3])
        later = self.watch({**under(b"largest/"), "prev_kv": True, "start_revision": first})
        a, b, c, d = values
        for events in live, later:
            found = [event for _, event in events(12)]
            self.assert_values([it.kv for it in found], [a, b, c, d, a, b"", b"", b, c] + [b""] * 3)
            self.assert_values(
                [it.prev_kv for it in found], [b""] * 3 + [a, d, c, b, b"", b"", a, b, c]
            )

    def test_an_endpoint_that_has_fallen_behind_loses_no_event(self):
        quiet, hot = numbered(b"behind/quiet/", 200), b"behind/quiet/000100"
        events = self.watch(under(b"behind/"), *({"key": key} for key in quiet))
        wanted = []
        self.servers[1].send_signal(signal.SIGSTOP)
        try:
            for turn, key in enumerate(quiet[:160:4]):
                self.put(b"unwatched", bytes(200_000))
                done = self.txn(put(hot, bytes(50_000 + turn % 7 * 40_000)), put(key + b"x"))
                wanted += [(hot, done.header.revision), (key + b"x", done.header.revision)]
                wanted.append((key, self.put(key).header.revision))
        finally:
            self.servers[1].send_signal(signal.SIGCONT)
        by_watch = [wanted] + [[it for it in wanted if it[0] == key] for key in quiet]
        found = [[] for _ in by_watch]
        for watch, event in events(sum(map(len, by_watch))):
            found[watch].append((event.kv.key, event.kv.mod_revision))
        self.assertEqual(found, by_watch)
        self.assert_reports_a_put(events, b"behind/last")

    def test_an_old_revision_is_counted_after_100_000_changes(self):
        """DifATo then counts in pages of 10,000 keys, which include those that came later."""
        keys = numbered(b"counted/", 51_000)
        old = keys[::50]
        self.fill(old)
        revision = self.put(b"counted").header.revision
        with ThreadPoolExecutor(4) as pool:
            list(pool.map(self.fill, (keys[first::50] for first in range(1, 50))))
        self.assertEqual(self.delete(b"counted/").deleted, len(keys))
        for options, wanted in [
            ({"count_only": True}, []),
            ({"limit": 3}, old[:3]),
            ({}, old),
            ({"limit": 3, "sort_order": "DESCEND"}, old[:-4:-1]),
        ]:
            request = rpc.RangeRequest(**under(b"counted/"), revision=revision, **options)
            found = self.kv.Range(request, PATIENCE_S)
            self.assertEqual(found.count, len(old), options)
            self.assertEqual([entry.key for entry in found.kvs], wanted, options)

    def test_a_long_read_sees_one_revision_while_writes_go_on(self):
        self.read_during_writes(b"long/", 12)

    @unittest.skipUnless(LONG, "it is slow; set CI_LONG")
    def test_a_read_above_256_mib_gives_its_memory_back(self):
        def resident():
            pages = Path(f"/proc/{self.servers[1].pid}/statm").read_text().split()[1]
            return int(pages) * os.sysconf("SC_PAGE_SIZE")

        before = resident()
        self.read_during_writes(b"longer/", 300)
        until(lambda: REAL_ETCD or resident() < before + 64 * MIB)

    def read_during_writes(self, prefix, mib):
        keys, value = numbered(prefix, mib * 16), os.urandom(MIB // 16)
        self.fill(keys, value)
        with ThreadPoolExecutor(1) as pool:
            read = pool.submit(self.other.Range, rpc.RangeRequest(**under(prefix)), 2 * PATIENCE_S)
            while not read.done():
                self.txn(put(keys[0], value), put(keys[-1], value))
        found = read.result()
        self.assertTrue([entry.key for entry in found.kvs] == keys and found.count == len(keys))
        self.assertTrue(all(entry.value == value for entry in found.kvs))
        self.assertEqual(found.kvs[0].version, found.kvs[-1].version)
        self.assertLessEqual(found.kvs[-1].mod_revision, found.header.revision)
