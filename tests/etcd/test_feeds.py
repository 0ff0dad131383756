"""Events need no requests. Each test has a cluster of its own, and counts what that does."""

import json
import os
import signal
import subprocess
import tempfile
import time
from contextlib import suppress
from pathlib import Path
from unittest import mock

import grpc
from accounts import Accounts, difato, only_difato
from callers import Caller, prefix
from etcd3 import etcdrpc as rpc
from harness import PATIENCE_S, run, until
from test_catching_up import READS, Watcher
from test_monitoring import scrape

WRITES = 200
# What three front ends may order each second, to end leases and to check the quorum.
ROUTINE_PER_S = 3


@only_difato
class Feeds(Accounts):
    def start(self, *flags, fault=None, around_host=()):
        """Starts three servers and three front ends. Guest 1 is the first to be asked for bytes."""
        folder = Path(self.enterContext(tempfile.TemporaryDirectory())) / "c"
        self.enterContext(mock.patch.dict(os.environ, DIFATO_DIR=str(folder)))
        difato("cluster", "init", folder, "--encrypted", *flags)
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

    def test_open_watches_stop_ordering_at_level_3(self):
        self.start("--older-servers")
        watchers = self.watch(key=b"key")
        self.assertGreater(self.surplus(watchers), 0)
        difato("cluster", "finish-upgrade", "--yes")
        until(self.polls)
        until(lambda: self.surplus(watchers) <= 0)
