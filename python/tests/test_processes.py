"""Ctrl-C, exit, fork, a shared key and an outage."""

import pickle
import signal
from pathlib import Path

import pytest
from support import PATIENCE, line, program, running, until

import difato
from difato import Space


@pytest.mark.parametrize(
    "call", ["lock('l').acquire()", "queue('job').take()", "watch('k').next()"]
)
def test_ctrl_c_interrupts_a_wait(space: Space, call: str) -> None:
    source = f"""
        signal.signal(signal.SIGINT, signal.default_int_handler)
        try:
            print("waiting")
            space.{call}
        except KeyboardInterrupt:
            print("interrupted", space.count("k"))
            signal.pause()
        """
    lock = space.lock("l")
    assert lock.acquire()
    with program(source) as child:
        assert line(child) == "waiting"
        until(lambda: ") S " in Path(f"/proc/{child.pid}/stat").read_text())
        child.send_signal(signal.SIGINT)
        assert line(child) == "interrupted 0"
        lock.release()
        assert lock.acquire()
        assert space.queue("job").put("") == space.queue("job").take().key


def test_an_exit_is_silent_and_releases_locks(space: Space) -> None:
    source = """
        def write():
            while True:
                with space.lock("busy", ttl=600):
                    space.put("k", "v")
        for work in write, write, space.queue("job").take, lambda: list(space.watch("k")):
            threading.Thread(target=work, daemon=True).start()
        lock = space.lock("l", ttl=600)
        lock.acquire()
        lock.on_lost(lambda: print("lost"))
        space.wait(difato.exists("k"))
        """
    with program(source) as child:
        assert (child.communicate(timeout=PATIENCE)[0], child.returncode) == ("", 0)
    space.wait(difato.absent(difato.prefix("lock/")))


@pytest.mark.parametrize(
    ("step", "last_line"),
    [
        ("pass", []),
        ("lock.check()", []),
        ("space.put('k', 'v', fence=lock)", []),
        ("broadcast.send('')", []),
        ("broadcast.listen()", []),
        ("raise KeyError(1)", ["KeyError: 1"]),
    ],
)
def test_a_daemon_thread_reports_only_its_own_errors_at_the_exit(
    space: Space, step: str, last_line: list[str]
) -> None:
    # Exit handlers run in reverse order, so this one runs after the package has closed all.
    before_import = "import atexit; atexit.register(lambda: (closed.set(), thread.join()))"
    source = f"""
        def work():
            with space.lock("l", ttl=600) as lock:
                holding.set()
                closed.wait()
                {step}
            print("went on")
        broadcast = difato.broadcast(client=6)
        holding, closed = threading.Event(), threading.Event()
        thread = threading.Thread(target=work, daemon=True)
        thread.start()
        holding.wait()
        """
    with program(source, before_import) as child:
        output = child.communicate(timeout=PATIENCE)[0]
        assert (output.splitlines()[-1:], child.returncode) == (last_line, 0)
    space.wait(difato.absent(difato.prefix("lock/")))


def test_a_forked_child_leaves_the_parent_alone(space: Space) -> None:
    source = """
        with cluster, space.lock("l") as lock:
            if os.fork() == 0:
                try:
                    space.get("k")
                except difato.Closed as error:
                    print("fork" in str(error), lock.held)
                difato.connect().space().put("k", "child")
                sys.exit()
            print(os.wait()[1], space.get("k").text)
            space.put("k", "parent", fence=lock)
            print(difato.connect().client_id != cluster.client_id)
        """
    with program(source) as child:
        assert child.communicate(timeout=PATIENCE)[0] == "True False\n0 child\nTrue\n"


def test_processes_with_one_key_exclude_each_other(
    space: Space, monkeypatch: pytest.MonkeyPatch
) -> None:
    source = """
        for _ in range(20):
            with space.lock("l"):
                space.put("k", str(int(space.get("k").text) + 1))
        print(cluster.client_id)
        """
    space.put("k", "0")
    monkeypatch.setenv("DIFATO_CLIENT", "7")
    with program(source) as one, program(source) as other:
        assert [child.communicate(timeout=PATIENCE)[0] for child in (one, other)] == ["7\n"] * 2
    total = space.get("k")
    assert total and total.text == "40"


def test_an_outage_fails_requests_and_ends_leases(tmp_path: Path) -> None:
    with running(tmp_path / "c", "coordination") as folder:
        cluster = difato.connect(folder, timeout=1)
        lock = cluster.space().lock("l", ttl=5)
        assert lock.acquire()
    with cluster:
        with pytest.raises(difato.Unavailable, match="server 0") as caught:
            cluster.space().put("k", "v")
        copy = pickle.loads(pickle.dumps(caught.value))
        assert (str(copy), vars(copy)) == (str(caught.value), vars(caught.value))
        with pytest.raises(difato.Unavailable):
            cluster.space().queue("job").claim(timeout=0)
        assert [server.up for server in difato.status(folder)] == [False] * 3
        assert lock.wait_lost() and not lock.held
