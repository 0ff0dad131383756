"""The user that runs Patroni and PostgreSQL. PostgreSQL refuses to run as root."""

import os
import pwd
import shutil
import subprocess
from contextlib import suppress
from pathlib import Path

from .errors import Missing
from .workspace import CURRENT_USER, Workspace


class Account:
    """The current user, or `nobody` in place of root, with a Patroni that this user can read."""

    def __init__(self, workspace: Workspace) -> None:
        self.ids = CURRENT_USER
        self.venv = workspace.tools.venv
        if os.geteuid() != 0:
            return
        # The user `postgres` would have access to the system's databases.
        try:
            nobody = pwd.getpwnam("nobody")
        except KeyError:
            raise Missing("there is no user `nobody`; run this as an ordinary user") from None
        self.ids = (nobody.pw_uid, nobody.pw_gid)
        os.chown(workspace.folder, -1, nobody.pw_gid)
        workspace.folder.chmod(0o750)
        self.venv = workspace.folder / "venv"
        unused = shutil.ignore_patterns("pip", "setuptools")
        shutil.copytree(workspace.tools.venv, self.venv, symlinks=True, ignore=unused)
        python = self.venv / "bin/python"
        if not self.try_run("test", "-x", workspace.folder):
            raise Missing(f"the user `nobody` cannot enter {workspace.folder}; set TMPDIR to /tmp")
        if not self.try_run(python, "--version"):
            raise Missing(
                f"the user `nobody` cannot run {python.resolve()}; run `apt-get install "
                f"python3-venv`, and delete {workspace.tools.venv}"
            )

    def try_run(self, *command: str | Path) -> bool:
        """Runs a command as this user, and returns whether it succeeded."""
        uid, gid = self.ids
        groups: list[int] | None = None if self.ids == CURRENT_USER else []
        with suppress(OSError, subprocess.CalledProcessError):
            subprocess.run(
                command, user=uid, group=gid, extra_groups=groups, capture_output=True, check=True
            )
            return True
        return False
