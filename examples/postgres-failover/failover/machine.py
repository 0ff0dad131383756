"""One database machine: PostgreSQL, Patroni and `difato etcd`, which start and die together."""

import json
import os
from contextlib import suppress
from typing import LiteralString

import psycopg
from psycopg.rows import TupleRow

from .account import Account
from .difato import Difato
from .settings import HOST, Settings
from .workspace import STEP_TIMEOUT, Process, Workspace, kill


class Machine:
    """A machine that is off until `start`. Its data survives `kill`."""

    def __init__(
        self, workspace: Workspace, account: Account, settings: Settings, client: int
    ) -> None:
        self.name = settings.name
        self.settings = settings
        self.config = workspace.folder / f"{self.name}.yml"
        self._workspace = workspace
        self._account = account
        self._client = client
        self._processes: list[Process] = []
        settings.home.mkdir()
        self.config.touch(0o600)
        for path in (settings.home, self.config):
            os.chown(path, *account.ids)
        workspace.after_close.callback(self.kill)

    @property
    def running(self) -> bool:
        """Whether it is switched on. PostgreSQL may still be starting."""
        return bool(self._processes)

    def start(self, difato: Difato) -> None:
        """Starts the front end and Patroni. Patroni creates, repairs and starts PostgreSQL."""
        front_end, address = difato.start_front_end(f"{self.name}-etcd", self._client)
        self.config.write_text(json.dumps(self.settings.for_patroni(address), indent=2))
        programs, home = self._account.venv / "bin", str(self.settings.home)
        patroni = self._workspace.start(
            self.name,
            [programs / "python", programs / "patroni", self.config],
            user=self._account.ids,
            variables={"HOME": home, "TMPDIR": home},
        )
        self._processes = [front_end, patroni]

    def kill(self) -> None:
        """Kills every process, so that none can give up the leader's lease."""
        if not self.running:
            return
        kill(*self._processes)
        self._processes = []
        # A killed PostgreSQL leaves a shared memory segment. Line 7 has its key and id.
        with suppress(FileNotFoundError, IndexError):
            lines = (self.settings.home / "data/postmaster.pid").read_text().splitlines()
            self._account.try_run("ipcrm", "-m", lines[6].split()[1])

    def connect(self) -> psycopg.Connection[TupleRow]:
        """Connects to this server, whatever its role."""
        return psycopg.connect(
            host=HOST,
            port=self.settings.port,
            user="postgres",
            password=self.settings.password,
            sslmode="disable",
            gssencmode="disable",
            connect_timeout=10,
            # A commit must not wait for a standby: a second primary would have none.
            options=f"-c synchronous_commit=local -c statement_timeout={STEP_TIMEOUT}s",
            autocommit=True,
        )

    def query(self, statement: LiteralString, *values: object) -> list[TupleRow]:
        """Commits one statement, and returns its rows."""
        with self.connect() as connection:
            cursor = connection.execute(statement, values)
            return cursor.fetchall() if cursor.description else []
