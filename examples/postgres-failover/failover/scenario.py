"""The steps of the example, from the start of the clusters to the result."""

import time

from . import pgbench, probes
from .checks import Outcome, Row, check_one_writer, check_rows
from .difato import Difato
from .errors import Failed
from .machine import Machine
from .patroni import Patroni
from .report import Report
from .settings import LEADER_KEY, TTL
from .workspace import Workspace


class Scenario:
    """Both clusters, with pgbench and the probes at work."""

    def __init__(self, workspace: Workspace, *, short: bool, encrypted: bool) -> None:
        self._short = short
        self._report = Report()
        self._say = self._report.event
        self._patroni = Patroni(workspace)
        self._difato = Difato(workspace, encrypted=encrypted)
        self._say("three DifATo servers are up; starting pg1, pg2 and pg3")
        self._difato.watch(LEADER_KEY, self._leader_changed)
        self._difato.require_password(self._patroni.machines[0].settings.password)
        for machine in self._patroni.machines:
            machine.start(self._difato)
        primary, _ = self._patroni.wait_for_roles()
        primary.query(pgbench.TABLE)
        primary.query(probes.TABLE)
        self._patroni.wait_for_replay(primary)
        self._probes = probes.Probes(workspace, self._patroni.machines)
        self._pgbench = pgbench.Pgbench(workspace, self._patroni.machines, self._say)

    def run(self) -> None:
        """Runs all steps. Raises `Failed` if a step or a check fails."""
        primary, _ = self._write_for_a_while()
        self._fail_over(primary)
        self._restart(primary)

        liar = self._difato.break_guest()
        self._say(f"BROKE DifATo guest {liar}, the sequencer: it now lies to every client")
        self._difato.wait_for_complaints(liar)
        self._say(f"all three front ends report false messages from guest {liar}")
        primary, _ = self._write_for_a_while()
        self._patroni.set_parameter("work_mem", "8MB")
        self._say("patronictl edit-config: all servers have applied work_mem = 8MB")
        self._fail_over(primary)

        if not self._short:
            self._restart(primary)
            self._switch_over(*self._write_for_a_while())
        primary, standby = self._write_for_a_while()
        self._show_lie(liar, primary)
        self._pgbench.stop()
        self._report.section("patronictl list", self._patroni.ctl("list"))

        result = self._check(primary)
        # Patroni stores its settings, and the address of each server.
        result.append(self._difato.search_servers("work_mem", "postgres://"))
        self._test_the_checks(primary, standby)
        self._report.section("PASSED", *result)

    def _leader_changed(self, name: str | None) -> None:
        self._say(f"{name} holds the leader key" if name else "the leader key is gone")

    def _write_for_a_while(self) -> tuple[Machine, Machine]:
        """Returns the primary and its synchronous standby, once the probes confirm all roles."""
        self._pgbench.wait_for_commits(pgbench.RATE * (1 if self._short else 10))
        primary, standby = self._patroni.wait_for_roles()
        for machine in self._patroni.running():
            expected = Outcome.COMMITTED if machine is primary else Outcome.REFUSED
            self._probes.wait_for(machine, expected)
        self._say(f"{standby.name} is the synchronous standby of {primary.name}")
        return primary, standby

    def _fail_over(self, primary: Machine) -> None:
        killed = time.monotonic()
        primary.kill()
        self._say(f"KILLED {primary.name} with its Patroni and front end; its lease is {TTL} s")
        self._pgbench.wait_for_other_writer(primary.name)
        # A leader that could not renew for half of the lease has stepped down before the kill.
        if (waited := time.monotonic() - killed) < TTL / 2:
            raise Failed(f"a server took over after {waited:.1f} s, but the lease is {TTL} s")

    def _restart(self, machine: Machine) -> None:
        machine.start(self._difato)
        self._say(f"restarted {machine.name} with its old data")

    def _switch_over(self, primary: Machine, standby: Machine) -> None:
        self._say(f"patronictl switchover: from {primary.name} to {standby.name}")
        self._patroni.ctl(f"switchover --force --leader {primary.name} --candidate {standby.name}")
        self._pgbench.wait_for_other_writer(primary.name)

    def _show_lie(self, liar: int, primary: Machine) -> None:
        leader, complaint = self._difato.catch_lie(liar, LEADER_KEY)
        if leader != primary.name:
            raise Failed(f"the leader key is {leader!r}, but the primary is {primary.name}")
        self._say(f"difato get: the leader is {leader}; {complaint}")

    def _check(self, primary: Machine) -> list[str]:
        """Runs both checks, and returns what they have established."""
        self._patroni.wait_for_replay(primary)
        records, running = self._probes.records(), self._patroni.running()
        self._report.probes(records)
        violations = check_one_writer(records)
        for machine in running:
            violations += [f"on {machine.name}, {found}" for found in self._check_rows(machine)]
        if violations:
            raise Failed(f"{'; '.join(violations[:5])} ({len(violations)} in all)")
        count, names = len(self._pgbench.commits), ", ".join(machine.name for machine in running)
        return [
            f"Each of the {count} acknowledged rows is there exactly once, on {names}.",
            "No two servers committed at the same time.",
        ]

    def _check_rows(self, machine: Machine) -> list[str]:
        return check_rows(self._pgbench.commits, map(Row._make, machine.query("TABLE commits")))

    def _test_the_checks(self, primary: Machine, standby: Machine) -> None:
        """Does real damage, which the same checks must find."""
        row, found = self._pgbench.commits[0].row, {}
        primary.query("INSERT INTO commits VALUES (%s, %s, %s)", *row)
        found["repeated a row"] = self._check_rows(primary)
        primary.query("DELETE FROM commits WHERE (run, client, number) = (%s, %s, %s)", *row)
        found["deleted the row"] = self._check_rows(primary)

        self._patroni.ctl("pause --wait")  # Patroni would demote a second primary at once.
        standby.query("SELECT pg_promote()")
        for machine in (standby, primary):
            self._probes.wait_for(machine, Outcome.COMMITTED)
        found[f"promoted {standby.name} without Patroni"] = check_one_writer(self._probes.records())

        for damage, violations in found.items():
            if not violations:
                raise Failed(f"the checks found nothing after the example {damage}")
        lines = [f"{damage}: {violations[0]}" for damage, violations in found.items()]
        self._report.section("Deliberate damage after the run, and what the checks found", *lines)
