"""Tries to commit on every server all the time, whatever Patroni says about its role."""

import time
from collections.abc import Sequence
from functools import partial
from typing import Final

import psycopg

from .checks import Outcome, Probe
from .machine import Machine
from .workspace import Workspace

TABLE: Final = "CREATE TABLE probes (at timestamptz)"
INTERVAL_SECONDS = 0.05


class Probes:
    """One thread and one connection for each server."""

    def __init__(self, workspace: Workspace, machines: Sequence[Machine]) -> None:
        self._workspace = workspace
        self._records: dict[str, list[Probe]] = {machine.name: [] for machine in machines}
        for machine in machines:
            workspace.in_background(partial(self._probe, machine))

    def records(self) -> dict[str, list[Probe]]:
        """Returns the attempts so far, by server."""
        return {server: list(probes) for server, probes in self._records.items()}

    def wait_for(self, machine: Machine, outcome: Outcome) -> None:
        """Waits until an attempt that begins from now on has this outcome."""
        probes = self._records[machine.name]
        first = len(probes) + 1
        self._workspace.wait_until(
            f"a probe of {machine.name} is {outcome}",
            lambda: any(probe.outcome is outcome for probe in probes[first:]),
        )

    def _probe(self, machine: Machine) -> None:
        connection = None
        while not self._workspace.closing.wait(INTERVAL_SECONDS):
            sent = time.monotonic()
            try:
                if connection is None or connection.closed:
                    connection = machine.connect()
                    connection.execute("SET log_min_messages = fatal")  # Refusals are expected.
                connection.execute("INSERT INTO probes VALUES (now())")
                outcome = Outcome.COMMITTED
            except psycopg.errors.ReadOnlySqlTransaction:
                outcome = Outcome.REFUSED
            except psycopg.OperationalError:
                outcome = Outcome.UNANSWERED
            self._records[machine.name].append(Probe(outcome, sent, time.monotonic()))
        if connection is not None:
            connection.close()
