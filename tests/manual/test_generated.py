"""The generated pages describe today's program. UPDATE_DOCS=1 writes them anew."""

import os
import tempfile
import unittest
from pathlib import Path

import reference
from pages import ROOT
from test_examples import run

# A metric shows its labels only once it has a value. So this makes a call, a check and a refusal.
SCRAPE = """
export DIFATO_DIR=/tmp/c
difato cluster init
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=a -keyout k -out c
difato cluster up &
difato exporter &
difato etcd --cert-file c --key-file k &
front_end() { curl -sk "https://127.0.0.1:2379/$1" "${@:2}"; }
until front_end readyz --fail; do sleep 0.1; done
printf '{"key": "AAAA", "value": "%03000000d"}' 0 | front_end v3/kv/put --data @-
until front_end metrics -o /tmp/front-end; grep -q mvcc_keys /tmp/front-end; do sleep 0.1; done
until
    curl -s 127.0.0.1:9479/metrics -o /tmp/exporter
    grep -q '^difato_cluster_healthy_servers 3' /tmp/exporter &&
        grep -q ^difato_space_used /tmp/exporter && grep -q ^difato_guest_replaced /tmp/exporter
do sleep 0.1; done
"""


class Generated(unittest.TestCase):
    maxDiff = 4000

    def check(self, name, generated):
        page = ROOT / "docs/reference" / name
        introduction, old = page.read_text(encoding="utf-8").split(reference.MARK)
        if os.environ.get("UPDATE_DOCS"):
            page.write_text(introduction + reference.MARK + generated, encoding="utf-8")
        else:
            self.assertEqual(old.splitlines(), generated.splitlines(), "run with UPDATE_DOCS=1")

    def test_commands(self):
        generated = reference.commands()
        self.assertIn("\n### difato etcd take-over\n", generated)
        self.check("commands.md", generated)

    def test_metrics(self):
        with tempfile.TemporaryDirectory() as name:
            folder = Path(name)
            folder.chmod(0o1777)
            code = run(folder, SCRAPE, in_checkout=False)
            self.assertEqual(code, 0, (folder / "log").read_text())
            scrapes = [(folder / program).read_text() for program in ("exporter", "front-end")]
        self.check("metrics.md", reference.metrics(*scrapes))
