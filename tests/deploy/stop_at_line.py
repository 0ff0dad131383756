"""usage: stop_at_line.py TEXT COMMAND...

Runs the command and copies its output. Once the command has printed TEXT, it stays stopped until
it gets SIGCONT. The kernel stops it as its write returns, so a fast command cannot run ahead.
"""

import fcntl
import os
import signal
import sys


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
                os.kill(child, signal.SIGCONT)
        os.write(sys.stdout.fileno(), output)


if __name__ == "__main__":
    main(sys.argv[1].encode(), sys.argv[2:])
