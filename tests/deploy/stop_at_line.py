"""usage: stop_at_line.py TEXT COMMAND...

Runs the command and copies its output. Once the command has printed TEXT, it stays stopped until
it gets SIGCONT. The kernel stops it as its write returns, so a fast command cannot run ahead.
"""

import fcntl
import os
import signal
import struct
import sys
from pathlib import Path

F_SETOWN_EX = 15
F_OWNER_TID = 0


def signal_the_writer(reader: int, child: int) -> None:
    """A signal for the process goes to its main thread, and the writer runs until that wakes.

    The steps run in the command's first further thread that has no name of its own.
    """
    tasks = Path(f"/proc/{child}/task").glob("*")
    names = {int(task.name): (task / "comm").read_text() for task in tasks}
    unnamed = [tid for tid, name in names.items() if tid != child and name == names[child]]
    if unnamed:
        fcntl.fcntl(reader, F_SETOWN_EX, struct.pack("ii", F_OWNER_TID, min(unnamed)))


def main(text: bytes, command: list[str]) -> None:
    reader, writer = os.pipe()
    child = os.fork()
    if child == 0:
        fcntl.fcntl(reader, fcntl.F_SETOWN, os.getpid())
        fcntl.fcntl(reader, fcntl.F_SETSIG, signal.SIGSTOP)
        fcntl.fcntl(reader, fcntl.F_SETFL, os.O_ASYNC)
        os.dup2(writer, sys.stdout.fileno())
        os.execvp(command[0], command)
    os.close(writer)
    # The tests send these to the whole unit, and then read what the command has printed.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    signal.signal(signal.SIGHUP, signal.SIG_IGN)

    is_found = False
    while output := os.read(reader, 65536):
        if not is_found:
            os.waitpid(child, os.WUNTRACED)
            is_found = text in output
            if is_found:
                fcntl.fcntl(reader, fcntl.F_SETFL, 0)
            else:
                signal_the_writer(reader, child)
                os.kill(child, signal.SIGCONT)
        os.write(sys.stdout.fileno(), output)


if __name__ == "__main__":
    main(sys.argv[1].encode(), sys.argv[2:])
