"""Runs commands to their end, and stops those that run in the background."""

from __future__ import annotations

import subprocess


def capture(
    *command: object, timeout_s: float, stdin: str | None = None
) -> subprocess.CompletedProcess[str]:
    """Returns a command's exit code and output. Without `stdin`, it inherits the input."""
    words = list(map(str, command))
    return subprocess.run(words, input=stdin, capture_output=True, text=True, timeout=timeout_s)


def output(*command: object, timeout_s: float, stdin: str | None = None, code: int = 0) -> str:
    """Returns a command's stdout. Any other exit code than `code` fails the test."""
    done = capture(*command, timeout_s=timeout_s, stdin=stdin)
    if done.returncode != code:
        raise AssertionError(describe(done))
    return done.stdout


def describe(done: subprocess.CompletedProcess[str]) -> str:
    """The message for a command that has ended with an unexpected exit code."""
    return f"{done.args} exited with {done.returncode}:\n{done.stdout}{done.stderr}"


def stop(process: subprocess.Popen[str] | subprocess.Popen[bytes], *, timeout_s: float) -> int:
    """Sends SIGTERM, and returns the exit code. After the timeout, kills the process and raises."""
    process.terminate()
    try:
        return process.wait(timeout_s)
    finally:
        process.kill()
