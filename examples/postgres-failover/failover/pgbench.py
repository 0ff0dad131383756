"""Runs pgbench against whichever server is the primary, and records what was acknowledged."""

import subprocess
import time
from collections.abc import Callable, Sequence
from typing import Final

from .checks import Commit, Row
from .install import EXAMPLE
from .machine import Machine
from .settings import HOST
from .workspace import Workspace

# It has no unique index, which would hide a row that is written twice.
TABLE: Final = "CREATE TABLE commits (run int, client int, number int)"
CLIENTS = 2
RATE = 20
RECONNECT_SECONDS = 0.25


class Pgbench:
    """Writes until `stop`. pgbench exits when its server dies, so each outage starts a new run."""

    def __init__(
        self, workspace: Workspace, machines: Sequence[Machine], say: Callable[[str], None]
    ) -> None:
        self.commits: list[Commit] = []
        self._workspace = workspace
        self._say = say
        self._stopping = False
        self._environment = workspace.environment | {
            "PGHOST": ",".join(HOST for _ in machines),
            "PGPORT": ",".join(str(machine.settings.port) for machine in machines),
            "PGTARGETSESSIONATTRS": "read-write",
            "PGUSER": "postgres",
            "PGPASSWORD": machines[0].settings.password,
            "PGCONNECT_TIMEOUT": "10",
            "PGGSSENCMODE": "disable",
        }
        self._task = workspace.in_background(self._repeat)

    def wait_for_commits(self, count: int) -> None:
        """Waits for that many further acknowledgements."""
        goal = len(self.commits) + count
        self._workspace.wait_until("pgbench commits", lambda: len(self.commits) >= goal)

    def wait_for_other_writer(self, old: str) -> None:
        """Waits for an acknowledgement from any server but `old`."""
        self._workspace.wait_until(
            f"a server takes over from {old}", lambda: self.commits[-1].server != old
        )

    def stop(self) -> None:
        """Stops after the next commit."""
        self._stopping = True
        self._workspace.wait_until("pgbench has stopped", self._task.done)
        self._task.result()

    def _repeat(self) -> None:
        run = 0
        while not self._stopping and not self._workspace.closing.is_set():
            run += 1
            self._run(run)
            time.sleep(RECONNECT_SECONDS)

    def _run(self, run: int) -> None:
        program = self._workspace.tools.postgres / "pgbench"
        flags = f"--no-vacuum --client {CLIENTS} --rate {RATE} --time 3600 -D run={run} -D number=0"
        with (
            (self._workspace.logs / "pgbench.log").open("ab") as log,
            subprocess.Popen(
                [program, *flags.split(), "--file", EXAMPLE / "commit.sql"],
                env=self._environment,
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=log,
                text=True,
            ) as process,
        ):
            assert process.stdout
            for line in process.stdout:
                match line.split():
                    case ["acknowledged", server, *row]:
                        self._record(Commit(Row(*map(int, row)), server, time.monotonic()))
                if self._stopping:
                    process.terminate()

    def _record(self, commit: Commit) -> None:
        if not self.commits:
            self._say(f"WRITER {commit.server}: pgbench commits about {RATE} rows a second")
        elif (last := self.commits[-1]).server != commit.server:
            self._say(f"WRITER {commit.server}: writes paused for {commit.time - last.time:.1f} s")
        self.commits.append(commit)
