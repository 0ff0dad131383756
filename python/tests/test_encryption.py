"""The key file of an encrypted space. `conftest.py` runs other tests in such a space."""

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from support import command

import difato


def test_a_bad_key_file_names_the_space_and_the_fix(folder: Path) -> None:
    command("space", "create", "locked", "--encrypted", "--client", "0", "--dir", folder)
    command("put", "k", "v", "--space", "locked", "--dir", folder)
    file = folder / "keys/spaces/locked.key"
    file.write_text("x")
    for cause in "damaged", "missing":
        sentence = f'"locked".* is {cause}.*difato client export'
        with difato.connect(folder) as cluster, pytest.raises(difato.ConfigError, match=sentence):
            cluster.space("locked").get("k")
        file.unlink(missing_ok=True)


def test_a_program_keeps_its_lock_and_its_calls_through_a_new_key(folder: Path) -> None:
    command("space", "create", "busy", "--encrypted", "--client", "0", "--dir", folder)
    with difato.connect(folder) as cluster, ThreadPoolExecutor() as pool:
        space = cluster.space("busy")
        with space.lock("leader"):
            done = pool.submit(command, "space", "encrypt", "busy", "--client=0", "--dir", folder)
            writes = 0
            while not done.done():
                space.put("k", "v")
                writes += 1
            done.result()
            space.put("k", "last")
            entry = space.get("k")
            assert entry is not None and entry.version == writes + 1
            with pytest.raises(difato.TimedOut), space.lock("leader", timeout=0):
                pass
