"""Prints the one table of `bench/peers --plain`."""

from statistics import median
from typing import NamedTuple

import tables
from plain import LARGE
from tables import FRONT_END, Result


class About(NamedTuple):
    """A system, with the fewest servers that survive one fault."""

    title: str
    servers: int
    survives: str


DIFATO = About("DifATo", 3, "1 break-in into a guest")
OTHERS = {
    FRONT_END: DIFATO._replace(title="DifATo, etcd API"),
    "bft-smart": About("BFT-SMaRt", 4, "1 break-in"),
    "etcd": About("etcd", 3, "1 crash"),
    "etcd-tls": About("etcd, TLS", 3, "1 crash"),
    "zookeeper": About("ZooKeeper", 3, "1 crash"),
    "corosync": About("Corosync", 3, "1 crash"),
    "corosync-encrypted": About("Corosync, encrypted", 3, "1 crash"),
}
# Each column's title, row and figure.
COLUMNS = [
    ("100 B: p50 us", "write", "p50_us"),
    ("100 B: requests/s", "write-64", "per_s"),
    ("4 KiB: requests/s", LARGE, "per_s"),
    ("4 KiB: p99 / p50", LARGE, "tail"),
]


def cell(results: list[Result], figure: str) -> str:
    """The median of the rounds. It has three digits, because rounds differ by more than 1 %."""
    if figure == "tail":
        return f"{median(result['p99_us'] / result['p50_us'] for result in results):.1f}"
    return f"{float(f'{median(tables.values(results, figure)):.3g}'):,.0f}"


def show(results: list[Result], systems: list[str], storages: list[str]) -> None:
    """Prints a line for each storage and system that was measured, and the notes."""
    rows = {result["workload"] for result in results}
    columns = [column for column in COLUMNS if column[1] in rows]
    builds = {
        system: DIFATO if system == "difato" else DIFATO._replace(title=system)
        for system in systems
        if system not in OTHERS
    }
    lines = []
    for storage in storages:
        for system, about in (builds | OTHERS).items():
            own = [one for one in results if (one["storage"], one["system"]) == (storage, system)]
            if own:
                lines.append(
                    [
                        about.title,
                        str(about.servers),
                        about.survives,
                        storage,
                        *(
                            cell([one for one in own if one["workload"] == row], figure)
                            for _, row, figure in columns
                        ),
                    ]
                )
    tables.show(
        ["system", "servers", "survives", "storage", *(title for title, *_ in columns)], lines
    )
    print("The p50 of 100 B is for one request at a time. The other columns have 64 outstanding.")
    if builds or FRONT_END in systems:
        print("DifATo trusts the hosts below its guests. A system that survives a break-in also")
        print("survives a crash instead.")
    if any(system.startswith("corosync") for system in systems):
        print("Corosync has no disk mode. It delivers a message before other nodes confirm it.")
    print("etcd, ZooKeeper and Corosync run without encryption, unless their line names it.")
