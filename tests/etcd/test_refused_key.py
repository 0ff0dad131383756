"""A front end's key is rotated, and its programs go on at another one, or after its restart."""

import base64
import json
import os
import tempfile

from accounts import Accounts, difato, keys, only_difato, outcome
from callers import PROTOCOLS, Caller, Endpoint, prefix
from harness import HOST, PATIENCE_S, Process, run, until
from single import request

CLIENT = 30
STOPPED = 14, "etcdserver: server stopped"
TIMED_OUT = 14, "etcdserver: request timed out"


@only_difato
class RefusedKey(Accounts):
    def setUp(self) -> None:
        """The front end `a` has a folder of its own, so a rotation does not reach it."""
        super().setUp()
        self.space = self.new_space()
        self.folder = f"{tempfile.mkdtemp()}/front"
        self.export()
        self.a = self.serve(self.space, "--dir", self.folder)
        self.b = self.serve(self.space, "--client=1")
        self.root = Caller(self.b)

    def export(self) -> None:
        export = f'"$DIFATO" client export --id {CLIENT} --etcd --serve {self.space}'
        script = f'{export} | "$DIFATO" client install - --dir "$0"'
        run("sh", "-c", script, self.folder)

    def rotate(self) -> None:
        """Returns when `a` has been refused for so long that it also misses its quorum."""
        difato("client", "rotate", str(CLIENT), "--keep-space-keys")
        until(lambda: "\netcd_server_has_leader 0" in request(self.a.url, "/metrics")[1])

    def restart(self) -> None:
        self.export()
        self.a.process.terminate()
        self.a.process.wait(PATIENCE_S)
        command = [it.replace(f"={HOST}:0", f"={self.a.url}") for it in self.a.process.args]
        self.launch(*command).line()

    def program(self, *command: str, **environment: str) -> Process:
        process = Process(*command, env=os.environ | environment)
        self.addCleanup(process.close)
        return process

    def start_etcdctl(self, line: str, *endpoints: Endpoint) -> Process:
        urls = ",".join(endpoint.url for endpoint in endpoints)
        flags = f"--endpoints={urls}", f"--dial-timeout={PATIENCE_S}s"
        return self.program("etcdctl", *flags, *line.split())

    def queue(self, name: bytes) -> list[bytes]:
        return keys(self.root.Range(**prefix(name + b"/"), sort_target="CREATE"))

    def watch_with_etcdctl(self, *endpoints: Endpoint) -> Process:
        revision = self.root.Put(key=b"counter", value=b"0")["header"]["revision"]
        watch = self.start_etcdctl(f"watch counter --rev={revision}", *endpoints)
        self.assertEqual(watch.lines(3), ["PUT", "counter", "0"])
        return watch

    def test_streams_end_as_at_a_restart_and_calls_fail_as_in_an_outage(self) -> None:
        held = self.root.Campaign(name=b"vote", lease=self.lease())["leader"]
        streams, waiting = [], []
        for caller in map(Caller(self.a).over, PROTOCOLS):
            for method in "Lock", "Campaign":
                waiting.append((method, self.lease()))
                streams.append(self.open(caller, method, name=b"vote", lease=waiting[-1][1]))
                until(lambda: len(self.queue(b"vote")) == 1 + len(waiting))
            streams.append(self.open(caller, "Observe", name=b"vote"))
            streams.append(self.open(caller, "Watch", create_request=prefix(b"counter")))
            streams[-2].next()
            streams[-1].next()
        streams.append(self.open(Caller(self.a), "LeaseKeepAlive", ID=self.lease()))
        streams[-1].next()
        queue = self.queue(b"vote")

        self.rotate()
        for stream in streams:
            self.assertEqual(outcome(stream.next), STOPPED)
        for caller in map(Caller(self.a).over, PROTOCOLS):
            for headers in {}, {"hasleader": "true"}:
                caller.headers = headers
                self.assertEqual(outcome(caller.Put, key=b"counter"), TIMED_OUT)
                self.assertEqual(outcome(caller.Range, key=b"counter"), TIMED_OUT)
                self.assertEqual(outcome(caller.Watch, create_request={"key": b"k"}), STOPPED)
                self.assertEqual(outcome(caller.LeaseKeepAlive, ID=waiting[0][1]), STOPPED)
        self.assertIn("refuse the key", json.loads(request(self.a.url, "/health")[1])["reason"])

        # Each caller repeats its call at the other front end, and has kept its place.
        self.assertEqual(self.queue(b"vote"), queue)
        repeated = [self.open(self.root, it, name=b"vote", lease=lease) for it, lease in waiting]
        self.root.Resign(leader=held)
        for key, call, (_, lease) in zip(queue[1:], repeated, waiting, strict=True):
            answer = call.next()
            self.assertEqual(base64.b64decode(answer.get("leader", answer)["key"]), key)
            self.root.LeaseRevoke(ID=lease)

    def test_programs_go_on_after_a_late_restart(self) -> None:
        watch = self.watch_with_etcdctl(self.a)
        node = self.program("node", "peer.js", ENDPOINTS=self.a.url)
        print("watch counter", file=node.stdin)
        self.assertEqual(node.line(), "watching")
        holder = self.start_etcdctl("lock lock --ttl=600", self.a)
        holder.line()
        waiter = self.start_etcdctl("lock lock --ttl=600", self.a)
        until(lambda: len(self.queue(b"lock")) == 2)
        queue = self.queue(b"lock")
        self.root.Put(key=b"counter", value=b"1")
        self.assertEqual((watch.lines(3)[2], node.line()), ("1", "1"))

        self.rotate()
        self.root.Put(key=b"counter", value=b"2")
        self.restart()
        self.root.Put(key=b"counter", value=b"3")
        self.assertEqual(watch.lines(6)[2::3], ["2", "3"])
        self.assertEqual(node.lines(2), ["2", "3"])
        self.assertTrue(waiter.unread.empty())
        self.root.DeleteRange(key=queue[0])
        self.assertEqual(waiter.line().encode(), queue[1])

    def test_programs_go_on_at_another_front_end(self) -> None:
        # etcdctl picks among the endpoints that answer, so the other one starts later.
        self.b.process.close()
        self.root = Caller(self.a)
        watch = self.watch_with_etcdctl(self.a, self.b)
        held = self.root.Lock(name=b"lock", lease=self.lease())
        waiter = self.start_etcdctl("lock lock --ttl=20", self.a, self.b)
        until(lambda: len(self.queue(b"lock")) == 2)
        queue = self.queue(b"lock")
        command = [it.replace(f"={HOST}:0", f"={self.b.url}") for it in self.b.process.args]
        self.launch(*command).line()
        self.root = Caller(self.b, protocol="JSON")

        self.rotate()
        # Nobody renews this lease. When it ends, the waiter's must have been renewed.
        self.root.Put(key=b"counter", value=b"1", lease=self.root.LeaseGrant(TTL=20)["ID"])
        self.assertEqual(watch.lines(6), ["PUT", "counter", "1", "DELETE", "counter", ""])
        self.root.Unlock(key=held["key"])
        self.assertEqual(waiter.line().encode(), queue[1])
