"""Runs the programs of `bench/peers`, with a bound on every wait."""

import select
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import NoReturn, TypeVar

sys.path.append(str(Path(__file__).resolve().parents[1] / "tests/support/python"))

from framework import commands, ports, waiting

START_TIMEOUT_S = 90
TIMEOUT_S = 3600

T = TypeVar("T")


def run(*command: object) -> str:
    """Returns a command's output, or exits with it if the command fails."""
    done = commands.capture(*command, timeout_s=TIMEOUT_S)
    if done.returncode != 0:
        sys.exit(f"{' '.join(done.args)} failed:\n{done.stdout}{done.stderr}")
    return done.stdout


def stop(process: "subprocess.Popen[bytes]") -> None:
    """Sends SIGTERM, and waits until the process has ended."""
    commands.stop(process, timeout_s=START_TIMEOUT_S)


def poll(condition: Callable[[], T | None]) -> T | None:
    """Returns the first true value of the condition, or None after the timeout for a start."""
    return waiting.poll(condition, timeout_s=START_TIMEOUT_S, interval_s=0.1)


@contextmanager
def scratch(parent: Path) -> Iterator[Path]:
    """A temporary folder. Its removal is synced, so that the next system does not pay for it."""
    with tempfile.TemporaryDirectory(prefix="peers-", dir=parent) as folder:
        yield Path(folder).resolve()
    run("sync", "--file-system", parent)


def ports_by_kind(kinds: int, members: range) -> list[list[int]]:
    """Returns, for each kind, a free port for each member."""
    return [ports.free_ports(len(members)) for _ in range(kinds)]


class Group:
    """The processes of one cluster. They share a log, and are killed when the stack closes."""

    def __init__(self, name: str, folder: Path, stack: ExitStack) -> None:
        self.name, self.folder, self.stack = name, folder, stack
        self.log = stack.enter_context((folder / "log").open("a"))
        self.members: list[subprocess.Popen[bytes]] = []

    def start(
        self, *command: object, talks: bool = False, environment: dict[str, str] | None = None
    ) -> "subprocess.Popen[bytes]":
        """Starts a process. If it talks, its stdin and stdout are pipes."""
        process = self.stack.enter_context(
            subprocess.Popen(
                list(map(str, command)),
                bufsize=0,
                cwd=self.folder,
                env=environment,
                stderr=self.log,
                stdin=subprocess.PIPE if talks else subprocess.DEVNULL,
                stdout=subprocess.PIPE if talks else self.log,
            )
        )
        self.stack.callback(process.kill)
        self.members.append(process)
        return process

    def logged(self) -> str:
        """All that the processes have logged."""
        return (self.folder / "log").read_text(errors="replace")

    def fail(self, problem: str) -> NoReturn:
        """Exits with the end of the log."""
        sys.exit(f"{self.name} {problem}:\n{self.logged()[-2000:]}")

    def check(self) -> None:
        """Exits if a process has ended."""
        if any(member.poll() is not None for member in self.members):
            self.fail("has lost a process")

    def wait_until(self, ready: Callable[[str], bool]) -> None:
        """Waits until the log shows that the cluster is ready."""

        def is_ready() -> bool:
            if ready(self.logged()):
                return True
            self.check()
            return False

        if not poll(is_ready):
            self.fail(f"is not ready after {START_TIMEOUT_S} s")

    def line(self, process: "subprocess.Popen[bytes]", timeout_s: float = START_TIMEOUT_S) -> str:
        """The next line of a process that talks."""
        assert process.stdout
        if not select.select([process.stdout], [], [], timeout_s)[0]:
            self.fail(f"has not answered for {timeout_s:.0f} s")
        if not (line := process.stdout.readline().decode()):
            self.fail("has lost a process")
        return line

    def ticks(self, thread_name: str = "") -> dict[str, int]:
        """The CPU time of each thread with this text in its name. A tick is 10 ms."""
        used = {}
        for member in self.members:
            for thread in Path(f"/proc/{member.pid}/task").iterdir():
                with suppress(OSError):  # The thread has ended.
                    name, _, fields = (thread / "stat").read_text().rpartition(")")
                    if thread_name in name:
                        used[thread.name] = sum(map(int, fields.split()[11:13]))
        return used

    def ticks_since(self, before: dict[str, int], thread_name: str = "") -> int:
        """The CPU time that such threads have used since `ticks` returned `before`."""
        return sum(now - before.get(thread, 0) for thread, now in self.ticks(thread_name).items())

    def signal(self, number: int) -> None:
        """Sends a signal to each process."""
        for member in self.members:
            member.send_signal(number)
