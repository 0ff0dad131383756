"""Replaces the key of a full space under a load like that of Kubernetes, and measures the pause.

Three servers and a front end with a folder of its own run on this machine. Writers update random
objects if their revisions are unchanged, on a fixed schedule. A write's delay counts from the time
at which it was due. Leases are renewed every third of their time, and one watch follows all writes.
"""

import argparse
import base64
import http.client
import json
import os
import random
import signal
import subprocess
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from itertools import count, pairwise
from pathlib import Path
from typing import Any

from harness import HOST, PATIENCE_S, free_ports, run, until
from measure_import import answers
from run import start

WRITERS = 50
RENEWERS = 10
LEASE_S = 10
WARM_UP_S = 5
TARGET_PAUSE_S = 2
FAILURES = OSError, http.client.HTTPException


def encode(data: bytes) -> str:
    return base64.b64encode(data).decode()


def object_key(index: int) -> str:
    return encode(b"/registry/objects/%d" % index)


class Connection(http.client.HTTPConnection):
    def __init__(self, port: int) -> None:
        super().__init__(HOST, port, timeout=PATIENCE_S)

    def open(self, path: str, **request: Any) -> http.client.HTTPResponse:
        self.request("POST", f"/v3/{path}", json.dumps(request).encode())
        answer = self.getresponse()
        if answer.status != 200:
            raise http.client.HTTPException(answer.read().decode())
        return answer

    def ask(self, path: str, **request: Any) -> Any:
        return json.load(self.open(path, **request))


class Load:
    def __init__(self, port: int, flags: argparse.Namespace) -> None:
        self.port = port
        self.flags = flags
        self.value = encode(os.urandom(flags.value_bytes))
        self.has_ended = threading.Event()
        # The revision of each object.
        self.revisions: list[str] = []
        # When each write was due, and when it was answered.
        self.writes: list[tuple[float, float]] = []
        self.failures: list[str] = []
        self.watch = "went on"

    def put(self, index: int) -> dict[str, Any]:
        return {"request_put": {"key": object_key(index), "value": self.value}}

    def fill(self) -> None:
        connection = Connection(self.port)
        per_txn = max(1, min(128, (1 << 20) // self.flags.value_bytes))
        objects = max(WRITERS, (self.flags.mib << 20) // self.flags.value_bytes)
        for first in range(0, objects, per_txn):
            puts = [self.put(first + offset) for offset in range(per_txn)]
            done = connection.ask("kv/txn", success=puts)
            self.revisions += [done["header"]["revision"]] * per_txn

    def write(self, writer: int, began: float) -> None:
        connection = Connection(self.port)
        for number in count(writer, WRITERS):
            due = began + number / self.flags.rate
            if self.has_ended.wait(due - time.monotonic()):
                return
            index = random.randrange(writer, len(self.revisions), WRITERS)
            revision = self.revisions[index]
            test = {"key": object_key(index), "target": "MOD", "mod_revision": revision}
            try:
                done = connection.ask("kv/txn", compare=[test], success=[self.put(index)])
            except FAILURES as error:
                self.failures.append(repr(error))
                connection.close()
                continue
            if not done.get("succeeded"):
                self.failures.append(f"object {index} has lost the revision {revision}")
            self.revisions[index] = done["header"]["revision"]
            self.writes.append((due, time.monotonic()))

    def renew(self, leases: range) -> int:
        """Returns how many of these leases were lost."""
        connection = Connection(self.port)
        keys = [encode(b"/leases/%d" % lease) for lease in leases]
        for lease, key in zip(leases, keys, strict=True):
            connection.ask("lease/grant", ID=lease, TTL=LEASE_S)
            connection.ask("kv/put", key=key, lease=lease)
        while not self.has_ended.wait(LEASE_S / 3):
            for lease in leases:
                if "error" in (answer := connection.ask("lease/keepalive", ID=lease)):
                    self.failures.append(str(answer))
        return sum("kvs" not in connection.ask("kv/range", key=key) for key in keys)

    def follow(self) -> None:
        span = {"key": encode(b"/registry/"), "range_end": encode(b"/registry0")}
        with suppress(*FAILURES):
            for line in Connection(self.port).open("watch", create_request=span):
                if b'"compact_revision"' in line:
                    self.watch = "ended as compacted"
                    return
                if b'"canceled"' in line:
                    break
        self.watch = "failed"

    def delays(self, begin: float, end: float) -> dict[str, float]:
        """Describes the writes that were due in this time."""
        writes = [(due, done) for due, done in self.writes if begin <= due < end]
        delays = sorted(done - due for due, done in writes)
        answered = sorted(done for _, done in writes)
        return {
            "writes_per_s": round(len(writes) / (end - begin)),
            "median_delay_s": round(delays[len(delays) // 2], 3),
            "longest_delay_s": round(delays[-1], 3),
            "longest_pause_s": round(max(b - a for a, b in pairwise([begin, *answered])), 3),
        }


def export(difato: str, folder: Path) -> None:
    export = '"$0" client export --dir "$1/c" --id 1 --etcd'
    script = f'{export} | "$0" client install - --dir "$1/front"'
    run("sh", "-c", script, difato, folder)


def start_all(stack: ExitStack, difato: str, folder: Path) -> int:
    """Returns the port of the front end."""
    run(difato, "cluster", "init", folder / "c")
    for server in "012":
        for role in "host-agent", "guest-replica":
            command = [difato, role, f"--dir={folder}/c", "--id", server]
            start(stack, folder / f"{role}-{server}.log", command)
    listing = [difato, "space", "list", f"--dir={folder}/c"]
    until(lambda: subprocess.run(listing, capture_output=True).returncode == 0)
    export(difato, folder)
    [port] = free_ports(1)
    command = [difato, "etcd", f"--dir={folder}/front", f"--listen={HOST}:{port}"]
    start(stack, folder / "front.log", command)
    until(lambda: answers(f"http://{HOST}:{port}"))
    return port


def measure(load: Load, difato: str, folder: Path) -> dict[str, Any]:
    encrypt = [difato, "space", "encrypt", "etcd", f"--dir={folder}/c", "--client=0"]
    run(*encrypt, "--prepare")
    export(difato, folder)
    threading.Thread(target=load.follow, daemon=True).start()
    with ThreadPoolExecutor(WRITERS + RENEWERS) as pool:
        first = time.monotonic()
        writers = pool.map(load.write, range(WRITERS), [first] * WRITERS)
        leases = range(1, load.flags.leases + 1)
        lost = pool.map(load.renew, [leases[index::RENEWERS] for index in range(RENEWERS)])
        try:
            time.sleep(WARM_UP_S)
            began = time.monotonic()
            run(*encrypt)
            switched = time.monotonic()
            # A lease that is no longer renewed runs out in this time.
            time.sleep(1.5 * LEASE_S)
        finally:
            load.has_ended.set()
        ended = time.monotonic()
        list(writers)
    return {
        "objects": len(load.revisions),
        "command_s": round(switched - began, 1),
        "before": load.delays(first, began),
        "during_and_after": load.delays(began, ended),
        "lost_leases": sum(lost),
        "failed_calls": len(load.failures),
        "first_failures": load.failures[:3],
        "watch": load.watch,
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("difato", help="the program; use an optimised build")
    parser.add_argument("--mib", type=int, default=200, help="the size of all values (200)")
    parser.add_argument("--value-bytes", type=int, default=4000, help="the size of one (4000)")
    parser.add_argument("--rate", type=int, default=200, help="writes per second (200)")
    parser.add_argument("--leases", type=int, default=100, help="leases of 10 s (100)")
    flags = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    for name in [name for name in os.environ if name.startswith(("ETCD", "DIFATO_"))]:
        del os.environ[name]
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="difato-new-key-")))
        load = Load(start_all(stack, flags.difato, folder), flags)
        load.fill()
        result = measure(load, flags.difato, folder)
    print(json.dumps(result, indent=2))
    is_slow = result["during_and_after"]["longest_delay_s"] > TARGET_PAUSE_S
    if is_slow or result["lost_leases"] or result["failed_calls"] or result["watch"] == "failed":
        sys.exit("the target is missed")


if __name__ == "__main__":
    main()
