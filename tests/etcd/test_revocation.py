"""A change at one front end holds at the other at once (A1 to A3), also for open calls (A4)."""

import base64
import threading
from concurrent.futures import ThreadPoolExecutor

from accounts import (
    BAD_TOKEN,
    DENIED,
    NO_USER,
    Accounts,
    keys,
    numbers,
    only_difato,
    outcome,
    password,
)
from callers import PROTOCOLS, Caller, prefix
from harness import until


def values(stream, count):
    """Returns the values of the next events."""
    found = []
    while len(found) < count:
        events = stream.next().get("events", [])
        found += [base64.b64decode(event["kv"].get("value", "")) for event in events]
    return found


class AtOnce(Accounts):
    def test_rights_to_keys(self):
        self.start()
        user, lease = self.user("app"), self.lease(b"a/leased")
        self.root.Campaign(name=b"a/vote", lease=lease)
        key = {"key": b"a/1"}
        # Each call is the first that the other front end gets after the change.
        for method, request in 3 * [
            ("Range", key),
            ("Put", key),
            ("DeleteRange", key),
            ("Txn", {"compare": [key]}),
            ("Txn", {"compare": [{**key, "target": "VALUE", "value": b"1"}]}),
            ("Txn", {"success": [{"request_range": key}]}),
            ("Watch", {"create_request": key}),
            ("LeaseKeepAlive", {"ID": lease}),
            ("LeaseTimeToLive", {"ID": lease, "keys": True}),
            ("Leader", {"name": b"a/vote"}),
            ("Lock", {"name": b"a/lock", "lease": lease}),
        ]:
            with self.subTest(method=method, request=request):
                self.grant("app", "READWRITE", **prefix(b"a/"))
                self.assertIsNone(outcome(user.call, method, request))
                self.root.RoleRevokePermission(role="app", **prefix(b"a/"))
                self.assertEqual(outcome(user.call, method, request)[1], DENIED[1])

    @only_difato
    def test_answers_from_the_memory_of_a_front_end(self):
        self.start()
        user = self.user("app")
        for method, request in [
            *((it, {}) for it in ("UserList", "RoleList", "AuthEnable", "Defragment")),
            *((it, {}) for it in ("Hash", "HashKV", "Snapshot", "LeaseLeases")),
            ("UserGet", {"name": "root"}),
            ("RoleGet", {"role": "root"}),
            ("UserGrantRole", {"user": "app", "role": "root"}),
            ("Alarm", {"action": "DEACTIVATE", "alarm": "NOSPACE"}),
        ]:
            with self.subTest(method):
                self.root.UserGrantRole(user="app", role="root")
                self.assertIsNone(outcome(user.call, method, request))
                self.root.UserRevokeRole(name="app", role="root")
                self.assertEqual(outcome(user.call, method, request), DENIED)

    @only_difato
    def test_the_switch(self):
        self.start()
        nobody, key = Caller(self.b), {"key": b"a"}
        for method, request in [
            ("Range", key),
            ("Put", key),
            ("Txn", {}),
            ("Watch", {"create_request": key}),
            ("LeaseGrant", {"TTL": 60}),
            ("Status", {}),
            ("Alarm", {}),
            ("UserList", {}),
        ]:
            with self.subTest(method):
                self.root.AuthDisable()
                self.assertIsNone(outcome(nobody.call, method, request))
                Caller(self.a).AuthEnable()
                self.root = self.login("root", self.a)
                self.assertEqual(outcome(nobody.call, method, request), NO_USER)

    @only_difato
    def test_a_serializable_read_sees_nothing_newer_than_its_right(self):
        self.start()
        user = self.user("app")
        for _ in range(10):
            self.root.Put(key=b"a", value=b"old")
            self.grant("app", "READ", key=b"a")
            user.Range(key=b"a")
            self.root.RoleRevokePermission(role="app", key=b"a")
            secret = self.root.Put(key=b"a", value=b"new")["header"]["revision"]

            def read(secret=secret):
                entry = user.Range(key=b"a", serializable=True)["kvs"][0]
                self.assertLess(int(entry["mod_revision"]), int(secret))

            self.assertIn(outcome(read), (None, DENIED))

    def test_concurrent_changes_lose_none_and_move_no_revision(self):
        self.start()
        self.root.RoleAdd(name="shared")
        names = [f"user{i:02}" for i in range(24)]

        def change(name):
            root = self.root.at((self.a, self.b)[names.index(name) % 2])
            root.UserAdd(name=name, password=password(name))
            root.UserGrantRole(user=name, role="shared")
            root.RoleGrantPermission(name="shared", perm={"key": name.encode()})
            return outcome(root.RoleAdd, name="once")

        before = self.root.AuthStatus()
        with ThreadPoolExecutor(8) as threads:
            self.assertEqual(list(threads.map(change, names)).count(None), 1)
        self.assertEqual(self.root.UserList()["users"], ["root", *names])
        for name in names:
            self.login(name).Range(key=name.encode())
        after = self.root.AuthStatus()
        self.assertEqual(int(after["authRevision"]), int(before["authRevision"]) + 3 * 24 + 1)
        self.assertEqual(after["header"]["revision"], before["header"]["revision"])


@only_difato
class OpenCalls(Accounts):
    def watch(self, caller, key, **options):
        stream = self.open(caller, "Watch", create_request={**prefix(key), **options})
        self.assertTrue(stream.next()["created"])
        return stream

    def check_they_end(self, user, change, errors):
        """The user watches, observes and waits under `a/`. After the change it sees nothing."""
        name = f"a/{next(numbers)}".encode()
        held = self.root.Campaign(name=name, lease=self.lease(), value=b"old")["leader"]
        streams = []
        for caller in map(user.over, PROTOCOLS):
            for method in "Lock", "Campaign":
                streams.append(self.open(caller, method, name=name, lease=self.lease()))
        until(lambda: len(keys(self.root.Range(**prefix(name + b"/")))) == 5)
        for caller in map(user.over, PROTOCOLS):
            streams.append(self.open(caller, "Observe", name=name))
            streams[-1].next()
            streams.append(self.watch(caller, base64.b64decode(held["key"])))
        change()
        self.root.Proclaim(leader=held, value=b"new")
        self.root.Resign(leader=held)
        for stream in streams:
            self.assertIn(outcome(stream.next), errors)
        # A key that stayed in the queue would hold the lock for as long as its lease lasts.
        until(lambda: not keys(self.root.Range(**prefix(name + b"/"))))

    def test_they_end_with_their_right(self):
        self.start()
        bystander = self.watch(self.user("other", READ=b"b"), b"b")
        changes = {
            "RoleRevokePermission": lambda name: {"role": name, **prefix(b"a/")},
            "RoleGrantPermission": lambda name: {
                "name": name,
                "perm": {"permType": "WRITE", **prefix(b"a/")},
            },
            "UserRevokeRole": lambda name: {"name": name, "role": name},
            "RoleDelete": lambda name: {"role": name},
            "UserDelete": lambda name: {"name": name},
            "UserChangePassword": lambda name: {"name": name, "password": password("new")},
        }
        for method, request in changes.items():
            with self.subTest(method):
                self.check_they_end(
                    self.user(method, READWRITE=b"a/"),
                    lambda method=method, request=request: self.root.call(method, request(method)),
                    (DENIED, BAD_TOKEN),
                )
                self.root.Put(key=b"b", value=method.encode())
        self.assertEqual(values(bystander, len(changes)), [it.encode() for it in changes])

    def test_they_end_when_authentication_begins(self):
        self.start(enable=False)
        self.check_they_end(Caller(self.b), self.enable, (NO_USER, DENIED))

    def test_an_idle_watch_ends_too_and_the_rest_of_its_stream_goes_on(self):
        self.start()
        stream = self.watch(self.user("app", READ=b"a/", READWRITE=b"b/"), b"a/")
        stream.send({"create_request": prefix(b"b/")})
        self.assertEqual(stream.next()["watch_id"], "1")
        self.root.RoleRevokePermission(role="app", **prefix(b"a/"))
        self.assertEqual(outcome(stream.next), DENIED)
        stream.send({"create_request": {**prefix(b"a/"), "start_revision": 1}})
        self.assertEqual(outcome(stream.next), DENIED)
        self.root.Put(key=b"a/1", value=b"secret")
        self.root.Put(key=b"b/1", value=b"open")
        self.assertEqual(values(stream, 1), [b"open"])

    def test_a_waiting_lock_that_keeps_its_right_gets_its_turn(self):
        self.start()
        user, held = (
            self.user("app", READWRITE=b"a/"),
            self.root.Lock(name=b"a", lease=self.lease()),
        )
        waiting = self.open(user, "Lock", name=b"a", lease=self.lease())
        until(lambda: len(keys(self.root.Range(**prefix(b"a/")))) == 2)
        self.add_user("other")
        self.root.Unlock(key=held["key"])
        self.assertEqual(keys(user.Range(**prefix(b"a/"))), keys({"kvs": [waiting.next()]}))

    def test_under_writes_no_watch_has_a_gap_a_repeat_or_a_later_event(self):
        self.start()
        steady, changing = self.user("steady", READ=b"a"), self.user("changing")
        watches = [self.watch(it, b"a") for it in (steady, steady.at(self.a), steady.over("JSON"))]
        written, done = [], threading.Event()

        def write():
            while not done.is_set():
                value = str(len(written)).encode()
                self.root.at((self.a, self.b)[len(written) % 2]).Put(key=b"a", value=value)
                written.append(value)

        with ThreadPoolExecutor(1) as threads:
            writer = threads.submit(write)
            try:
                for number in range(20):
                    self.grant("changing", "READ", **prefix(b"a"))
                    # Every second one reads the history first.
                    watch = self.watch(changing, b"a", start_revision=number % 2)
                    self.root.RoleRevokePermission(role="changing", **prefix(b"a"))
                    later = int(self.root.Range(key=b"a")["header"]["revision"]) + 1
                    with self.refused(DENIED):
                        while True:
                            for event in watch.next().get("events", []):
                                self.assertLess(int(event["kv"]["mod_revision"]), later)
            finally:
                done.set()
        writer.result()
        self.root.Put(key=b"a", value=b"last")
        self.assertEqual(self.root.Range(key=b"a")["kvs"][0]["version"], str(len(written) + 1))
        for watch in watches:
            self.assertEqual(values(watch, len(written) + 1), [*written, b"last"])
