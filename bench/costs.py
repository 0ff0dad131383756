"""Runs a client, and counts what it and the servers spend meanwhile.

Processor time and context switches come from the scheduler. System calls need `perf`, which slows
them down, so they are counted in a run of their own.
"""

import resource
import shutil
import subprocess
import time
from contextlib import suppress
from pathlib import Path

from difato_servers import children
from processes import run

CLIENT = "client"
# The subcommand of each kind of server, and its title.
SERVERS = {"guest-replica": "guests", "host-agent": "host agents"}
ROLES = [CLIENT, *SERVERS.values()]
SYSTEM_CALLS = "raw_syscalls:sys_enter"

# The processes of each role.
Servers = dict[str, list[int]]
# By role and then by figure.
Costs = dict[str, dict[str, float]]


def find_servers(ancestor: int) -> Servers:
    """The host agents and guests that descend from a process."""
    found: Servers = {role: [] for role in SERVERS.values()}
    family = children(ancestor)
    for pid in family:
        family += children(pid)
        words = Path(f"/proc/{pid}/cmdline").read_text().split("\0")
        for command, role in SERVERS.items():
            if command in words[:2]:
                found[role].append(pid)
    return found


def scheduled(pids: list[int]) -> tuple[float, float]:
    """The processor microseconds of all threads so far, and how often they were switched to."""
    nanoseconds = switches = 0
    for pid in pids:
        for thread in Path(f"/proc/{pid}/task").iterdir():
            with suppress(OSError):  # The thread has ended.
                running, _, turns = map(int, (thread / "schedstat").read_text().split())
                nanoseconds += running
                switches += turns
    return nanoseconds / 1000, switches


def processor_s(pids: list[int]) -> float:
    """The processor time of these processes and their descendants, with threads that have ended."""
    # This is the clock that `clock_getcpuclockid` returns, which Python lacks.
    return sum(time.clock_gettime(~pid << 3 | 2) + processor_s(children(pid)) for pid in pids)


def mib(file: str, field: str) -> float:
    """A size from `/proc/meminfo`, or from the `status` of a process."""
    fields = dict(line.split(":", 1) for line in Path(file).read_text().splitlines())
    return int(fields[field].split()[0]) / 1024


def scheduled_children() -> tuple[float, float]:
    """As `scheduled`, for the children of this process that have ended."""
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return (usage.ru_utime + usage.ru_stime) * 1e6, usage.ru_nvcsw + usage.ru_nivcsw


def time_and_switches(client: list[object], servers: Servers) -> Costs:
    """Runs the client to its end."""

    def read() -> dict[str, tuple[float, float]]:
        return {CLIENT: scheduled_children()} | {role: scheduled(servers[role]) for role in servers}

    before = read()
    run(*client)
    return {
        role: {"cpu_us": micros - before[role][0], "switches": switches - before[role][1]}
        for role, (micros, switches) in read().items()
    }


def can_count_system_calls() -> bool:
    """Whether `perf` is installed, and this user may use it for that."""
    trial = ["perf", "stat", "--event", SYSTEM_CALLS, "true"]
    return bool(shutil.which("perf")) and not subprocess.run(trial, capture_output=True).returncode


def system_calls(client: list[object], servers: Servers, folder: Path) -> Costs:
    """Runs the client to its end, inside one `perf` for each role."""
    files = {role: folder / f"perf-{number}" for number, role in enumerate(ROLES)}
    command = client
    for role, file in files.items():
        others = ["--pid", ",".join(map(str, servers[role]))] if role != CLIENT else []
        command = [
            "perf",
            "stat",
            "--event",
            SYSTEM_CALLS,
            "--field-separator",
            ";",
            "--output",
            file,
            *others,
            "--",
            *command,
        ]
    run(*command)

    def count(file: Path) -> float:
        [line] = [line for line in file.read_text().splitlines() if SYSTEM_CALLS in line]
        return float(line.partition(";")[0])

    return {role: {"system_calls": count(file)} for role, file in files.items()}
