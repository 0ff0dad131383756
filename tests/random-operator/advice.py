"""Runs the commands that messages name, and checks that they help.

An error's command runs at once, and must end that error. A command that a success names is a
*reminder*. It may wait for some steps, because many faults need an operator who is late.

Commands run as printed. The operator fills in only placeholders, and the arguments of a command
that is named without any. The commands that change keys are here too, because advice leads to them.
"""

from __future__ import annotations

import re
import shutil

import access
from findings import Check
from machines import Fault, Machine, Result
from model import SavedKeys, includes
from servers import with_ssh
from world import ENCRYPT_CALLS, Advice, ClientMachine, World

SAVE_KEYS = "difato cluster save-keys --dir c cluster.keys"
MAX_ERRORS_IN_A_ROW = 6
THOROUGH_CHANCE = 0.2


def named(result: Result, start: str) -> str:
    found = [command for command in result.named_commands() if command.startswith(start)]
    result.expect(found, f"the message does not name `{start}`")
    return found[0]


def remember(world: World, result: Result, space: str = "", but: tuple[str, ...] = ()) -> None:
    """Notes the reminders of an operator's command. The caller runs those that begin with `but`."""
    for command in result.named_commands():
        about = re.match(r"difato space encrypt ([a-z]\S*)", command)
        reminder = Advice(command, world.operator, about[1] if about else space)
        if not command.startswith(but) and reminder not in world.reminders:
            world.reminders.append(reminder)


def drop_reminders_to_encrypt(world: World, space: str) -> None:
    start = f"difato space encrypt {space} "
    world.reminders = [it for it in world.reminders if not it.command.startswith(start)]


def follow_reminders(world: World) -> None:
    while world.reminders:
        # The others hand out the keys that `space encrypt` makes.
        world.reminders.sort(
            key=lambda it: ("--from" not in it.command, "encrypt" not in it.command)
        )
        follow(world, world.reminders.pop(0))


def follow(world: World, advice: Advice) -> None:
    world.counts["followed messages"] += 1
    command = advice.command
    words = command.split()
    is_bare = len(words) == 3
    match words[1:3]:
        case ["cluster", "save-keys"]:
            save_keys(world, SAVE_KEYS if is_bare else command)
        case ["client", "export"]:
            machine = advice.machine
            for app in [machine] if isinstance(machine, ClientMachine) else world.apps:
                start = re.sub(r" --(id|to) \S+", "", command)
                exported = export(world, app, start)
                to_finish = f"difato space encrypt {advice.space} "
                if to_finish in exported.stderr and advice.space in world.spaces:
                    follow(world, Advice(named(exported, to_finish), world.operator, advice.space))
                    export(world, app, start)
                if advice.space in world.spaces and machine is world.operator:
                    read(world, app, app.client, advice.space)
        case ["space", "encrypt"] if "--help" in words:
            shown = advice.machine.must(command)
            shown.expect("--from" in shown.stdout, "the help says nothing of restores")
            encrypt(world, advice.space)
        case ["space", "encrypt"]:
            name = advice.space or world.any_space()
            if name in world.spaces:
                encrypt(world, name, command.replace("NAME", name))
        case _:
            result = advice.machine.run(command)
            result.expect(result.ok, "a command that a message has named fails")


def findings(world: World) -> Check:
    def tolerated() -> tuple[str, ...]:
        begun = {name for name, space in world.spaces.items() if space.interrupted}
        begun |= {file.stem.replace("+", "/") for file in world.operator.folder.rglob("*.next")}
        # After a restore from old saved keys, the folder may lack a rotated client's new key.
        files = (world.operator.folder / f"keys/client-{client}.key" for client in world.clients)
        fetch = [] if all(map(world.access.works, files)) else [access.RESTORE_KEYS]
        return (*fetch, *map(access.encrypt, begun | world.access.doubtful_spaces()))

    def differences() -> list[access.Difference]:
        return world.access.differences(world.operator, world.spaces)

    return Check(world.access, world.operator, differences, tolerated)


def follow_finding(world: World, command: str) -> None:
    """For a command of `status`, the operator may use ssh to the hosts."""
    world.counts["followed findings"] += 1
    if command.startswith(access.ENCRYPT):
        return encrypt(world, command.split()[3], command)
    with with_ssh(world.servers):
        remember(world, world.operator.must(command))


def reach_forgotten_hosts(world: World) -> None:
    _, commands = findings(world).compare()
    follow_finding(world, next(it for it in commands if it.startswith(access.APPLY)))


def end_all_differences(world: World) -> None:
    findings(world).run(lambda command: follow_finding(world, command), is_thorough=True)


def check(world: World) -> None:
    is_thorough = world.chance(THOROUGH_CHANCE)
    findings(world).run(lambda command: follow_finding(world, command), is_thorough)
    world.check_markers()


def applies(world: World, advice: Advice) -> bool:
    """Whether the condition holds under which messages name this command."""
    if advice.command == "difato space encrypt --help" or "--from" in advice.command:
        return world.spaces[advice.space].rolled_back
    if advice.command.startswith("difato client export"):
        return advice.machine is not world.operator
    return True


def may_fail(world: World, machine: Machine, name: str) -> bool:
    is_behind = isinstance(machine, ClientMachine) and (
        machine.is_outdated or name in machine.lacks
    )
    return is_behind or not world.spaces[name].is_settled


def insist(world: World, machine: Machine, line: str, name: str) -> Result:
    """Runs a command that the client has the right to, and follows its errors until it works."""
    previous = None
    for _ in range(MAX_ERRORS_IN_A_ROW):
        result = machine.run(line)
        if result.ok:
            return result
        result.expect(result.stderr != previous, "the command that an error names does not help")
        result.expect(may_fail(world, machine, name), "a client with all keys and rights fails")
        previous = result.stderr
        if "copy the new cluster.toml" in result.stderr:
            machine.must(f"cp {world.operator.folder}/cluster.toml {machine.folder}")
            continue
        offered = [Advice(command, machine, name) for command in result.named_commands()]
        fitting = [advice for advice in offered if applies(world, advice)]
        result.expect(fitting, "an error names no command that fits")
        follow(world, fitting[0])
    raise Fault(f"the advice goes round in a circle\n{previous}")


def read(world: World, machine: Machine, client: int, name: str) -> None:
    """A client must see just what the model shows to it."""
    space = world.spaces[name]
    line = f"difato get --prefix entry/ --reveal --json --space {name} --client {client}"
    if not includes(space.readers, client):
        result = machine.run(line)
        result.expect(not result.ok and not result.stdout, "a client reads without the right")
        return
    result = insist(world, machine, line, name)
    is_outdated = isinstance(machine, ClientMachine) and machine.is_outdated
    if is_outdated and "clients.toml" in result.stderr:
        # A secret of a new or rotated client has stayed closed, with a warning.
        machine.must(f"cp {world.operator.folder}/clients.toml {machine.folder}")
        result = machine.must(line)
    found = {entry["key"]: entry.get("value") for entry in result.objects()}
    expected = space.seen_by(client)
    result.expect(found == expected, f"a space differs from its answered writes\n{expected}")
    world.counts["compared reads"] += 1


def save_keys(world: World, line: str = SAVE_KEYS) -> None:
    """Updates the operator's file, and keeps a copy, which later steps will outdate."""
    world.complete(world.operator, line)
    status = world.operator.run("difato status >status.txt")
    said = status.text + (world.operator.home / "status.txt").read_text()
    status.expect("save-keys" not in said, "`status` asks for keys that were just saved")
    copy = world.root / f"safe/{len(world.saved)}.keys"
    shutil.copy(world.operator.home / "cluster.keys", copy)
    world.saved.append(SavedKeys(copy, world.time, set(world.clients), world.access.decisions()))
    world.reminders = [it for it in world.reminders if "save-keys" not in it.command]


def export(
    world: World,
    app: ClientMachine,
    start: str = "difato client export",
    only: str = "",
    is_front_end: bool = False,
) -> Result:
    """Gives a machine its bundle, with the keys of all its spaces or of `only` one."""
    line = f"{start} --id {app.client}" + (f" --spaces {only}" if only else "")
    if is_front_end:
        line += " --etcd"
        etcd = world.spaces["etcd"]
        etcd.readers = etcd.readers and etcd.readers | {app.client}
        etcd.writers = etcd.writers and etcd.writers | {app.client}
    given = {name for name, space in world.spaces.items() if space.admits(app.client)}
    given &= {only} if only else given
    held = world.access.held_by(app)
    if world.chance(0.5):
        exported = result = world.operator.must(f"{line} --to {app.name}")
    else:
        exported = world.operator.must(f"{line} >../{app.name}/bundle")
        result = world.maybe_kill(app, "difato client install bundle")
        if result.killed:
            result = app.run("difato client install bundle")
        result.expect(result.ok or "installed already" in result.stderr, "a bundle is refused")
    app.is_outdated = False
    app.lacks = set(world.keyed) - given
    app.has_next = world.prepared & given
    needless = [key for key in world.access.held_by(app) - held if key.owner not in given]
    exported.expect(not needless, f"a client gets keys without a right: {access.names(needless)}")
    if "Try:" in result.stdout:
        try_example(world, app, result.named_commands()[0])
    return exported


def try_example(world: World, app: ClientMachine, command: str) -> None:
    """A bundle does not know the cluster's state, so its example may meet a closed space."""
    flag = re.search(r"--space (\S+)", command)
    space = world.spaces.get(flag[1] if flag else "default")
    if space and space.is_settled and space.readers is None and space.writers is None:
        follow(world, Advice(command, app, ""))


def encrypt(world: World, name: str, line: str = "", may_stop: bool = False) -> None:
    """Runs `space encrypt`. If it is killed, the operator `may_stop` there for now."""
    space = world.spaces[name]
    line = line or f"difato space encrypt {name} --client 0"
    if not space.is_settled:
        world.forget_next_keys({name})
        world.note_new_key(name)
    if "--prepare" in line:
        world.keyed[name] = world.time
    else:
        world.note_new_key(name)
        world.forget_next_keys({name})
    drop_reminders_to_encrypt(world, name)
    replaced = world.access.used_keys(name)
    if space.interrupted:
        # The interrupted run may have switched already, and this one then only finishes it.
        replaced -= world.access.working
    result = world.maybe_kill(world.operator, line, ENCRYPT_CALLS, chance=0.5)
    if result.killed and may_stop:
        space.interrupted = True
        return
    if result.killed:
        result = world.operator.run(line)
    source = re.search(r"give `(--from \S+)`", result.stderr)
    if source and space.rolled_back:
        world.counts["followed messages"] += 1
        result = world.operator.run(f"{re.sub(' --from [^ ]+', '', line)} {source[1]}")
    result.expect(result.ok, "client 0 cannot give a space a new key")
    remember(world, result, name)
    if "--prepare" in line:
        world.prepared.add(name)
    else:
        world.access.withdrawn |= replaced
        world.access.expect_refused(replaced)
        if not space.encrypted:
            world.check_erased(name)
            space.is_erased = True
        space.encrypted = True
        space.interrupted = False
        space.rolled_back = False
