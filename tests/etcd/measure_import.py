"""Compares `difato etcd import` with `etcdctl snapshot restore` and the start of etcd.

It fills an etcd, and saves it at a quarter of the size and at the whole. Both stores load each file
in turn. DifATo is an encrypted cluster of three servers on this machine. etcd has three members,
which restore the file at the same time.
"""

import argparse
import base64
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

from harness import HOST, free_ports, run, until
from run import start

OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def ask(url, path, request):
    with OPENER.open(f"{url}/v3/{path}", json.dumps(request).encode(), 60) as answer:
        return json.load(answer)


def answers(url):
    try:
        return ask(url, "kv/range", {"key": "eA=="})
    except OSError:
        return False


def start_etcd(stack, folder, members=1, snapshot=None):
    """Returns the URL of a member once all answer a read."""
    folder.mkdir()
    stack.callback(shutil.rmtree, folder, ignore_errors=True)
    urls = [f"http://{HOST}:{port}" for port in free_ports(2 * members)]
    clients = urls[:members]
    peers = urls[members:]
    cluster = ",".join(f"m{i}={peer}" for i, peer in enumerate(peers))

    def identity(i):
        return [
            f"--name=m{i}",
            f"--data-dir={folder}/m{i}",
            f"--initial-cluster={cluster}",
            f"--initial-advertise-peer-urls={peers[i]}",
        ]

    def restore(i):
        run("etcdctl", "snapshot", "restore", snapshot, *identity(i))

    if snapshot:
        with ThreadPoolExecutor(members) as pool:
            list(pool.map(restore, range(members)))
    for i in range(members):
        flags = [
            f"--listen-peer-urls={peers[i]}",
            f"--listen-client-urls={clients[i]}",
            f"--advertise-client-urls={clients[i]}",
            f"--quota-backend-bytes={8 << 30}",
        ]
        start(stack, folder / f"m{i}.log", ["etcd", *identity(i), *flags])
    until(lambda: all(map(answers, clients)))
    return clients[0]


def make_snapshots(folder, mib, value_bytes):
    files, keys = [folder / "quarter.db", folder / "whole.db"], 0
    per_txn = max(1, min(128, (1 << 20) // value_bytes))
    with ExitStack() as stack:
        url = start_etcd(stack, folder / "source")
        for file, size in zip(files, [mib << 18, mib << 20], strict=True):
            while int(ask(url, "maintenance/status", {})["dbSize"]) < size:
                puts = [
                    {
                        "key": base64.b64encode(b"/registry/objects/%d" % key).decode(),
                        "value": base64.b64encode(os.urandom(value_bytes)).decode(),
                    }
                    for key in range(keys, keys + per_txn)
                ]
                ask(url, "kv/txn", {"success": [{"request_put": put} for put in puts]})
                keys += per_txn
            run("etcdctl", "--endpoints", url, "snapshot", "save", file)
    return files


def time_etcd(folder, file, members):
    with ExitStack() as stack:
        began = time.monotonic()
        start_etcd(stack, folder / "restored", members, file)
        return time.monotonic() - began


def time_difato(difato, folder, file, encrypted):
    """Returns the seconds of the import, and the peak of its resident memory in KiB."""
    cluster = folder / "cluster"
    with ExitStack() as stack:
        stack.callback(shutil.rmtree, cluster, ignore_errors=True)
        run(difato, "cluster", "init", cluster, *([] if encrypted else ["--plain"]))
        for server in "012":
            for role in "host-agent", "guest-replica":
                start(
                    stack,
                    folder / f"{role}-{server}.log",
                    [difato, role, "--dir", cluster, "--id", server],
                )
        listing = [difato, "space", "list", "--dir", cluster]
        until(lambda: subprocess.run(listing, capture_output=True).returncode == 0)
        began, log, peak = time.monotonic(), folder / "import.log", 0
        command = [difato, "etcd", "import", file, "--dir", cluster, "--client=0"]
        process = start(stack, log, command)
        # The peak that `wait` reports would include the memory of Python before `exec`.
        while process.poll() is None:
            status = Path(f"/proc/{process.pid}/status").read_text().partition("VmHWM:")[2]
            peak = max(peak, int(status.split()[0]) if status else 0)
            time.sleep(0.01)
        assert process.returncode == 0, log.read_text()
        return time.monotonic() - began, peak


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("difato", help="the program; use an optimised build")
    parser.add_argument("--mib", type=int, default=1024, help="the size of the file (1024)")
    parser.add_argument("--value-bytes", type=int, default=8000, help="the size of a value (8000)")
    parser.add_argument("--members", type=int, choices=[1, 3], default=3, help="of etcd (3)")
    parser.add_argument("--unencrypted", action="store_true", help="import into a plain space")
    flags = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    for name in [name for name in os.environ if name.startswith(("ETCD", "DIFATO_"))]:
        del os.environ[name]
    with tempfile.TemporaryDirectory(prefix="difato-import-") as name:
        folder = Path(name)
        for file in make_snapshots(folder, flags.mib, flags.value_bytes):
            os.sync()
            etcd = time_etcd(folder, file, flags.members)
            os.sync()
            seconds, peak = time_difato(flags.difato, folder, file, not flags.unencrypted)
            print(
                f"{file.stat().st_size >> 20} MiB: etcd {etcd:.2f} s, DifATo {seconds:.2f} s, "
                f"ratio {seconds / etcd:.2f}, peak memory of the import {peak >> 10} MiB",
                flush=True,
            )


if __name__ == "__main__":
    main()
