"""Health checks, metrics, the alarm NOSPACE, the log of refusals, and headers."""

import base64
import json
import os
import queue
import tempfile
import unittest
import urllib.error
import urllib.request
from pathlib import Path

import grpc
from etcd3 import etcdrpc
from harness import HOST, PATIENCE_S, REAL_ETCD, Process, Suite, create_space, run, until
from prometheus_client.parser import text_string_to_metric_families

only_difato = unittest.skipIf(REAL_ETCD, "etcd has other checks and settings")
FULL = "database space exceeded"
# Answers of gRPC's health service.
SERVING, SERVICE_UNKNOWN = b"\x08\x01", b"\x08\x03"


def fetch(url, body=None):
    """Returns the status and the text of the answer."""
    data = body and json.dumps(body).encode()
    try:
        answer = urllib.request.build_opener(urllib.request.ProxyHandler({})).open(
            url, data, timeout=PATIENCE_S
        )
    except urllib.error.HTTPError as error:
        answer = error
    with answer:
        return answer.status, answer.read().decode()


def put_json(url, key, size):
    key, value = (base64.b64encode(it).decode() for it in (key.encode(), bytes(size)))
    return fetch(f"{url}/v3/kv/put", {"key": key, "value": value})


def scrape(url):
    """Returns a function that adds up the samples with a name and labels."""
    families = text_string_to_metric_families(fetch(f"{url}/metrics")[1])
    samples = [sample for family in families for sample in family.samples]

    def total(name, /, **labels):
        found = [
            it.value for it in samples if it.name == name and labels.items() <= it.labels.items()
        ]
        assert found, f"there is no metric {name} with {labels}"
        return sum(found)

    return total


def change_space(name, *flags):
    run(os.environ["DIFATO"], "space", "change", name, "--client=0", *flags)


class Monitoring(Suite):
    def setUp(self):
        self.url, self.client = self.urls[0], self.connect()
        self.addCleanup(self.client.close)

    def serve(self, space, *flags):
        """Starts a front end, after creating its space if there are flags for that. Returns its
        URL, and a function that waits for a line in its log."""
        difato = os.environ["DIFATO"]
        if flags:
            create_space(space, *flags)
        log = self.enterContext(tempfile.NamedTemporaryFile())
        front = Process(difato, "etcd", "--space", space, f"--listen={HOST}:0", stderr=log)
        self.addCleanup(front.close)

        def logs(*parts):
            until(
                lambda: any(
                    all(part in line for part in parts)
                    for line in Path(log.name).read_text().splitlines()
                )
            )

        return front.line().split()[-1], logs

    def watch_stream(self):
        """Returns functions that send a request and that wait for an answer."""
        requests = queue.Queue()
        answers = etcdrpc.WatchStub(self.client.channel).Watch(
            iter(requests.get, None), timeout=PATIENCE_S
        )
        self.addCleanup(requests.put, None)
        self.addCleanup(answers.cancel)
        return lambda **fields: requests.put(etcdrpc.WatchRequest(**fields)), answers

    def test_grpc_health(self):
        check = self.client.channel.unary_unary("/grpc.health.v1.Health/Check")
        watch = self.client.channel.unary_stream("/grpc.health.v1.Health/Watch")
        self.assertEqual(check(b""), SERVING)
        with self.assertRaises(grpc.RpcError) as unknown:
            check(b"\x0a\x01x")
        self.assertEqual(unknown.exception.code(), grpc.StatusCode.NOT_FOUND)
        for request, status in (b"", SERVING), (b"\x0a\x01x", SERVICE_UNKNOWN):
            states = watch(request, timeout=PATIENCE_S)
            self.assertEqual(next(states), status)
            self.assertTrue(states.cancel(), "the stream stays open")

    @only_difato
    def test_single_checks(self):
        for path, text in {
            "health?serializable=true": '{"health":"true","reason":""}',
            "livez?verbose": "[+]serializable_read ok\nok\n",
            "livez/serializable_read": "ok\n",
            "readyz/linearizable_read?verbose=1": "[+]linearizable_read ok\nok\n",
            "readyz?verbose&exclude=data_corruption&exclude=non%5Flearner&exclude=other": (
                "[+]serializable_read ok\n[+]linearizable_read ok\nok\n"
            ),
        }.items():
            self.assertEqual(fetch(f"{self.url}/{path}"), (200, text))
        for path in "livez/linearizable_read", "readyz/", "readyzz":
            self.assertEqual(fetch(f"{self.url}/{path}")[0], 404)
        total = scrape(self.url)
        self.assertEqual(total("etcd_server_healthcheck", name="linearizable_read"), 1)

    def test_metrics_count_what_happened(self):
        before = scrape(self.url)
        send, answers = self.watch_stream()
        send(create_request={"key": b"counted"})
        next(answers)
        self.client.put("counted", "x" * 1000)
        put_json(self.url, "other", 1)
        self.client.delete("other")
        self.client.get("counted")
        self.assertEqual(put_json(self.url, "", 1)[0], 400)
        revision = self.client.put("counted", "").header.revision
        while next(answers).events[-1].kv.mod_revision < revision:
            pass
        after = scrape(self.url)

        def added(name, /, **labels):
            return after(name, **labels) - before(name, **labels)

        put = {"grpc_method": "Put", "grpc_service": "etcdserverpb.KV", "grpc_type": "unary"}
        self.assertEqual(added("grpc_server_started_total", **put), 4)
        self.assertEqual(added("grpc_server_handled_total", grpc_code="OK", **put), 3)
        self.assertEqual(added("grpc_server_handled_total", grpc_code="InvalidArgument", **put), 1)
        self.assertEqual(added("etcd_mvcc_put_total"), 3)
        self.assertEqual(added("etcd_mvcc_delete_total"), 1)
        self.assertEqual(added("etcd_mvcc_range_total"), 1)
        self.assertGreater(added("etcd_network_client_grpc_received_bytes_total"), 1000)
        self.assertGreater(added("etcd_network_client_grpc_sent_bytes_total"), 1000)
        self.assertEqual(after("etcd_debugging_mvcc_current_revision"), revision)
        self.assertEqual(after("etcd_server_has_leader"), 1)
        if not REAL_ETCD:
            self.assertEqual(after("etcd_debugging_server_alarms"), 0)
        self.assertLess(
            after("etcd_mvcc_db_total_size_in_bytes"), after("etcd_server_quota_backend_bytes")
        )
        self.assertLess(after("process_open_fds"), after("process_max_fds"))
        self.assertGreater(after("process_resident_memory_bytes"), 1 << 20)
        self.assertEqual(after("etcd_debugging_mvcc_watcher_total"), 1)
        self.assertEqual(after("etcd_debugging_mvcc_watch_stream_total"), 1)
        answers.cancel()
        until(lambda: scrape(self.url)("etcd_debugging_mvcc_watcher_total") == 0)
        until(lambda: scrape(self.url)("etcd_debugging_mvcc_watch_stream_total") == 0)

    @only_difato
    def test_a_token_is_ignored(self):
        for name in "token", "authorization":
            self.client.kvstub.Range(etcdrpc.RangeRequest(key=b"a"), metadata=[(name, "x")])

    @only_difato
    def test_progress_waits_for_no_watch_in_the_future(self):
        requests = queue.Queue()
        self.addCleanup(requests.put, None)
        answers = self.client.channel.stream_stream(
            "/etcdserverpb.Watch/Watch",
            response_deserializer=etcdrpc.WatchResponse.FromString,
        )(iter(requests.get, None), timeout=PATIENCE_S)
        self.addCleanup(answers.cancel)
        progress = b"\x1a\x00"  # This client is older than the request.
        now = self.client.put("future", "").header.revision
        create = {"key": b"future", "start_revision": now + 1, "progress_notify": True}
        create = etcdrpc.WatchRequest(create_request=create).SerializeToString()
        # A watch is created only after the progress request before it was read.
        for request in create, progress, create:
            requests.put(request)
        self.assertEqual([next(answers).created for _ in range(2)], [True, True])
        requests.put(create)
        self.assertTrue(next(answers).created)
        self.client.put("future", "")
        self.assertEqual([len(next(answers).events) for _ in range(3)], [1, 1, 1])
        requests.put(progress)
        told = next(it for it in answers if it.watch_id == -1)
        self.assertEqual(told.header.revision, now + 1)

    @only_difato
    def test_a_full_space_is_an_alarm_at_every_front_end(self):
        first, logs = self.serve("full", "--bytes=1MiB", "--per-client=2MiB")
        second, _ = self.serve("full")

        def etcdctl(url, *words):
            return run("etcdctl", "--endpoints", url, f"--command-timeout={PATIENCE_S}s", *words)

        self.assertEqual(etcdctl(second, "alarm", "list"), "")
        self.assertEqual(
            [put_json(first, f"k{i}", 60_000)[0] for i in range(18)], 17 * [200] + [429]
        )
        logs('refused Put of key "k17"', "difato space change full --client 0 --bytes")
        # What is left takes a small write, and the space still counts as full.
        self.assertEqual(put_json(first, "small", 1)[0], 200)
        self.assertEqual(etcdctl(first, "alarm", "disarm"), "")
        logs("refused to disarm NOSPACE", "--bytes")
        for url in first, second:
            self.assertIn("alarm:NOSPACE", etcdctl(url, "alarm", "list"))
            self.assertIn("alarm:NOSPACE", etcdctl(url, "endpoint", "status"))
            for path in "health", "health?serializable=true":
                self.assertEqual(
                    fetch(f"{url}/{path}"), (503, '{"health":"false","reason":"ALARM NOSPACE"}')
                )
            for path in "health?exclude=NOSPACE", "livez", "readyz":
                self.assertEqual(fetch(f"{url}/{path}")[0], 200)
        total = scrape(first)
        self.assertEqual(total("difato_etcd_refusals_total", limit="space"), 2)
        self.assertEqual(total("etcd_debugging_server_alarms", alarm_type="NOSPACE"), 1)
        self.assertGreater(
            total("etcd_mvcc_db_total_size_in_bytes"),
            0.95 * total("etcd_server_quota_backend_bytes"),
        )
        etcdctl(second, "del", "k0")
        self.assertEqual([etcdctl(url, "alarm", "list") for url in (first, second)], ["", ""])
        self.assertEqual(fetch(f"{first}/health")[0], 200)

    @only_difato
    def test_a_full_share_is_an_alarm_where_it_refused(self):
        url, logs = self.serve("share", "--per-client=32KiB")

        def alarms(**request):
            answer = json.loads(fetch(f"{url}/v3/maintenance/alarm", {"action": 0} | request)[1])
            return [alarm["alarm"] for alarm in answer.get("alarms", [])]

        self.assertIn(FULL, put_json(url, "too large for an empty share", 40_000)[1])
        self.assertEqual(alarms(), [])
        put_json(url, "a", 32_000)
        self.assertIn(FULL, put_json(url, "b", 1000)[1])
        logs('refused Put of key "b"', "difato space change share --client 0 --per-client")
        self.assertEqual([alarms(), alarms(alarm="CORRUPT")], [["NOSPACE"], []])
        self.assertEqual([alarms(action="DEACTIVATE"), alarms()], [["NOSPACE"], []])
        put_json(url, "b", 1000)
        self.assertEqual(alarms(), ["NOSPACE"])
        change_space("share", "--per-client=1MiB")
        self.assertEqual(alarms(), [])

    @only_difato
    def test_refusals_are_logged_with_key_and_setting(self):
        url, logs = self.serve("limits", "--per-client=1MiB")
        channel = self.enterContext(grpc.insecure_channel(url.removeprefix("http://")))
        kv = etcdrpc.KVStub(channel)

        def txn(*puts):
            return etcdrpc.TxnRequest(
                success=[{"request_put": {"key": key, "value": bytes(size)}} for key, size in puts]
            )

        for method, request, *parts in [
            (
                kv.Put,
                etcdrpc.PutRequest(key=b"a\n\xff", value=bytes(70_000)),
                r'Put of key "a\n\xff"',
                "difato space change limits --client 0 --max-entry-bytes",
            ),
            (kv.Txn, txn((b"small", 1), (b"large", 70_000)), 'Txn of key "large"', "65536 bytes"),
            (kv.Txn, txn((b"small", 1), (b"huge", 1_600_000)), 'key "huge"', "1572864", "fixed"),
            (kv.Txn, txn(*((b"%03d" % i, 1) for i in range(129))), 'key "000"', "128", "txn-ops"),
            (kv.Range, etcdrpc.RangeRequest(key=b"k" * 20_000), f'"{"k" * 200}"...', "16384"),
            (
                etcdrpc.LeaseStub(channel).LeaseGrant,
                etcdrpc.LeaseGrantRequest(TTL=1 << 40),
                "refused LeaseGrant: ",
                "fixed",
            ),
        ]:
            self.assertRaises(grpc.RpcError, method, request)
            logs(*parts)
        self.assertEqual(put_json(url, "json", 2_400_000)[0], 400)
        logs('Put of key "json"', "bytes of JSON", "fixed")
        long_key = base64.b64encode(b"w" * 20_000).decode()
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(
            f"{url}/v3/watch", json.dumps({"create_request": {"key": long_key}}).encode()
        ):
            logs('Watch of key "www', "16384")
