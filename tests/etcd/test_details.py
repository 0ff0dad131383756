"""Rarely used parts of the API. With `--real-etcd`, etcd 3.5 shows that the tests are right."""

import unittest
from contextlib import ExitStack, closing

from differential.stores import EVERYTHING, Failure, merged, new_space, start_etcd, start_front_end
from differential.watches import Stream
from harness import REAL_ETCD

DELETE, DESCEND = 1, 2
COMPACTED = Failure(11, "etcdserver: mvcc: required revision has been compacted")
FUTURE = Failure(11, "etcdserver: mvcc: required revision is a future revision")
TOO_MANY = Failure(3, "etcdserver: too many operations in txn request")
only_difato = unittest.skipIf(REAL_ETCD, "etcd 3.5 differs")


def revision(answer):
    return answer["header"]["revision"]


def put(store, key, value=b"v", **more):
    return revision(store.ask("Put", key=key, value=value, **more))


def history(store, start):
    """Returns the events from this revision on, with their previous entries."""
    with closing(Stream(store)) as stream:
        stream.create(EVERYTHING | {"start_revision": start, "prev_kv": True})
        stream.catch_up(revision(store.ask("Range", key=b"a")))
        return stream.log[0]


def deleted(key, at):
    return {"type": DELETE, "kv": {"key": key, "mod_revision": at}}


class Details(unittest.TestCase):
    maxDiff = 2000
    encrypted = True

    def setUp(self):
        self.stack = self.enterContext(ExitStack())

    def serve(self, *flags, snapshot=None, count=1):
        """Returns endpoints of a new store."""
        if REAL_ETCD:
            return [start_etcd(self.stack, *flags, snapshot=snapshot)] * count
        space = new_space(self.encrypted, snapshot)
        return [start_front_end(self.stack, space, *flags) for _ in range(count)]

    def test_an_imported_delete_at_the_compacted_revision_reaches_a_watch(self):
        etcd = start_etcd(self.stack)
        put(etcd, b"a")
        etcd.ask("DeleteRange", key=b"a")
        put(etcd, b"b")
        etcd.ask("Compact", revision=3, physical=True)
        [store] = self.serve(snapshot=etcd.save())
        self.assertEqual(history(store, 3)[0], deleted(b"a", 3))
        self.assertEqual(history(store, 3), history(etcd, 3))
        self.assertEqual(history(store, 2)[0], {"canceled": True, "compact_revision": 3})
        self.assertEqual(store.call("Range", EVERYTHING | {"revision": 2}), COMPACTED)
        self.assertNotIn("kvs", store.ask("Range", **EVERYTHING, revision=3))
        for old in 0, 2, 3:
            self.assertEqual(store.call("Compact", {"revision": old}), COMPACTED)

    def test_all_changes_of_the_compacted_revision_move_in_and_out_and_in_again(self):
        etcd = start_etcd(self.stack)
        for key in b"a", b"b", b"c", b"d", b"e":
            put(etcd, key)
        changes = [
            {"request_delete_range": {"key": b"e"}},
            {"request_put": {"key": b"d", "value": b"again"}},
            {"request_delete_range": {"key": b"a", "range_end": b"c"}},
            {"request_put": {"key": b"new"}},
        ]
        last = revision(etcd.ask("Txn", success=changes))
        etcd.ask("Compact", revision=last, physical=True)
        events, entries = history(etcd, last), etcd.ask("Range", **EVERYTHING)["kvs"]
        self.assertEqual([it["kv"]["key"] for it in events], [b"e", b"d", b"a", b"b", b"new"])
        [first] = self.serve(snapshot=etcd.save())
        saved = first.save()
        self.assertEqual(history(first, last), events)
        for store in first, start_etcd(self.stack, snapshot=saved), *self.serve(snapshot=saved):
            self.assertCountEqual(history(store, last), events)
            self.assertEqual(store.ask("Range", **EVERYTHING)["kvs"], entries)
            self.assertEqual(put(store, b"next"), last + 1)

    def test_a_saved_snapshot_keeps_the_deletes_of_its_revision(self):
        [source] = self.serve()
        put(source, b"a")
        put(source, b"b")
        last = revision(source.ask("DeleteRange", **EVERYTHING))
        source.ask("Compact", revision=last, physical=True)
        [store] = self.serve(snapshot=source.save())
        self.assertEqual(history(store, last), [deleted(b"a", last), deleted(b"b", last)])

    def test_a_member_has_peer_urls(self):
        [store] = self.serve()
        for call in store.call, store.call_json:
            [member] = call("MemberList", {})["members"]
            self.assertRegex(member["peerURLs"][0], r"^http://127\.0\.0\.1:\d+$")

    def test_events_of_the_compacted_revision_have_no_previous_entry(self):
        first, second = self.serve(count=2)
        # With an open watch, a front end has the recent events in its memory.
        self.enterContext(closing(Stream(first))).create(EVERYTHING | {"prev_kv": True})
        put(first, b"a", b"old")
        put(first, b"b")
        changes = [{"request_put": {"key": b"a"}}, {"request_delete_range": {"key": b"b"}}]
        at = revision(first.ask("Txn", success=changes))
        put(first, b"a")
        self.assertEqual(["prev_kv" in it for it in history(first, at)], [True, True, True])
        second.ask("Compact", revision=at)
        for store in first, second:
            self.assertEqual(["prev_kv" in it for it in history(store, at)], [False, False, True])

    def test_a_compacted_watch_keeps_its_id_until_one_cancel_is_answered(self):
        [store] = self.serve()
        put(store, b"a")
        store.ask("Compact", revision=put(store, b"a"))
        stream = self.enterContext(closing(Stream(store)))
        stream.create({"key": b"a", "start_revision": 2, "watch_id": 7})
        stream.until_ended(7)
        again = {"key": b"a", "watch_id": 7}
        self.assertIn("duplicate watch ID", stream.create(again).get("cancel_reason", ""))
        stream.cancel(7)
        stream.requests.put({"cancel_request": {"watch_id": 7}})
        self.assertNotIn("canceled", stream.create(again))
        ends = [{"canceled": True, "compact_revision": 3}, {"canceled": True}]
        self.assertEqual(stream.log[7], ends)

    def test_hashes_are_equal_at_all_front_ends_and_change_with_the_data(self):
        first, second = self.serve(count=2)
        first.ask("LeaseGrant", ID=1, TTL=3600)
        hashes, whole = {}, set()
        for method, request in [
            ("Put", {"key": b"a", "value": b"1"}),
            ("Put", {"key": b"a", "value": b"1"}),
            ("Put", {"key": b"a", "value": b"2"}),
            ("Put", {"key": b"a", "value": b"2", "lease": 1}),
            ("Put", {"key": b"b"}),
            ("DeleteRange", {"key": b"a"}),
        ]:
            at = revision(first.ask(method, **request))
            answers = [first.ask("HashKV"), second.ask("HashKV"), second.call_json("HashKV", {})]
            [(_, hashes[at])] = {(revision(it), it["hash"]) for it in answers}
            self.assertEqual(revision(answers[0]), at)
            self.assertEqual(first.ask("Hash")["hash"], second.call_json("Hash", {})["hash"])
            whole.add(second.ask("Hash")["hash"])
        self.assertEqual((len(set(hashes.values())), len(whole)), (6, 6))
        for at, expected in hashes.items():
            self.assertEqual(second.ask("HashKV", revision=at)["hash"], expected)
        self.assertEqual(first.call("HashKV", {"revision": 8}), FUTURE)
        first.ask("Compact", revision=4, physical=True)
        self.assertEqual(second.call("HashKV", {"revision": 3}), COMPACTED)
        self.assertEqual(second.ask("HashKV")["compact_revision"], 4)

    def test_a_hash_covers_every_page_and_only_the_data(self):
        hashes = []
        for last in b"1", b"1", b"2":
            [store] = self.serve()
            self.fill(store, 80, 50_000)
            put(store, b"z", last)
            hashes.append(store.ask("HashKV")["hash"])
        self.assertEqual([it == hashes[0] for it in hashes], [True, True, False])

    def test_reads_that_arrive_together_get_their_own_answers(self):
        [store] = self.serve()
        # The large values fit into no reply together.
        values = {b"%d" % number: b"%d" % number for number in range(40)}
        values |= {b"large %d" % number: b"%d" % number * 1_000_000 for number in range(5)}
        values |= {b"long" * 1000: b"key"}
        for key, value in values.items():
            put(store, key, value)
        requests = [{"key": key} for key in [*values, b"missing"]]
        requests += [{"key": b"1", "keys_only": True}, {"key": b"2", "count_only": True}]
        requests += [{"key": b"3", "revision": at} for at in (2, 5)]
        expected = [store.ask("Range", **request) for request in requests]
        for _ in range(5):
            calls = [store.begin("Range", request) for request in requests]
            for given_up in calls[::7]:
                given_up.cancel()
            for index, call in enumerate(calls):
                self.assertTrue(index % 7 == 0 or call.result() == expected[index], index)

    def check_most_operations(self, store, most):
        keys = [b"%04d" % number for number in range(most + 1)]
        absent = [{"key": key, "version": 0} for key in keys]
        equal = [{"key": key, "target": 3, "value": key} for key in keys]
        puts = [{"request_put": {"key": key, "value": key}} for key in keys]
        gets = [{"request_range": {"key": key}} for key in keys]
        deletes = [{"request_delete_range": {"key": key, "prev_kv": True}} for key in keys]
        for request in {"compare": absent}, {"success": puts}, {"failure": gets}:
            self.assertEqual(store.call("Txn", request), TOO_MANY)

        def txn(compare, success):
            done = store.ask(
                "Txn", compare=compare[:most], success=success[:most], failure=gets[1:]
            )
            self.assertEqual(len(done["responses"]), most)
            return revision(done), done.get("succeeded", False), done["responses"]

        self.assertEqual(txn(absent, puts)[:2], (2, True))
        # Only the last comparison fails.
        at, succeeded, found = txn(equal[1:], deletes)
        self.assertEqual((at, succeeded), (2, False))
        self.assertEqual([it["response_range"]["kvs"][0]["key"] for it in found[:-1]], keys[1:-1])
        at, succeeded, gone = txn(equal, deletes)
        self.assertEqual((at, succeeded), (3, True))
        values = [it["response_delete_range"]["prev_kvs"][0]["value"] for it in gone]
        self.assertEqual(values, keys[:most])
        self.assertEqual([it["kv"]["key"] for it in history(store, 2)], 2 * keys[:most])

    def test_a_transaction_has_128_operations_by_default(self):
        self.check_most_operations(self.serve()[0], 128)

    def test_max_txn_ops_raises_and_lowers_that(self):
        for most in 1024, 5:
            self.check_most_operations(self.serve(f"--max-txn-ops={most}")[0], most)

    def test_a_transaction_may_not_write_a_key_twice(self):
        [store] = self.serve()
        write = {"request_put": {"key": b"b"}}
        others = [write, {"request_delete_range": {"key": b"a", "range_end": b"c"}}]
        others.append({"request_txn": {"failure": [write]}})
        if not REAL_ETCD:
            others.append({"request_delete_range": EVERYTHING})
        for other in others:
            refusal = Failure(3, "etcdserver: duplicate key given in txn request")
            self.assertEqual(store.call("Txn", {"success": [write, other]}), refusal)

    @only_difato
    def test_a_permission_that_is_granted_again_replaces_the_old_one(self):
        store = start_front_end(self.stack, new_space())
        store.ask("RoleAdd", name="r")
        wide, narrow = {"key": b"a", "range_end": b"b"}, {"key": b"a"}
        for permission in wide, narrow | {"permType": 2}, narrow:
            store.ask("RoleGrantPermission", name="r", perm=permission)
        self.assertEqual(store.ask("RoleGet", role="r")["perm"], [wide, narrow])

    def fill(self, store, count, size):
        for start in range(0, count, 10):
            keys = [b"k%03d" % number for number in range(start, start + 10)]
            # run.py searches the servers for values of the letter v.
            letter = b"v" if self.encrypted else b"p"
            puts = [{"request_put": {"key": key, "value": key.ljust(size, letter)}} for key in keys]
            store.ask("Txn", success=puts)

    @only_difato
    def test_the_chunks_of_a_range_stream_add_up_to_the_range(self):
        [store] = self.serve()
        self.fill(store, 150, 50_000)
        chunks = store.stream("RangeStream", EVERYTHING)
        sizes = [sum(len(it["value"]) for it in c["range_response"].get("kvs", [])) for c in chunks]
        # gRPC's clients take 4 MiB by default.
        self.assertEqual((sum(sizes), max(sizes) < 4 << 20), (150 * 50_000, True))
        for more in [
            {},
            *({"limit": limit} for limit in (1, 100, 150, -1)),
            *({"limit": limit, "keys_only": True} for limit in (149, 150, 151, 2**63 - 1)),
            {"count_only": True},
            {"count_only": True, "limit": 1},
            {"revision": 10},
            {"revision": 10, "limit": 80},
            {"limit": 2, "sort_order": 1},
            {"sort_target": 3},
            {"sort_target": 4, "keys_only": True, "limit": 70},
            {"key": b"k007", "range_end": b""},
            {"key": b"k140", "range_end": b"k145"},
            {"key": b"none"},
            {"key": b"z", "range_end": b"a"},
        ]:
            with self.subTest(more):
                whole = merged(store.stream("RangeStream", EVERYTHING | more))
                self.assertTrue(whole == store.ask("Range", **EVERYTHING | more))
        self.assertEqual(len(store.stream("RangeStream", EVERYTHING | {"count_only": True})), 1)

    @only_difato
    def test_a_range_stream_stays_at_its_revision(self):
        first, second = self.serve(count=2)
        self.fill(first, 300, 50_000)
        before = first.ask("Range", **EVERYTHING)
        chunks = first.start("unary_stream", "RangeStream", EVERYTHING, None)
        begun = next(chunks)
        put(second, b"k299")
        put(second, b"last")
        self.assertTrue(merged([begun, *chunks]) == before)

    @only_difato
    def test_a_range_stream_refuses_what_etcd_refuses(self):
        [store] = self.serve()
        put(store, b"a")
        store.ask("Compact", revision=put(store, b"a"))
        orders = Failure(12, "RangeStream does not support custom sort orders")
        filters = Failure(12, "RangeStream does not support revision filters")
        bounds = [f"{end}_{of}_revision" for end in ("min", "max") for of in ("mod", "create")]
        for more, refusal in [
            ({"key": b""}, Failure(3, "etcdserver: key is not provided")),
            ({"sort_order": 3}, Failure(3, "etcdserver: invalid sort option")),
            ({"sort_target": 5}, Failure(3, "etcdserver: invalid sort option")),
            ({"sort_order": DESCEND}, orders),
            ({"sort_order": 1, "sort_target": 3}, orders),
            *(({bound: number}, filters) for bound in bounds for number in (1, -1)),
            ({"revision": 2}, COMPACTED),
            ({"revision": 4}, FUTURE),
            ({"revision": 4, "count_only": True}, FUTURE),
        ]:
            self.assertEqual(store.stream("RangeStream", EVERYTHING | more), refusal, more)


@unittest.skipIf(REAL_ETCD, "etcd has one kind")
class DetailsInPlainSpaces(Details):
    encrypted = False
