"""The version of etcd that a front end reports, and what etcd 3.6 and 3.7 have added to the API."""

import json
from contextlib import ExitStack

from differential.stores import Endpoint
from harness import run
from single import Single, front_end, only_difato, request


@only_difato
class Version(Single):
    def check_reports(self, version, minor, *flags):
        url = self.serve("--listen=0", *flags)
        front, storage = Endpoint(self.enterContext(ExitStack()), url), f"{minor}.0"
        self.assertEqual(
            json.loads(request(url, "/version")[1]),
            {"etcdserver": version, "etcdcluster": storage, "storage": storage},
        )
        expected = {"version": version, "storageVersion": storage, "downgradeInfo": {}}
        for status in front.call("Status", {}), front.call_json("Status", {}):
            self.assertEqual({name: status.get(name) for name in expected}, expected)
        self.assertEqual({it.get("version") for it in front.stream("Snapshot", {})}, {storage})
        metrics = request(url, "/metrics")[1].splitlines()
        self.assertIn(f'etcd_server_version{{server_version="{version}"}} 1', metrics)
        self.assertIn(f'etcd_cluster_version{{cluster_version="{minor}"}} 1', metrics)
        self.assertIn(f", {version}, ", run("etcdctl", "--endpoints", url, "endpoint", "status"))

    def test_the_default_is_etcd_3_7(self):
        self.check_reports("3.7.1", "3.7")
        self.assertIn("[default: 3.7.1]", " ".join(run(*front_end("--help")).split()))

    def test_one_setting_changes_every_report_and_the_last_one_wins(self):
        self.check_reports("3.10.0", "3.10", "--etcd-version=3.7.2", "--etcd-version", " v3.10.0")

    def test_a_version_that_programs_cannot_use_is_refused(self):
        for text in "3.7", "3.7.1.0", "3.7.0-rc.0", "latest", "", "3.7.99999999999":
            said = run(*front_end(f"--etcd-version={text}"), fails=True)
            self.assertIn("expected three numbers, such as 3.6.4", said)
        self.assertIn("3.4.0 or a later", run(*front_end("--etcd-version=3.3.27"), fails=True))

    def test_an_error_in_a_stream_has_the_fields_of_all_releases(self):
        error = json.loads(request(self.serve("--listen=0"), "/v3/watch", body="{")[1])["error"]
        self.assertEqual((error["code"], error["grpc_code"], error["http_code"]), (3, 3, 400))

    def test_what_is_missing_is_refused_by_name(self):
        status, text, _ = request(self.serve("--listen=0"), "/v3/maintenance/downgrade", body="{}")
        self.assertEqual(status, 501)
        self.assertIn("--etcd-version", text)
