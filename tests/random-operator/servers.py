"""Starts and stops servers, and cuts their power."""

from __future__ import annotations

import contextlib
import os
import shutil
import signal
from collections.abc import Iterator, Sequence
from ipaddress import IPv4Address
from pathlib import Path

from framework import waiting
from framework.background import LoggedProcess
from machines import TIMEOUT_S, Fault, Machine

# The place of `read::BOOT` in shared-registers/src/layout.rs.
BOOT_OFFSET = 64
START_TIMEOUT_S = 60
# Outgoing connections get higher ports.
FIRST_PORT = 7700


class Server(Machine):
    def __init__(self, root: Path, number: int) -> None:
        super().__init__(root, f"server-{number}", "s")
        # With loopback addresses for each process, nobody takes a stopped server's ports.
        self.address = str(IPv4Address(f"127.{64 * (number + 1)}.0.0") + os.getpid())
        self.trusted = f"{self.address}:{FIRST_PORT}"
        self.payload = f"{self.address}:{FIRST_PORT + 1}"
        (root / self.address).symlink_to(self.home)
        self.process: LoggedProcess | None = None

    def boot(self) -> None:
        self.process = self.start("difato server run --rejuvenate off")

    def stop(self) -> None:
        if self.process:
            self.process.stop()
        self.process = None

    def erase(self) -> None:
        self.stop()
        shutil.rmtree(self.folder, ignore_errors=True)


@contextlib.contextmanager
def without_ssh(machines: Sequence[Machine]) -> Iterator[None]:
    for machine in machines:
        machine.must("touch no-ssh")
    yield
    for machine in machines:
        machine.must("rm no-ssh")


@contextlib.contextmanager
def with_ssh(machines: Sequence[Machine]) -> Iterator[None]:
    for machine in machines:
        machine.must("rm no-ssh")
    yield
    for machine in machines:
        machine.must("touch no-ssh")


def with_descendants(pids: list[int]) -> list[int]:
    children = []
    for name in filter(str.isdigit, os.listdir("/proc")):
        with contextlib.suppress(OSError):
            parent = Path(f"/proc/{name}/stat").read_bytes().rpartition(b")")[2].split()[1]
            if int(parent) in pids:
                children.append(int(name))
    return pids + with_descendants(children) if children else pids


def has_ended(pid: int) -> bool:
    try:
        status = Path(f"/proc/{pid}/status").read_text()
    except (FileNotFoundError, ProcessLookupError):
        return True
    return "zombie" in status and "Threads:\t1\n" in status


def cut_power(servers: list[Server]) -> None:
    """Kills all at once. Each host then finds that its machine has rebooted."""
    pids = with_descendants([it.process.child.pid for it in servers if it.process])
    for number in (signal.SIGSTOP, signal.SIGKILL):
        for pid in pids:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, number)
    waiting.until(
        "the servers end", lambda: all(map(has_ended, pids)), timeout_s=TIMEOUT_S, interval_s=0.02
    )
    for server in servers:
        server.stop()
        (read_file,) = server.folder.glob("registers/*/read")
        with read_file.open("r+b") as file:
            file.seek(BOOT_OFFSET)
            file.write(b"rebooted")


def await_serving(operator: Machine, servers: list[Server]) -> None:
    """Waits until the cluster orders requests, with all servers if all run."""
    running = [server.process for server in servers if server.process]

    def serves() -> bool:
        for process in running:
            if process.child.poll() is not None:
                raise Fault(f"a server does not start\n{process.log.read_text()}")
        status = operator.run("difato status >status.txt 2>&1")
        verdict = (operator.home / "status.txt").read_text()
        return status.ok and (
            len(running) < len(servers) or "not all of its servers" not in verdict
        )

    if not waiting.poll(serves, timeout_s=START_TIMEOUT_S, interval_s=0.2):
        logs = "\n".join(process.log.read_text()[-600:] for process in running)
        raise Fault(f"the servers do not serve\n{logs}")
