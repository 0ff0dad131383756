"""The key file of an encrypted space. `conftest.py` runs other tests in such a space."""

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
