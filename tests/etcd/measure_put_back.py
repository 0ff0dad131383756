"""Times `difato put-back` for some keys and for ten times as many, from each kind of source.

Each size gets a new encrypted cluster with a front end, on this machine. The keys are deleted once
by one request, and once one at a time, which leaves the longest history.
"""

import argparse
import json
import os
import subprocess
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from harness import run
from measure_new_key import Connection, encode, object_key, start_all

ALL = {"key": encode(b"/registry/"), "range_end": encode(b"/registry0")}
DELETERS = 32
PUTS_PER_TXN = 128
VALUE = encode(bytes(200))


def fill(port: int, keys: int) -> None:
    connection = Connection(port)
    for first in range(0, keys, PUTS_PER_TXN):
        indexes = range(first, min(first + PUTS_PER_TXN, keys))
        puts = [{"request_put": {"key": object_key(it), "value": VALUE}} for it in indexes]
        connection.ask("kv/txn", success=puts)


def delete_singly(port: int, indexes: range) -> None:
    connection = Connection(port)
    for index in indexes:
        connection.ask("kv/deleterange", key=object_key(index))


def measure(difato: str, keys: int) -> dict[str, float]:
    """Returns the seconds for each source."""
    seconds = {}
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="difato-put-back-")))
        port = start_all(stack, difato, folder)
        fill(port, keys)
        run(difato, "backup", f"--dir={folder}/c", folder / "backup")
        command = [difato, "put-back", f"--dir={folder}/c", "--space=etcd", "--all", "--yes"]
        command.append("--client=0")
        for case in "backup", "revision", "revision, deleted singly":
            before = Connection(port).ask("kv/range", count_only=True, **ALL)["header"]["revision"]
            if case.endswith("singly"):
                with ThreadPoolExecutor(DELETERS) as pool:
                    shares = [range(first, keys, DELETERS) for first in range(DELETERS)]
                    list(pool.map(partial(delete_singly, port), shares))
            else:
                Connection(port).ask("kv/deleterange", **ALL)
            source = f"--backup={folder}/backup" if case == "backup" else f"--revision={before}"
            began = time.monotonic()
            subprocess.run([*command, source], stdout=subprocess.DEVNULL, check=True)
            seconds[case] = time.monotonic() - began
            assert int(Connection(port).ask("kv/range", count_only=True, **ALL)["count"]) == keys
    return seconds


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("difato", help="the program; use an optimised build")
    parser.add_argument("--keys", type=int, default=10_000, help="the smaller number (10000)")
    flags = parser.parse_args()
    for name in [name for name in os.environ if name.startswith(("ETCD", "DIFATO_"))]:
        del os.environ[name]
    few = measure(flags.difato, flags.keys)
    many = measure(flags.difato, 10 * flags.keys)
    for case, seconds in few.items():
        times = {"few_s": seconds, "many_s": many[case], "ratio": many[case] / seconds}
        print(json.dumps({"source": case} | {name: round(it, 1) for name, it in times.items()}))


if __name__ == "__main__":
    main()
