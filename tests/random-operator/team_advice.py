"""Does what the refusals and the findings of `status` tell a member of the team to do."""

from __future__ import annotations

import re
import shutil

from access import (
    EDIT_SETTING,
    ENCRYPT,
    KEEPS_SPACE_KEYS,
    REPLACE_KEYS,
    RESTORE_KEYS,
    UPDATE,
    Difference,
    encrypt,
)
from files import read_toml
from findings import Check
from machines import Fault, Machine, Result
from team_world import SAVED_KEYS, TeamWorld

SAVE = f"difato cluster save-keys {SAVED_KEYS}"
FETCH = f"{RESTORE_KEYS} {SAVED_KEYS}"
NEEDS_SAVED_KEYS = "new(er|est) saved keys|restore-keys|client-0.key do not match"
MAX_TRIES = 5
THOROUGH_CHANCE = 0.2


def keep_copy(world: TeamWorld) -> None:
    world.older_keys.append(world.root / f"safe/{len(world.older_keys)}.keys")
    shutil.copy(world.root / "safe/cluster.keys", world.older_keys[-1])


def ask_colleagues_to_save(world: TeamWorld) -> None:
    """A folder that lacks the key of client 0 can save its own keys only after it has got that."""
    pending = [*world.operators, *world.visitors]
    for _ in range(MAX_TRIES):
        pending = [operator for operator in pending if not operator.run(SAVE).ok]
        if not pending:
            world.visitors.clear()
            return keep_copy(world)
        for operator in pending:
            operator.run(FETCH)
    raise Fault(f"the folder of {pending[0].name} cannot save its keys")


def client_rate(machine: Machine) -> int:
    return int(read_toml(machine.folder / "cluster.toml")["limits"]["client_rate"])


def set_client_rate(machine: Machine, rate: int) -> None:
    machine.must(f"sed -i 's/^client_rate = .*/client_rate = {rate}/' $DIFATO_DIR/cluster.toml")


def remove_mistyped_machines(operator: Machine) -> str:
    """Returns the entries that it has taken out of `machines.toml`."""
    file = operator.folder / "machines.toml"
    entries = re.split(r"(?m)^(?=\[\[machine)", file.read_text() if file.exists() else "")
    mistyped = "".join(entry for entry in entries if "ghost" in entry)
    if mistyped:
        file.write_text("".join(entry for entry in entries if "ghost" not in entry))
    return mistyped


def insist(
    world: TeamWorld,
    operator: Machine,
    line: str,
    first: Result | None = None,
    may_stop: bool = False,
) -> Result:
    """Runs a command, and does what its refusals say. It `may_stop` before the space keys."""
    if re.match("difato client (add|rotate|revoke)", line) and "--ssh" not in line:
        world.without_ssh.add(operator)
    working = world.access.working
    result = first or operator.run(line)
    for _ in range(MAX_TRIES):
        if result.ok or (may_stop and KEEPS_SPACE_KEYS.search(result.stderr)):
            return result
        world.counts["refusals"] += 1
        if "client_rate" in result.stderr:
            result.expect(working <= world.access.working, "a refusal comes after the first change")
            set_client_rate(operator, client_rate(world.servers[0]))
        elif re.search(NEEDS_SAVED_KEYS, result.stderr):
            # These commands refuse a mistyped file, but the command in hand must meet it again.
            mistyped = remove_mistyped_machines(operator)
            ask_colleagues_to_save(world)
            operator.must(FETCH)
            if mistyped and line != SAVE:
                with (operator.folder / "machines.toml").open("a") as file:
                    file.write(f"\n{mistyped}")
        else:
            names_a_rival = re.search("another (folder|command)|two folders", result.stderr)
            result.expect(names_a_rival, "a refusal names no remedy")
            if "two folders" in result.stderr:
                operator.must(FETCH)
        working = world.access.working
        result = operator.run(line)
    return result.expect(result.ok, "the advice goes round in a circle")


def note_new_key(world: TeamWorld, operator: Machine) -> None:
    """Its operator often saves the new key only when a colleague asks for it."""
    if operator not in [*world.operators, *world.visitors]:
        world.visitors.append(operator)
    if world.chance(0.4):
        insist(world, operator, SAVE)
        keep_copy(world)


def make_key(world: TeamWorld, line: str, operator: Machine | None = None) -> Result:
    operator = operator or world.any_operator()
    result = insist(world, operator, line)
    note_new_key(world, operator)
    return result


def replace_space_key(world: TeamWorld, operator: Machine, space: str, line: str) -> None:
    with world.access.replacing(world.access.used_keys(space)):
        make_key(world, line, operator)


def follow(world: TeamWorld, operator: Machine, command: str) -> None:
    world.counts["followed findings"] += 1
    if command.startswith(RESTORE_KEYS):
        ask_colleagues_to_save(world)
        operator.must(re.sub(r"\S+$", SAVED_KEYS, command))
    elif "--from" in command:
        with world.access.replacing(world.access.used_keys(command.split()[3])):
            result = operator.run(command)
            # A later finding leads to the machines that have not followed the restore.
            if "--confirm-restore" not in result.stderr:
                insist(world, operator, command, first=result)
        note_new_key(world, operator)
    elif command.startswith(ENCRYPT):
        replace_space_key(world, operator, command.split()[3], command)
    else:
        assert not command.startswith(REPLACE_KEYS), "only a restore with older clients needs it"
        insist(world, operator, command)


def tolerated(world: TeamWorld, operator: Machine) -> tuple[str, ...]:
    """The model does not know which changes of the machines and the backups a folder has seen."""
    # A folder cannot know who else has taken a list that it has made without ssh to the machines.
    update = [UPDATE] * (operator in world.without_ssh)
    return (RESTORE_KEYS, *update, *map(encrypt, world.access.doubtful_spaces()))


def check_findings(world: TeamWorld, operator: Machine, is_thorough: bool) -> None:
    def differences() -> list[Difference]:
        found = world.access.differences(operator, world.spaces)
        if client_rate(operator) != client_rate(world.servers[0]):
            found.append(Difference("the folder has another client_rate", (EDIT_SETTING,)))
        found += world.outdated_machines()
        return found + (world.locked_out() if operator is world.actor else [])

    check = Check(world.access, operator, differences, lambda: tolerated(world, operator))
    check.run(lambda command: follow(world, operator, command), is_thorough)


def check(world: TeamWorld) -> None:
    """The actor comes first, because no other folder can know what it has not published."""
    for operator in dict.fromkeys([world.actor, *world.operators]):
        check_findings(world, operator, world.chance(THOROUGH_CHANCE))
    world.check()
