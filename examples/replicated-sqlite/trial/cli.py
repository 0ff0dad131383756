"""The command line. Finds or builds the programs, runs one scenario, and prints the verdict."""

import argparse
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from contextlib import ExitStack, closing
from pathlib import Path

from . import checks
from .cluster import Cluster
from .load import Load
from .machine import Machine
from .processes import Failed, Processes
from .scenarios import Trial

REPOSITORY = Path(__file__).resolve().parents[3]
TARGET = Path(os.environ.get("CARGO_TARGET_DIR") or REPOSITORY / "target").resolve()
SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
# If a variable is not set: the cargo flag that builds its program, and the program's path.
BUILDS = {
    "DIFATO": ("--bin=difato", "difato"),
    "DIFATO_FAULTY": ("--example=faulty-guest", "examples/faulty-guest"),
    "REPLICATED_SQLITE": ("--bin=replicated-sqlite", "replicated-sqlite"),
}


def main() -> int:
    """Returns 0 if all checks pass, 1 if one fails, and 2 if the trial could not be completed."""
    args = _arguments()
    for number in SIGNALS:
        signal.signal(number, _exit_on_signal)
    try:
        with ExitStack() as stack:
            return _run(args, stack)
    except (Failed, OSError, subprocess.TimeoutExpired) as error:
        print(f"error: {error}", file=sys.stderr)
        return 2


def _arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        description="Runs three SQLite replicas through faults, and checks the acknowledged rows.",
        epilog=f"The variables {', '.join(BUILDS)} name programs that are built already.",
    )
    add, mode = parser.add_argument, parser.add_mutually_exclusive_group().add_argument
    add("--ttl", type=float, default=10, metavar="SECONDS", help="the lease (default: 10)")
    add("--rate", type=float, default=0, help="most writes a second (default: no pause)")
    add("--guest", choices=["lies", "dies"], default="lies", help="how one guest is broken")
    add("--keep", action="store_true", help="keep the logs and data")
    mode("--measure", action="store_true", help="time ten fail-overs of each kind instead")
    mode("--shell", action="store_true", help="open the SQL shell instead")
    mode("--sabotage", choices=["rows", "writers"], help="show that this check can fail")
    args = parser.parse_args()
    if not 5 <= args.ttl <= 60:
        parser.error("--ttl must be from 5, the shortest lease, to 60")
    if not (args.rate == 0 or args.rate >= 1):
        parser.error("--rate must be at least 1")
    return args


def _run(args: argparse.Namespace, stack: ExitStack) -> int:
    difato, sqlite = _program("DIFATO"), _program("REPLICATED_SQLITE")
    lies = args.guest == "lies" and not (args.measure or args.shell or args.sabotage)
    faulty = _program("DIFATO_FAULTY") if lies else None
    folder = Path(tempfile.mkdtemp(prefix="difato-sqlite-"))
    if args.keep:
        print(f"logs and data are in {folder}", file=sys.stderr)
    else:
        stack.callback(shutil.rmtree, folder)
    processes = stack.enter_context(closing(Processes(folder)))
    if faulty and "faulty guest" not in processes.run([faulty, "--version"]).stdout:
        raise Failed(f"{faulty} has no faulty guest; unset DIFATO_FAULTY to build one")
    cluster = Cluster(processes, difato)
    machines = [Machine(cluster, sqlite, number, args.ttl) for number in (1, 2, 3)]
    load = stack.enter_context(closing(Load(machines, args.rate)))
    trial = Trial(cluster, machines, load)
    if args.shell:
        trial.heal()
        return subprocess.call([sqlite, "shell", *(machine.address for machine in machines)])
    trial.begin()
    if args.measure:
        trial.measure(args.ttl)
    elif args.sabotage == "rows":
        trial.promote_stale_replica()
    elif args.sabotage == "writers":
        trial.start_second_writer()
    else:
        trial.suffer_faults(faulty)
    trial.end()
    return 0 if checks.report(load.acknowledged, [machine.file for machine in machines]) else 1


def _program(variable: str) -> str:
    if name := os.environ.get(variable):
        if not (program := shutil.which(name)):
            raise Failed(f"{variable} is {name!r}, which is not a program; correct it or unset it")
        return os.path.abspath(program)
    if not shutil.which("cargo"):
        raise Failed(f"cargo is not installed; install Rust, or set {variable}")
    flag, path = BUILDS[variable]
    # With --workspace, it reuses the tests' build.
    build = ["cargo", "build", "--workspace", "--locked", flag, f"--target-dir={TARGET}"]
    if subprocess.call(build, cwd=REPOSITORY) != 0:
        raise Failed(f"cargo could not build {path}; see its messages above")
    return str(TARGET / "debug" / path)


def _exit_on_signal(number: int, _frame: object) -> None:
    for other in SIGNALS:
        signal.signal(other, signal.SIG_IGN)  # A second Ctrl-C must not interrupt the cleanup.
    sys.exit(128 + number)
