"""What happens to the database while the clients write."""

import os
import signal
import statistics
import time
from collections.abc import Callable

from .cluster import Cluster
from .load import Load
from .machine import DATABASE, Machine
from .processes import Failed, T

FAILOVERS = 10
# The rows that must be acknowledged after each step.
ROWS = 20


class Trial:
    """Each step waits for its effect, so a slow machine only takes longer."""

    def __init__(self, cluster: Cluster, machines: list[Machine], load: Load) -> None:
        self._cluster = cluster
        self._machines = machines
        self._load = load

    def begin(self) -> None:
        """Starts one replica. The others get their copies while it writes."""
        self._machines[0].start()
        self._load.start()
        self._outage()
        self.heal()
        _say("started one writer, and two copiers while it wrote")

    def heal(self) -> list[Machine]:
        """Starts what is down, and waits until all have a role. Returns them, the writer first."""

        def roles() -> list[Machine] | None:
            ready = [machine for machine in self._machines if machine.said("MAKECOPIER")]
            ready.sort(key=lambda machine: not machine.said("MAKEWRITER"))
            complete = len(ready) == len(self._machines) and ready[0].said("MAKEWRITER")
            return ready if complete else None

        for machine in self._machines:
            machine.start()
        return self._until("there are a writer and two copiers", roles)

    def suffer_faults(self, faulty: str | None) -> None:
        """The guest is broken first, so that all fail-overs happen without it."""
        server = self._cluster.break_guest(faulty)
        self._outage()
        _say(f"guest {server} {'lies to all clients' if faulty else 'is dead'} from now on")
        writer, *_ = self.heal()
        writer.kill()
        _say(f"killed the writer {writer.name}; next write after {self._outage():.1f} s")
        self._suspend_coordinator()
        self._kill_all(stale=self._cut_copier_off())

    def measure(self, ttl: float) -> None:
        """Times fail-overs, from the kill to the next acknowledged write."""
        for victim in ("replica and coordinator", "replica alone"):
            times = []
            for index in range(FAILOVERS):
                writer, *_ = self.heal()
                pid = self._until("the writer runs", writer.replica_pid)
                if victim == "replica alone":
                    os.kill(pid, signal.SIGKILL)
                else:
                    # The time depends on how long ago the lease was renewed.
                    time.sleep(ttl / 3 * index / FAILOVERS)
                    writer.kill()
                times.append(self._outage())
            each = " ".join(f"{one:.3f}" for one in sorted(times))
            _say(f"lease {ttl:g} s, {victim}: median {statistics.median(times):.3f} s of {each}")

    def promote_stale_replica(self) -> None:
        """Sabotage: the service is made to forget which replicas are up to date."""
        *others, stale = self.heal()
        stale.kill()
        self._outage()
        for machine in others:
            machine.kill()
        self._cluster.delete(f"database/{DATABASE}/current")
        stale.start()
        self._outage()
        _say(f"sabotage: made the stale {stale.name} the writer")

    def start_second_writer(self) -> None:
        """Sabotage: one coordinator gets another database name."""
        *_, rogue = self.heal()
        rogue.kill()
        self._outage()
        rogue.database = "other"
        rogue.start()
        self._until("two replicas write", self._two_write(time.monotonic()))
        self._until("both go on", self._two_write(time.monotonic()))
        _say(f"sabotage: made {rogue.name} a second writer")

    def end(self) -> None:
        """Stops the clients, and kills the replicas once all are up to date."""
        self.heal()
        self._outage()
        self._load.close()
        self._until("the clients have stopped", self._load.has_stopped)
        for machine in self.heal():
            machine.kill()

    def _suspend_coordinator(self) -> None:
        writer, *_ = self.heal()
        began, starts = time.monotonic(), writer.starts
        writer.signal_coordinator(signal.SIGSTOP)

        def is_killed() -> bool:
            successors = [other for other in self._saying("MAKEWRITER") if other is not writer]
            runs = writer.replica_pid()
            if successors and runs:
                raise Failed(f"{successors[0].name} became the writer while {writer.name} ran")
            return not runs

        self._cluster.processes.wait_until("the watchdog kills", is_killed)
        _say(
            f"stopped the coordinator of the writer {writer.name}; its watchdog killed the replica "
            f"after {time.monotonic() - began:.1f} s; next write {self._outage():.1f} s later"
        )
        writer.signal_coordinator(signal.SIGCONT)
        self._until("the coordinator gives up", lambda: writer.starts > starts)

    def _cut_copier_off(self) -> Machine:
        *_, copier = self.heal()
        copier.cable.plugged.clear()
        _say(f"cut the copier {copier.name} off; next write after {self._outage():.1f} s")
        if copier.replica_pid():
            raise Failed(f"{copier.name} still runs, although the writer goes on without it")
        copier.kill()
        copier.cable.plugged.set()
        return copier

    def _kill_all(self, stale: Machine) -> None:
        writers = self._until("one writes", lambda: self._saying("MAKEWRITER"))
        for machine in self._machines:
            machine.kill()
        (empty,) = set(self._machines) - {stale, writers[0]}
        empty.file.unlink()
        stale.start()
        empty.start()
        # If one of them becomes the writer, the checks report the lost rows.
        self._until(
            "both are refused",
            lambda: len(self._saying("may lack acknowledged")) == 2 or self._saying("MAKEWRITER"),
        )
        _say(f"killed all; the stale {stale.name} and the emptied {empty.name} returned first")

    def _saying(self, text: str) -> list[Machine]:
        return [machine for machine in self._machines if machine.said(text)]

    def _two_write(self, since: float) -> Callable[[], bool]:
        return lambda: len({write.writer for write in self._load.since(since)}) > 1

    def _outage(self) -> float:
        """Waits for new rows. Returns the seconds from now to the first one's acknowledgement."""
        began = time.monotonic()
        self._until("writes are acknowledged", lambda: len(self._load.since(began)) >= ROWS)
        return self._load.since(began)[0].answered - began

    def _until(self, what: str, condition: Callable[[], T | None]) -> T:
        def supervised() -> T | None:
            for machine in self._machines:
                machine.supervise()
            return condition()

        return self._cluster.processes.wait_until(what, supervised)


def _say(text: str) -> None:
    print(text, flush=True)
