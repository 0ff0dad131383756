"""Tests the tables, the arguments and the network of `bench/peers`, and runs small crowds."""

import json
import os
import shutil
import subprocess
import sys
import time
from pathlib import Path

import pytest

import builds
import costs
import difato_servers
import ledger
import namespaces
import network
import slow_syncs
import tables
import targets
from crowds import report, schedule, trial
from crowds.rows import ROWS
from processes import poll, run
from servers import Setup
from tables import FRONT_END, Result

BENCH = Path(__file__).resolve().parent
DIFATO = os.environ.get("DIFATO", str(BENCH.parent / "target/debug/difato"))


def skip_if(reason: str, part: str) -> None:
    if reason:
        run(str(BENCH.parent / ".ci/not-checked"), f"the {part} of the benchmarks ({reason})")
        pytest.skip(reason)


def test_our_systems_are_compared_with_each_etcd() -> None:
    assert tables.pairs(["difato", "etcd", "etcd-tls", "zookeeper"], ["difato"]) == [
        ("difato", "etcd"),
        ("difato", "etcd-tls"),
    ]
    assert tables.pairs(["difato", "difato-etcd"], ["difato", "difato-etcd"]) == [
        ("difato-etcd", "difato")
    ]


def test_a_build_is_compared_with_the_first_of_its_kind() -> None:
    ours = ["old", "new", "difato-etcd old", "difato-etcd new"]
    assert tables.pairs(ours, ours) == [("new", "old"), ("difato-etcd new", "difato-etcd old")]


def test_sequencer_changes_count_once_for_each_round(capsys: pytest.CaptureFixture[str]) -> None:
    results = [
        {
            "system": "difato",
            "round": number,
            "workload": row,
            "sequencer_changes": number,
            "round_trip_us": 20_000 * number,
            "round_trip_max_us": 30_000 * number,
        }
        for number in (1, 2)
        for row in ("get", "write")
    ]
    tables.network("disk", results, ["difato"])
    assert "| difato | 30,000 | 60,000 | 3 |" in capsys.readouterr().out


def test_builds_are_compared_round_by_round(capsys: pytest.CaptureFixture[str]) -> None:
    # The machine is twice as slow in each round as in the one before.
    results = [
        {
            "system": title,
            "workload": load.title,
            load.figure: figure * 2**number,
            "guests cpu_us": figure / 10,
        }
        for title, figure in (("old", 100), ("new", 80))
        for load in builds.LOADS
        for number in range(3)
    ]
    builds.show(results, ["old", "new"])
    printed = capsys.readouterr().out
    assert "| new |" + " 0.80 (0.80 to 0.80) |" * len(builds.LOADS) in printed
    assert "| 0/0 | new | - / 8.00 / - |" in printed


def test_a_client_and_an_idle_server_get_their_own_costs() -> None:
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as cat:
        assert cat.stdin and cat.stdout
        cat.stdin.write(b"\n")
        cat.stdout.readline()
        work = "import time\nwhile time.process_time() < 0.1: pass"
        spent = costs.time_and_switches([sys.executable, "-c", work], {"guests": [cat.pid]})
    assert spent["guests"]["cpu_us"] < 100_000 <= spent["client"]["cpu_us"]


@pytest.mark.parametrize(
    ("words", "problem"),
    [
        ("--round-trip-ms -1", "must be from 0 to"),
        ("--round-trip-ms 0 --plain", "--round-trip-ms does not work with --plain"),
        ("--one-down --rows idle", "--one-down does not work with the row idle"),
        ("--systems difato-quick --pin", "difato-quick does not work with --pin"),
        ("--systems etcd --driver true --etcd /none", "cannot find /none; run `.ci/newer-etcd"),
        ("--systems corosync-encrypted", "needs --plain"),
        ("--builds true true --systems etcd", "--builds does not work with --systems"),
        ("--builds true /none", "cannot find the program /none"),
        ("--rows lists", "lists needs --crowds"),
        ("--scale 10", "--scale needs --crowds"),
        ("--crowds --scale nan", "--scale must be above 0"),
        ("--crowds --rows write", "--crowds has only the rows"),
        ("--crowds --systems zookeeper", "--crowds has only the systems"),
        ("--crowds --users", "--crowds does not work with --users"),
        ("--crowds --sync-ms 2000", "--sync-ms can be at most 1500"),
        ("--crowds --round-trip-ms -1", "--round-trip-ms must be from 0"),
        ("--rows watched", "watched needs --targets"),
        ("--targets --rows lock", "--targets has only the rows"),
        ("--targets --sync-ms 5", "--targets does not work with --sync-ms"),
        ("--sync-ms 201", "--sync-ms can be at most"),
        ("--servers 5 --entries", "--servers does not work with --entries"),
    ],
)
def test_wrong_arguments_are_refused(words: str, problem: str) -> None:
    done = subprocess.run(
        [sys.executable, BENCH / "peers", *words.split()],
        capture_output=True,
        text=True,
        timeout=60,
    )
    assert done.returncode == 2 and problem in done.stderr


@pytest.mark.parametrize("round_trip_ms", [0, 20])
def test_every_link_has_the_round_trip(round_trip_ms: int, tmp_path: Path) -> None:
    skip_if(namespaces.refusal(delay=round_trip_ms > 0), "network")
    with network.start(tmp_path, round_trip_ms) as net:
        machines = [*net.servers, net.client]
        assert len({run(*each, "readlink", "/proc/self/ns/net") for each in machines}) == 4
        between_servers = net._replace(client=net.servers[0], hosts=net.hosts[1:])
        for view in net, between_servers:
            with view.timed() as figures:
                pass
            # A busy machine can only add to it.
            assert figures["round_trip_us"] > 1000 * round_trip_ms


def listing(
    system: str, failed: int = 0, unfinished: int = 0, p99_ms: int = 10, **others: object
) -> Result:
    """A result of the row `lists`."""
    writes = {"failed": failed, "unfinished": unfinished, "p99_ms": p99_ms}
    return {
        "workload": "lists",
        "system": system,
        "crowd": 40,
        "lost_leases": 0,
        "peak_mib": 50,
        "budget_mib": 100,
        "calls": {"write": writes},
    } | others


@pytest.mark.parametrize(
    ("ours", "verdicts"),
    [
        (listing(FRONT_END), ["met", "met", "met"]),
        (listing(FRONT_END, failed=1), ["met", "met", "met"]),
        (listing(FRONT_END, failed=2), ["missed", "missed", "met"]),
        (listing(FRONT_END, unfinished=2), ["missed", "missed", "met"]),
        (listing(FRONT_END, lost_leases=1), ["missed", "missed", "met"]),
        (listing(FRONT_END, p99_ms=11), ["met", "missed", "met"]),
        (listing(FRONT_END, peak_mib=101), ["met", "met", "missed"]),
        (listing(FRONT_END, calls={}, problem="it hangs"), ["missed", "missed", "not measured"]),
    ],
)
def test_each_target_of_a_crowd_can_be_missed(ours: Result, verdicts: list[str]) -> None:
    judged = report.targets([ours, listing("etcd", failed=1)], "lists")
    assert [text.rpartition(", ")[2] for _, text in judged] == verdicts


@pytest.mark.parametrize(
    ("ours", "etcd", "verdict"),
    [
        (listing(FRONT_END), listing("etcd"), "met"),
        (listing(FRONT_END, failed=1), listing("etcd"), "missed"),
        (listing(FRONT_END, failed=1), listing("etcd", unfinished=1), "missed"),
        (listing(FRONT_END, failed=2), listing("etcd", failed=1), "met"),
        (listing(FRONT_END, unfinished=1), listing("etcd"), "missed"),
        (listing(FRONT_END, unfinished=2), listing("etcd", unfinished=1), "met"),
        (listing(FRONT_END, lost_leases=1), listing("etcd"), "missed"),
        (listing(FRONT_END, lost_leases=1), listing("etcd", lost_leases=1), "met"),
        (listing(FRONT_END, problem="it hangs"), listing("etcd"), "missed"),
    ],
)
def test_under_a_hardship_only_etcds_failures_are_allowed(
    ours: Result, etcd: Result, verdict: str
) -> None:
    assert next(report.targets_under_hardship([ours, etcd], "lists"))[1] == verdict


def test_a_distant_client_has_the_round_trip(tmp_path: Path) -> None:
    skip_if(namespaces.refusal(delay=True), "network")
    with network.start(tmp_path, 0, distant_ms=40) as net, net.timed() as figures:
        pass
    # A busy machine can only add to it.
    assert figures["round_trip_us"] >= 40_000


def test_a_trial_that_hangs_is_stopped_with_its_processes(tmp_path: Path) -> None:
    skip_if(namespaces.refusal(), "trials")
    program = tmp_path / "hangs"
    pid = tmp_path / "pid"
    program.write_text(f"#!/bin/sh\necho $$ >{pid}\nexec sleep 600\n")
    program.chmod(0o755)
    options = trial.Options(str(program), "", tmp_path, 1, "")
    worker = schedule.Worker(options, "lists", ROWS["lists"], FRONT_END, tmp_path)
    started = poll(lambda: pid.exists() and pid.read_text().strip())
    worker.bound_s = 0
    assert "has not ended" in worker.result()["problem"]
    assert started and not Path(f"/proc/{started}").exists()


def test_small_crowds_are_counted(tmp_path: Path) -> None:
    calls = {
        "leases": "grant",
        "renewals": "renewal",
        "resume": "watch",
        "lists": "list",
        "stalled": "watch",
        "connections": "get",
        "tiny-lists": "list",
        "slow-reader": "slow list",
        "oldest-job": "oldest job",
    }
    for file in [DIFATO, *schedule.needs([ROWS[row] for row in calls])]:
        skip_if("" if shutil.which(file) or Path(file).is_file() else f"no {file}", "crowds")
    skip_if(namespaces.refusal(), "crowds")
    out = tmp_path / "results.json"
    printed = run(
        sys.executable,
        BENCH / "peers",
        "--crowds",
        DIFATO,
        "--systems",
        FRONT_END,
        "--scale",
        0.01,
        "--rows",
        ",".join(calls),
        "--json",
        out,
    )
    results = {one["workload"]: one for one in map(json.loads, out.read_text().splitlines())}
    for row, kind in calls.items():
        assert f"| {row} | no lease lost, no call fails that etcd answers | met |" in printed
        assert results[row]["calls"][kind]["count"] == results[row]["crowd"]
        assert 0 < results[row]["peak_mib"] < results[row]["budget_mib"]
    # Those of the crowd, of the neighbour and of `difato lock`.
    assert results["leases"]["leases"] == 52


def test_syncs_are_slow_only_while_the_file_exists(tmp_path: Path) -> None:
    program = tmp_path / slow_syncs.PROGRAM
    switch = tmp_path / "slow"
    slow_syncs.build(tmp_path)
    subprocess.run([program, switch, "3600000", "sync", program], check=True, timeout=60)
    switch.touch()
    began = time.monotonic()
    run(program, switch, 500, "sync", program)
    # A busy machine can only add to it.
    assert time.monotonic() - began >= 0.5


def test_a_row_runs_together_with_its_base() -> None:
    for names in ["list", "slow-watched"], ["slow-write", "list", "slow-watched"]:
        assert targets.groups(names) == [["list"], ["slow-write", "slow-watched"]]


def test_a_target_is_judged_against_etcd_or_its_base(capsys: pytest.CaptureFixture[str]) -> None:
    systems = ["old", "new", "etcd"]
    times = {
        "write": [110, 100, 100],
        "slow-write": [200, 200, 100],
        "slow-watched": [400, 210, 100],
    }
    targets.show(
        [
            {"workload": row, "system": system, "p50_us": p50, "servers_cpu_us": 1}
            for row in times
            for system, p50 in zip(systems, times[row], strict=True)
        ],
        systems,
    )
    printed = capsys.readouterr().out
    assert "| 110 | 100 | 100 | 1.10, missed | 1.00, met | 0.91 | at most 1.0 |" in printed
    assert "| 400 | 210 | 100 | 4.00 | 2.10 |" in printed
    assert "| 2.00, missed | 1.05, met | 1.00 | at most 1.1 |" in printed


def test_five_servers_with_slow_syncs_serve_three_front_ends(tmp_path: Path) -> None:
    skip_if("" if shutil.which(DIFATO) else f"no {DIFATO}", "five servers")
    slow_syncs.build(tmp_path)
    setup = slow_syncs.prepare(Setup(tmp_path, network.loopback(5)), tmp_path, 100)
    with difato_servers.front_end(DIFATO, setup, encrypted=True, count=3) as cluster:
        assert len(set(cluster.endpoints)) == 3
        assert len(set(cluster.pids)) == 3 + 2 * 5
        with slow_syncs.applied(setup):
            began = time.monotonic()
            run(DIFATO, "put", "key", "value", "--dir", tmp_path / "cluster")
            # A busy machine can only add to it.
            assert time.monotonic() - began >= 0.1


def test_the_ledger_and_the_library_both_wait_for_slow_syncs(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    example = ledger.example(DIFATO)
    skip_if("" if shutil.which(example) else f"no {example}", "ledger")
    results = ledger.measure(DIFATO, tmp_path, rounds=2, time_ms=20)
    turns = [(result["round"], result["system"]) for result in results]
    assert turns == [(1, "library"), (1, "ledger"), (2, "ledger"), (2, "library")]
    # A busy machine can only add to it.
    assert all(result["p50_us"] >= ledger.SYNC_MS * 1000 for result in results)
    ledger.show(results)
    assert "| write, syncs of 5 ms |" in capsys.readouterr().out
