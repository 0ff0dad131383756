#!/usr/bin/env python3
"""Measure what an idle server writes to its disk in a day, without and with a lease.

Each server of a new coordination cluster gets an ext4 file system on a loop device, which needs
root. The device counts the writes, so they include those of the file system's journal.
"""

import argparse
import os
import shutil
import signal
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

sys.dont_write_bytecode = True

# ruff: noqa: E402
from difato_servers import located, plain_flags
from processes import Group, run, stop
from tables import show

MEMBERS = range(3)
ROOT = Path(__file__).resolve().parent.parent
SECTOR_BYTES = 512
DAY_S = 86_400
# The start of the servers and of a client is over after this time.
SETTLE_S = 15


def mount_disk(folder: Path, stack: ExitStack) -> Path:
    """Mounts a new file system at the folder. Returns the file with its device's counters."""
    image = folder.with_suffix(".img")
    folder.mkdir()
    run("mkfs.ext4", "-q", "-E", "lazy_itable_init=0,lazy_journal_init=0", image, "8G")
    run("mount", "-o", "loop", image, folder)
    stack.callback(run, "umount", "--lazy", folder)
    device = folder.stat().st_dev
    return Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat")


def gb_per_day(disks: list[Path], seconds: int, group: Group) -> list[str]:
    """Watches the disks for some time."""

    def written() -> list[int]:
        return [int(disk.read_text().split()[6]) * SECTOR_BYTES for disk in disks]

    time.sleep(SETTLE_S)
    # What the start has written must not count, and the kernel may hold it back for long.
    run("sync", "--file-system", *(group.folder / str(i) for i in MEMBERS))
    before = written()
    time.sleep(seconds)
    group.check()
    return [
        f"{(end - start) * DAY_S / seconds / 1e9:.2f}"
        for start, end in zip(before, written(), strict=True)
    ]


def measure(program: str, seconds: int, stack: ExitStack) -> None:
    """Runs the cluster, and prints the table."""
    folder = Path(stack.enter_context(tempfile.TemporaryDirectory(dir="/var/tmp")))
    cluster, group = folder / "cluster", Group("difato", folder, stack)

    def start(*words: object) -> None:
        process = group.start(program, *words)
        stack.callback(stop, process)

    run(program, "cluster", "init", cluster, *plain_flags(program))
    disks = [mount_disk(folder / str(i), stack) for i in MEMBERS]
    for i in MEMBERS:
        start("server", "run", "--id", i, "--dir", shutil.copytree(cluster, folder / f"{i}/own"))
    group.wait_until(lambda log: log.count("its guest runs in the sandbox") >= len(MEMBERS))
    run(program, "put", "--dir", cluster, "key", "value")
    lines = [["no lease", *gb_per_day(disks, seconds, group)]]
    start("lock", "--dir", cluster, "held", "--", "sleep", "infinity")
    lines.append(["one held lock", *gb_per_day(disks, seconds, group)])
    show(["GB a day", *(f"server {i}" for i in MEMBERS)], lines)


def main() -> None:
    """Checks the arguments, and measures."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "program",
        nargs="?",
        default=str(ROOT / "target/dist/difato"),
        metavar="DIFATO",
        help="the build to measure (default: target/dist/difato)",
    )
    parser.add_argument("--seconds", type=int, default=300, help="time of a row (default: 300)")
    args = parser.parse_args()
    if not 1 <= args.seconds <= DAY_S:
        parser.error(f"--seconds must be from 1 to {DAY_S}")
    if not shutil.which(args.program):
        parser.error(f"cannot find {args.program}; run `cargo build --profile dist`")
    if os.geteuid() != 0:
        parser.error("only root can mount the servers' disks")
    for number in signal.SIGINT, signal.SIGTERM, signal.SIGHUP:
        signal.signal(number, lambda *_: sys.exit("interrupted; all servers are stopped"))
    with ExitStack() as stack:
        measure(located(args.program), args.seconds, stack)


if __name__ == "__main__":
    main()
