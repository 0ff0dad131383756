"""A real Prometheus scrapes two front ends, and evaluates the conditions of etcd's alerts.

The suite stops servers, so it has a cluster of its own. Its tests run by their numbers.
"""

import json
import os
import re
import signal
import tempfile
import time
import unittest
from contextlib import closing
from functools import partial
from pathlib import Path
from urllib.parse import urlencode

from callers import Caller, Endpoint, Refused
from harness import ENCRYPTED, HOST, KIND, REAL_ETCD, Process, free_ports, run, until
from single import request

RULES = Path(__file__).with_name("alerts.yml")
# It is above the bucket of 0.25 s, so a call that counts such a wait is slow.
WAIT_S = 0.3


@unittest.skipIf(REAL_ETCD, "it stops servers of DifATo")
class Alerts(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.folder = Path(tempfile.mkdtemp())
        cls.cluster = cls.folder / "cluster"
        run(os.environ["DIFATO"], "cluster", "init", cls.cluster, "--durability=process", KIND)
        cls.hosts = [cls.start_server("host-agent", server) for server in range(3)]
        cls.guests = [cls.start_server("guest-replica", server) for server in range(3)]
        cls.difato("space", "create", "alerts", "--client=0", "--users=all", KIND)
        cls.fronts = [cls.start_front_end(f"front-{it}") for it in range(2)]
        cls.caller = Caller(cls.fronts[0])
        cls.start_prometheus()

    @classmethod
    def difato(cls, *words):
        return run(os.environ["DIFATO"], *words, "--dir", cls.cluster)

    @classmethod
    def start(cls, name, *command):
        with (cls.folder / f"{name}.log").open("a") as log:
            process = Process(*command, stderr=log)
        cls.addClassCleanup(process.close)
        return process

    @classmethod
    def start_server(cls, role, server):
        command = os.environ["DIFATO"], role, "--dir", cls.cluster, "--id", server
        return cls.start(f"{role}-{server}", *command)

    @classmethod
    def start_front_end(cls, name):
        flags = "--space=alerts", f"--listen={HOST}:0", "--bcrypt-cost=12"
        process = cls.start(name, os.environ["DIFATO"], "etcd", "--dir", cls.cluster, *flags)
        front = Endpoint(process.line().split()[-1])
        cls.addClassCleanup(front.channel.close)
        front.process, front.log = process, (cls.folder / f"{name}.log").read_text
        return front

    @classmethod
    def start_prometheus(cls):
        targets = [{"targets": [front.address for front in cls.fronts]}]
        settings = {
            "global": {"scrape_interval": "1s", "evaluation_interval": "500ms"},
            "rule_files": [str(RULES)],
            "scrape_configs": [{"job_name": "etcd", "static_configs": targets}],
        }
        (cls.folder / "prometheus.yml").write_text(json.dumps(settings))
        cls.prometheus = f"{HOST}:{free_ports(1)[0]}"
        process = cls.start(
            "prometheus",
            "prometheus",
            f"--config.file={cls.folder}/prometheus.yml",
            f"--storage.tsdb.path={cls.folder}/samples",
            f"--web.listen-address={cls.prometheus}",
        )

        def is_ready():
            assert process.poll() is None, (cls.folder / "prometheus.log").read_text()
            return request(f"http://{cls.prometheus}", "/-/ready")[0] == 200

        until(is_ready)
        until(lambda: cls.value("sum(up)") == 2)

    @classmethod
    def ask(cls, path, **arguments):
        text = request(f"http://{cls.prometheus}", f"/api/v1/{path}?{urlencode(arguments)}")[1]
        return json.loads(text)["data"]

    @classmethod
    def value(cls, query):
        """The value of a query with one result, or None."""
        found = cls.ask("query", query=query)["result"]
        return float(found[0]["value"][1]) if found else None

    def firing(self, name, **labels):
        alerts = self.ask("alerts")["alerts"]
        return [
            it for it in alerts if (labels | {"alertname": name}).items() <= it["labels"].items()
        ]

    def absent_servers(self):
        query = "sum by (To) (rate(etcd_network_peer_sent_failures_total[5s])) > 0"
        return [it["metric"]["To"] for it in self.ask("query", query=query)["result"]]

    def until_last_logged(self, server, word):
        def last_word(front):
            return re.findall(rf"server {server} has (left|returned)", front.log())[-1:]

        until(lambda: all(last_word(front) == [word] for front in self.fronts))

    def lease(self):
        return self.caller.LeaseGrant(TTL=600)["ID"]

    def sequencer_changes(self):
        """It waits while there is no count, as after a failed scrape."""
        query = "max(etcd_server_leader_changes_seen_total)"
        return int(until(lambda: self.ask("query", query=query)["result"])[0]["value"][1])

    def until_quiet_after(self, work, methods):
        """Repeats the work until each method has once raised no alert. A busy machine can make a
        call really slow, but a wait that counts does so each time."""
        left = set(methods)

        def count(method):
            return self.value(f'sum(grpc_server_handled_total{{grpc_method="{method}"}})')

        def attempt():
            before = {method: count(method) for method in methods}
            work()
            until(
                lambda: all((count(it) or 0) >= (before[it] or 0) + methods[it] for it in methods)
            )
            # The rules are evaluated in turn, so after two further rounds each has seen the calls.
            for _ in range(2):
                last = self.last_evaluation()
                until(lambda last=last: self.last_evaluation() != last)
            alerts = self.ask("alerts")["alerts"]
            left.intersection_update(it["labels"].get("grpc_method") for it in alerts)
            return not left

        try:
            until(attempt)
        finally:
            self.assertEqual(left, set(), "these methods raise an alert")

    def last_evaluation(self):
        group = self.ask("rules")["groups"][0]
        self.assertEqual({rule.get("lastError") for rule in group["rules"]}, {None})
        return group["lastEvaluation"]

    def test_1_deliberate_waits_fire_nothing(self):
        until(lambda: not self.ask("alerts")["alerts"])

        def wait_behind_a_holder():
            name, holder = os.urandom(8).hex().encode(), self.lease()
            self.caller.Lock(name=name, lease=holder)
            # Of each kind, one gives up and one gets its turn.
            leases = [self.lease() for _ in range(4)]
            calls = []
            for method, lease in zip(["Lock", "Campaign"] * 2, leases, strict=True):
                calls.append(self.caller.open(method, {"name": name, "lease": lease}))
                queue = {"key": name + b"/", "range_end": name + b"0", "count_only": True}
                until(lambda it=queue: int(self.caller.Range(**it)["count"]) > len(calls))
            time.sleep(WAIT_S)
            for call in calls[2:]:
                call.close()
            for call, ahead in zip(calls[:2], [holder, leases[0]], strict=True):
                self.caller.LeaseRevoke(ID=ahead)
                with closing(call):
                    call.next()
            self.caller.Compact(revision=self.caller.Put(key=b"a")["header"]["revision"])

        self.until_quiet_after(wait_behind_a_holder, {"Lock": 3, "Campaign": 2, "Compact": 1})

    def test_2_changes_of_the_sequencer_fire_and_so_does_a_lock_that_is_really_slow(self):
        def depose(before):
            """Prometheus's count may be old. Then this stops another server, and is repeated."""
            guest, lease = self.guests[self.sequencer_changes() % 3], self.lease()
            guest.send_signal(signal.SIGSTOP)
            try:
                self.caller.Lock(name=lease.encode(), lease=lease)
            finally:
                guest.send_signal(signal.SIGCONT)
            return self.sequencer_changes() > before

        first = self.sequencer_changes()
        for before in range(first, first + 4):
            until(partial(depose, before))
        until(lambda: self.firing("etcdHighNumberOfLeaderChanges"))
        slow = 'ALERTS{alertname="etcdGRPCRequestsSlow", grpc_method="Lock"}'
        until(lambda: self.value(f"count(last_over_time({slow}[15m]))"))

        # A front end that starts later has the same count, so its restart is no increase.
        late = self.start_front_end("late")

        def count_at(front):
            lines = request(front.url, "/metrics")[1].splitlines()
            return [it for it in lines if it.startswith("etcd_server_leader_changes_seen_total")]

        until(lambda: count_at(late) == count_at(self.fronts[0]) != [])
        late.process.close()

    def test_3_a_dead_server_fires_and_is_logged(self):
        def is_down():
            return self.firing("etcdMembersDown") and self.absent_servers() == ["2"]

        # Its guest still answers, and writes go on meanwhile.
        self.hosts[2].close()
        until(lambda: self.caller.Put(key=b"busy") and is_down())
        self.until_last_logged(2, "left")
        self.guests[2].close()
        failures = 'sum(etcd_network_peer_sent_failures_total{To="2"})'
        before = until(lambda: self.value(failures))
        until(lambda: (self.value(failures) or 0) >= before + 6 and is_down())
        self.hosts[2] = self.start_server("host-agent", 2)
        self.guests[2] = self.start_server("guest-replica", 2)
        self.until_last_logged(2, "returned")
        until(lambda: not self.firing("etcdMembersDown"))

    @unittest.skipUnless(ENCRYPTED, "a plain space has no users")
    def test_4_a_wrong_password_fires_nothing(self):
        self.caller.UserAdd(name="root", password="right")
        self.caller.UserGrantRole(user="root", role="root")
        self.caller.AuthEnable()

        def guess():
            self.assertRaises(Refused, self.caller.Authenticate, name="root", password="wrong")

        self.until_quiet_after(guess, {"Authenticate": 1})
