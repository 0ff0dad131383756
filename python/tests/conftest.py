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


@pytest.fixture
def space(folder: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[difato.Space]:
    """A new space, which the environment names for other connections and processes."""
    monkeypatch.setenv("DIFATO_DIR", str(folder))
    with difato.connect(client=0) as admin:
        monkeypatch.setenv("DIFATO_SPACE", admin.create_space(uuid.uuid4().hex).name)
    with difato.connect() as cluster:
        yield cluster.space()
