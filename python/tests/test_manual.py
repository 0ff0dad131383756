"""The examples of docs/reference/python.md run, and the installed package's types describe them."""

import re
import subprocess
import sys
from pathlib import Path

import pytest
from support import ROOT

MANUAL = (ROOT / "docs/reference/python.md").read_text(encoding="utf-8")
EXAMPLES = "\n".join(re.findall(r"```python\n(.*?)```", MANUAL, re.DOTALL))
MODES = """
from typing_extensions import assert_type

async def modes(blocking: difato.Connection, other: difato.Connection[difato.Async]) -> None:
    assert_type(blocking.create_space("s").put("k", "v"), int)
    assert_type(await other.create_space("s"), difato.Space[difato.Async])
    assert_type(await (await other.space().watch("k")).next(), difato.Event)
    other.space().put("k", "v")  # type: ignore[unused-coroutine]
"""


@pytest.mark.usefixtures("space")
def test_the_examples_run(log_folder: Path) -> None:
    said = subprocess.check_output([sys.executable, "-Xdev", "-c", EXAMPLES], cwd=log_folder.parent)
    assert b"working on resize 17.png" in said and b"report changed" in said


def test_the_examples_are_typed(tmp_path: Path) -> None:
    mypy = [sys.executable, "-m", "mypy", "--strict", "-c", EXAMPLES + MODES]
    assert subprocess.run(mypy, cwd=tmp_path).returncode == 0
