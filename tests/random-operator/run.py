"""Runs the manual's commands in a random order on real clusters. See docs/internals/testing.md."""

from __future__ import annotations

import argparse
import os
import shlex
import sys
import time
from collections import Counter
from concurrent.futures import ProcessPoolExecutor, as_completed
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[1] / "support/python"))

import sequence
import team

MAX_DEFAULT_JOBS = 8
STEPS = 30
TEAM_STEPS = 20


def seeds(text: str) -> range:
    first, _, last = text.partition("-")
    found = range(int(first), int(last or first) + 1)
    if not found:
        raise ValueError(text)
    return found


def parse_arguments() -> argparse.Namespace:
    names = [step.__name__ for step in sequence.WEIGHTS]
    team_names = [step.__name__ for step in team.WEIGHTS]
    jobs = min(3 * len(os.sched_getaffinity(0)), MAX_DEFAULT_JOBS)
    parser = argparse.ArgumentParser(prog=".ci/random-operator", description=__doc__)
    parser.add_argument("seeds", type=seeds, nargs="+", help="such as 7 or 1-200")
    parser.add_argument("--team", action="store_true", help="several folders, and ssh")
    parser.add_argument("--steps", type=int, help=f"default: {STEPS}, or {TEAM_STEPS} with --team")
    parser.add_argument("--jobs", type=int, default=jobs, help="how many run side by side")
    parser.add_argument("--only", nargs="+", default=[], metavar="STEP", help="kinds of steps")
    arguments = parser.parse_args()
    known = team_names if arguments.team else names
    if not set(arguments.only) <= set(known):
        parser.error(f"--only takes some of {', '.join(known)}")
    if arguments.steps is None:
        arguments.steps = TEAM_STEPS if arguments.team else STEPS
    return arguments


def main() -> int:
    arguments = parse_arguments()
    difato = Path(os.environ["DIFATO"])
    flags = f"--steps {arguments.steps}" + " --team" * arguments.team
    run_sequence = sequence.run_team if arguments.team else sequence.run
    if arguments.only:
        flags += f" --only {' '.join(arguments.only)}"
    began = time.monotonic()
    counts: Counter[str] = Counter()
    failed = 0
    pool = ProcessPoolExecutor(arguments.jobs)
    try:
        runs = [
            pool.submit(run_sequence, difato, seed, arguments.steps, arguments.only)
            for some in arguments.seeds
            for seed in some
        ]
        for run in as_completed(runs):
            outcome = run.result()
            counts += outcome.counts
            if outcome.fault:
                failed += 1
                command = f"DIFATO={shlex.quote(str(difato))} .ci/random-operator {outcome.seed}"
                print(f"seed {outcome.seed} FAILED in {outcome.fault}")
                print(f"To repeat it: {command} {flags}\n")
            else:
                print(f"seed {outcome.seed} passed")
    finally:
        pool.shutdown(cancel_futures=True)
    print(f"{len(runs) - failed} of {len(runs)} passed in {time.monotonic() - began:.0f} s")
    print(", ".join(f"{count} {what}" for what, count in sorted(counts.items())))
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
