"""Tests the tables, the arguments and the network of `bench/peers`, without any server."""

import subprocess
import sys
from pathlib import Path

import pytest

import builds
import costs
import namespaces
import network
import tables
from processes import run

BENCH = Path(__file__).resolve().parent


def test_our_systems_are_compared_with_each_etcd() -> None:
    assert tables.pairs(["difato", "etcd", "etcd-tls", "zookeeper"], ["difato"]) == [
        ("difato", "etcd"), ("difato", "etcd-tls")]
    assert tables.pairs(["difato", "difato-etcd"], ["difato", "difato-etcd"]) == [
        ("difato-etcd", "difato")]


def test_a_build_is_compared_with_the_first_of_its_kind() -> None:
    ours = ["old", "new", "difato-etcd old", "difato-etcd new"]
    assert tables.pairs(ours, ours) == [("new", "old"), ("difato-etcd new", "difato-etcd old")]


def test_sequencer_changes_count_once_for_each_round(capsys: pytest.CaptureFixture[str]) -> None:
    results = [{"system": "difato", "round": number, "workload": row, "sequencer_changes": number,
                "round_trip_us": 20_000 * number, "round_trip_max_us": 30_000 * number}
               for number in (1, 2) for row in ("get", "write")]
    tables.network("disk", results, ["difato"])
    assert "| difato | 30,000 | 60,000 | 3 |" in capsys.readouterr().out


def test_builds_are_compared_round_by_round(capsys: pytest.CaptureFixture[str]) -> None:
    # The machine is twice as slow in each round as in the one before.
    results = [{"system": title, "workload": load.title, load.figure: figure * 2**number,
                "guests cpu_us": figure / 10}
               for title, figure in (("old", 100), ("new", 80))
               for load in builds.LOADS for number in range(3)]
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


@pytest.mark.parametrize(("words", "problem"), [
    ("--round-trip-ms -1", "must be from 0 to"),
    ("--round-trip-ms 0 --plain", "--round-trip-ms does not work with --plain"),
    ("--one-down --rows idle", "--one-down does not work with the row idle"),
    ("--systems difato-quick --pin", "difato-quick does not work with --pin"),
    ("--systems etcd --driver true --etcd /none", "cannot find /none; run `.ci/newer-etcd"),
    ("--systems corosync-encrypted", "needs --plain"),
    ("--builds true true --systems etcd", "--builds does not work with --systems"),
    ("--builds true /none", "cannot find the program /none"),
    ("--builds true true", "name the newest one last"),
])
def test_wrong_arguments_are_refused(words: str, problem: str) -> None:
    done = subprocess.run([sys.executable, BENCH / "peers", *words.split()],
                          capture_output=True, text=True, timeout=60)
    assert done.returncode == 2 and problem in done.stderr


@pytest.mark.parametrize("round_trip_ms", [0, 20])
def test_every_link_has_the_round_trip(round_trip_ms: int, tmp_path: Path) -> None:
    if reason := namespaces.refusal(delay=round_trip_ms > 0):
        run(str(BENCH.parent / ".ci/not-checked"), f"the network of the benchmarks ({reason})")
        pytest.skip(reason)
    with network.start(tmp_path, round_trip_ms) as net:
        machines = [*net.servers, net.client]
        assert len({run(*each, "readlink", "/proc/self/ns/net") for each in machines}) == 4
        between_servers = net._replace(client=net.servers[0], hosts=net.hosts[1:])
        for view in net, between_servers:
            with view.timed() as figures:
                pass
            # A busy machine can only add to it.
            assert figures["round_trip_us"] > 1000 * round_trip_ms
