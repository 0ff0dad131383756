"""Real clusters, the `difato` command and Python programs as processes."""

from __future__ import annotations

import os
import re
import subprocess
import sys
import tempfile
import textwrap
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests/support/python"))

from framework import background, commands, waiting

ROOT = Path(__file__).parents[2]
DIFATO = os.environ.get("DIFATO", str(ROOT / "target/debug/difato"))
PATIENCE = 60


def command(*args: str | Path, code: int = 0) -> str:
    """Runs `difato`, checks its exit code, and returns its output."""
    return commands.output(DIFATO, *args, timeout_s=PATIENCE, code=code).strip()


@contextmanager
def process(*args: str | Path, stderr: int | None = None) -> Iterator[subprocess.Popen[str]]:
    """A process that is stopped at the end of the block."""
    with subprocess.Popen(args, stdout=subprocess.PIPE, stderr=stderr, text=True) as child:
        try:
            yield child
        finally:
            commands.stop(child, timeout_s=PATIENCE)


def program(source: str, before_import: str = "") -> AbstractContextManager[subprocess.Popen[str]]:
    """A Python process with `cluster` and `space`. Its errors go to its output."""
    start = f"{before_import}\nimport difato, os, signal, sys, threading\n"
    start += "cluster = difato.connect()\nspace = cluster.space()\n"
    flags = "-I", "-u", "-Wignore::DeprecationWarning", "-c"
    return process(
        sys.executable, *flags, start + textwrap.dedent(source), stderr=subprocess.STDOUT
    )


def line(child: subprocess.Popen[str]) -> str:
    """The next line of its output."""
    assert child.stdout
    text: str = child.stdout.readline()
    assert text, "the process has ended"
    return text.strip()


@contextmanager
def running(folder: Path, application: str) -> Iterator[Path]:
    """A new cluster of three servers."""
    command("cluster", "init", folder, "--application", application, "--durability", "process")
    with serving(folder):
        yield folder


@contextmanager
def serving(folder: Path) -> Iterator[int]:
    """Runs the cluster in this folder. Yields the process id of `cluster up`."""
    with tempfile.NamedTemporaryFile() as log:
        cluster = background.LoggedProcess(
            DIFATO, "cluster", "up", folder, log=Path(log.name), timeout_s=PATIENCE, stderr=None
        )
        try:
            cluster.wait_for("up and serving")
            yield cluster.child.pid
        finally:
            cluster.stop()


def examples(page: str) -> list[str]:
    """The blocks of Python on a page of the manual."""
    text = (ROOT / "docs" / page).read_text(encoding="utf-8")
    return re.findall(r"```python\n(.*?)```", text, re.DOTALL)


def until(condition: Callable[[], object]) -> None:
    """Waits until the condition holds."""
    waiting.until("the condition holds", condition, timeout_s=PATIENCE, interval_s=0.01)
