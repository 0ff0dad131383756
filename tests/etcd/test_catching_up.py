"""Work that is the same is done once. The tests count reads of the history, and runs of bcrypt."""

import os
import queue
import random
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor

import grpc
from accounts import BAD_LOGIN, DENIED, Accounts, difato, only_difato, outcome, password
from callers import DEADLINE_S, PATHS, Caller, prefix, to_protobuf
from etcd3 import etcdrpc as rpc
from harness import PATIENCE_S, until
from test_monitoring import scrape

# With CI_LONG, each crowd is ten times as large.
SCALE = 10 if os.environ.get("CI_LONG") else 1
READS = "difato_etcd_history_reads_total"
HASHES = "difato_etcd_password_hashes_total"
BEHIND = "etcd_debugging_mvcc_slow_watcher_total"
SMALL_BUDGET = "--memory-budget=128MiB"
# An eighth of it is for streams.
SMALL_SHARE = 16 << 20
NO_WATCH = -1
# A running front end goes on in a space that is made anew with these flags.
PLAIN = "--plain", "--users=all"


class Watcher:
    """A stream on a connection of its own. It takes no answer before the test asks for it."""

    def __init__(self, caller):
        options = [("grpc.use_local_subchannel_pool", 1), ("grpc.http2.bdp_probe", 0)]
        self.channel = grpc.insecure_channel(caller.endpoint.address, options)
        self.requests = queue.Queue()
        start = self.channel.stream_stream(PATHS["Watch"][0])
        metadata = list(caller.headers.items())
        self.answers = start(iter(self.requests.get, None), DEADLINE_S, metadata)
        self.created = 0
        # By watch: the revision, the key and the previous version of each event; and its end.
        self.events = defaultdict(list)
        self.ends = {}

    def close(self):
        self.requests.put(None)
        self.channel.close()

    def take(self):
        answer = rpc.WatchResponse.FromString(next(self.answers))
        self.created += answer.created
        if answer.canceled:
            self.ends[answer.watch_id] = answer
        if new := [(it.kv.mod_revision, it.kv.key, it.prev_kv.version) for it in answer.events]:
            earlier = self.events[answer.watch_id]
            assert not earlier or earlier[-1][0] < new[0][0], "a revision is split or repeated"
            assert answer.header.revision >= new[-1][0] and answer.watch_id not in self.ends
            earlier += new
        return answer

    def create(self, *watches):
        expected = self.created + len(watches)
        for watch in watches:
            self.requests.put(rpc.WatchRequest(create_request=watch).SerializeToString())
        while self.created < expected:
            self.take()

    def progress(self):
        """Reads until the stream says that all its watches have reached the returned revision."""
        self.requests.put(b"\x1a\x00")  # This client is older than the request.
        while (answer := self.take()).watch_id != NO_WATCH:
            pass
        return answer.header.revision


class Counting(Accounts):
    def count(self, metric):
        return scrape(self.b.url)(metric)


@only_difato
class Watches(Counting):
    def start(self, *flags):
        super().start(*flags)
        sizes = "--bytes=128MiB", "--per-client=128MiB", "--max-entry-bytes=1MiB"
        difato("space", "change", self.space, "--client=0", *sizes)

    def setUp(self):
        super().setUp()
        self.history = []
        self.versions = defaultdict(int)

    def memory(self):
        return scrape(self.b.url)("difato_etcd_budget_used_bytes", share="streams")

    def write(self, keys, size=0):
        """Puts the keys in one revision, and returns it."""
        puts = [{"request_put": {"key": key, "value": bytes(size)}} for key in keys]
        request = rpc.TxnRequest(success=puts)
        metadata = list(self.root.headers.items())
        revision = rpc.KVStub(self.a.channel).Txn(request, PATIENCE_S, metadata).header.revision
        for key in keys:
            self.history.append((revision, key, self.versions[key]))
            self.versions[key] += 1
        return revision

    def watcher(self, *watches, caller=None):
        watcher = Watcher(caller or self.root.at(self.b))
        self.addCleanup(watcher.close)
        watcher.create(*watches)
        return watcher

    def expected(self, watch):
        end = watch.get("range_end", watch["key"] + b"\0")
        return [
            (revision, key, version if watch.get("prev_kv") else 0)
            for revision, key, version in self.history
            if watch["key"] <= key < end and revision >= watch.get("start_revision", 0)
        ]

    def check(self, watcher, *watches):
        self.assertEqual(watcher.progress(), self.history[-1][0])
        self.assertEqual(watcher.ends, {})
        for number, watch in enumerate(watches):
            self.assertTrue(watcher.events[number] == self.expected(watch), watch)

    def test_quiet_watches_share_scans_across_connections(self):
        self.start()
        # The busy keys lie among the watched ones.
        for _ in range(200):
            last = self.write([b"q/01000-busy/%d" % it for it in range(125)])
        self.history.clear()
        self.write([b"q/%05d/a" % it for it in range(0, 2000, 20)])
        for starts in 1, last:
            with self.subTest(starts=starts):
                self.b = self.serve(self.space)
                watches = [
                    {**prefix(b"q/%05d/" % it), "start_revision": 1 + it % starts}
                    for it in range(2000 * SCALE)
                ]
                parts = [watches[it::10] for it in range(10)]
                with ThreadPoolExecutor(len(parts)) as pool:
                    watchers = list(pool.map(lambda part: self.watcher(*part), parts))
                for watcher, part in zip(watchers, parts, strict=False):
                    self.check(watcher, *part)
                # Alone, each watch reads up to three pages.
                self.assertLess(self.count(READS), len(watches) / 10)

    def test_each_watch_of_a_scan_gets_exactly_its_events(self):
        self.start(SMALL_BUDGET)
        chance = random.Random(1)
        keys = [b"%02d" % it for it in range(100)]

        def write():
            return self.write(chance.sample(keys, 8), chance.choice([0, 100, 8000]))

        def watch():
            first = chance.randrange(99)
            end = {"range_end": keys[min(99, first + chance.choice([1, 3, 50]))]}
            options = {"start_revision": chance.randint(1, last), "prev_kv": chance.random() < 0.3}
            return {"key": keys[first], **chance.choice([end, {}]), **options}

        last = max(write() for _ in range(300))
        watchers = {}
        for _ in range(8):
            watches = [watch() for _ in range(20)]
            watchers[self.watcher(*watches)] = watches
            write()
        for watcher, watches in watchers.items():
            self.check(watcher, *watches)

    def test_stalled_watchers_share_pages_and_hold_up_nobody(self):
        self.start("--memory-budget=2GiB")
        watch = prefix(b"a/")
        stalled, *others = (self.watcher(watch) for _ in range(50 * SCALE if SCALE > 1 else 20))
        for number in range(300):
            self.write([b"a/%d" % number], 100_000)
        until(lambda: self.count(BEHIND) == 1 + len(others))
        before = self.count(READS)
        # A front end drops a page that nobody has used for 10 s. Watchers that read side by side
        # use each page together, so many of them would leave it unused for that long.
        with ThreadPoolExecutor(2) as pool:
            list(pool.map(lambda watcher: self.check(watcher, watch), others))
        # Each lacks over 20 pages.
        self.assertLess(self.count(READS) - before, 60)
        self.assertEqual(self.count(BEHIND), 1)
        self.check(stalled, watch)

    def test_stalled_watchers_of_different_keys_stay_within_the_budget(self):
        self.start(SMALL_BUDGET)
        watches = [prefix(b"%d/" % it) for it in range(20)]
        watchers = [self.watcher(watch) for watch in watches]
        for number in range(40):
            self.write([watch["key"] + b"%d" % number for watch in watches], 50_000)
            self.assertLess(self.memory(), SMALL_SHARE)
        self.assertGreater(self.count(BEHIND), 0)
        for watcher, watch in zip(watchers, watches, strict=False):
            self.check(watcher, watch)
            self.assertLess(self.memory(), SMALL_SHARE)

    def test_watches_beyond_the_budget_are_refused_until_others_end(self):
        self.start(SMALL_BUDGET)
        watch = prefix(b"k" * 2000)
        watcher = self.watcher()
        while not watcher.ends:
            watcher.create(*[watch] * 100)
            self.assertLess(self.memory(), SMALL_SHARE)
        self.assertIn("too many requests", watcher.ends[NO_WATCH].cancel_reason)
        watcher.close()
        until(lambda: self.memory() == 0)
        self.assertEqual(self.watcher(watch).ends, {})

    def test_a_compaction_or_a_revocation_ends_only_its_own_watch(self):
        self.start(SMALL_BUDGET)
        user = self.user("app", READ=b"a/")
        revisions = [self.write([b"a/%d" % it], 100_000) for it in range(200)]
        early, late = ({**prefix(b"a/"), "start_revision": revisions[it]} for it in (0, 120))
        compacted = self.watcher(early)
        revoked = self.watcher(late, caller=user)
        spared = self.watcher(late)
        self.root.Compact(revision=revisions[120])
        self.root.RoleRevokePermission(role="app", **prefix(b"a/"))
        self.write([b"a/secret"])
        self.check(spared, late)
        for watcher, watch in (compacted, early), (revoked, late):
            watcher.progress()
            events = watcher.events[0]
            self.assertEqual(events, self.expected(watch)[:-1][: len(events)])
        self.assertEqual(compacted.ends[0].compact_revision, revisions[120])
        self.assertIn(DENIED[1], revoked.ends[0].cancel_reason)

    def test_no_page_of_a_deleted_space_is_shown(self):
        self.space = self.new_space(*PLAIN)
        self.a = self.b = self.serve(self.space)
        self.root = Caller(self.a)
        watch = {**prefix(b"a/"), "start_revision": 1}
        self.write([b"a/old"])
        watcher = self.watcher(watch)
        self.check(watcher, watch)
        difato("space", "delete", self.space, "--client=0", "--yes")
        self.assertTrue(watcher.take().canceled)
        difato("space", "create", self.space, "--client=0", *PLAIN)

        # The new space goes on above the old revisions, and has no history of those.
        self.history.clear()
        revision = self.write([b"a/new"])
        stale = self.watcher(watch)
        stale.progress()
        self.assertGreater(stale.ends[0].compact_revision, 1)
        self.assertEqual(stale.events[0], [])
        watch["start_revision"] = revision
        self.check(self.watcher(watch), watch)


@only_difato
class Logins(Counting):
    def setUp(self):
        super().setUp()
        self.start()
        slow = self.root.at(self.serve(self.space, "--bcrypt-cost=10"))
        slow.UserAdd(name="app", password=password("app"))

    def log_in(self, secrets):
        """Sends all logins at once, and returns their codes."""
        login = self.b.channel.unary_unary(PATHS["Authenticate"][0])
        requests = [to_protobuf("Authenticate", {"name": "app", "password": it}) for it in secrets]
        calls = [login.future(request, timeout=DEADLINE_S) for request in requests]
        return [call.code().value[0] for call in calls]

    def test_a_crowd_shares_a_check_and_each_guess_has_its_own(self):
        good = password("app")
        secrets = [good] * 400 * SCALE
        secrets[1:40:10] = map(password, range(4))
        self.assertEqual(self.log_in(secrets), [0 if it == good else 3 for it in secrets])
        # A login can arrive just as the check ends.
        self.assertIn(self.count(HASHES) - 4, (1, 2))

    def test_a_password_that_changes_during_its_check_is_refused(self):
        slow = self.root.at(self.serve(self.space, "--bcrypt-cost=12"))
        slow.UserAdd(name="slow", password=password("slow"))
        login = self.b.channel.unary_unary(PATHS["Authenticate"][0])
        # These keep the check waiting until they are cancelled.
        guesses = [{"name": "slow", "password": password(it)} for it in range(200)]
        ahead = [login.future(to_protobuf("Authenticate", guess)) for guess in guesses]
        self.root.at(self.b).AuthStatus()
        old = {"name": "app", "password": password("app")}
        waiting = login.future(to_protobuf("Authenticate", old), timeout=DEADLINE_S)
        self.root.at(self.b).AuthStatus()
        self.root.UserChangePassword(name="app", password=password("new"))
        for call in ahead:
            call.cancel()
        self.assertEqual(waiting.details(), BAD_LOGIN[1])
        self.assertEqual(outcome(self.login, "app"), BAD_LOGIN)
        self.login("app", secret=password("new"))
