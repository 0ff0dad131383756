"""etcd and two front ends answer the same random calls alike. `differential/` has the parts.

DIFFERENTIAL_SEEDS names other seeds, such as `7` or `100-199`. Every fourth has a plain space.
"""

import os
import sys
import unittest
from collections import Counter

from differential.comparison import Run
from harness import REAL_ETCD

SEEDS = os.environ.get("DIFFERENTIAL_SEEDS", "2-4").split("-")
STEPS = 400

# Copying or encoding a transaction takes several calls for each of its 128 levels.
sys.setrecursionlimit(10_000)


@unittest.skipIf(REAL_ETCD, "it needs both stores")
class Differential(unittest.TestCase):
    def test_random_calls_before_and_after_snapshots_in_both_directions(self):
        seen = Counter()
        for seed in range(int(SEEDS[0]), int(SEEDS[-1]) + 1):
            again = f"DIFFERENTIAL_SEEDS={seed} .ci/etcd differential"
            with self.subTest(again), Run(seed, users=seed % 4 != 0) as run:
                run.start()
                run.steps(STEPS)
                run.move_in()
                run.steps(STEPS)
                run.move_out()
                run.steps(STEPS // 2)
                run.both("Status", {})
                run.both("AuthStatus", {}, "nobody")
                # The calls have not all failed alike.
                for name in "Range 0", "RangeStream 0", "Put 0", "Txn 0", "events":
                    self.assertGreater(run.seen[name], 10, name)
                for name in "filtered by the servers", "sorted by the servers":
                    self.assertGreater(run.seen[name], 10, name)
                self.assertGreater(run.seen["large transactions"], 10)
                self.assertEqual(run.seen["Range 7"] > 0, run.users)
                seen += run.seen
        self.assertGreater(seen["live answers"], 10)
        print(*(f"{count:6} {name}" for name, count in sorted(seen.items())), sep="\n")
