"""Events need no requests. Each test has a cluster of its own, and counts what that does."""

import json
import os
import re
import signal
import subprocess
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from unittest import mock

import grpc
from accounts import Accounts, difato, only_difato
from callers import Caller, prefix
from etcd3 import etcdrpc as rpc
from harness import PATIENCE_S, run, until
from single import request
from test_catching_up import READS, Watcher
from test_monitoring import scrape

WRITES = 200
# What three front ends may order each second, to end leases and to check the quorum.
ROUTINE_PER_S = 3


def received(front):
    """The bytes that a front end has got from the servers, on each connection that is open now."""
    port = front.url.rpartition(":")[2]
    sockets = run("ss", "-tinpHO", f"sport != :{port}").splitlines()
    own = [line for line in sockets if f"pid={front.process.pid}," in line]
    # `ss` leaves the count out for a connection that has received nothing yet.
    counts = {line.split()[3]: re.search(r"bytes_received:(\d+)", line) for line in own}
    return {address: int(found[1]) if found else 0 for address, found in counts.items()}


def received_during(front, work):
    """Repeats the work if a connection was renewed meanwhile, because its count is lost."""
    before = received(front)
    work()
    after = received(front)
    if before.keys() != after.keys():
        return received_during(front, work)
    return sum(after.values()) - sum(before.values())


@only_difato
class Feeds(Accounts):
    def start(self, *flags, fault=None, around_host=()):
        """Starts three servers and three front ends. Guest 1 is the first to be asked for bytes."""
        folder = Path(self.enterContext(tempfile.TemporaryDirectory())) / "c"
        self.enterContext(mock.patch.dict(os.environ, DIFATO_DIR=str(folder)))
        difato("cluster", "init", folder, *flags)
        self.servers = []
        for server in range(3):
            guest = [os.environ["DIFATO"]]
            if fault and server == 1:
                guest = ["env", f"DIFATO_FAULT={fault}", os.environ["DIFATO_FAULTY"]]
            place = "--dir", folder, f"--id={server}"
            host = self.launch(*around_host, os.environ["DIFATO"], "host-agent", *place)
            self.servers.append((host, self.launch(*guest, "guest-replica", *place)))
        self.fronts = [self.serve("etcd") for _ in range(3)]
        self.put(b"ready")

    def put(self, key, size=0, lease=0):
        request = rpc.PutRequest(key=key, value=bytes(size), lease=lease)
        return rpc.KVStub(self.fronts[0].channel).Put(request, PATIENCE_S).header.revision

    def watch(self, **watch):
        """Returns a watcher at each front end, once all follow the space."""
        watchers = [Watcher(Caller(front)) for front in self.fronts]
        for watcher in watchers:
            self.addCleanup(watcher.close)
            watcher.create(watch)
        revision = self.put(b"other")
        self.assertEqual([watcher.progress() for watcher in watchers], [revision] * 3)
        return watchers

    def status(self):
        """That of server 0. The command fails while another one is down."""
        command = os.environ["DIFATO"], "status", "--json"
        done = subprocess.run(command, check=False, capture_output=True, timeout=PATIENCE_S)
        return json.loads(done.stdout)[0]

    def polls(self):
        return self.status()["counters"]["polls_answered"]

    def surplus(self, watchers):
        """Writes short and long values, and awaits each event. Returns the unexplained requests."""
        began = time.monotonic()
        before = self.status()["delivered"]
        for number in range(WRITES):
            revision = self.put(b"key", size=(10, 5_000, 20_000)[number % 3])
            for watcher in watchers:
                while not (events := watcher.take().events):
                    pass
                self.assertEqual([event.kv.mod_revision for event in events], [revision])
        ordered = self.status()["delivered"] - before
        return ordered - WRITES - ROUTINE_PER_S * (1 + time.monotonic() - began)

    def test_a_write_beside_watches_is_one_request_and_seldom_wakes_a_front_end(self):
        self.start()
        watchers = self.watch(key=b"unused")
        began = time.monotonic()
        before = self.polls()
        self.assertLessEqual(self.surplus([]), 0)
        polls = self.polls() - before
        self.assertLess(polls, 3 * (WRITES / 10 + 10 * (time.monotonic() - began)))
        revision = self.put(b"other")
        for watcher in watchers:
            self.assertEqual((watcher.progress(), watcher.events), (revision, {}))

    def test_events_need_no_request_also_with_a_server_silent_or_down(self):
        self.start()
        watchers = self.watch(key=b"key")
        self.assertLessEqual(self.surplus(watchers), 0)
        self.servers[1][1].send_signal(signal.SIGSTOP)
        self.assertLessEqual(self.surplus(watchers), 0)
        for process in self.servers[1]:
            process.close()
        self.assertLessEqual(self.surplus(watchers), 0)

    def test_events_need_no_request_with_a_liar(self):
        if "DIFATO_FAULTY" not in os.environ:
            self.skipTest("needs DIFATO_FAULTY")
        self.start(fault="false-results")
        self.assertLessEqual(self.surplus(self.watch(key=b"key")), 0)

    def test_feeds_go_on_while_each_sync_takes_1500_ms(self):
        folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        source = Path(__file__).parents[2] / "bench/slow_syncs.c"
        run("cc", "-pthread", "-o", folder / "slow_syncs", source)
        self.start(around_host=(folder / "slow_syncs", folder / "slow", "1500"))
        watchers = self.watch(key=b"key")
        reads = [scrape(front.url)(READS) for front in self.fronts]
        (folder / "slow").touch()
        for count, size in enumerate([10, 20_000, 10], 1):
            # The write takes effect even if its call times out.
            with suppress(grpc.RpcError):
                self.put(b"key", size)
            for watcher in watchers:
                while len(watcher.events[0]) < count:
                    self.assertFalse(watcher.take().canceled)
        (folder / "slow").unlink()
        self.assertEqual([scrape(front.url)(READS) for front in self.fronts], reads)

    def test_a_later_watch_gets_the_keys_and_old_values_that_earlier_ones_did_not_want(self):
        self.start()
        watcher = self.watch(key=b"a")[1]
        history = [(self.put(key), key, old) for key, old in [(b"a", 0), (b"b", 0), (b"a", 1)]]
        watcher.progress()
        watcher.create({**prefix(b"b"), "start_revision": history[0][0]})
        history.append((self.put(b"a"), b"a", 2))
        watcher.progress()
        watcher.create({"key": b"a", "start_revision": history[3][0], "prev_kv": True})
        watcher.progress()
        self.assertEqual([watcher.events[1], watcher.events[2]], [history[1:2], history[3:]])

    def test_a_live_watch_gets_one_answer_for_each_revision_of_four_writers(self):
        self.start()
        watcher = self.watch(**prefix(b"key/"))[1]
        with ThreadPoolExecutor(4) as writers:
            written = writers.map(lambda number: self.put(b"key/%d" % number), range(1200))
            answers, events = [], 0
            while events < 1200:
                answers.append(watcher.take())
                events += len(answers[-1].events)
        seen = [(it.header.revision, [e.kv.mod_revision for e in it.events]) for it in answers]
        self.assertEqual(seen, [(revision, [revision]) for revision in sorted(written)])

    def test_n6_a_feed_narrows_when_watches_end_and_joins_only_neighbours(self):
        def write_elsewhere():
            # Few writes, so that even a busy machine makes them within one connection's life.
            for number in range(32):
                self.put(b"m/%d" % number, size=160_000)
            watcher.progress()

        self.start()
        watcher = self.watch(key=b"a/lasting")[1]
        short = Watcher(Caller(self.fronts[1]))
        short.create(*({"key": b"m/%d" % number} for number in range(32)))
        self.assertGreater(received_during(self.fronts[1], write_elsewhere), 5_000_000)
        short.close()
        until(lambda: scrape(self.fronts[1].url)("etcd_debugging_mvcc_watcher_total") == 1)
        self.assertLess(received_during(self.fronts[1], write_elsewhere), 1_000_000)

        watcher.create(*({"key": b"%c/%d" % (side, n)} for side in b"az" for n in range(50)))
        self.assertLess(received_during(self.fronts[1], write_elsewhere), 1_000_000)
        # The narrowed feed has not fetched this event, so a new watch must read the history.
        revision = self.put(b"m/0")
        watcher.progress()
        watcher.create({"key": b"m/0", "start_revision": revision})
        watcher.progress()
        self.assertEqual(watcher.events, {101: [(revision, b"m/0", 0)]})

    def test_z10_an_idle_front_end_gets_brief_statuses(self):
        def asked():
            return self.status()["counters"]["brief_statuses"]

        def await_roll_calls():
            # Each of the three front ends asks at most once in 0.9 s.
            first = asked()
            until(lambda: asked() >= first + 3 * 5)
            counts.append((asked() - first) / 3)

        counts = []
        self.start()
        until(lambda: asked() > 9)
        moved = received_during(self.fronts[1], await_roll_calls)
        self.assertLess(moved / (0.9 * counts[-1]), 3000)

    def test_a_write_without_a_quorum_is_a_failed_proposal(self):
        def count(name):
            return scrape(self.fronts[0].url)(f"etcd_server_{name}")

        self.start()
        self.assertEqual(count("proposals_committed_total"), 2)
        self.assertEqual(count("is_leader"), 1)
        failed = count("proposals_failed_total")
        for _, guest in self.servers[1:]:
            guest.close()
        with ThreadPoolExecutor(1) as caller:
            call = caller.submit(request, self.fronts[0].url, "/v3/kv/put", body='{"key": "YQ=="}')
            until(lambda: count("proposals_pending") > 0)
        self.assertEqual(call.result()[0], 503)
        self.assertGreater(count("proposals_failed_total"), failed)
        self.assertEqual(count("is_leader"), 0)

    def test_a_native_forget_does_not_end_quiet_watches(self):
        def survives():
            watchers = self.watch(key=b"key")
            revisions = [self.put(b"other") for _ in range(5)]
            difato("forget", revisions[-1], "--space=etcd", "--client=0")
            self.put(b"key")
            for watcher in watchers:
                while not (watcher.events or watcher.ends):
                    watcher.take()
                watcher.close()
            return not any(watcher.ends for watcher in watchers)

        self.start()
        # A machine that pauses for longer than the command waits can still end one.
        until(lambda: all(survives() for _ in range(4)))

    def test_a_lease_ends_although_its_front_end_is_gone_and_nobody_writes(self):
        self.start()
        watcher = self.watch(key=b"key")[1]
        Caller(self.fronts[0]).LeaseGrant(ID=7, TTL=5)
        revision = self.put(b"key", lease=7)
        self.fronts[0].process.close()
        while len(watcher.events[0]) < 2:
            watcher.take()
        self.assertEqual(watcher.events[0][1], (revision + 1, b"key", 0))
