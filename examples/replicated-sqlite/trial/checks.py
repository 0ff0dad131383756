"""The verdict. It rests only on what the clients were told, and on the SQLite files."""

import sqlite3
from contextlib import closing
from itertools import combinations
from pathlib import Path

from .load import Write


def report(writes: list[Write], files: list[Path]) -> bool:
    """Prints the result of both checks, and returns whether they passed."""
    writers = len({write.writer for write in writes})
    print(f"{len(writes)} rows were acknowledged by {writers} writers")
    results = {
        "every file has every acknowledged row": lost_rows(writes, files),
        "never did two replicas accept writes": second_writers(writes),
    }
    for claim, breaches in results.items():
        print(f"{'FAILED' if breaches else 'ok'}: {claim}", *breaches, sep="\n  ")
    return not any(results.values())


def lost_rows(writes: list[Write], files: list[Path]) -> list[str]:
    """Reads each file with Python's own SQLite."""
    breaches = []
    for file in files:
        try:
            with closing(sqlite3.connect(file)) as db:
                (integrity,) = db.execute("PRAGMA integrity_check").fetchone()
                rows = set(db.execute("SELECT position, attempt, noise FROM log"))
        except sqlite3.Error as error:
            integrity, rows = str(error), set()
        if integrity != "ok":
            breaches.append(f"{file.parent.name} is damaged: {integrity}")
        if lost := sum(write.row not in rows for write in writes):
            breaches.append(f"{file.parent.name} lacks {lost} rows")
    return breaches


def second_writers(writes: list[Write]) -> list[str]:
    """No writer may accept a row that was sent after a later writer's first acknowledgement."""
    first_answered: dict[str, float] = {}
    last_sent: dict[str, float] = {}
    for write in writes:
        first_answered.setdefault(write.writer, write.answered)
        last_sent[write.writer] = write.sent
    return [
        f"{old} still accepted writes {last_sent[old] - first_answered[new]:.3f} s after {new} did"
        for old, new in combinations(first_answered, 2)
        if last_sent[old] > first_answered[new]
    ]
