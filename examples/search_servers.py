#!/usr/bin/env python3
"""Searches all that a cluster's servers hold for texts: memory, files, logs, and a new backup.

The servers must run on this machine. Prints one line for each place that has one of the texts.
The exit code is 1 if the result is not the expected one, and 77 if this user may not read the
servers' memory.
"""

import argparse
import os
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

CHUNK_BYTES = 4 << 20
NOT_CHECKED = 77
MAPPING = re.compile(
    r"^(\w+)-(\w+) r(...) \w+ \S+ \d+ *([^\n]*)$.*?^Rss: *(\d+).*?^Swap: *(\d+)", re.M | re.S
)


def has_text(file: int, start: int, end: int, texts: list[bytes]) -> bool:
    """Whether this part of a file has one of the texts."""
    overlap = max(map(len, texts))
    for offset in range(start, end, CHUNK_BYTES):
        chunk = os.pread(file, min(CHUNK_BYTES + overlap, end - offset), offset)
        if any(text in chunk for text in texts):
            return True
    return False


def in_file(path: Path, texts: list[bytes]) -> bool:
    """A running server may have deleted the file since it was listed."""
    with suppress(FileNotFoundError), path.open("rb") as file:
        return has_text(file.fileno(), 0, os.fstat(file.fileno()).st_size, texts)
    return False


def in_memory(pid: int, texts: list[bytes]) -> bool:
    """Reads all mappings in use, except those that only show a file or the kernel's data."""
    process = Path(f"/proc/{pid}")
    with (process / "mem").open("rb", buffering=0) as memory:
        for start, end, mode, name, *kib in MAPPING.findall((process / "smaps").read_text()):
            is_file = mode != "w-p" and Path(name).is_file()
            if kib == ["0", "0"] or is_file or name.startswith("[v"):
                continue
            with suppress(OSError):  # It was unmapped meanwhile.
                if has_text(memory.fileno(), int(start, 16), int(end, 16), texts):
                    return True
    return False


def family(pid: int) -> Iterator[int]:
    """A process and all that descend from it."""
    yield pid
    children = subprocess.run(["pgrep", "-P", str(pid)], capture_output=True, check=False).stdout
    for child in children.split():
        yield from family(int(child))


def search(flags: argparse.Namespace, texts: list[bytes]) -> Iterator[tuple[str, str]]:
    """Yields the kind and the name of each place that has one of the texts."""
    for pid in [pid for top in flags.pids for pid in family(top)]:
        with suppress(FileNotFoundError, ProcessLookupError):  # A guard has replaced its guest.
            if in_memory(pid, texts):
                yield "memory", f"process {pid}"
    for path in [*flags.dir.rglob("*"), *flags.logs]:
        if path.is_file() and in_file(path, texts):
            yield "file", str(path)
    with tempfile.TemporaryDirectory() as folder:
        backup = Path(folder, "backup")
        command = [flags.difato, "backup", "--dir", flags.dir, backup]
        subprocess.run(command, stdout=subprocess.DEVNULL, check=True)
        if in_file(backup, texts):
            yield "backup", "a new one"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("expect", choices=["nowhere", "everywhere"])
    parser.add_argument("texts", nargs="+", metavar="text")
    parser.add_argument("--difato", default="difato", help="the program")
    parser.add_argument("--dir", type=Path, required=True, help="the cluster's folder")
    parser.add_argument("--pids", type=int, nargs="+", required=True, help="the servers")
    parser.add_argument("--logs", type=Path, nargs="*", default=[], help="further files")
    flags = parser.parse_args()
    if ended := [pid for pid in flags.pids if not Path(f"/proc/{pid}").exists()]:
        parser.error(f"there is no process {ended[0]}")
    try:
        found = list(search(flags, list(map(os.fsencode, flags.texts))))
    except PermissionError as error:
        print(f"cannot read {error.filename}; run this as root", file=sys.stderr)
        return NOT_CHECKED
    for kind, name in found:
        print(f"{kind}: {name}")
    expected = {"memory", "file", "backup"} if flags.expect == "everywhere" else set()
    return int({kind for kind, _ in found} != expected)


if __name__ == "__main__":
    sys.exit(main())
