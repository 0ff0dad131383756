"""The command line: flags go in, and an exit code comes out."""

import argparse
import os
import signal
import sys
from pathlib import Path

from . import install
from .errors import Failed, Missing


def parse_flags() -> argparse.Namespace:
    """Reads the flags, or exits with 2."""
    parser = argparse.ArgumentParser(
        description="Fails PostgreSQL over twice through DifATo, and checks the commits.",
        epilog="DIFATO and DIFATO_FAULTY name programs to use instead of building them. "
        "POSTGRES_BIN names the folder of PostgreSQL's programs. See docs/tasks/postgres.md.",
    )
    parser.add_argument("--short", action="store_true", help="write less, and skip the switchover")
    parser.add_argument("--plain", action="store_true", help="do not encrypt Patroni's space")
    parser.add_argument("--prepare", action="store_true", help="only install and build")
    parser.add_argument("--keep", action="store_true", help="keep the folder with logs and data")
    return parser.parse_args()


def main() -> int:
    """Prepares the tools and runs the scenario."""
    flags = parse_flags()
    os.umask(0o022)  # PostgreSQL may run as another user.
    for name in [name for name in os.environ if name.startswith("PG")]:
        del os.environ[name]  # libpq would follow them to other servers.
    try:
        postgres, venv = install.postgres(), install.venv()
        if Path(sys.prefix) != venv:
            os.execv(venv / "bin/python", (venv / "bin/python", "-E", *sys.argv))
        tools = install.Tools(install.difato(), install.faulty_difato(), postgres, venv)
        if not flags.prepare:
            # These modules need the packages of the virtual environment.
            from .scenario import Scenario
            from .workspace import temporary_workspace

            with temporary_workspace(tools, keep=flags.keep) as workspace:
                Scenario(workspace, short=flags.short, encrypted=not flags.plain).run()
    except Missing as error:
        print(error, file=sys.stderr)
        return 2
    except BrokenPipeError:
        os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return 128 + signal.SIGPIPE
    except (Failed, OSError) as error:
        print(f"FAILED: {error}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        return 128 + signal.SIGINT
    return 0
