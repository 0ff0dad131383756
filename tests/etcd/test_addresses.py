"""Under which names, and on which kinds of sockets, programs reach a front end."""

import http.client
import json
import signal
import socket
import tempfile
from contextlib import closing
from pathlib import Path

import grpc
from etcd3 import etcdrpc as rpc
from harness import HOST, PATIENCE_S, run
from single import AUTHORITY, Single, issue, only_difato, request, tls_flags

MONITORING = "/health", "/metrics", "/livez", "/readyz"
RANGE = {"path": "/v3/kv/range", "body": '{"key": "YQ=="}'}


@only_difato
class Names(Single):
    def everywhere(self, *flags):
        """Starts a front end as a container would, and returns its URL on loopback."""
        weak = "--allow-plain-http", "--allow-anyone"
        url = self.serve("--listen=http://0.0.0.0:0", *weak, *flags)
        return url.replace("0.0.0.0", HOST)

    def statuses(self, url, *hosts):
        return [request(url, **RANGE, Host=host)[0] for host in hosts]

    def assert_monitored(self, url):
        for path in MONITORING:
            self.assertEqual(request(url, path, Host="any.example")[0], 200, path)

    def test_beyond_loopback_any_name_works_but_no_web_page(self):
        for flags in [], ["--host-whitelist=*"], ["--host-whitelist=a.example,*"]:
            url = self.everywhere(*flags)
            self.assertEqual(self.statuses(url, "etcd:2379", "my_etcd.example."), [200, 200])
            self.assert_monitored(url)
            page = request(url, **RANGE, Host="page.example", Origin="http://page.example")
            self.assertEqual(page[0], 403)

    def test_a_list_allows_only_its_names_but_health_and_metrics_take_any(self):
        url = self.everywhere("--host-whitelist=etcd,[::1]")
        hosts = "ETCD.:2379", "[::1]:2379", "other", HOST
        self.assertEqual(self.statuses(url, *hosts), [200, 200, 403, 403])
        self.assertIn("--host-whitelist", request(url, Host="other")[1])
        self.assert_monitored(url)

    def test_loopback_refuses_the_name_of_a_web_page_even_with_a_star(self):
        url = self.serve(
            "--listen=0", "--host-whitelist=*,listed", "--advertise-client-urls=http://own:1"
        )
        hosts = "page.example", "localhost", "10.1.2.3", "listed", "own"
        self.assertEqual(self.statuses(url, *hosts), [403, 200, 200, 200, 200])
        self.assert_monitored(url)


def post(path, target, body="{}"):
    """Returns the answer to a request in JSON on a Unix socket."""
    with closing(http.client.HTTPConnection("any.example")) as connection:
        connection.sock = socket.socket(socket.AF_UNIX)
        connection.sock.settimeout(PATIENCE_S)
        connection.sock.connect(str(path))
        connection.request("POST", target, body)
        return json.load(connection.getresponse())


@only_difato
class UnixSockets(Single):
    def setUp(self):
        self.path = Path(self.enterContext(tempfile.TemporaryDirectory(dir="/tmp")), "Etcd.sock")
        self.url = f"unix://{self.path}"

    def etcdctl(self, url, *words):
        patience = f"--dial-timeout={PATIENCE_S}s", f"--command-timeout={PATIENCE_S}s"
        return run("etcdctl", f"--endpoints={url}", *patience, *words).split()

    def test_clients_in_go_python_and_json_are_served(self):
        self.assertEqual(self.serve(f"--listen-client-urls={self.url}"), self.url)
        self.assertEqual(self.etcdctl(self.url, "put", "a", "1"), ["OK"])
        with grpc.insecure_channel(self.url) as channel:
            # The second call names the authority by its index in the table of headers.
            for _ in range(2):
                found = rpc.KVStub(channel).Range(rpc.RangeRequest(key=b"a"), PATIENCE_S)
                self.assertEqual(found.kvs[0].value, b"1")
        self.assertEqual(post(self.path, *RANGE.values())["kvs"][0]["value"], "MQ==")

    def test_a_socket_can_have_tls(self):
        authority = issue("authority", extensions=AUTHORITY)
        self.path = self.path.with_name("localhost:1")
        url = self.serve(f"--listen=unixs://{self.path}", *tls_flags(issue("front", authority)))
        self.assertEqual(self.etcdctl(url, f"--cacert={authority[0]}", "put", "a", "1"), ["OK"])

    def test_only_callers_on_a_socket_find_it_in_the_member_list(self):
        port = self.serve(f"--listen=0,{self.url}")
        target = "/v3/cluster/member/list"
        [member] = post(self.path, target)["members"]
        self.assertEqual(member["clientURLs"], [port, self.url])
        [member] = json.loads(request(port, target, body="{}")[1])["members"]
        self.assertEqual(member["clientURLs"], [port])

    def test_only_the_socket_of_a_dead_process_is_replaced_and_a_stop_removes_it(self):
        flag = f"--listen={self.url}"
        self.path.write_text("data")
        self.assert_refused("is not a socket", flag)
        self.assertEqual(self.path.read_text(), "data")
        self.path.unlink()
        self.serve(flag)
        self.assert_refused("another program listens", flag)
        self.server.close()
        self.assertTrue(self.path.is_socket())
        self.serve(flag)
        self.assertIn("header", post(self.path, *RANGE.values()))
        self.server.send_signal(signal.SIGTERM)
        self.assertEqual(self.server.wait(PATIENCE_S), 0)
        self.assertFalse(self.path.exists())
