"""Builds the load, and runs each trial in its own process, within bounds of time and memory."""

import json
import multiprocessing
import os
import signal
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from subprocess import SubprocessError

import costs
import namespaces
import slow_syncs
from crowds import faults
from crowds.rows import Row
from crowds.trial import GRACE_S, Options, Trial
from processes import run, scratch
from tables import Result

HERE = Path(__file__).resolve().parent
GOPATH = "/usr/share/gocode"
# How long a trial may take to stop its servers, before they are killed.
STOP_S = 10
# A trial is stopped when less than this share of the machine's memory is available.
MIN_FREE_SHARE = 0.1


def needs(rows: list[Row]) -> dict[str, str]:
    """The programs and files that these rows need, with their Debian packages."""
    needed = (
        namespaces.NEEDS
        | slow_syncs.NEEDS
        | {
            "go": "golang-go",
            f"{GOPATH}/src/go.etcd.io/etcd/clientv3/client.go": "golang-etcd-server-dev",
        }
    )
    if any(row.firewall for row in rows):
        needed[faults.NFT] = "nftables"
    if any(row.users for row in rows):
        needed["etcdctl"] = "etcd-client"
    return needed


def build(tools: Path) -> None:
    """Builds the two programs into a folder."""
    run(
        "env",
        "GO111MODULE=off",
        f"GOPATH={GOPATH}",
        "go",
        "build",
        "-ldflags=-s -w",
        "-o",
        tools / "load",
        *sorted(HERE.glob("load/*.go")),
    )
    slow_syncs.build(tools)


class Worker:
    """The process of a trial. It leads a process group, and leaves its result in a file."""

    def __init__(self, options: Options, name: str, row: Row, system: str, folder: Path) -> None:
        self.file = folder / "result.json"
        self.known: Result = {
            "workload": name,
            "system": system,
            "crowd": row.crowd,
            "calls": {},
            "leases": 0,
            "lost_leases": 0,
        }
        self.began = time.monotonic()
        self.bound_s = 2 * (options.limit_s + GRACE_S) + row.hold_s
        self.process = multiprocessing.get_context("fork").Process(
            target=self.work, args=(options, row, folder)
        )
        self.process.start()

    def work(self, options: Options, row: Row, folder: Path) -> None:
        os.setsid()
        signal.signal(signal.SIGTERM, lambda *_: sys.exit("it was stopped"))
        result = self.known
        try:
            with ExitStack() as stack:
                Trial(options, row, result, folder, stack).measure()
        except (SystemExit, OSError, SubprocessError) as error:
            result["problem"] = str(error)
        result["trial_s"] = time.monotonic() - self.began
        self.file.write_text(json.dumps(result))

    def passed_bound(self) -> str:
        """Why the trial must end, or nothing."""
        if time.monotonic() - self.began > self.bound_s:
            return f"it has not ended within {self.bound_s:.0f} s"
        least = MIN_FREE_SHARE * costs.mib("/proc/meminfo", "MemTotal")
        if costs.mib("/proc/meminfo", "MemAvailable") < least:
            return "the machine is running out of memory"
        return ""

    def stop(self) -> None:
        self.process.terminate()
        self.process.join(STOP_S)
        assert self.process.pid
        with suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.join()

    def result(self) -> Result:
        """Waits for the trial's end."""
        problem = ""
        while self.process.is_alive() and not (problem := self.passed_bound()):
            self.process.join(0.2)
        self.stop()
        result = self.known | {"problem": "it has left no result"}
        if self.file.exists():
            result = json.loads(self.file.read_text())
        return result | {"problem": problem} if problem else result


def measure(
    options: Options, rows: dict[str, Row], systems: list[str], parent: Path
) -> Iterator[Result]:
    """Runs one round. The rows without a crowd only wait, so they all run at the same time."""
    trials = [(name, system) for name in rows for system in systems]
    waiting = [(name, system) for name, system in trials if not rows[name].load]
    for together in [waiting, *([trial] for trial in trials if trial not in waiting)]:
        with ExitStack() as stack:
            workers = []
            for name, system in together:
                folder = stack.enter_context(scratch(parent))
                workers.append(Worker(options, name, rows[name], system, folder))
                stack.callback(workers[-1].stop)
            results = [worker.result() for worker in workers]
        yield from results
