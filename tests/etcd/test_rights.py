"""What each call needs (A7), and leases that have the keys of others (A8)."""

import re
import urllib.request

from accounts import (
    BAD_TOKEN,
    DENIED,
    NO_USER,
    Accounts,
    difato,
    keys,
    numbers,
    only_difato,
    outcome,
    password,
)
from callers import PATHS, PROTOCOLS, Caller, prefix
from harness import PATIENCE_S, REAL_ETCD

# What a row needs: nothing, any user, the right to its keys, or the role root.
NOTHING, USER, KEYS, ROOT = "nothing", "user", "keys", "root"
# etcd 3.5 lacks the first, is stricter for the next three, and ends the last without an error.
OTHERWISE_IN_ETCD = {"RangeStream", "MemberList", "Status", "AuthStatus", "Observe"}
OWN_LEASES = range(-(3 << 61), -(3 << 61) + (1 << 48))


def leader(test, key):
    return test.root.Campaign(name=key, lease=test.lease(), value=b"1")["leader"]


def election(test, key):
    leader(test, key)
    return {"name": key}


def account(test, key):
    """Adds a user and a role, which has a right to the key. Returns their name."""
    test.add_user(key.decode(), READ=key)
    return key.decode()


def empty(test, key):
    return {}


# Each row has a function that prepares a call which succeeds for root. It gets a new key.
TABLE = [
    ("Range", KEYS, lambda t, key: {"key": key}),
    ("RangeStream", KEYS, lambda t, key: {"key": key}),
    ("Put", KEYS, lambda t, key: {"key": key}),
    ("DeleteRange", KEYS, lambda t, key: t.root.Put(key=key) and {"key": key}),
    ("Txn", KEYS, lambda t, key: {"success": [{"request_put": {"key": key}}]}),
    ("Compact", ROOT, lambda t, key: {"revision": t.root.Put(key=key)["header"]["revision"]}),
    ("Watch", KEYS, lambda t, key: {"create_request": {"key": key}}),
    ("LeaseGrant", USER, lambda t, key: {"TTL": 600}),
    ("LeaseRevoke", KEYS, lambda t, key: {"ID": t.lease(key)}),
    ("LeaseKeepAlive", KEYS, lambda t, key: {"ID": t.lease(key)}),
    ("LeaseTimeToLive", USER, lambda t, key: {"ID": t.lease(key)}),
    ("LeaseTimeToLive", KEYS, lambda t, key: {"ID": t.lease(key), "keys": True}),
    ("LeaseLeases", ROOT, empty),
    ("Lock", KEYS, lambda t, key: {"name": key, "lease": t.lease()}),
    ("Unlock", KEYS, lambda t, key: {"key": leader(t, key)["key"]}),
    ("Campaign", KEYS, lambda t, key: {"name": key, "lease": t.lease()}),
    ("Proclaim", KEYS, lambda t, key: {"leader": leader(t, key), "value": b"2"}),
    ("Leader", KEYS, election),
    ("Observe", KEYS, election),
    ("Resign", KEYS, lambda t, key: {"leader": leader(t, key)}),
    ("MemberList", NOTHING, empty),
    ("Status", USER, empty),
    ("Alarm", USER, lambda t, key: {"action": "GET"}),
    ("Alarm", ROOT, lambda t, key: {"action": "DEACTIVATE", "alarm": "NOSPACE"}),
    ("Defragment", ROOT, empty),
    ("Snapshot", ROOT, empty),
    ("Hash", ROOT, empty),
    ("HashKV", ROOT, empty),
    ("HealthCheck", NOTHING, empty),
    ("HealthWatch", NOTHING, empty),
    ("Authenticate", NOTHING, lambda t, key: {"name": "narrow", "password": password("narrow")}),
    ("AuthStatus", NOTHING, empty),
    ("AuthEnable", ROOT, empty),
    ("AuthDisable", ROOT, empty),
    ("UserAdd", ROOT, lambda t, key: {"name": key.decode(), "password": password("new")}),
    ("UserGet", USER, lambda t, key: {"name": "narrow"}),
    ("UserGet", ROOT, lambda t, key: {"name": "root"}),
    ("UserList", ROOT, empty),
    ("UserDelete", ROOT, lambda t, key: {"name": account(t, key)}),
    ("UserChangePassword", ROOT, lambda t, key: {"name": account(t, key), "password": "other"}),
    ("UserGrantRole", ROOT, lambda t, key: {"user": account(t, key), "role": "root"}),
    ("UserRevokeRole", ROOT, lambda t, key: {"name": account(t, key), "role": key.decode()}),
    ("RoleAdd", ROOT, lambda t, key: {"name": key.decode()}),
    ("RoleGet", USER, lambda t, key: {"role": "narrow"}),
    ("RoleGet", ROOT, lambda t, key: {"role": "root"}),
    ("RoleList", ROOT, empty),
    ("RoleDelete", ROOT, lambda t, key: {"role": account(t, key)}),
    ("RoleGrantPermission", ROOT, lambda t, key: {"name": account(t, key), "perm": {"key": b"x"}}),
    ("RoleRevokePermission", ROOT, lambda t, key: {"role": account(t, key), **prefix(key)}),
]


class Table(Accounts):
    @only_difato
    def test_each_method_that_is_served_has_a_row(self):
        self.start()
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with opener.open(f"{self.a.url}/metrics", timeout=PATIENCE_S) as page:
            series = r'grpc_server_started_total\{grpc_method="(\w+)",grpc_service="([\w.]+)"'
            served = re.findall(series, page.read().decode())
        self.assertEqual(
            {f"/{service}/{method}" for method, service in served},
            {PATHS[method][0] for method, _, _ in TABLE},
        )

    def test_grpc(self):
        self.try_all("gRPC")

    def test_json(self):
        self.try_all("JSON")

    def try_all(self, protocol):
        self.start()
        self.narrow = self.user("narrow", READWRITE=b"mine/")
        for method, needs, prepare in TABLE:
            if REAL_ETCD and method in OTHERWISE_IN_ETCD:
                continue
            if protocol == "gRPC" or PATHS[method][1]:
                with self.subTest(method=method, needs=needs):
                    self.try_row(protocol, method, needs, prepare)

    def try_row(self, protocol, method, needs, prepare):
        def new_request(owner):
            return prepare(self, f"{owner}/{next(numbers)}".encode())

        def call(token, request):
            return outcome(Caller(self.b, token, protocol).call, method, request)

        request = new_request("theirs")
        before = self.state()
        found = [call(token, request) for token in (None, "wrong.1", self.narrow.token)]
        expected = {NOTHING: [None] * 3, USER: [NO_USER, BAD_TOKEN, None]}
        expected = expected.get(needs, [NO_USER, BAD_TOKEN, DENIED])
        if REAL_ETCD:  # Its locks and its maintenance answer with code 2, and other prefixes.
            found, expected = ([it and it[1].split(": ")[1] for it in x] for x in (found, expected))
        self.assertEqual(found, expected)
        if found[2]:
            self.assertEqual(self.state(), before)
        self.assertIsNone(call(self.root.token, request))
        if needs == KEYS:
            self.assertIsNone(call(self.narrow.token, new_request("mine")))
        if method == "AuthDisable":
            Caller(self.a).AuthEnable()
            self.root, self.narrow = self.login("root", self.a), self.login("narrow")

    def state(self):
        status, leases = self.root.AuthStatus(), self.root.LeaseLeases().get("leases", [])
        revision = self.root.Range(key=b"a")["header"]["revision"]
        return revision, status["authRevision"], sorted(lease["ID"] for lease in leases)


class Ranges(Accounts):
    def expect(self, caller, method, allowed, denied):
        for requests, error in (allowed, None), (denied, DENIED):
            for request in requests:
                for protocol in PROTOCOLS:
                    with self.subTest(protocol=protocol, method=method, request=request):
                        found = outcome(caller.over(protocol).call, method, request)
                        self.assertEqual(found, error)

    def test_a_range_must_lie_within_the_union_of_all_roles(self):
        def spans(text):
            pairs = (span.encode().split(b"-") for span in text.split())
            return [{"key": key, "range_end": end} for key, end in pairs]

        self.start()
        self.add_user("other")
        user = self.user("user")
        self.root.UserGrantRole(user="user", role="other")
        for role, text in ("user", "b-d h-j m- x-\0"), ("other", "d-f i-k"):
            for span in spans(text):
                self.grant(role, "READWRITE", **span)
        allowed = spans("b- b-f c-e e\xff- h-k m- x- x-\0 y-\0 y-z")
        denied = spans("a- a-c f- b-f\0 b-k g- h-l m\0- m-n m-\0 w-\0 b-\0 \0-\0")
        for method in "Range", "DeleteRange":
            self.expect(user, method, allowed, denied)
        for option in "count_only", "keys_only", "serializable":
            self.expect(user, "Range", [], [{**span, option: True} for span in denied])
        if REAL_ETCD:  # For a watch, it checks only the first key of an open range.
            denied = [span for span in denied if span["range_end"] != b"\0"]
        for method, wrap in [
            ("Watch", lambda span: {"create_request": span}),
            ("Txn", lambda span: {"compare": [{**span, "target": "VERSION", "version": 0}]}),
        ]:
            self.expect(user, method, map(wrap, allowed), map(wrap, denied))
        self.expect(user, "Watch", [], [{"create_request": {"range_end": b"\0"}}])

    def test_reading_and_writing_are_separate_at_every_depth(self):
        def everywhere(operations):
            for kind, request in operations:
                for branch in "success", "failure":
                    txn = {branch: [{f"request_{kind}": request}]}
                    yield txn
                    yield {"failure": [{"request_txn": {"success": [{"request_txn": txn}]}}]}

        self.start()
        user = self.user("user", READ=b"r", WRITE=b"w", READWRITE=b"b")
        r, w, b = ({"key": key} for key in (b"r", b"w", b"b"))
        changes = [w, {**b, "prev_kv": True}], [r, {**w, "prev_kv": True}]
        for method, kind, (allowed, denied) in [
            ("Range", "range", ([r], [w])),
            ("Put", "put", changes),
            ("DeleteRange", "delete_range", changes),
        ]:
            self.expect(user, method, allowed, denied)
            nested = (everywhere((kind, it) for it in each) for each in (allowed, denied))
            self.expect(user, "Txn", *nested)
        compare = (everywhere([("txn", {"compare": [it]})]) for it in (r, w))
        self.expect(user, "Txn", *compare)
        self.expect(user, "Watch", [{"create_request": r}], [{"create_request": w}])

    def test_reads_that_arrive_together_keep_their_own_rights_and_answers(self):
        self.start()
        names = [b"a", b"b", b"c"]
        users = {name: self.user(name.decode(), READ=name) for name in names}
        for name in names:
            self.root.Put(key=name)
        pairs = [(owner, key) for _ in range(20) for owner in names for key in names]
        calls = [self.open(users[owner], "Range", key=key) for owner, key in pairs]
        for (owner, key), call in zip(pairs, calls, strict=True):
            if owner == key:
                self.assertEqual(keys(call.next()), [key])
            else:
                self.assertEqual(outcome(call.next), DENIED)

    @only_difato
    def test_rights_have_bounds(self):
        self.start()
        user, lease = self.user("user", WRITE=b"mine/"), self.lease(b"mine/a")
        long_keys = (b"%10000d" % number for number in range(100))
        for _ in range(4):
            self.grant("user", "WRITE", key=next(long_keys))
        self.assertEqual(outcome(user.LeaseRevoke, ID=lease)[0], 8)
        user.Put(key=b"mine/b")
        errors = (outcome(self.grant, "user", "READ", key=key) for key in long_keys)
        self.assertIn("512 KiB", next(filter(None, errors))[1])
        self.root.RoleDelete(role="user")
        self.assertEqual(outcome(user.Put, key=b"mine/b"), DENIED)

    def test_a_denied_transaction_writes_nothing(self):
        self.start()
        puts = [{"request_put": {"key": key}} for key in (b"mine/a", b"theirs")]
        with self.refused(DENIED):
            self.user("user", READWRITE=b"mine/").Txn(success=puts)
        self.assertEqual(keys(self.root.Range(key=b"\0", range_end=b"\0")), [])

    @only_difato
    def test_locks_and_elections_need_the_whole_queue_and_their_key(self):
        self.start()
        user = self.user("user", READ=b"r/", WRITE=b"w/", READWRITE=b"mine/")
        lease = self.lease()
        self.grant("user", "READWRITE", key=f"one/{int(lease):x}".encode())
        for method in "Lock", "Campaign":
            denied = [{"name": name, "lease": lease} for name in (b"r", b"w", b"one", b"min", b"")]
            self.expect(user, method, [{"name": b"mine", "lease": lease}], denied)
            foreign = {"name": b"mine/other", "lease": self.lease(b"theirs")}
            self.expect(user, method, [], [foreign])
        self.assertEqual(keys(self.root.Range(**prefix(b"mine/other"))), [])
        held = {name: leader(self, name) for name in (b"r", b"w", b"theirs")}
        for method in "Leader", "Observe":
            self.expect(user, method, [{"name": b"r"}], [{"name": b"w"}, {"name": b"one"}])
        self.expect(user, "Unlock", [], [{"key": it["key"]} for it in held.values()])
        disguised = [{"leader": {**it, "name": b"mine"}} for it in held.values()]
        for method in "Proclaim", "Resign":
            self.expect(user, method, [], disguised)

    def test_a_lease_needs_the_right_to_all_its_keys(self):
        self.start()
        user = self.user("user", READ=b"r/", WRITE=b"w/", READWRITE=b"mine/")
        writable, readable = self.lease(b"mine/1", b"w/1"), self.lease(b"mine/2", b"r/2")
        foreign = self.lease(b"mine/3", b"mine0")

        def in_txn(put):
            return {"success": [{"request_txn": {"success": [{"request_put": put}]}}]}

        puts = [{"key": b"mine/new", "lease": it} for it in (writable, readable, foreign)]
        self.expect(user, "Put", puts[:1], puts[1:])
        self.expect(user, "Txn", [in_txn(puts[0])], [in_txn(put) for put in puts[1:]])
        others = [{"ID": readable}, {"ID": foreign}]
        self.expect(user, "LeaseKeepAlive", [{"ID": writable}], others)
        self.expect(user, "LeaseRevoke", [], others)
        shown = [{"ID": it, "keys": True} for it in (readable, writable, foreign)]
        self.expect(user, "LeaseTimeToLive", [shown[0], {"ID": foreign}], shown[1:])
        user.LeaseRevoke(ID=writable)
        left = keys(self.root.Range(key=b"\0", range_end=b"\0"))
        self.assertEqual(left, [b"mine/2", b"mine/3", b"mine0", b"r/2"])

    def test_each_renewal_of_a_stream_is_checked(self):
        self.start()
        lease = self.lease(b"mine/a")
        renewals = self.open(self.user("user", READWRITE=b"mine/"), "LeaseKeepAlive", ID=lease)
        self.assertEqual(renewals.next()["TTL"], "600")
        self.root.Put(key=b"theirs", lease=lease)
        renewals.send({"ID": lease})
        with self.refused(DENIED):
            renewals.next()

    @only_difato
    def test_nobody_may_name_a_lease_of_the_front_ends(self):
        self.start()
        user = self.user("user", READWRITE=b"mine/")
        watch = self.open(user, "Watch", create_request=prefix(b"mine/"))
        watch.next()
        # A front end has such a lease only while the servers decline its polls.
        existing = OWN_LEASES[7]
        difato("lease", "grant", "10m", f"--number={existing}", "--space", self.space, "--client=0")

        for lease in existing, OWN_LEASES[0], OWN_LEASES[-1]:
            put = {"key": b"mine/a", "lease": lease}
            for method, request in [
                ("LeaseGrant", {"ID": lease, "TTL": 60}),
                ("LeaseRevoke", {"ID": lease}),
                ("LeaseKeepAlive", {"ID": lease}),
                ("LeaseTimeToLive", {"ID": lease}),
                ("Put", put),
                ("Txn", {"failure": [{"request_txn": {"success": [{"request_put": put}]}}]}),
                ("Lock", {"name": b"mine/l", "lease": lease}),
                ("Campaign", {"name": b"mine/l", "lease": lease}),
            ]:
                for caller in user, self.root:
                    self.expect(caller, method, [], [request])
        user.Put(key=b"mine/last")
        self.assertEqual(keys({"kvs": [it["kv"] for it in watch.next()["events"]]}), [b"mine/last"])
