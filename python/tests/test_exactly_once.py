"""Runs the sender and the listener of docs/tasks/messages.md unchanged, and kills them."""

from __future__ import annotations

import itertools
import os
import random
import shutil
import signal
import sqlite3
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import pytest
from support import PATIENCE, command, examples, running, serving, until

import difato

SENDER, LISTENER = examples("tasks/messages.md")
SENDER_ID, LOAD_ID = 2, 3
# A hundred kills of each program take about a minute.
KILLS = 100 if os.environ.get("CI_LONG") else 10


def query(database: Path, statement: str) -> list[Any]:
    """The first column of the result."""
    with closing(sqlite3.connect(database, timeout=PATIENCE)) as db, db:
        return [row[0] for row in db.execute(statement)]


def append(home: Path, payloads: Iterable[str]) -> None:
    with closing(sqlite3.connect(home / "sender.db", timeout=PATIENCE)) as db, db:
        db.executemany("INSERT INTO outbox (payload) VALUES (?)", ([one] for one in payloads))


def sent(home: Path) -> int:
    """The number of requests that the sender has stored as done."""
    return int(query(home / "sender.db", "SELECT count - 1 FROM next_id")[0])


def heard(home: Path) -> int:
    """The order number that the listener has stored."""
    database = home / "listener.db"
    has_table = query(database, "SELECT name FROM sqlite_master WHERE name = 'progress'")
    stored = query(database, "SELECT position FROM progress") if has_table else []
    return sum(int(position.split(".")[0]) for position in stored)


def effects(home: Path) -> list[bytes]:
    return query(home / "listener.db", "SELECT payload FROM inbox ORDER BY rowid")


def run(source: str, home: Path) -> subprocess.CompletedProcess[str]:
    program = [sys.executable, "-I", "-c", source]
    return subprocess.run(program, cwd=home, capture_output=True, text=True, timeout=PATIENCE)


@contextmanager
def killed_afterwards(source: str, home: Path) -> Iterator[Callable[[Callable[[], bool]], None]]:
    """Runs a program during the block. Yields a function that waits while the program lives."""
    with subprocess.Popen([sys.executable, "-I", "-c", source], cwd=home) as child:
        try:
            yield lambda condition: until(lambda: child.poll() is not None or condition())
        finally:
            child.kill()
    assert child.returncode == -signal.SIGKILL, "the program has ended by itself"


def kill_repeatedly(source: str, home: Path, progress: Callable[[Path], int]) -> None:
    """Most kills hit the program at work. Each fifth may hit it while it starts or resumes."""
    chance = random.Random(source)
    for kill in range(KILLS):
        before = progress(home)
        with killed_afterwards(source, home) as wait_until:
            if kill % 5 == 0:
                time.sleep(chance.uniform(0, 0.2))
            else:
                wait_until(lambda: progress(home) > before)  # noqa: B023
                time.sleep(chance.uniform(0, 0.01))


def listen_up_to(home: Path, order: int) -> None:
    with killed_afterwards(LISTENER, home) as wait_until:
        wait_until(lambda: heard(home) == order)


def make_load(folder: Path, stop: threading.Event) -> None:
    """Another client sends about as many messages as the listener can store."""
    with difato.broadcast(folder, client=LOAD_ID) as client:
        for number in itertools.count():
            client.send(f"load {number}")
            if stop.wait(0.002):
                return


@pytest.mark.timeout(600)
def test_each_message_takes_effect_once_though_both_programs_are_killed(tmp_path: Path) -> None:
    home, stop = tmp_path, threading.Event()
    for name in "sender.db", "listener.db":
        # Otherwise this test's queries and the programs' commits would wait for each other.
        query(home / name, "PRAGMA journal_mode = WAL")
    with running(home / "log", "log") as folder, ThreadPoolExecutor(3) as threads:
        assert run(SENDER, home).returncode == 0  # It creates its tables.
        append(home, (f"row {number}" for number in range(200_000)))
        load = threads.submit(make_load, folder, stop)
        try:
            listener = threads.submit(kill_repeatedly, LISTENER, home, heard)
            kill_repeatedly(SENDER, home, sent)
            listener.result()
        finally:
            stop.set()
        load.result()

        # The sender may have sent its oldest row, so that one must stay.
        rows = sent(home) + 10
        query(home / "sender.db", f"DELETE FROM outbox WHERE row > {rows}")
        assert run(SENDER, home).returncode == 0
        with difato.broadcast(folder, client=0) as client:
            last = client.send("end")
            messages = list(itertools.islice(client.listen(1), last))
        listen_up_to(home, last)

    of_sender = [message.payload for message in messages if message.client == SENDER_ID]
    assert of_sender == [f"row {number}".encode() for number in range(rows)]
    assert effects(home) == [message.payload for message in messages]
    assert rows > KILLS / 2 and last - rows > KILLS / 2


def test_both_programs_stop_after_a_restore(tmp_path: Path) -> None:
    home, folder = tmp_path, tmp_path / "log"

    def send(*payloads: str) -> None:
        append(home, payloads)
        assert run(SENDER, home).returncode == 0

    with running(folder, "log"):
        assert run(SENDER, home).returncode == 0
        send("kept")
        command("backup", "--dir", folder, home / "backup")
        send("pay")
        listen_up_to(home, 2)
    shutil.move(folder, home / "old")
    command("restore", home / "backup", "--dir", folder, "--keys", home / "old")

    with serving(folder):
        said = run(LISTENER, home)
        assert said.returncode == 1 and "MessageLost" in said.stderr
        append(home, ["later"])
        # The sender is unchanged but for its patience.
        said = run(SENDER.replace("resume=", "timeout=1, resume="), home)
        assert said.returncode == 1 and "Unavailable" in said.stderr

        # The sender starts anew, as the manual says. Number 2 gets the same client and payload.
        query(home / "sender.db", "DELETE FROM next_id")
        query(home / "sender.db", "DELETE FROM outbox")
        send("pay", "later")
        said = run(LISTENER, home)
        assert said.returncode == 1 and "MessageLost" in said.stderr
        heard_now = command("listen", "--dir", folder, "--client", "0", "--count", "3")
    assert heard_now.splitlines() == ["1 2 kept", "2 2 pay", "3 2 later"]
    assert effects(home) == [b"kept", b"pay"]
