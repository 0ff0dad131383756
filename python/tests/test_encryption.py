"""The key file of an encrypted space. `conftest.py` runs other tests in such a space."""

from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from support import command

import difato


def test_a_bad_key_file_names_the_space_and_the_fix(folder: Path) -> None:
    command("space", "create", "locked", "--users=all", "--client", "0", "--dir", folder)
    command("put", "k", "v", "--space", "locked", "--dir", folder)
    file = folder / "keys/spaces/locked.key"
    file.write_text("x")
    for cause in "damaged", "missing":
        sentence = f'"locked".* is {cause}.*difato client export'
        with difato.connect(folder) as cluster, pytest.raises(difato.ConfigError, match=sentence):
            cluster.space("locked").get("k")
        file.unlink(missing_ok=True)


def test_a_program_keeps_its_lock_and_its_calls_through_a_new_key(folder: Path) -> None:
    command("space", "create", "busy", "--users=all", "--client", "0", "--dir", folder)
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


def test_a_new_space_is_encrypted_and_admits_its_creator_and_its_users(
    folder: Path, caplog: pytest.LogCaptureFixture
) -> None:
    with difato.connect(folder, client=0) as admin, difato.connect(folder, client=2) as other:
        admin.create_space("own").put("k", "v")
        assert "save-keys" in caplog.text
        assert '"encrypted":true' in command(
            "space", "show", "own", "--json", "--client=0", "--dir", folder
        )
        with pytest.raises(difato.Denied):
            other.space("own").get("k")
        assert admin.create_space("named", users=[2]).info().options.take == [0, 2]
        other.space("named").put("k", "v")
        assert admin.create_space("open", users="all", plain=True).info().options.read is None
        assert not (folder / "keys/spaces/open.key").exists()
        with pytest.raises(difato.InvalidArgument, match="either"):
            admin.create_space("both", difato.SpaceOptions([0], [0], [0]), users=[2])
