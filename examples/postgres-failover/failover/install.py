"""Finds PostgreSQL, installs Patroni and builds DifATo. Needs only the standard library."""

import fcntl
import os
import shutil
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

from .errors import Missing

EXAMPLE = Path(__file__).resolve().parents[1]
REPOSITORY = EXAMPLE.parents[1]
TARGET = Path(os.environ.get("CARGO_TARGET_DIR") or REPOSITORY / "target").resolve()


@dataclass(frozen=True)
class Tools:
    """The two builds of DifATo, and the folders of PostgreSQL and Patroni."""

    difato: Path
    faulty: Path
    postgres: Path
    venv: Path


def postgres() -> Path:
    """Returns the folder of PostgreSQL's programs, by default of Debian's newest server."""
    servers = Path("/usr/lib/postgresql").glob("[1-9][0-9]/bin/postgres")
    newest = max(servers, default=Path("/usr/bin/postgres")).parent
    folder = Path(os.environ.get("POSTGRES_BIN") or newest).resolve()
    for name in ("postgres", "initdb", "pg_basebackup", "pg_rewind", "pgbench"):
        if not os.access(folder / name, os.X_OK):
            raise Missing(
                f"{folder / name} is not installed; run `apt-get install postgresql`, "
                "or set POSTGRES_BIN to the folder of PostgreSQL's programs"
            )
    return folder


def venv() -> Path:
    """Returns the virtual environment with Patroni. Creates it if it is missing or outdated."""
    folder = TARGET / "postgres-failover/venv"
    wanted, installed = EXAMPLE / "requirements.txt", folder / "requirements.txt"
    python = folder / "bin/python"
    if not _succeeds("mkdir", "-p", folder.parent) or not os.access(folder.parent, os.W_OK):
        raise Missing(f"cannot write to {folder.parent}; set CARGO_TARGET_DIR to another folder")
    with (folder.parent / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if python.exists() and installed.exists() and installed.read_text() == wanted.read_text():
            return folder
        print(f"installing Patroni in {folder}", file=sys.stderr)
        if not _succeeds(_base_python(), "-m", "venv", "--clear", folder):
            raise Missing("Python cannot create a venv; run `apt-get install python3-venv`")
        flags = ["--quiet", "--disable-pip-version-check", "--use-pep517", "--requirement"]
        if subprocess.call([python, "-I", "-m", "pip", "install", *flags, wanted]) != 0:
            raise Missing("pip could not install Patroni; see its messages above")
        shutil.copyfile(wanted, installed)
    return folder


def difato() -> Path:
    """Returns the ordinary build."""
    program = _named("DIFATO") or _build("--bin=difato", "difato")
    if not _succeeds(program, "etcd", "--help"):
        raise Missing(f"{program} has no command `etcd`; set DIFATO to a current build")
    return program


def faulty_difato() -> Path:
    """Returns the build whose guest can lie."""
    program = _named("DIFATO_FAULTY") or _build("--example=faulty-guest", "examples/faulty-guest")
    version = subprocess.run([program, "--version"], capture_output=True, check=False).stdout
    if b"faulty guest" not in version:
        raise Missing(f"{program} has no faulty guest; unset DIFATO_FAULTY to build one")
    return program


def _base_python() -> str:
    """Prefers the system's Python, because other users cannot run one in root's home folder."""
    system = "/usr/bin/python3"
    recent = _succeeds(system, "-c", "import sys; sys.exit(sys.version_info < (3, 11))")
    return system if recent and os.geteuid() == 0 else os.path.realpath(sys.executable)


def _named(variable: str) -> Path | None:
    if not (name := os.environ.get(variable)):
        return None
    if not (program := shutil.which(name)):
        raise Missing(f"{variable} is {name!r}, which is not a program; correct it or unset it")
    return Path(program).absolute()


def _build(flag: str, path: str) -> Path:
    """Builds a program and returns its path. --workspace reuses the tests' build."""
    if not shutil.which("cargo"):
        raise Missing("cargo is not installed; install Rust, or set DIFATO and DIFATO_FAULTY")
    command = ["cargo", "build", "--workspace", "--locked", flag]
    if subprocess.call([*command, "--target-dir", TARGET], cwd=REPOSITORY) != 0:
        raise Missing("cargo could not build difato; see its messages above")
    return TARGET / "debug" / path


def _succeeds(*command: str | Path) -> bool:
    try:
        return subprocess.run(command, capture_output=True, check=False).returncode == 0
    except OSError:
        return False
