"""Transactions at the limits of etcd's defaults. With `--real-etcd`, etcd passes these too."""

import sys
import unittest
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

from differential.stores import Failure, new_space, start_etcd, start_front_end
from harness import REAL_ETCD

MOD, VALUE = 2, 3
LESS = 2
BELOW = {"key": b"/p/", "range_end": b"/p0"}
TOO_MANY = Failure(3, "etcdserver: too many operations in txn request")

# Encoding a message takes several calls for each level.
sys.setrecursionlimit(10_000)


def put(key, value=b""):
    return {"request_put": {"key": key, "value": value}}


def nested(levels, innermost):
    for _ in range(levels - 1):
        innermost = {"success": [{"request_txn": innermost}]}
    return innermost


def innermost(answer):
    while "response_txn" in answer.get("responses", [{}])[0]:
        answer = answer["responses"][0]["response_txn"]
    return answer


class Transactions(unittest.TestCase):
    def serve(self, encrypted=True):
        stack = self.enterContext(ExitStack())
        return start_etcd(stack) if REAL_ETCD else start_front_end(stack, new_space(encrypted))

    def fill(self, store, count, value=b"v"):
        """Writes keys below `/p/`, and returns the revision."""
        for first in range(0, count, 128):
            puts = [put(b"/p/%06d" % n, value) for n in range(first, min(first + 128, count))]
            revision = store.ask("Txn", success=puts)["header"]["revision"]
        return revision

    def test_a_comparison_covers_more_than_10000_keys(self):
        for encrypted in True, False:
            store = self.serve(encrypted)
            revision = self.fill(store, 10_100)
            unchanged = BELOW | {"target": MOD, "result": LESS, "mod_revision": revision + 1}
            equal = BELOW | {"target": VALUE, "value": b"v"}
            for expected in True, False:
                for compare in unchanged, equal:
                    for operation in put(b"result"), {"request_range": {"key": b"result"}}:
                        answer = store.ask("Txn", compare=[compare], success=[operation])
                        self.assertEqual(answer.get("succeeded", False), expected)
                store.ask("Put", key=b"/p/010099", value=b"changed")

    def test_a_long_comparison_that_only_reads_ends_while_its_keys_change(self):
        store = self.serve()
        self.fill(store, 10_100)
        below_z = BELOW | {"target": VALUE, "result": LESS, "value": b"z"}
        read = {"request_range": {"key": b"/p/000000"}}
        with ThreadPoolExecutor(1) as reader:
            answer = reader.submit(store.ask, "Txn", compare=[below_z], success=[read])
            while not answer.done():
                store.ask("Put", key=b"/p/000000", value=b"w")
        self.assertTrue(answer.result()["succeeded"])

    def test_the_heaviest_transactions_cost_no_lease(self):
        store = self.serve(encrypted=False)
        revision = self.fill(store, 10_100)
        unchanged = BELOW | {"target": MOD, "result": LESS, "mod_revision": revision + 1}
        lease = store.ask("LeaseGrant", TTL=5)["ID"]

        def compare_490000_keys():
            for _ in range(20):
                answer = store.ask("Txn", compare=[unchanged] * 49, success=[put(b"result")])
                self.assertTrue(answer["succeeded"])

        with ThreadPoolExecutor(1) as writer:
            done = writer.submit(compare_490000_keys)
            while not done.done():
                [renewed] = store.start(
                    "stream_stream", "LeaseKeepAlive", iter([{"ID": lease}]), None
                )
                self.assertGreater(renewed["TTL"], 0)
        done.result()
        self.assertGreater(store.ask("LeaseTimeToLive", ID=lease)["TTL"], 0)

    def test_transactions_nest_129_levels_deep(self):
        store = self.serve()
        for call in store.call, store.call_json:
            written = call("Txn", nested(128, {"success": [put(b"deep", b"1")]}))
            self.assertIn("response_put", innermost(written)["responses"][0])
            self.assertEqual(innermost(call("Txn", nested(129, {}))).get("succeeded"), True)
            self.assertEqual(call("Txn", nested(130, {}))[:2], TOO_MANY[:2])
        equal = {"key": b"deep", "target": VALUE, "value": b"1"}
        swap = {"compare": [equal], "success": [put(b"deep", b"2")]}
        self.assertTrue(innermost(store.ask("Txn", **nested(128, swap)))["succeeded"])

    def test_the_deepest_transaction_returns_a_long_answer(self):
        store = self.serve()
        self.fill(store, 5000, bytes(1000))
        for call in store.call, store.call_json:
            answer = call("Txn", nested(128, {"success": [{"request_range": BELOW}]}))
            self.assertEqual(len(innermost(answer)["responses"][0]["response_range"]["kvs"]), 5000)

    def test_nested_transactions_use_all_their_operations(self):
        def inner(number):
            keys = [b"/p/%d/%d" % (number, each) for each in range(64)]
            return {
                "request_txn": {
                    "compare": [{"key": key, "version": 0} for key in keys],
                    "success": [put(key) for key in keys],
                    "failure": [{"request_delete_range": {"key": key}} for key in keys],
                }
            }

        store = self.serve()
        branches = [inner(number) for number in range(128)]
        widest = {"success": branches[:64], "failure": branches[64:]}
        for count in 4096, 0:
            self.assertEqual(len(store.ask("Txn", **widest)["responses"]), 64)
            self.assertEqual(store.ask("Range", **BELOW, count_only=True).get("count", 0), count)
