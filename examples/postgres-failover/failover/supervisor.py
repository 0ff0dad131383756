"""Runs a command, and kills it with all its descendants when standard input closes.

    supervisor.py UID GID COMMAND...

PostgreSQL leaves Patroni's process group and outlives its parent, so a signal to the group would
miss it. Standard input also closes when the example itself is killed.
"""

import ctypes
import os
import select
import subprocess
import sys
from contextlib import suppress

import psutil

PR_SET_CHILD_SUBREAPER = 36


def reap() -> set[int]:
    """Collects the children that have exited, and returns their ids."""
    exited = set()
    with suppress(ChildProcessError):
        while pid := os.waitpid(-1, os.WNOHANG)[0]:
            exited.add(pid)
    return exited


def kill_descendants() -> None:
    """Suspends all before it kills any, so that none reacts to the death of another."""
    while descendants := psutil.Process().children(recursive=True):
        for action in (psutil.Process.suspend, psutil.Process.kill):
            for process in descendants:
                with suppress(psutil.NoSuchProcess):
                    action(process)
        reap()


def main() -> None:
    """Adopts the command's orphans, and waits for its end or the end of standard input."""
    uid, gid, *command = sys.argv[1:]
    if ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) != 0:
        sys.exit("the kernel does not let this process adopt orphans")
    groups: list[int] | None = None if int(uid) == os.geteuid() else []
    child = subprocess.Popen(
        command, stdin=subprocess.DEVNULL, user=int(uid), group=int(gid), extra_groups=groups
    )
    try:
        while child.pid not in reap() and not select.select([sys.stdin], [], [], 0.1)[0]:
            pass
    finally:
        kill_descendants()


if __name__ == "__main__":
    main()
