"""One client for each replica. Each tries to write all the time, whatever its replica's role."""

import itertools
import struct
import time
from contextlib import suppress
from dataclasses import dataclass
from threading import Event, Thread

from .cable import connect
from .machine import Machine

# The seconds between attempts on a replica that does not write.
PROBE_PAUSE = 0.01
HEADER = struct.Struct(">cI")
INSERT = """
    CREATE TABLE IF NOT EXISTS log (position INTEGER PRIMARY KEY, attempt, noise);
    INSERT INTO log (attempt, noise) VALUES ({}, random()) RETURNING position, attempt, noise;
"""


@dataclass(frozen=True)
class Write:
    """An acknowledged row. The replica accepted it between `sent` and `answered`."""

    row: tuple[int, ...]
    writer: str
    sent: float
    answered: float


class Load:
    """Collects the acknowledged writes."""

    def __init__(self, machines: list[Machine], rate: float) -> None:
        self.acknowledged: list[Write] = []
        self._machines = machines
        self._pause = 1 / rate if rate else 0
        self._attempts = itertools.count()
        self._closing = Event()
        self._threads: list[Thread] = []

    def start(self) -> None:
        """Starts the clients."""
        for machine in self._machines:
            self._threads.append(Thread(target=self._run, args=(machine,), daemon=True))
            self._threads[-1].start()

    def since(self, moment: float) -> list[Write]:
        """Returns the acknowledged writes that were sent after this time."""
        return [write for write in self.acknowledged if write.sent > moment]

    def close(self) -> None:
        """Lets each client stop after its current attempt."""
        self._closing.set()

    def has_stopped(self) -> bool:
        """Returns whether no further write can be acknowledged."""
        return not any(thread.is_alive() for thread in self._threads)

    def _run(self, machine: Machine) -> None:
        while not self._closing.wait(PROBE_PAUSE):
            # A write without an answer may or may not be in the database.
            with suppress(OSError, struct.error):
                self._write(machine)

    def _write(self, machine: Machine) -> None:
        with connect(machine.address) as connection, connection.makefile("rb") as answers:
            writer, pause = f"{machine.name} (start {machine.starts})", 0.0
            while not self._closing.wait(pause):
                sql, sent = INSERT.format(next(self._attempts)).encode(), time.monotonic()
                connection.sendall(HEADER.pack(b"S", len(sql)) + sql)
                kind, length = HEADER.unpack(answers.read(HEADER.size))
                body, pause = answers.read(length), PROBE_PAUSE
                if kind == b"+" and len(body) == length:
                    row = tuple(map(int, body.split(b"|")))
                    self.acknowledged.append(Write(row, writer, sent, time.monotonic()))
                    pause = self._pause
