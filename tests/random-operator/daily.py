"""The steps of ordinary days: entries, spaces, rights, keys and edited files."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

import advice
import files
from machines import Machine, record
from model import Entry, Space, includes, listed
from servers import Server, await_serving
from world import PUT_CALLS, WITNESS, Advice, ClientMachine, World

SPACE_NAMES = ["db", "vault", "team/a.b"]
KEYS = [f"entry/{letter}" for letter in "abcde"]


def any_user(world: World) -> tuple[Machine, int]:
    if world.chance(0.25):
        return world.operator, world.random.choice(sorted(world.clients))
    app = world.random.choice(world.apps)
    return app, app.client


def write(world: World, name: str, secret: bool = False) -> None:
    machine, client = any_user(world)
    space = world.spaces[name]
    key = world.random.choice(KEYS)
    entry = Entry(world.marker(secret or space.encrypted, name), owner=client, secret=secret)
    line = f"difato put {key} {entry.value} --space {name} --client {client}"
    if secret or world.chance(0.1):
        is_outdated = isinstance(machine, ClientMachine) and machine.is_outdated
        # An outdated machine may not know the others.
        is_private = is_outdated or world.chance(0.3)
        entry.readers = {client} if is_private else {client} | world.some_clients()
        line += f" --readers {listed(entry.readers)}" + " --secret" * secret
    if not includes(space.writers, client):
        result = machine.run(line)
        result.expect(not result.ok, "a client writes without the right")
        return
    if entry.would_lift(space.entries.get(key)):
        result = machine.run(line)
        result.expect(not result.ok, "a write silently opens an entry to other clients")
        if world.chance(0.5):
            return
        advice.insist(world, machine, f"difato delete {key} --space {name} --client {client}", name)
    if advice.may_fail(world, machine, name):
        advice.insist(world, machine, line, name)
    elif (result := world.maybe_kill(machine, line, PUT_CALLS)).killed:
        machine.must(line)
    else:
        result.expect(result.ok, "a client with all keys and rights fails")
    space.entries[key] = entry


def put(world: World) -> None:
    write(world, world.any_space())


def put_secret(world: World) -> None:
    write(world, world.any_space(), secret=True)


def put_misspelt(world: World) -> None:
    machine, client = any_user(world)
    name = world.any_space()
    value = world.marker(hidden=True)
    result = machine.run(f"difato put {KEYS[0]} {value} --space {name}x --client {client}")
    result.expect(not result.ok, "a put to a missing space succeeds")
    for command in result.named_commands()[:1]:
        advice.follow(world, Advice(command, machine, ""))


def get(world: World) -> None:
    advice.read(world, *any_user(world), world.any_space())


def delete(world: World) -> None:
    machine, client = any_user(world)
    name = world.any_space()
    space = world.spaces[name]
    if includes(space.writers, client) and space.seen_by(client):
        key = world.random.choice(sorted(space.seen_by(client)))
        advice.insist(world, machine, f"difato delete {key} --space {name} --client {client}", name)
        del space.entries[key]


def revision(world: World, name: str) -> int:
    line = f"difato space show {name} --client 0 --json"
    return int(advice.insist(world, world.operator, line, name).objects()[0]["revision"])


def create_space(world: World) -> None:
    unused = [name for name in SPACE_NAMES if name not in world.spaces]
    if not unused:
        return
    name = world.random.choice(unused)
    flags = ["", "--encrypted", "--plain", "--plain"]
    flag = "" if name in world.keyed else world.random.choice(flags)
    named = world.random.choice([None, None, set(), world.some_clients()])
    users = None if named is None else named | {0}
    line = f"difato space create {name} --client 0 --users {listed(named, WITNESS)} {flag}"
    with world.access.replacing(world.access.keys("space", name)):
        result = world.complete(world.operator, line, done="exists already")
    world.spaces[name] = Space(flag != "--plain", readers=users, writers=users)
    is_above = revision(world, name) > world.last_revisions.get(name, 0)
    result.expect(is_above, "a space that is created again reuses its revisions")
    if flag != "--plain":
        world.forget_next_keys({name})
        world.note_new_key(name)
    advice.remember(world, result, name)
    world.last_space = name
    write(world, name)


def delete_space(world: World) -> None:
    name = world.any_space()
    if name in SPACE_NAMES:
        line = f"difato space delete {name} --client 0"
        if world.spaces[name].is_settled:
            world.last_revisions[name] = revision(world, name)
        if world.spaces[name].entries:
            unasked = world.operator.run(line)
            is_refused = unasked.code == 2 and "--yes" in unasked.stderr
            unasked.expect(is_refused, "a space with entries is deleted without a question")
        advice.insist(world, world.operator, f"{line} --yes", name)
        advice.drop_reminders_to_encrypt(world, name)
        del world.spaces[name]


def change_rights(world: World) -> None:
    name = world.any_space()
    space = world.spaces[name]
    writers = None if world.chance(0.3) else world.some_clients()
    readers = world.some_clients() if world.chance(0.3) else writers
    read, add = listed(readers, WITNESS), listed(writers, WITNESS)
    flags = f"--users {add}"
    if readers != writers:
        flags = f"--read {read} --add {add} --take {add}"
    change = f"difato space change {name} --client 0"
    if space.is_settled and world.chance(0.5):
        # Neither change may undo the other.
        size = (8 << 20) + world.time
        with ThreadPoolExecutor() as pool:
            list(pool.map(world.operator.must, [f"{change} {flags}", f"{change} --bytes {size}"]))
        shown = world.operator.must(f"difato space show {name} --client 0 --json")
        shown.expect(shown.objects()[0]["bytes"] == size, "a change of rights has undone another")
    else:
        advice.insist(world, world.operator, f"{change} {flags}", name)
    space.readers = readers
    space.writers = writers


def prepare_key(world: World) -> None:
    name = world.any_space()
    advice.encrypt(world, name, f"difato space encrypt {name} --client 0 --prepare", may_stop=True)
    if world.chance(0.6):
        advice.export(world, world.random.choice(world.apps))


def replace_key(world: World) -> None:
    name = min(world.prepared & set(world.spaces), default=world.any_space())
    advice.encrypt(world, name, may_stop=True)
    if world.chance(0.5):
        advice.read(world, *any_user(world), name)


def export_client(world: World) -> None:
    name = world.any_space()
    space = world.spaces[name]
    app = world.random.choice(world.apps)
    if space.encrypted and space.admits(app.client) and world.chance(0.4):
        advice.export(world, app, only=name)
    else:
        is_front_end = world.spaces["etcd"].is_settled and world.chance(0.3)
        advice.export(world, app, is_front_end=is_front_end)


def rewrite_toml(world: World) -> None:
    everywhere: list[Machine] = [world.operator, *world.servers, *world.apps]
    style = world.random.choice(files.TOML_STYLES)
    for machine in everywhere if world.chance(0.5) else world.random.sample(everywhere, 2):
        if style == files.UTF_16:
            save_in_utf_16(world, machine)
        else:
            rewrite_settings(world, machine, style)


def rewrite_settings(world: World, machine: Machine, style: str) -> None:
    for path in sorted(machine.folder.glob("*.toml")):
        record(world.root, f"# {path} is saved {style}")
        files.rewrite_toml(path, style)


def save_in_utf_16(world: World, machine: Machine) -> None:
    """Commands refuse such files and name `difato migrate`, which needs a stopped folder."""
    server = machine if isinstance(machine, Server) and machine.process else None
    if server:
        server.stop()
    rewrite_settings(world, machine, files.UTF_16)
    refused = machine.run(f"difato status --dir {machine.folder}")
    is_clear = all(word in refused.stderr for word in (".toml", "UTF-8", "difato migrate"))
    refused.expect(refused.code == 2 and is_clear, "a file in UTF-16 gets no clear refusal")
    machine.must(f"difato migrate --dir {machine.folder}")
    if server:
        server.boot()
        await_serving(world.operator, world.servers)


def shorten_server_toml(world: World) -> None:
    edit = world.random.choice(["""echo 'wall = "sandbox"' >""", "truncate -s 0", "rm -f"])
    for machine in [world.operator, *world.servers]:
        machine.must(f"{edit} $DIFATO_DIR/server.toml")


def audit_space(world: World, name: str) -> None:
    """Reads every entry that has a reader left, and counts the others."""
    space = world.spaces[name]
    operator = world.operator
    if space.readers is not None:
        advice.insist(world, operator, f"difato space change {name} --client 0 --read all", name)
        space.readers = None
    unread = set(space.entries)
    for client in sorted(world.clients, key=lambda it: (-len(space.seen_by(it)), it)):
        if unread & set(space.seen_by(client)):
            advice.read(world, operator, client, name)
            unread -= set(space.seen_by(client))
    line = f"difato get --prefix entry/ --count --space {name} --client 0"
    result = advice.insist(world, operator, line, name)
    result.expect(int(result.stdout) == len(space.entries), "a space has lost or gained entries")


def audit(world: World) -> None:
    result = world.operator.must("difato space list --client 0 --json")
    names = {space["name"] for space in result.objects()}
    result.expect(names == set(world.spaces), f"the spaces differ\n{sorted(world.spaces)}")
    for name in sorted(names):
        audit_space(world, name)
