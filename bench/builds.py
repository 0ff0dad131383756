"""`bench/peers --builds OLD NEW`: compares builds of DifATo, and the first one with itself.

Each build runs its own `cluster init`, `cluster up` and `bench`. The broadcast has durability
`process`, and the coordination service has `disk` and plain spaces. All clusters stay up, and each
round runs each load on one after the other.
"""

import json
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from statistics import median, quantiles
from typing import NamedTuple, TextIO

import costs
import tables
from difato_servers import located, plain_flags
from processes import START_TIMEOUT_S, Group, run, stop
from tables import Result

ROUNDS = 11
# A client warms up for this share of its measured requests or time.
WARM_UP = 1 / 5
COSTS = {"cpu_us": "processor us", "system_calls": "system calls", "switches": "context switches"}


class Load(NamedTuple):
    """A column of the comparison."""

    title: str
    figure: str
    application: str
    # Of the broadcast, the bytes of request and reply. Of the coordination service, the workload.
    what: str
    outstanding: int = 1


LOADS = [
    Load("0/0, p50", "p50_us", "echo-sized", "0/0"),
    Load("4/4 KB, p50", "p50_us", "echo-sized", "4096/4096"),
    Load("requests/s, 64 outstanding", "per_s", "echo-sized", "0/0", 64),
    Load("write, p50", "p50_us", "coordination", "write"),
    Load("read, p50", "p50_us", "coordination", "get"),
]


class Running(NamedTuple):
    """A cluster, and the program that sends its load."""

    program: str
    folder: Path
    supervisor: int


@contextmanager
def start(program: str, application: str, parent: Path) -> Iterator[Running]:
    """Runs a new cluster."""
    parent.mkdir()
    folder = parent / "cluster"
    # The workloads of the coordination service use four clients.
    clients = 4 if application == "coordination" else 2
    # Releases differ in their defaults, so every build is told the same durability and spaces.
    mode = plain_flags(program) if application == "coordination" else ["--durability", "process"]
    flags = ["--application", application, "--clients", clients, *mode]
    run(program, "cluster", "init", folder, *flags)

    def is_up(_: str) -> bool:
        asked = [program, "status", "--dir", str(folder)]
        return not subprocess.run(asked, capture_output=True, timeout=START_TIMEOUT_S).returncode

    with ExitStack() as stack:
        group = Group(program, parent, stack)
        up = group.start(program, "cluster", "up", folder)
        # It stops its servers before the group kills it.
        stack.callback(stop, up)
        group.wait_until(is_up)
        yield Running(program, folder, up.pid)


def send(
    cluster: Running, load: Load, requests: int, time_ms: int, *, count_calls: bool = False
) -> Result:
    """Runs a load: that many requests of the broadcast, or the service for that long."""
    out = cluster.folder.parent / "result.json"
    flags: list[object]
    if load.application == "coordination":
        flags = ["coordination", "--workloads", load.what, "--time-ms", time_ms]
    else:
        flags = [
            "--client",
            0,
            "--payloads",
            load.what,
            "--outstanding",
            load.outstanding,
            "--requests",
            requests,
            "--warmup",
            int(requests * WARM_UP),
        ]
    command = [cluster.program, "bench", *flags, "--dir", cluster.folder, "--json", out]
    # A cluster is up with a majority, while the last guest may still be starting.
    servers = costs.find_servers(cluster.supervisor)
    if count_calls:
        spent = costs.system_calls(command, servers, out.parent)
    else:
        spent = costs.time_and_switches(command, servers)
    row = json.loads(out.read_text())[0]
    sent = row.get("operations", requests) * (1 + WARM_UP)
    result = {
        f"{role} {name}": value / sent
        for role, figures in spent.items()
        for name, value in figures.items()
    }
    if count_calls:
        return result
    return result | {"p50_us": row["p50_us"], "per_s": row.get("per_s") or row["requests_per_s"]}


def measure(
    programs: dict[str, str], folder: Path, rounds: int, time_ms: int, record: TextIO | None
) -> list[Result]:
    """Measures the builds, which are given by their titles."""
    results: list[Result] = []

    def keep(result: Result) -> None:
        results.append(result)
        if record:
            print(json.dumps(result), file=record, flush=True)

    for application in dict.fromkeys(load.application for load in LOADS):
        loads = [load for load in LOADS if load.application == application]
        with ExitStack() as stack:
            clusters = {}
            for number, (title, program) in enumerate(programs.items()):
                place = folder / f"{application}-{number}"
                clusters[title] = stack.enter_context(start(program, application, place))
            # All builds get the same number of requests, which takes the first about `time_ms`.
            first, requests = next(iter(clusters.values())), {}
            for load in loads:
                rate = send(first, load, 200 * load.outstanding, time_ms // 5 + 1)["per_s"]
                requests[load] = max(load.outstanding, int(rate * time_ms / 1000))
            # Round 0 is not kept: the first use of each page of the registers is slower.
            for number in range(rounds + 1):
                print(f"{application}, round {number} of {rounds}", file=sys.stderr)
                titles = list(clusters)[:: -1 if number % 2 else 1]
                for load, title in ((load, title) for load in loads for title in titles):
                    result = send(clusters[title], load, requests[load], time_ms)
                    if number:
                        keep({"system": title, "workload": load.title, "round": number} | result)
            for load in loads if costs.can_count_system_calls() else []:
                for title, cluster in clusters.items():
                    result = send(cluster, load, requests[load], time_ms, count_calls=True)
                    keep({"system": title, "workload": load.title} | result)
    return results


def figures(results: list[Result], figure: str, title: str, load: Load) -> list[float]:
    """The figure of a build under a load, in each round that has it."""
    having = [result for result in results if figure in result]
    return tables.values(having, figure, system=title, workload=load.title)


def ratio(rounds: list[float], base: list[float]) -> str:
    """The median of the rounds' ratios, and the range of their middle half."""
    each = [a / b for a, b in zip(rounds, base, strict=True)]
    if len(each) == 1:
        return f"{each[0]:.2f}"
    low, middle, high = quantiles(each, n=4, method="inclusive")
    return f"{middle:.2f} ({low:.2f} to {high:.2f})"


def show(results: list[Result], titles: list[str]) -> None:
    """Prints the ratios to the first build, and what a request costs each build."""
    base = {load: figures(results, load.figure, titles[0], load) for load in LOADS}
    lines = [[f"{titles[0]}, in us or per s", *map(tables.cell, base.values())]]
    lines += [
        [title, *(ratio(figures(results, load.figure, title, load), base[load]) for load in LOADS)]
        for title in titles[1:]
    ]
    tables.show([f"beside {titles[0]}", *(load.title for load in LOADS)], lines)

    def cell(title: str, load: Load, figure: str) -> str:
        each = [figures(results, f"{role} {figure}", title, load) for role in costs.ROLES]
        return " / ".join(
            f"{median(role):.{1 if median(role) >= 10 else 2}f}" if role else "-" for role in each
        )

    lines = [
        [load.title.removesuffix(", p50"), title, *(cell(title, load, it) for it in COSTS)]
        for load in LOADS
        for title in titles
    ]
    tables.show([f"per request: {' / '.join(costs.ROLES)}", "build", *COSTS.values()], lines)
    if not costs.can_count_system_calls():
        print("To count system calls, install linux-perf and run this as root.")


def compare(
    names: list[str], folder: Path, rounds: int, time_ms: int, record: TextIO | None
) -> None:
    """Measures and prints. The first build also runs a second cluster, which shows the noise."""
    programs = {names[0]: names[0], f"{names[0]} again: the noise": names[0]}
    programs |= {name: name for name in names[1:]}
    programs = {title: located(name) for title, name in programs.items()}
    show(measure(programs, folder, rounds, time_ms, record), list(programs))
