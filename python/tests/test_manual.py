"""The examples of docs/reference/python.md run, and the installed package's types describe them."""

import subprocess
import sys
from pathlib import Path

import pytest
from support import examples

EXAMPLES = "\n".join(examples("reference/python.md"))
MODES = """
from typing_extensions import assert_type

async def modes(blocking: difato.Connection, other: difato.Connection[difato.Async]) -> None:
    assert_type(blocking.create_space("s").put("k", "v"), int)
    assert_type(await other.create_space("s"), difato.Space[difato.Async])
    assert_type(await (await other.space().watch("k")).next(), difato.Event)
    other.space().put("k", "v")  # type: ignore[unused-coroutine]

async def retries(blocking: difato.Broadcast, other: difato.Broadcast[difato.Async]) -> None:
    assert_type(blocking.unanswered()[0].count, int)
    assert_type(await other.unanswered(), list[difato.RequestId])
"""


@pytest.mark.usefixtures("space")
def test_the_examples_run(log_folder: Path) -> None:
    said = subprocess.check_output([sys.executable, "-Xdev", "-c", EXAMPLES], cwd=log_folder.parent)
    assert b"working on resize 17.png" in said and b"report changed" in said


def test_the_examples_are_typed(tmp_path: Path) -> None:
    mypy = [sys.executable, "-m", "mypy", "--strict", "-c", EXAMPLES + MODES]
    assert subprocess.run(mypy, cwd=tmp_path).returncode == 0


@pytest.mark.parametrize("number", [0, 1], ids=["sender", "listener"])
def test_the_programs_for_exactly_once_are_typed(number: int, tmp_path: Path) -> None:
    mypy = [sys.executable, "-m", "mypy", "--strict", "-c", examples("tasks/messages.md")[number]]
    assert subprocess.run(mypy, cwd=tmp_path).returncode == 0
