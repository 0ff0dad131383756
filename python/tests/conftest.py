"""All tests share two clusters. Each test has a space of its own."""

import uuid
from collections.abc import Iterator
from pathlib import Path

import pytest
from support import running

import difato


@pytest.fixture(autouse=True)
def environment(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in "DIFATO_DIR", "DIFATO_CLIENT", "DIFATO_SPACE":
        monkeypatch.delenv(name, raising=False)


@pytest.fixture(scope="session")
def folder(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    with running(tmp_path_factory.mktemp("c") / "a clüster", "coordination") as folder:
        yield folder


@pytest.fixture(scope="session")
def log_folder(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    with running(tmp_path_factory.mktemp("c") / "log-cluster", "log") as folder:
        yield folder


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    """The tests of entries and of locks also run in a plain space."""
    if "space" in metafunc.fixturenames:
        both = metafunc.definition.path.stem in ("test_entries", "test_locks")
        metafunc.parametrize("kind", ["plain", "encrypted"] if both else ["encrypted"])


@pytest.fixture
def space(folder: Path, kind: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[difato.Space]:
    """A new space, which the environment names for other connections and processes."""
    monkeypatch.setenv("DIFATO_DIR", str(folder))
    monkeypatch.setenv("DIFATO_SPACE", name := uuid.uuid4().hex)
    with difato.connect(client=0) as admin:
        admin.create_space(name, users="all", plain=kind == "plain")
    with difato.connect() as cluster:
        yield cluster.space()
