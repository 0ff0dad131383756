"""The API in JSON over WebSockets. With `--real-etcd`, etcd shows that the tests are right."""

import base64
import json
import os
import signal
import ssl
import struct

import websocket
from accounts import Accounts, difato, only_difato
from callers import prefix, to_json
from harness import HOST, PATIENCE_S, until
from single import issue, tls_flags
from test_monitoring import scrape

WATCH = {"create_request": prefix(b"a/")}
WATCHES = "etcd_debugging_mvcc_watcher_total"
USED = "difato_etcd_budget_used_bytes"


class WebSockets(Accounts):
    def dial(self, path="watch", endpoint=None, **options):
        url = (endpoint or self.b).url.replace("http", "ws", 1)
        socket = websocket.create_connection(
            f"{url}/v3/{path}", PATIENCE_S, http_no_proxy=["*"], **options
        )
        self.addCleanup(socket.shutdown)
        return socket

    def ask(self, socket, request):
        socket.send(to_json(request))
        return json.loads(socket.recv())

    def assert_closed(self, socket):
        self.assertEqual(socket.recv_data()[0], websocket.ABNF.OPCODE_CLOSE)

    def test_a_watch_gets_one_message_for_each_answer_and_takes_further_requests(self):
        self.start(enable=False)
        socket = self.dial()
        self.assertTrue(self.ask(socket, WATCH)["result"]["created"])
        revisions = [self.root.Put(key=b"a/1")["header"]["revision"] for _ in range(20)]
        for revision in revisions:
            [event] = json.loads(socket.recv())["result"]["events"]
            self.assertEqual(event["kv"]["mod_revision"], revision)
        socket.ping(b"there?")
        self.assertEqual(socket.recv_data(True), (websocket.ABNF.OPCODE_PONG, b"there?"))
        self.assertTrue(self.ask(socket, {"cancel_request": {}})["result"]["canceled"])

    def test_leases_are_renewed_and_single_requests_are_answered(self):
        self.start(enable=False)
        lease = self.ask(self.dial("lease/grant"), {"TTL": 60})["ID"]
        socket = self.dial("lease/keepalive")
        for _ in range(3):
            self.assertEqual(self.ask(socket, {"ID": lease})["result"]["TTL"], "60")

    @only_difato
    def test_an_election_is_observed_and_a_caller_that_leaves_ends_its_call(self):
        self.start(enable=False)
        self.root.Campaign(name=b"e", lease=self.lease(), value=b"1")
        socket = self.dial("election/observe")
        self.assertEqual(self.ask(socket, {"name": b"e"})["result"]["kv"]["value"], "MQ==")
        until(lambda: scrape(self.b.url)(WATCHES) == 1)
        socket.close()
        until(lambda: scrape(self.b.url)(WATCHES) == 0)

    @only_difato
    def test_an_answer_that_is_encoded_in_pieces_is_one_message(self):
        self.start(enable=False)
        difato("space", "change", self.space, "--client=0", "--max-entry-bytes=1.5MiB")
        for number in range(5):
            self.root.Put(key=b"a/%d" % number, value=bytes(1 << 20))
        socket = self.dial("kv/range", skip_utf8_validation=True)
        entries = self.ask(socket, prefix(b"a/"))["kvs"]
        self.assertEqual([base64.b64decode(it["value"]) for it in entries], [bytes(1 << 20)] * 5)
        self.assert_closed(socket)

    @only_difato
    def test_users_apply_with_a_token_in_a_header_or_in_the_subprotocols(self):
        self.start()
        token = self.user("app", READ=b"a/").token
        self.assertIn("user name is empty", self.ask(self.dial(), WATCH)["result"]["cancel_reason"])
        for options in {"header": {"Authorization": token}}, {"subprotocols": ["Bearer", token]}:
            socket = self.dial(**options)
            self.assertNotIn("canceled", self.ask(socket, WATCH)["result"])
            other = self.ask(socket, {"create_request": prefix(b"b/")})
            self.assertIn("permission denied", other["result"]["cancel_reason"])

    @only_difato
    def test_an_origin_must_equal_a_host_that_no_stranger_can_point_here(self):
        def status(host, origin):
            try:
                return self.dial(endpoint=front, host=host, origin=origin).status
            except websocket.WebSocketBadStatusException as refusal:
                return refusal.status_code

        flags = "--listen=http://0.0.0.0:0", "--allow-plain-http", "--host-whitelist=*,listed"
        flags += ("--allow-anyone",)
        process = self.launch(os.environ["DIFATO"], "etcd", "--space", self.new_space(), *flags)
        front = self.connect(process.line().split()[-1].replace("0.0.0.0", HOST), process)
        for host in "10.0.0.5:2379", "[::1]:2379", "localhost:2379", "listed:2379":
            self.assertEqual(status(host, f"http://{host}"), 101, host)
        for host, origin in [
            ("page.example:2379", "http://page.example:2379"),
            ("localhost:2379", "http://page.example"),
            ("localhost:2379", "http://localhost:8080"),
            ("localhost:2379", "null"),
        ]:
            self.assertEqual(status(host, origin), 403, origin)
        self.assertEqual(self.dial(endpoint=front, host="etcd", suppress_origin=True).status, 101)

    @only_difato
    def test_a_stop_ends_a_stream_with_its_error_also_over_tls(self):
        front = self.serve(self.new_space(), *tls_flags(issue("websockets")))
        socket = self.dial(endpoint=front, sslopt={"cert_reqs": ssl.CERT_NONE})
        self.assertTrue(self.ask(socket, WATCH)["result"]["created"])
        front.process.send_signal(signal.SIGTERM)
        error = json.loads(socket.recv())["error"]
        self.assertEqual(error["message"], "etcdserver: server stopped")
        self.assert_closed(socket)

    @only_difato
    def test_unfinished_messages_count_against_the_budget_and_too_large_ones_are_refused(self):
        def begin_message(length):
            socket = self.dial()
            socket.sock.sendall(struct.pack(">BBQI", 0x81, 0xFF, length, 0))
            return socket

        def used():
            return scrape(self.b.url)(USED, share="requests")

        self.start("--memory-budget=128MiB", enable=False)
        socket = begin_message(2 << 20)
        socket.sock.sendall(bytes(1 << 20))
        until(lambda: used() > 1 << 20)
        socket.shutdown()
        until(lambda: used() == 0)

        socket = begin_message(4 << 20)
        error = json.loads(socket.recv())["error"]
        self.assertEqual(error["message"], "etcdserver: request is too large")
        self.assert_closed(socket)

        # A call that has its request ends at a long further message, and holds nothing of it.
        socket = self.dial("election/observe")
        self.root.Campaign(name=b"e", lease=self.lease())
        self.assertIn("result", self.ask(socket, {"name": b"e"}))
        socket.sock.sendall(struct.pack(">BBQI", 0x81, 0xFF, 3 << 20, 0) + bytes(2 << 20))
        self.assert_closed(socket)
        until(lambda: used() == 0)

        # Messages that follow a long one at once are not lost.
        socket = self.dial()
        watch = to_json(WATCH)
        frames = [websocket.ABNF.create_frame(it, 1) for it in (" " * 100_000 + watch, watch)]
        socket.sock.sendall(b"".join(frame.format() for frame in frames))
        self.assertEqual(
            [json.loads(socket.recv())["result"]["created"] for _ in frames], [True] * 2
        )

        # Neither pings nor the frames around finished messages add up.
        socket = self.dial()
        for _ in range(500):
            socket.ping()
            self.assertIn("result", self.ask(socket, {"progress_request": {}}))
        self.assertEqual(used(), 0)

    @only_difato
    def test_bad_messages_end_the_call(self):
        self.start(enable=False)
        socket = self.dial()
        self.assertEqual(self.ask(socket, {"create_request": 7})["error"]["code"], 3)
        self.assert_closed(socket)
        socket = self.dial()
        socket.sock.sendall(b"\x81\x02{}")  # A caller must mask its frames.
        self.assert_closed(socket)
