"""Searches files for markers, and rewrites files as people and their tools do."""

from __future__ import annotations

import contextlib
import errno
import json
import os
import re
import textwrap
import tomllib
from collections.abc import Iterator
from pathlib import Path
from random import Random
from typing import Any

# Each value is a marker: one of these, and a number. No server may ever have a hidden one.
HIDDEN = "marker-of-a-value-that-only-clients-may-see-"
VISIBLE = "marker-in-the-open-"


def plain_in(space: str) -> str:
    """How the markers begin that were written to this space in plain."""
    return f"{VISIBLE}{space}-"


def written_parts(path: Path) -> Iterator[bytes]:
    """A file without its holes, which are most of a server's rings and disks."""
    with path.open("rb", buffering=0) as file:
        # Pages that the kernel has read ahead would count as data the next time.
        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_RANDOM)
        end = 0
        try:
            while True:
                start = file.seek(end, os.SEEK_DATA)
                end = file.seek(start, os.SEEK_HOLE)
                yield os.pread(file.fileno(), end - start, start)
        except OSError as error:
            if error.errno != errno.ENXIO:
                raise


def search(folder: Path, prefix: str) -> str | None:
    """Says where a marker with this prefix is."""
    for parent, _, names in os.walk(folder):
        for path in filter(Path.is_file, (Path(parent, name) for name in names)):
            with contextlib.suppress(FileNotFoundError):
                for part in written_parts(path):
                    if (at := part.find(prefix.encode())) >= 0:
                        return f"{path} has {part[at : at + len(prefix) + 4]!r}"
    return None


def to_toml(value: Any) -> str:
    if isinstance(value, dict):
        return "{" + ", ".join(assignments(value)) + "}"
    if isinstance(value, list):
        return "[" + ", ".join(map(to_toml, value)) + "]"
    return json.dumps(value)


def assignments(table: dict[str, Any]) -> list[str]:
    return [f"{key} = {to_toml(value)}" for key, value in sorted(table.items())]


def read_text(path: Path) -> str:
    is_wide = path.read_bytes().startswith((b"\xff\xfe", b"\xfe\xff"))
    return path.read_text("utf-16" if is_wide else "utf-8-sig")


def read_toml(path: Path) -> dict[str, Any]:
    """A missing file counts as empty."""
    try:
        return tomllib.loads(read_text(path))
    except FileNotFoundError:
        return {}


UTF_16 = "in UTF-16"
TOML_STYLES = ["without comments", "sorted, with inline tables", "by Notepad", UTF_16]


def rewrite_toml(path: Path, style: str) -> None:
    """Saves the same data in another style."""
    text = read_text(path)
    if style == "without comments":
        path.write_text(re.sub(r"(?m)^#.*\n", "", text))
    elif style == "sorted, with inline tables":
        path.write_text("\n".join(assignments(tomllib.loads(text))))
    else:
        path.write_text(text, "utf-16" if style == UTF_16 else "utf-8-sig", newline="\r\n")
    assert tomllib.loads(read_text(path)) == tomllib.loads(text)


def paste_into_note(path: Path, random: Random) -> None:
    """Does to a text what a password manager may do."""
    width = random.choice([40, 60, 200])
    lines = [part for line in read_text(path).splitlines() for part in textwrap.wrap(line, width)]
    text = textwrap.indent("\n".join(lines), random.choice(["", "    ", "\t"]))
    path.write_text(f"Our cluster:\n{text}", newline=random.choice(["\n", "\r\n"]))
