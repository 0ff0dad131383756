"""The Patroni cluster: three machines, their roles, and `patronictl`."""

import json
import random
import secrets
import socket
from collections.abc import Iterator
from functools import partial

from .account import Account
from .errors import Failed
from .machine import Machine
from .settings import HOST, Settings
from .workspace import Workspace

# Linux takes no ports for outgoing connections from here, so those of a dead machine stay free.
PORTS = range(10_000, 32_768)


class Patroni:
    """Three machines, which are off at first."""

    def __init__(self, workspace: Workspace) -> None:
        self._workspace = workspace
        self.machines: list[Machine] = []
        account, ports, password = Account(workspace), _free_ports(), secrets.token_hex(16)
        for number in (1, 2, 3):
            home, programs = workspace.folder / f"pg{number}", workspace.tools.postgres
            settings = Settings(home.name, home, programs, next(ports), next(ports), password)
            self.machines.append(Machine(workspace, account, settings, client=number))

    def running(self) -> list[Machine]:
        """Returns the machines that are switched on."""
        return [machine for machine in self.machines if machine.running]

    def ctl(self, arguments: str) -> str:
        """Runs `patronictl` on one of the machines, and returns its output."""
        programs, config = self._workspace.tools.venv / "bin", self.running()[0].config
        command = [programs / "python", programs / "patronictl", "-c", config]
        return self._workspace.run([*map(str, command), *arguments.split()]).stdout

    def wait_for_roles(self) -> tuple[Machine, Machine]:
        """Waits until all standbys stream. Returns the primary and the synchronous standby."""
        return self._workspace.wait_until("all standbys follow a primary", self._roles)

    def set_parameter(self, name: str, value: str) -> None:
        """Changes the configuration in DifATo, and waits until every server has applied it."""
        self.ctl(f"edit-config --force --pg {name}={value}")
        for machine in self.running():
            applied = partial(machine.query, "SELECT 1 WHERE current_setting(%s) = %s", name, value)
            self._workspace.wait_until(f"{machine.name} has {name} = {value}", applied)

    def wait_for_replay(self, primary: Machine) -> None:
        """Waits until the standbys have all that the primary has committed."""
        [(position,)] = primary.query("SELECT pg_current_wal_flush_lsn()")
        for machine in set(self.running()) - {primary}:
            done = partial(machine.query, "SELECT 1 WHERE pg_last_wal_replay_lsn() >= %s", position)
            self._workspace.wait_until(f"{machine.name} has caught up", done)

    def _roles(self) -> tuple[Machine, Machine] | None:
        # Ask PostgreSQL first, because `patronictl` is too slow for polling.
        running = {machine.name: machine for machine in self.running()}
        streams = "SELECT sync_state FROM pg_stat_replication WHERE state = 'streaming'"
        states = [state for machine in running.values() for (state,) in machine.query(streams)]
        if len(states) < len(running) - 1 or "sync" not in states:
            return None
        roles = [
            (member["Role"], running[member["Member"]])
            for member in json.loads(self.ctl("list --format json"))
            if member["Member"] in running
            and member["State"] == ("running" if member["Role"] == "Leader" else "streaming")
        ]
        primary, standby = map(dict(roles).get, ("Leader", "Sync Standby"))
        return (primary, standby) if primary and standby and len(roles) == len(running) else None


def _free_ports() -> Iterator[int]:
    for port in random.sample(PORTS, len(PORTS)):
        try:
            with socket.socket() as trial:
                trial.bind((HOST, port))
        except OSError:
            continue
        yield port
    raise Failed(f"no port from {PORTS[0]} to {PORTS[-1]} is free on {HOST}")
