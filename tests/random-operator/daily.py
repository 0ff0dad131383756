"""The steps of ordinary days: entries, spaces, rights, clients, keys and edited files."""

from __future__ import annotations

import advice
import files
from machines import Machine, record
from model import Entry, Space, includes, listed
from servers import Server, await_serving
from world import PUT_CALLS, WITNESS, Advice, ClientMachine, World

SPACE_NAMES = ["db", "vault", "team/a.b"]
KEYS = [f"entry/{letter}" for letter in "abcde"]
MAX_APPS = 3


def any_user(world: World) -> tuple[Machine, int]:
    if world.chance(0.25):
        return world.operator, world.random.choice(sorted(world.clients))
    app = world.random.choice(world.apps)
    return app, app.client


def write(world: World, name: str, secret: bool = False) -> None:
    machine, client = any_user(world)
    space = world.spaces[name]
    key = world.random.choice(KEYS)
    entry = Entry(world.marker(hidden=secret or space.encrypted), owner=client, secret=secret)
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


def create_space(world: World) -> None:
    unused = [name for name in SPACE_NAMES if name not in world.spaces]
    if not unused:
        return
    name = world.random.choice(unused)
    flags = ["", "--encrypted", "--plain", "--plain"]
    flag = "" if name in world.keyed else world.random.choice(flags)
    line = f"difato space create {name} --client 0 --users all {flag}"
    with world.access.replacing(world.access.keys("space", name)):
        result = world.complete(world.operator, line, done="exists already")
    world.spaces[name] = Space(encrypted=flag != "--plain")
    if flag != "--plain":
        world.forget_next_keys({name})
        world.note_new_key(name)
    advice.remember(world, result, name)
    world.last_space = name
    write(world, name)


def delete_space(world: World) -> None:
    name = world.any_space()
    if name in SPACE_NAMES:
        advice.insist(world, world.operator, f"difato space delete {name} --client 0 --yes", name)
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
    advice.insist(world, world.operator, f"difato space change {name} --client 0 {flags}", name)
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
    only = name if world.spaces[name].encrypted and world.chance(0.4) else ""
    advice.export(world, world.random.choice(world.apps), only=only)


def change_clients(world: World, change: str) -> None:
    """Changes the list, and takes it to the hosts, as docs/tasks/client-keys.md says.

    The operator may forget one host or all, and learns of that only from `status`.
    """
    operator = world.operator
    client_list = operator.folder / "keys/clients.key"
    line = f"difato client {change}"
    (before,) = operator.must("difato client list --json").objects()
    result = world.maybe_kill(operator, line)
    if result.killed:
        if client_list.exists():
            result = operator.must("difato client apply")
        (after,) = operator.must("difato client list --json").objects()
        if after["version"] == before["version"]:
            result = operator.run(line)
    advice.remember(world, result.check(), but=("difato client apply",))
    world.clients_changed = world.time
    world.outdate_apps()
    world.forget_next_keys(world.prepared)
    told = world.random.sample(world.servers, world.random.choice([3, 3, 3, 2, 0]))
    # A new key that only some hosts have may wait for the sequencer's host.
    with world.access.paused():
        for server in told:
            world.complete(server, f"difato client apply {server.fetch(client_list)}")
    if len(told) < len(world.servers):
        advice.reach_forgotten_hosts(world)


def add_client(world: World) -> None:
    change_clients(world, "add")
    (listing,) = world.operator.must("difato client list --json").objects()
    client = listing["clients"][-1]["id"]
    world.clients.add(client)
    if len(world.apps) < MAX_APPS:
        world.apps.append(ClientMachine(world.root, client))
        advice.export(world, world.apps[-1])


def rotate_client(world: World) -> None:
    client = world.random.choice([0, *(app.client for app in world.apps)])
    world.access.rotate(client)
    change_clients(world, f"rotate {client}")
    if client == 0:
        world.administrator_rotated = world.time


def revoke_client(world: World) -> None:
    if len(world.apps) == 1:
        add_client(world)
    app = world.apps.pop(world.random.randrange(len(world.apps)))
    world.access.revoke(app.client, app)
    world.clients.remove(app.client)
    change_clients(world, f"revoke {app.client}")
    result = app.run(f"difato put {KEYS[0]} {world.marker(hidden=True)}")
    result.expect(not result.ok, "a revoked client writes")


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
    for machine in [world.operator, *world.servers]:
        machine.must("""echo 'wall = "sandbox"' >$DIFATO_DIR/server.toml""")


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
