"""What the suites share: two endpoints of one store, and ways to run clients against them."""

import json
import os
import queue
import subprocess
import sys
import tempfile
import threading
import unittest
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests/support/python"))

from framework import commands, waiting
from framework.ports import free_ports

HOST = "127.0.0.1"
PATIENCE_S = 60
REAL_ETCD = "DIFATO_DIR" not in os.environ
# `.ci/etcd --plain` sets the variable.
ENCRYPTED = not os.environ.get("PLAIN")
# The flag of `cluster init` and `space create`.
KIND = "--encrypted" if ENCRYPTED else "--plain"
# Each suite stores this value, and run.py then searches the servers for it.
MARKER = "a-value-that-only-clients-may-know"


def until(condition):
    """Waits until the function returns something true, and returns that."""
    return waiting.until(repr(condition), condition, timeout_s=PATIENCE_S, interval_s=0.05)


def run(*command, stdin="", fails=False):
    """Returns the output of a command, or the errors of one that must fail."""
    done = commands.capture(*command, timeout_s=2 * PATIENCE_S, stdin=stdin)
    assert (done.returncode != 0) == fails, commands.describe(done)
    return done.stderr if fails else done.stdout


def create_space(name, *flags):
    run(os.environ["DIFATO"], "space", "create", name, "--client=0", "--users=all", KIND, *flags)


class Process(subprocess.Popen):
    """A command in the background, whose output is read by lines."""

    def __init__(self, *command, **options):
        super().__init__(list(map(str, command)), stdin=subprocess.PIPE, stdout=subprocess.PIPE,
                         text=True, bufsize=1, **options)
        self.unread = queue.Queue()
        threading.Thread(target=self._read, daemon=True).start()

    def _read(self):
        with self.stdout:
            for line in self.stdout:
                self.unread.put(line.rstrip("\n"))
        self.unread.put(None)

    def line(self):
        line = self.unread.get(timeout=PATIENCE_S)
        assert line is not None, f"{self.args} has ended"
        return line

    def lines(self, count):
        return [self.line() for _ in range(count)]

    def close(self):
        self.kill()
        self.wait()
        self.stdin.close()


def lone_etcd(data, snapshot=None):
    """Returns the URL and the command of an etcd with one member. Restores the snapshot first."""
    url, peer = (f"http://{HOST}:{port}" for port in free_ports(2))
    member = ["--name=m", f"--data-dir={data}", f"--initial-cluster=m={peer}",
              f"--initial-advertise-peer-urls={peer}"]
    if snapshot:
        run("etcdctl", "snapshot", "restore", snapshot, *member)
    return url, ["etcd", *member, f"--listen-peer-urls={peer}", f"--listen-client-urls={url}",
                 f"--advertise-client-urls={url}"]


class Suite(unittest.TestCase):
    """Tests that run one after another on the endpoints `urls`, which are the `servers`."""

    maxDiff = None
    # The space of the front ends, unless it is the suite's own.
    space = None
    # The flags for TLS, if any.
    server_flags = ()
    etcdctl_flags = ()

    @classmethod
    def setUpClass(cls):
        cls.servers = []
        cls.addClassCleanup(lambda: [server.close() for server in cls.servers])
        cls.urls = cls.start_etcd() if REAL_ETCD else [cls.start_front_end() for _ in range(2)]
        os.environ["ENDPOINTS"] = ",".join(cls.urls)
        cls.until_healthy()

    @classmethod
    def tearDownClass(cls):
        """Sends the marker as the value of a put, and of a comparison."""
        run(*cls.command("put", "marker", MARKER, at=(0, 1)))
        txn = f'value("marker") = "{MARKER}"\n\n\n\n'
        assert "SUCCESS" in run(*cls.command("txn", at=(0, 1)), stdin=txn)

    @classmethod
    def until_healthy(cls):
        until(lambda: subprocess.run(cls.command("endpoint", "health", at=(0, 1)),
                                     capture_output=True).returncode == 0)

    @classmethod
    def restart(cls, index):
        """Kills a server, and starts it again on the same port."""
        old = cls.servers[index]
        old.close()
        command = [word.replace(f"={HOST}:0", f"={cls.urls[index]}") for word in old.args]
        cls.servers[index] = Process(*command, stderr=subprocess.DEVNULL if REAL_ETCD else None)
        cls.until_healthy()

    @classmethod
    def start_front_end(cls):
        space = cls.space or os.environ["SUITE"]
        cls.servers.append(Process(os.environ["DIFATO"], "etcd", "--space", space,
                                   f"--listen={HOST}:0", "--watch-progress-notify-interval=1s",
                                   *cls.server_flags))
        return cls.servers[-1].line().split()[-1]

    @classmethod
    def start_etcd(cls):
        ports, scheme = free_ports(6), "https" if cls.server_flags else "http"
        urls = [f"{scheme}://{HOST}:{port}" for port in ports[:3]]
        peers = [f"http://{HOST}:{port}" for port in ports[3:]]
        for i, (url, peer) in enumerate(zip(urls, peers)):
            cls.servers.append(Process(
                "etcd", f"--name=m{i}", "--data-dir", tempfile.mkdtemp(),
                "--listen-client-urls", url, "--advertise-client-urls", url,
                "--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer,
                "--initial-cluster", ",".join(f"m{j}={peers[j]}" for j in range(3)),
                "--experimental-watch-progress-notify-interval=1s", *cls.server_flags,
                stderr=subprocess.DEVNULL))
        return urls[:2]

    @classmethod
    def command(cls, *words, at=(0,)):
        """The command line of etcdctl for the endpoints with these indexes."""
        return ["etcdctl", "--endpoints", ",".join(cls.urls[i] for i in at),
                f"--dial-timeout={PATIENCE_S}s", f"--command-timeout={PATIENCE_S}s",
                *cls.etcdctl_flags, *words]

    def etcdctl(self, line, at=(0,), **options):
        """Returns the output of etcdctl, with single spaces between its words."""
        return " ".join(run(*self.command(*line.split(), at=at), **options).split())

    def answer(self, line, **options):
        return json.loads(self.etcdctl(f"-w json {line}", **options))

    def revision(self, line, **options):
        return self.answer(line, **options)["header"]["revision"]

    def until_keys(self, prefix, count, **options):
        until(lambda: self.answer(f"get --prefix {prefix}", **options).get("count", 0) == count)

    def start(self, *command):
        """Runs a command until the test ends."""
        process = Process(*command)
        self.addCleanup(process.close)
        return process

    def start_etcdctl(self, line, at=(0,)):
        return self.start(*self.command(*line.split(), at=at))

    def connect(self, index=0, **options):
        """Returns a client of Python's `etcd3`."""
        import etcd3  # It loads slowly, and few suites need it.
        port = self.urls[index].rpartition(":")[2]
        return etcd3.client(HOST, port, timeout=PATIENCE_S, **options)
