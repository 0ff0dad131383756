"""The temporary folder of a run, with its processes and threads. Nothing outlives it."""

import os
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import TypeVar

import psycopg

from .errors import Failed
from .install import Tools

T = TypeVar("T")
Command = Sequence[str | Path]

# The seconds that one step may take. It is generous, for loaded machines.
STEP_TIMEOUT = 150
MAX_THREADS = 8
SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT)
CURRENT_USER = (os.geteuid(), os.getegid())


@dataclass
class Process:
    """A background program under `supervisor.py`."""

    supervisor: subprocess.Popen[bytes]
    log: Path
    log_start: int
    killed: bool = False

    def lines(self) -> list[str]:
        """Returns the complete lines that it has printed."""
        return self.log.read_bytes()[self.log_start :].decode(errors="replace").split("\n")[:-1]


def kill(*processes: Process) -> None:
    """Sends SIGKILL to the programs and their descendants, and waits until they are gone."""
    for process in processes:
        process.killed = True
        assert process.supervisor.stdin
        process.supervisor.stdin.close()
    for process in processes:
        process.supervisor.wait()


class Workspace:
    """Starts programs and threads, and notices when one of them fails."""

    def __init__(self, tools: Tools, folder: Path) -> None:
        self.tools = tools
        self.folder = folder
        self.logs = folder / "logs"
        self.logs.mkdir()
        # Programs do not inherit variables, which could point them at other servers.
        self.environment = {"PATH": os.defpath, "HOME": str(folder), "LC_ALL": "C.UTF-8"}
        self.closing = threading.Event()
        self.after_close = ExitStack()
        self._processes: list[Process] = []
        self._threads = ThreadPoolExecutor(MAX_THREADS)
        self._tasks: list[Future[None]] = []

    def run(self, command: Command, *, check: bool = True) -> subprocess.CompletedProcess[str]:
        """Runs a command to its end."""
        done = subprocess.run(
            command,
            env=self.environment,
            cwd=self.folder,
            input="",
            capture_output=True,
            text=True,
            timeout=STEP_TIMEOUT,
            check=False,
        )
        if check and done.returncode != 0:
            output = (done.stderr or done.stdout).strip()
            raise Failed(f"`{' '.join(map(str, command))}` exited with {done.returncode}: {output}")
        return done

    def start(
        self,
        name: str,
        command: Command,
        *,
        user: tuple[int, int] = CURRENT_USER,
        variables: Mapping[str, str] | None = None,
    ) -> Process:
        """Starts a program that must run until it is killed. It prints to `logs/NAME.log`."""
        script, log = Path(__file__).with_name("supervisor.py"), self.logs / f"{name}.log"
        with log.open("ab") as output:
            log_start = output.tell()
            supervisor = subprocess.Popen(
                [sys.executable, "-I", script, *map(str, user), *command],
                env={**self.environment, **(variables or {})},
                cwd=self.folder,
                stdin=subprocess.PIPE,
                stdout=output,
                stderr=output,
                start_new_session=True,
            )
            self._processes.append(Process(supervisor, log, log_start))
        return self._processes[-1]

    def in_background(self, task: Callable[[], None]) -> Future[None]:
        """Runs a task in a thread. The task must return once `closing` is set."""
        self._tasks.append(self._threads.submit(task))
        return self._tasks[-1]

    def wait_until(self, what: str, condition: Callable[[], T | None]) -> T:
        """Returns the first true value of `condition`. An unreachable database counts as false."""
        deadline = time.monotonic() + STEP_TIMEOUT
        cause = ""
        while time.monotonic() < deadline:
            self._check_background()
            try:
                if value := condition():
                    return value
                cause = ""
            except psycopg.OperationalError as error:
                cause = f": {error}"
            time.sleep(0.2)
        raise Failed(f"gave up after {STEP_TIMEOUT} s of waiting until {what}{cause}")

    def close(self) -> None:
        """Kills the programs first, because a thread may be waiting for one of them."""
        self.closing.set()
        kill(*self._processes)
        self._threads.shutdown()
        self.after_close.close()

    def _check_background(self) -> None:
        for process in self._processes:
            if not process.killed and process.supervisor.poll() is not None:
                raise Failed(f"{process.log.stem} has exited; see its log above")
        for task in self._tasks:
            if task.done():
                task.result()


@contextmanager
def temporary_workspace(tools: Tools, *, keep: bool) -> Iterator[Workspace]:
    """Yields a workspace. Prints the ends of its logs after a failure, and always cleans up."""
    for number in SIGNALS:
        signal.signal(number, _exit_on_signal)
    workspace = Workspace(tools, Path(tempfile.mkdtemp(prefix="difato-postgres-")))
    try:
        yield workspace
    except (Failed, psycopg.Error, subprocess.TimeoutExpired) as error:
        for log in sorted(workspace.logs.iterdir()):
            lines = log.read_text(errors="replace").splitlines()
            print(f"--- {log.name}", *lines[-30:], sep="\n", file=sys.stderr)
        raise Failed(error) from error
    finally:
        _ignore_signals()
        workspace.close()
        if keep:
            print(f"logs and data are in {workspace.folder}", file=sys.stderr)
        else:
            shutil.rmtree(workspace.folder)


def _ignore_signals() -> None:
    for number in SIGNALS:
        signal.signal(number, signal.SIG_IGN)


def _exit_on_signal(number: int, _frame: object) -> None:
    _ignore_signals()  # A second Ctrl-C must not interrupt the cleanup.
    sys.exit(128 + number)
