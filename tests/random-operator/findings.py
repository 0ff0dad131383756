"""Checks that `status` shows each difference and no other, and that its commands end them.

The test knows a finding only by the command that it prints, so the wording is free. Whether that
command has helped is decided by trying the keys again, and not by asking `status`.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import dataclass

from access import EDIT_SETTING, ENCRYPT, PATIENCE_S, REPLACE_KEYS, RESTORE_KEYS, Access, Difference
from framework import waiting
from machines import Fault, Machine, Result

ABOUT_ACCESS = ("difato client ", ENCRYPT, REPLACE_KEYS, RESTORE_KEYS, EDIT_SETTING)
MAX_COMMANDS = 12


def printed_commands(status: Result) -> list[str]:
    """Each finding is a line. Its first command is the one that should end it."""
    # After `finish-upgrade`, `status` also repeats the weaker settings, which an operator may keep.
    findings = "\n".join(line for line in status.text.splitlines() if " --keep " not in line)
    commands = re.findall(r"(?m)^.*?`((?:difato|sed) [^`]+)`", findings)
    return [command for command in commands if command.startswith(ABOUT_ACCESS)]


@dataclass
class Check:
    access: Access
    operator: Machine
    differences: Callable[[], list[Difference]]
    # How those commands begin that `status` may also print without a difference.
    tolerated: Callable[[], tuple[str, ...]]

    def compare(self) -> tuple[list[Difference], list[str]]:
        """Returns the differences, and the commands that `status` prints for them."""
        looks: list[tuple[list[Difference], list[str], Result, str]] = []

        def matches() -> bool:
            if looks:
                self.access.try_keys()
            differences = self.differences()
            status = self.operator.run("difato status", is_brief=True)
            commands = printed_commands(status)
            looks.append((differences, commands, status, self.mismatch(differences, commands)))
            return not looks[-1][-1]

        waiting.poll(matches, timeout_s=PATIENCE_S, interval_s=1)
        differences, commands, status, mismatch = looks[-1]
        status.expect(not mismatch, f"{mismatch}\nin the folder of {self.operator.name}")
        is_behind = any(command.startswith(RESTORE_KEYS) for command in commands)
        status.expect(status.ok or is_behind or differences, "`status` fails on a sound cluster")
        return differences, [it for it in commands if it.startswith(remedies(differences))]

    def mismatch(self, differences: list[Difference], commands: list[str]) -> str:
        for difference in differences:
            if not any(command.startswith(remedies([difference])) for command in commands):
                return f"`status` has no finding, though {difference.what}"
        for command in commands:
            if not command.startswith(remedies(differences) + self.tolerated()):
                return f"`status` asks for `{command}`, though nothing needs it"
        return ""

    def run(self, follow: Callable[[str], None], is_thorough: bool) -> None:
        """Ends the urgent differences with the printed commands, or all if it `is_thorough`."""
        followed: list[tuple[list[Difference], str]] = []
        while True:
            differences, commands = self.compare()
            if not any(is_thorough or difference.is_urgent for difference in differences):
                return self.access.note_dead_keys()
            # A folder that is behind can judge nothing else.
            command = min(commands, key=lambda command: not command.startswith(RESTORE_KEYS))
            if (differences, command) in followed or len(followed) == MAX_COMMANDS:
                left = "\n".join(difference.what for difference in differences)
                raise Fault(f"the command of a finding does not end it\n{command}\n{left}")
            followed.append((differences, command))
            follow(command)


def remedies(differences: list[Difference]) -> tuple[str, ...]:
    """A folder that is behind need not know more than that, whatever the difference is."""
    return tuple(start for it in differences for start in (*it.remedies, RESTORE_KEYS))
