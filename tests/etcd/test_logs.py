"""The debug logs of a request's way, and the warnings about slow calls."""

import base64
import os
import re
import signal
import socket
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from unittest import mock
from urllib.parse import urlsplit

from accounts import SECRET, Accounts, difato, only_difato, outcome
from callers import PROTOCOLS, Caller, to_protobuf
from harness import run, until
from links import LongLink

TAG = r"r\d+-\d+-[0-9a-f]{16}"
# No log may show it, as no log may show a password.
VALUE = f"{SECRET}-value".encode()


@only_difato
class Logs(Accounts):
    def start_servers(self, *flags, level="info", around_host=()):
        """Starts three servers of its own. `self.hosts` and `self.guests` are their logs."""
        folder = Path(self.enterContext(tempfile.TemporaryDirectory())) / "c"
        self.enterContext(mock.patch.dict(os.environ, DIFATO_DIR=str(folder)))
        difato("cluster", "init", folder, *flags)
        program = "env", f"DIFATO_LOG={level}", os.environ["DIFATO"]
        self.processes = []
        for server in range(3):
            place = "--dir", folder, f"--id={server}"
            host = self.launch(*around_host, *program, "host-agent", *place)
            self.processes.append((host, self.launch(*program, "guest-replica", *place)))
        self.hosts, self.guests = self.logs[-6::2], self.logs[-5::2]

    def assert_says(self, log, tag, *steps):
        """Waits until the lines with `tag` have these steps, in this order."""

        def says():
            lines = [line for line in log().splitlines() if tag in line]
            return re.search(".*".join(steps), "\n".join(lines), re.DOTALL)

        until(says)

    def test_one_search_follows_a_request_from_its_call_to_its_reply(self):
        self.start_servers(level="debug")
        front = self.serve("etcd", "--log-level=debug")
        self.root = Caller(front)
        self.enable()
        for protocol in PROTOCOLS:
            before = len(front.log())
            self.root.over(protocol).Put(key=b"key", value=VALUE)
            call = rf'Put by user "root" at \S+ \(OK, ordered as ({TAG})\) took [\d.]+.?s'
            until(lambda since=before, call=call: re.search(call, front.log()[since:]))
            tag = re.search(call, front.log()[before:])[1]
            self.assert_says(front.log, tag, "sent", "got matching replies", "Put by")
            for log in self.guests:
                self.assert_says(log.read_text, tag, "read record", "committed", "replied to")
            for log in self.hosts:
                self.assert_says(log.read_text, tag, "(admitted|copied) record", "of batch")
                self.assertIn("synced the registers", log.read_text())
            self.assertRegex("".join(log.read_text() for log in self.guests), f"took {tag} from")
        self.assertTrue(outcome(self.root.Range, key=b"key", revision=99))
        until(lambda: re.search(r"Range by user \S+ at \S+ \(OutOfRange", front.log()))

    def test_a_delayed_request_is_followed_behind_the_sandbox(self):
        folder = Path(self.enterContext(tempfile.TemporaryDirectory())) / "c"
        self.enterContext(mock.patch.dict(os.environ, DIFATO_DIR=str(folder)))
        difato("cluster", "init", folder)
        settings = folder / "cluster.toml"
        settings.write_text(settings.read_text().replace("client_rate = 0", "client_rate = 5"))
        server = "env", "DIFATO_LOG=debug", os.environ["DIFATO"], "server", "run", "--dir", folder
        for number in range(3):
            self.launch(*server, f"--id={number}")
        logs = self.logs[-3:]
        caller = Caller(self.serve("etcd"))

        def all_logs():
            return "".join(log.read_text() for log in logs)

        def delayed():
            caller.Put(key=b"key", value=VALUE)
            return re.search(f"delays ({TAG}): its client is at a limit", all_logs())

        until(delayed)
        tag = delayed()[1]
        self.assert_says(all_logs, tag, "delays", "committed", "replied to")
        for log in logs:
            self.assert_says(log.read_text, tag, "(admitted|copied) record")

    def test_a_request_that_comes_again_is_logged_as_dropped(self):
        self.start_servers(level="debug")
        front = self.serve("etcd", "--log-level=debug")
        # Without an answer, the front end sends its request again and again.
        hosts = [host for host, _ in self.processes[1:]]
        with ThreadPoolExecutor(1) as caller:
            for host in hosts:
                host.send_signal(signal.SIGSTOP)
            caller.submit(Caller(front).Put, key=b"key")
            try:
                dropped = f"dropped {TAG} from .*: it is known"
                until(lambda: any(re.search(dropped, log.read_text()) for log in self.guests))
            finally:
                for host in hosts:
                    host.send_signal(signal.SIGCONT)

    def test_plain_values_stay_out_of_the_trace_and_a_held_reply_is_named(self):
        self.start_servers("--plain", level="trace")
        with mock.patch.dict(os.environ, DIFATO_LOG="trace"):
            front = self.serve("default")

        def holds_a_reply():
            Caller(front).Put(key=b"key", value=VALUE)
            return any("holds the reply to r" in log.read_text() for log in self.guests)

        until(holds_a_reply)
        self.assertEqual(
            base64.b64decode(Caller(front).Range(key=b"key")["kvs"][0]["value"]), VALUE
        )
        until(lambda: "Range by a caller" in front.log())

    def test_calls_that_share_a_request_or_wait_for_a_comparison_name_it(self):
        self.start("--log-level=debug", enable=False)
        self.root.Put(key=b"key", value=VALUE)
        compare = {"key": b"key", "target": "VALUE", "value": VALUE}
        put = {"request_put": {"key": b"other"}}
        self.assertTrue(self.root.Txn(compare=[compare], success=[put])["succeeded"])
        self.root.Lock(name=b"lock", lease=self.lease())
        with ThreadPoolExecutor(100) as writers:
            list(writers.map(lambda number: self.root.Put(key=b"%d" % number), range(300)))
        until(lambda: self.a.log().count("DEBUG Put by") == 301 or "dropped" in self.a.log())
        calls = re.findall(r"(Put|Txn|Lock) by a caller at \S+ \((.*)\) took \d\S+\n", self.a.log())
        self.assertEqual({method for method, _ in calls}, {"Put", "Txn", "Lock"})
        for method, result in calls:
            self.assertRegex(result, f"^OK, ordered as {TAG}", method)

    def test_the_flag_wins_over_the_variable_and_neither_hides_a_login(self):
        self.start()
        with mock.patch.dict(os.environ, DIFATO_LOG="debug"):
            quiet = self.serve(self.space, "--log-level=fatal")
            unreadable = self.serve(self.space, "--log-level=loud")
        self.login("root", quiet).Put(key=b"key")
        until(lambda: 'login as "root"' in quiet.log())
        self.assertNotIn("DEBUG", quiet.log())
        until(lambda: "expected debug, info, warn" in unreadable.log())

    def slow_line(self, front, cause, call):
        """Repeats a call until a warning names this cause."""

        def is_named():
            call()
            return re.search(rf"slow call: \w+ by .* ms of them {cause}", front.log())

        try:
            until(is_named)
        except AssertionError:
            self.fail(f"no warning names this cause: {cause}\n{front.log()}")

    def test_a_slow_disk_is_named(self):
        folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        source = Path(__file__).parents[2] / "bench/slow_syncs.c"
        run("cc", "-pthread", "-o", folder / "slow_syncs", source)
        slow_syncs = folder / "slow_syncs", folder / "slow", "500"
        self.start_servers(around_host=slow_syncs)
        front = self.serve("etcd")
        (folder / "slow").touch()
        cause = r"for a server's disk \(server \d reports a recent sync of \d+ ms\)"
        self.slow_line(front, cause, lambda: Caller(front).Put(key=b"key"))
        self.assertNotIn("for the network", front.log())

    def test_a_slow_network_is_named(self):
        self.start(enable=False)
        folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.addCleanup(LongLink(folder, 0.2).close)
        far = self.serve(self.space, f"--dir={folder}")
        self.slow_line(far, "for the network", lambda: Caller(far).Put(key=b"key"))
        # This call waits for a request that it shares with others.
        other = self.serve(self.space, f"--dir={folder}")
        self.slow_line(other, "for the network", Caller(other).AuthStatus)

    def test_an_outage_is_named_although_it_is_over(self):
        self.start_servers()
        for part in range(2):
            front = self.serve("etcd")
            stopped = [server[part] for server in self.processes[1:]]
            with ThreadPoolExecutor(1) as caller:
                for process in stopped:
                    process.send_signal(signal.SIGSTOP)
                caller.submit(Caller(front).Put, key=b"key")
                until(lambda front=front: "has left" in front.log())
                for process in stopped:
                    process.send_signal(signal.SIGCONT)
            until(lambda front=front: "slow call" in front.log())
            self.assertIn("of which too few responded", front.log())

    def test_a_wait_for_a_turn_is_named(self):
        self.start(enable=False)
        folder = Path(self.enterContext(tempfile.TemporaryDirectory()))
        self.addCleanup(LongLink(folder, 0.2).close)
        far = self.serve(self.space, f"--dir={folder}", "--max-txn-ops=2000")
        # Each delete counts as 1 KiB, so only one such call is sent at a time. Long values would
        # queue too, but on a busy machine they take longer to arrive than to get their turn.
        deletes = [{"request_delete_range": {"key": b"k"}}] * 2000
        request = to_protobuf("Txn", {"failure": deletes})

        def write_many():
            for call in [Caller(far).open("Txn", request) for _ in range(8)]:
                with closing(call):
                    call.next()

        self.slow_line(far, "in this front end's queue", write_many)

    def test_a_slow_caller_is_named_and_a_wait_for_a_lock_is_not_slow(self):
        self.start("--warning-unary-request-duration=2s", enable=False)
        address = urlsplit(self.a.url)
        held = self.root.Lock(name=b"lock", lease=self.lease())["key"]
        with ThreadPoolExecutor(1) as waiter:
            waiting = waiter.submit(self.root.Lock, name=b"lock", lease=self.lease())
            until(lambda: self.root.Range(key=b"lock/", range_end=b"lock0")["count"] == "2")
            with socket.create_connection((address.hostname, address.port)) as caller:
                caller.sendall(b"POST /v3/kv/range HTTP/1.1\r\nHost: localhost\r\n")
                caller.sendall(b"Content-Length: 15\r\n\r\n")
                # The delay is what this test is about. The lock's wait lasts even longer.
                time.sleep(3)
                self.root.Unlock(key=base64.b64decode(held))
                waiting.result()
                caller.sendall(b'{"key": "YQ=="}')
                caller.recv(1)
        until(lambda: "slow call" in self.a.log())
        self.assertRegex(self.a.log(), "slow call: Range by .* to arrive from the caller\n")
