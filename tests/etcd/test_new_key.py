"""Front ends that serve while their space gets a new key (S14, S15)."""

import tempfile
import threading
from concurrent.futures import ThreadPoolExecutor
from itertools import count

from accounts import BAD_TOKEN, DENIED, Accounts, difato, keys, only_difato, outcome, password
from callers import Caller, prefix
from harness import PATIENCE_S, run, until
from single import request

CLIENT = 5


@only_difato
class NewKey(Accounts):
    def begin(self, *flags):
        """Starts a front end with a folder of its own."""
        self.space = self.new_space(*flags)
        self.folder = f"{tempfile.mkdtemp()}/front"
        self.export()
        self.a = self.b = self.serve(self.space, "--dir", self.folder)
        self.root = Caller(self.a)

    def export(self):
        export = f'"$DIFATO" client export --id {CLIENT} --etcd --serve {self.space}'
        script = f'{export} | "$DIFATO" client install - --dir "$0"'
        run("sh", "-c", script, self.folder)

    def metric(self, name):
        lines = request(self.a.url, "/metrics")[1].splitlines()
        return next(int(line.split()[1]) for line in lines if line.startswith(f"{name} "))

    def replace_key(self):
        difato("space", "encrypt", self.space, "--client=0", "--prepare")
        self.export()
        self.assertGreater(self.metric("difato_etcd_next_key"), 0)
        difato("space", "encrypt", self.space, "--client=0")
        until(lambda: self.metric("difato_etcd_next_key") == 0)

    def test_no_call_fails_and_no_event_is_skipped(self):
        self.begin("--plain")
        root = self.root
        lease = self.lease(b"leased")
        for index in range(30):
            root.Put(key=b"large/%d" % index, value=bytes(60_000))
        first = int(root.Put(key=b"w/count", value=b"0")["header"]["revision"]) + 1
        watch = self.open(root, "Watch", create_request=prefix(b"w/"))
        watch.next()
        has_ended = threading.Event()

        def put(number):
            old = root.Put(key=b"w/put", prev_kv=True).get("prev_kv", {})
            self.assertEqual(int(old.get("version", 0)), number)

        def compare(number):
            test = {"key": b"w/count", "target": "VALUE", "value": b"%d" % number}
            write = {"request_put": {"key": b"w/count", "value": b"%d" % (number + 1)}}
            self.assertTrue(root.Txn(compare=[test], success=[write])["succeeded"])

        def read(_):
            self.assertEqual(len(root.Range(**prefix(b"large/"))["kvs"]), 30)

        def renew(_):
            self.assertEqual(root.LeaseKeepAlive(ID=lease)["TTL"], "600")
            root.LeaseRevoke(ID=self.lease())

        def repeat(step):
            for number in count():
                is_last = has_ended.is_set()
                step(number)
                if is_last:
                    return

        with ThreadPoolExecutor(4) as pool:
            results = pool.map(repeat, [put, compare, read, renew])
            try:
                for _ in range(3):
                    self.replace_key()
            finally:
                has_ended.set()
            list(results)
        self.check_events(watch, first, int(root.Put(key=b"w/end")["header"]["revision"]))
        self.assertEqual(keys(root.Range(key=b"leased")), [b"leased"])
        self.assertNotIn("all calls fail", self.a.log())

    def check_events(self, watch, expected, last):
        while expected <= last:
            answer = watch.unread.get(timeout=PATIENCE_S)
            if answer.get("canceled"):
                self.assertGreaterEqual(int(answer["compact_revision"]), expected)
                return
            for event in answer.get("events", []):
                self.assertEqual(int(event["kv"]["mod_revision"]), expected)
                expected += 1

    def test_a_lock_its_queue_and_a_current_watch_go_on(self):
        self.begin()
        held = self.root.Lock(name=b"l", lease=self.lease())["key"]
        queued = self.open(self.root, "Lock", name=b"l", lease=self.lease())
        until(lambda: len(keys(self.root.Range(**prefix(b"l/")))) == 2)
        watch = self.open(self.root, "Watch", create_request={"key": b"k"})
        watch.next()
        for version in "123":
            self.root.Put(key=b"k", value=b"v")
            [event] = watch.next()["events"]
            self.assertEqual((event["kv"]["version"], event["kv"]["value"]), (version, "dg=="))
            self.replace_key()
        self.assertTrue(queued.unread.empty())
        self.root.Unlock(key=held)
        self.assertNotEqual(queued.next()["key"], held)

    def test_tokens_end_and_etcdctl_logs_in_again(self):
        self.begin()
        self.enable()
        lease = int(self.root.LeaseGrant(TTL=15)["ID"])
        flags = f"--endpoints={self.a.url}", f"--user=root:{password('root')}"
        flags += (f"--dial-timeout={PATIENCE_S}s",)
        renewals = self.launch("etcdctl", *flags, "lease", "keep-alive", f"{lease:x}")
        self.assertIn("keepalived", renewals.line())
        self.replace_key()
        self.assertEqual(outcome(self.root.Put, key=b"k"), BAD_TOKEN)
        self.login("root").Put(key=b"k", lease=lease)
        for line in renewals.lines(renewals.unread.qsize() + 2):
            self.assertIn("keepalived", line)

    def test_the_open_calls_of_a_user_go_on(self):
        self.begin()
        self.enable()
        user = self.user("app", READWRITE=b"a/")
        held = user.Lock(name=b"a/l", lease=self.lease())["key"]
        lock = self.open(user, "Lock", name=b"a/l", lease=self.lease())
        self.await_candidates(2)
        campaign = self.open(user, "Campaign", name=b"a/l", lease=self.lease())
        self.await_candidates(3)
        flags = f"--endpoints={self.a.url}", f"--user=app:{password('app')}"
        etcdctl = self.launch("etcdctl", *flags, f"--dial-timeout={PATIENCE_S}s", "lock", "a/l")
        self.await_candidates(4)
        lease = self.lease()
        renewals = self.open(user, "LeaseKeepAlive", ID=lease)
        renewals.next()
        watch = self.open(user, "Watch", create_request={"key": b"a/k"})
        watch.next()
        for version in "12":
            self.replace_key()
            self.root = self.login("root")
            self.root.Put(key=b"a/k")
            self.assertEqual(watch.next()["events"][0]["kv"]["version"], version)
            renewals.send({"ID": lease})
            self.assertEqual(renewals.next()["TTL"], "600")
        self.assertEqual(outcome(user.Put, key=b"a/k"), BAD_TOKEN)
        self.root.Unlock(key=held)
        self.root.Unlock(key=lock.next()["key"])
        self.root.Resign(leader=campaign.next()["leader"])
        self.assertIn("a/l/", etcdctl.line())

    def await_candidates(self, number):
        until(lambda: len(keys(self.root.Range(**prefix(b"a/l/")))) == number)

    def test_a_revocation_ends_a_watch_that_has_outlasted_a_key(self):
        self.begin()
        self.enable()
        cases = [
            ("a", "UserChangePassword", {"password": password("new")}, BAD_TOKEN),
            ("b", "UserDelete", {}, BAD_TOKEN),
            ("c", "UserRevokeRole", {"role": "c"}, DENIED),
        ]
        watches = {}
        for name, *_ in cases:
            user = self.user(name, READ=b"k")
            watches[name] = self.open(user, "Watch", create_request={"key": b"k"})
            watches[name].next()
        self.replace_key()
        root = self.login("root")
        root.Put(key=b"k")
        for name, method, fields, error in cases:
            self.assertIn("events", watches[name].next())
            root.call(method, {"name": name, **fields})
            self.assertEqual(outcome(watches[name].next)[1], error[1])

    def test_an_ended_token_opens_no_stream(self):
        self.begin()
        self.enable()
        for method, fields in [
            ("Watch", {"create_request": {"key": b"k"}}),
            ("LeaseKeepAlive", {"ID": self.lease()}),
            ("Lock", {"name": b"l", "lease": self.lease()}),
        ]:
            root = self.login("root")
            # No call has shown the new key to the front end.
            difato("space", "encrypt", self.space, "--client=0", "--prepare")
            self.export()
            difato("space", "encrypt", self.space, "--client=0")
            self.assertEqual(outcome(root.call, method, fields)[1], BAD_TOKEN[1])

    def test_a_front_end_without_the_key_says_so_until_it_arrives(self):
        self.begin()
        self.assertEqual(self.metric("difato_etcd_lacks_key"), 0)
        difato("space", "encrypt", self.space, "--client=0")
        until(lambda: self.metric("difato_etcd_lacks_key") == 1)
        self.assertIn("difato client export", outcome(self.root.Put, key=b"k")[1])
        for path in "/health", "/health?serializable=true", "/readyz":
            status, text, _ = request(self.a.url, path)
            self.assertEqual(status, 503)
            self.assertIn("newer key", text)
        self.assertEqual(request(self.a.url, "/livez")[0], 200)
        self.assertEqual(self.a.log().count("difato client export"), 1)

        self.export()
        until(lambda: "has the key of its space again" in self.a.log())
        self.assertEqual(self.metric("difato_etcd_lacks_key"), 0)
        self.assertEqual(request(self.a.url, "/health")[0], 200)
        self.root.Put(key=b"k")
