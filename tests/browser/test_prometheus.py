"""Checks the exporter's output and packaging/monitoring/ with Prometheus's own tool."""

import json
import shutil
import subprocess
import unittest
from pathlib import Path
from urllib.request import urlopen

from support import PATIENCE, CommandTest

MONITORING = Path(__file__).resolve().parents[2] / "packaging/monitoring"


@unittest.skipUnless(shutil.which("promtool"), "promtool is missing")
class Prometheus(CommandTest):
    def promtool(self, *args: str | Path, stdin: bytes = b"") -> None:
        done = subprocess.run(
            ["promtool", *args], input=stdin, capture_output=True, timeout=PATIENCE, check=False
        )
        self.assertEqual(done.returncode, 0, (done.stdout + done.stderr).decode())

    def test_the_metrics_follow_the_conventions(self) -> None:
        cluster = self.cluster()
        exporter = self.start("exporter", "--dir", cluster, "--listen", "0")
        with urlopen(f"{exporter.url()}/metrics", timeout=PATIENCE) as response:
            metrics = response.read()
        self.assertIn(b"# TYPE difato_host_refusals_total counter", metrics)
        self.promtool("check", "metrics", stdin=metrics)

    def test_the_alerts_fire_when_they_should(self) -> None:
        self.promtool("check", "rules", MONITORING / "alerts.yml")
        self.promtool("test", "rules", MONITORING / "alerts.test.yml")

    def test_the_queries_for_grafana_are_valid(self) -> None:
        text = (MONITORING / "grafana.json").read_text().replace("$__rate_interval", "1m")
        rules = [
            {"record": f"panel_{panel['id']}_{target['refId']}", "expr": target["expr"]}
            for panel in json.loads(text)["panels"]
            for target in panel["targets"]
        ]
        file = self.folder / "queries.yml"
        file.write_text(json.dumps({"groups": [{"name": "grafana", "rules": rules}]}))
        self.promtool("check", "rules", file)
