"""Loops of "refused, reload, try again" end, far from the servers and under steady change (A12).

The changes go on until the calls have ended. So a call that starves fails its test.
"""

import base64
import re
import tempfile
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import count
from pathlib import Path

from accounts import DENIED, Accounts, difato, keys, only_difato, outcome, password
from callers import Caller, prefix, to_json
from harness import until
from links import LongLink
from single import request

DELAY_S = 0.04
FREEZE = -(3 << 61) + (255 << 40)


@only_difato
class Distant(Accounts):
    def begin(self, **options):
        """`self.far` is a front end behind the link, and `self.dir` the flag for its commands."""
        self.start(**options)
        folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.link = LongLink(folder, DELAY_S)
        self.addCleanup(self.link.close)
        self.dir = f"--dir={folder}"
        self.far = self.serve(self.space, self.dir)

    @contextmanager
    def steadily(self, change):
        """Calls `change` with 0, 1, 2 and so on. Yields a function that waits for a further one."""
        made, done = [], threading.Event()

        def script():
            for number in count():
                if done.is_set():
                    return
                made.append(change(number))

        def await_change():
            before = len(made)
            until(lambda: len(made) > before + 1 or running.done())

        with ThreadPoolExecutor(1) as threads:
            running = threads.submit(script)
            try:
                await_change()
                yield await_change
            finally:
                done.set()
        running.result()

    def changing_users(self, caller):
        """Every second change takes something away."""

        def change(number):
            if number % 2:
                return caller.UserDelete(name="passing")
            return caller.UserAdd(name="passing", options={"no_password": True})

        return self.steadily(change)

    def loads(self):
        """How many changed policies the distant front end has loaded."""
        page = request(self.far.url, "/metrics")[1]
        return int(re.search(r'access_events_total{kind="user_change_elsewhere"} (\d+)', page)[1])

    def test_each_call_needs_few_attempts_while_users_change(self):
        self.begin()
        self.add_user("app", READWRITE=b"a/")
        user, lease = self.login("app", self.far), self.lease(b"a/leased")
        key = {"key": b"a/1"}
        compare = [{**key, "target": "VALUE", "value": b"1"}]
        calls = [
            ("Put", {**key, "value": b"1"}),
            ("Range", key),
            ("Range", {**prefix(b"a/"), "serializable": True}),
            ("Txn", {"compare": compare, "success": [{"request_put": key}]}),
            ("LeaseGrant", {"TTL": 5}),
            *3 * [("LeaseKeepAlive", {"ID": lease})],
            ("LeaseTimeToLive", {"ID": lease}),
            ("Lock", {"name": b"a/lock", "lease": lease}),
            ("Authenticate", {"name": "root", "password": password("root")}),
            ("DeleteRange", key),
        ]
        with self.changing_users(self.root) as await_change:
            before = self.loads()
            for method, fields in calls:
                await_change()
                self.assertIsNone(outcome(user.call, method, fields), method)
            # A request loads once, or twice if a change was under way. Some calls make two.
            self.assertIn(self.loads() - before, range(len(calls), 3 * len(calls)))

    def test_a_watch_goes_on_and_a_revoked_right_ends_at_once(self):
        self.begin()
        self.add_user("app", READWRITE=b"a/")
        user = self.login("app", self.far)
        with self.changing_users(self.root) as await_change:
            watch = self.open(user, "Watch", create_request=prefix(b"a/"))
            self.assertTrue(watch.next()["created"])
            for key in b"a/1", b"a/2":
                await_change()
                self.root.Put(key=key)
                self.assertEqual(keys({"kvs": [watch.next()["events"][0]["kv"]]}), [key])
            self.root.at(self.b).RoleRevokePermission(role="app", **prefix(b"a/"))
            self.root.Put(key=b"a/secret")
            self.assertEqual(outcome(user.Put, key=b"a/3"), DENIED)
            self.assertEqual(outcome(user.Range, key=b"a/secret"), DENIED)
            self.assertEqual(outcome(watch.next), DENIED)

    def test_a_distant_change_of_users_gets_its_turn(self):
        self.begin()
        self.add_user("admin")
        self.root.UserGrantRole(user="admin", role="root")
        admin = self.login("admin", self.a)
        with self.changing_users(admin) as await_change:
            admin.at(self.far).RoleAdd(name="distant")
            await_change()
            words = "etcd", "reset-root", "--space", self.space, "--client=0", self.dir
            difato(*words, stdin=password("new"))
        self.assertIn("distant", self.login("root", secret=password("new")).RoleList()["roles"])

    def test_a_space_gets_a_new_key_while_users_change(self):
        self.begin(enable=False)
        self.root.Put(key=b"a", value=b"1")
        added = []

        def add(number):
            self.root.RoleAdd(name=f"{number:05}")
            added.append(f"{number:05}")

        with self.steadily(add):
            difato("space", "encrypt", self.space, "--client=0", self.dir)
        self.assertEqual(Caller(self.far).RoleList()["roles"], added)
        self.assertEqual(keys(self.root.Range(key=b"a")), [b"a"])

    def test_a_change_waits_until_the_freeze_of_a_dead_front_end_runs_out(self):
        self.start()
        flags = "--space", self.space, "--client=0"
        difato("lease", "grant", "5", f"--number={FREEZE}", *flags)
        self.assertEqual(self.root.LeaseLeases().get("leases", []), [])
        self.root.RoleAdd(name="late")
        self.assertNotIn(str(FREEZE), difato("lease", "list", *flags))

    def test_a_comparison_that_has_lost_is_answered_while_the_value_changes(self):
        self.begin(enable=False)
        key = {"key": b"counter"}
        swap = {
            "compare": [{**key, "target": "VALUE", "value": b"old"}],
            "success": [{"request_put": {**key, "value": b"swapped"}}],
            "failure": [{"request_range": key}],
        }
        with (
            self.steadily(lambda number: self.root.Put(**key, value=b"%d" % number)),
            ThreadPoolExecutor(8) as threads,
        ):
            for answer in threads.map(lambda _: Caller(self.far).Txn(**swap), range(8)):
                self.assertNotIn("succeeded", answer)
                [entry] = answer["responses"][0]["response_range"]["kvs"]
                self.assertEqual(int(base64.b64decode(entry["value"])) + 1, int(entry["version"]))
                self.assertEqual(entry["mod_revision"], answer["header"]["revision"])

    def put_below_limit(self, seconds, key=b"written"):
        """Returns the status and the text of a write that depends on an encrypted value."""
        below_limit = {
            "compare": [{"key": b"usage", "target": "VALUE", "result": "LESS", "value": b"z"}],
            "success": [{"request_put": {"key": key}}],
        }
        headers = {"Grpc-Timeout": f"{seconds}S"}
        return request(self.far.url, "/v3/kv/txn", body=to_json(below_limit), **headers)[:2]

    def test_comparisons_that_keep_losing_say_in_time_that_nothing_was_written(self):
        def attempt_until_refused(key):
            # On a busy machine, the writer may pause for long enough to let an attempt through.
            while (answer := self.put_below_limit(10, key))[0] == 200:
                self.root.DeleteRange(key=key)
            return answer

        self.begin(enable=False)
        # All but the first of these only wait behind a refused attempt.
        written = [b"written/%d" % number for number in range(4)]
        with (
            self.steadily(lambda number: self.root.Put(key=b"usage", value=b"%d" % number)),
            ThreadPoolExecutor(len(written)) as callers,
        ):
            answers = list(callers.map(attempt_until_refused, written))
        for status, text in answers:
            self.assertEqual(status, 409, text)
            self.assertRegex(text, "nothing was written.*kept changing.*mod_revision")
        self.assertEqual(keys(self.root.Range(**prefix(b"written/"))), [])

    def test_a_comparison_whose_attempt_gets_no_answer_times_out(self):
        self.begin(enable=False)
        self.root.Put(key=b"usage", value=b"1")
        self.assertEqual(self.put_below_limit(30)[0], 200)
        self.link.delay_s = 3
        status, text = self.put_below_limit(2)
        self.assertNotEqual(status, 200)
        self.assertRegex(text, "timed out|deadline exceeded")
