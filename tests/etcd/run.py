"""Starts a cluster, and runs the named suites on it in parallel. `.ci/etcd` calls this.

Each suite is a process group with its own space and front ends. With `--real-etcd`, each starts
three members of etcd instead. The spaces are encrypted, unless PLAIN is set.
"""

import os
import signal
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, suppress
from pathlib import Path

from harness import ENCRYPTED, KIND, MARKER, create_space, run, until

# A hundred seeds of the suite differential take longer.
TIMEOUT_S = 3600 if "DIFFERENTIAL_SEEDS" in os.environ else 600
# Suites often wait, so several share a core. With all at once, each would get so little of it that
# its waits run out.
SUITES_AT_A_TIME = 4 * len(os.sched_getaffinity(0))
ROOT = Path(__file__).resolve().parents[2]
NOT_CHECKED = 77
# These run after the others, one at a time. `bundles` counts ordered reads, and a starved query
# times out and is ordered. `refused_key` rotates a key that another suite's front end may have.
LAST = "bundles", "refused_key"


def start(stack, log, command, **environment):
    """Starts a process, whose whole group is killed when the stack unwinds."""
    def kill():
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()

    with log.open("w") as output:
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output,
                                   env=os.environ | environment, start_new_session=True)
    stack.callback(kill)
    return process


def start_cluster(stack, folder, spaces):
    """Starts three servers and returns their processes. With a faulty build, one guest lies."""
    difato, faulty = os.environ["DIFATO"], os.environ.get("DIFATO_FAULTY")
    os.environ["DIFATO_DIR"] = cluster = str(folder / "cluster")
    run(difato, "cluster", "init", cluster, "--durability=process", KIND)
    servers = []
    for server in "012":
        for role in "host-agent", "guest-replica":
            lies = faulty and (role, server) == ("guest-replica", "2")
            command = [faulty if lies else difato, role, "--dir", cluster, "--id", server]
            fault = {"DIFATO_FAULT": "liar"} if lies else {}
            servers.append(start(stack, folder / f"{role}-{server}.log", command, **fault))
    until(lambda: subprocess.run([difato, "space", "list"], capture_output=True).returncode == 0)
    for space in spaces:
        create_space(space, "--per-client=64MiB")
    print("three servers,", "one of which lies," if faulty else "all correct,",
          "with encrypted spaces" if ENCRYPTED else "with plain spaces", flush=True)
    return servers


def run_suites(stack, folder, suites):
    """Prints the result of each suite as it ends, and returns whether all have passed."""
    waiting, running, passed = list(suites), {}, []
    while waiting or running:
        while waiting and len(running) < SUITES_AT_A_TIME:
            suite = waiting.pop(0)
            process = start(stack, folder / f"{suite}.out",
                            [sys.executable, "-B", "-m", "unittest", "-v", f"test_{suite}"],
                            SUITE=suite, TMPDIR=str(folder))
            running[suite] = process, time.monotonic() + TIMEOUT_S
        time.sleep(0.1)
        for suite, (process, deadline) in list(running.items()):
            if process.poll() is not None or time.monotonic() > deadline:
                del running[suite]
                passed.append(report(folder, suite, process.returncode))
    return all(passed)


def report(folder, suite, code):
    """Prints a suite's result, and returns whether it has passed. One that hangs has no code."""
    output = (folder / f"{suite}.out").read_text(errors="replace")
    if code == 0:
        print(f"{suite}: ok, {output.rpartition('Ran ')[2].splitlines()[0]}", flush=True)
    else:
        print(f"{output}\n{suite}: {'FAILED' if code else 'TIMED OUT'}", flush=True)
    return code == 0


def search_servers(folder, servers):
    """The servers hold no value of an encrypted space. The search finds those of a plain one."""
    expect = "nowhere" if ENCRYPTED else "everywhere"
    if not ENCRYPTED:
        run(os.environ["DIFATO"], "put", "marker", MARKER)  # Not every suite stores it.
    # The large values of the suites consist of one letter.
    done = subprocess.run(
        [sys.executable, ROOT / "examples/search_servers.py", expect, MARKER, "v" * 100,
         "--difato", os.environ["DIFATO"], "--dir", os.environ["DIFATO_DIR"],
         "--pids", *(str(server.pid) for server in servers), "--logs", *folder.glob("*.log")],
        stdout=subprocess.PIPE, text=True)
    if done.returncode == NOT_CHECKED:
        subprocess.run([ROOT / ".ci/not-checked", "values in the servers' memory (needs root)"])
        return
    assert done.returncode == 0, f"the values should be {expect}, and are in:\n{done.stdout}"
    print(f"values in the servers' memory, files and backup: {expect}", flush=True)


def main():
    for number in signal.SIGHUP, signal.SIGINT, signal.SIGTERM:
        signal.signal(number, lambda number, _: sys.exit(128 + number))
    for name in list(os.environ):
        if name.startswith(("ETCD_", "ETCDCTL_", "DIFATO_")) and name != "DIFATO_FAULTY":
            del os.environ[name]
    os.environ |= {"no_grpc_proxy": "127.0.0.1,localhost", "GRPC_ENABLE_FORK_SUPPORT": "0",
                   "PYTHONWARNINGS": "ignore::DeprecationWarning"}
    os.chdir(Path(__file__).parent)
    suites = sorted(set(sys.argv[1:]) - {"--real-etcd"})
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="difato-etcd-")))
        try:
            servers = [] if "--real-etcd" in sys.argv else start_cluster(stack, folder, suites)
            rounds = [sorted(set(suites) - set(LAST)), *([it] for it in LAST if it in suites)]
            passed = [run_suites(stack, folder, names) for names in rounds]
            assert all(passed), "a suite has failed; see above"
            assert all(server.poll() is None for server in servers), "a server has ended"
            if servers:
                search_servers(folder, servers)
        except AssertionError as error:
            for log in sorted(folder.glob("*.log")):
                for line in log.read_text(errors="replace").splitlines()[-3:]:
                    print(f"{log.stem}: {line}", flush=True)
            sys.exit(str(error))


if __name__ == "__main__":
    main()
