"""The steps that add, rotate and revoke clients, and that finish a revocation."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator

import advice
from access import APPLY, KEEPS_SPACE_KEYS, REVOKE
from daily import KEYS
from machines import Fault, Result
from servers import with_ssh
from world import ClientMachine, World

MAX_APPS = 3
NOT_IN_FORCE = "not yet in force"
# The steps of this module run these commands themselves.
OWN_STEPS = (APPLY, REVOKE, "difato client not-exported")
# The first run may only prepare keys, and the second only finish an interrupted `space encrypt`.
MAX_RUNS = 4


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
            result = operator.must(APPLY)
        (after,) = operator.must("difato client list --json").objects()
        if after["version"] == before["version"]:
            result = operator.run(line)
    # No host can be reached, so a change can be stored, but nothing more.
    is_unfinished = NOT_IN_FORCE in result.text or KEEPS_SPACE_KEYS.search(result.stderr)
    result.expect(result.ok or is_unfinished, "the list of clients cannot be changed")
    is_revocation = result.line.endswith(line) and line.startswith(REVOKE)
    result.expect(not (is_revocation and result.ok), "a revocation succeeds without any host")
    advice.remember(world, result, but=OWN_STEPS)
    world.clients_changed = world.time
    world.outdate_apps()
    world.forget_next_keys(world.prepared)
    told = world.random.sample(world.servers, world.random.choice([3, 3, 3, 2, 0]))
    # A new key that only some hosts have may wait for the sequencer's host.
    with world.access.paused():
        for server in told:
            world.complete(server, f"{APPLY} {server.fetch(client_list)}")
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
    # Otherwise `status` must lead to the space keys that the client has.
    if world.chance(0.7):
        finish_revocation(world, app)


def finish_revocation(world: World, revoked: ClientMachine) -> None:
    """Takes the steps that the command prints, until it exits with 0. That needs ssh."""
    for name, space in world.spaces.items():
        if not space.is_settled:
            advice.encrypt(world, name)
    for _ in range(MAX_RUNS):
        with cutting_nobody_off(world), with_ssh(world.servers):
            result = revoke_again(world, revoked.client)
        if result.ok:
            held = world.access.held_by(revoked)
            world.access.withdrawn |= held
            world.access.expect_refused(held)
            world.counts["finished revocations"] += 1
            return
        advice.named(result, "difato client export")
        for app in world.apps:
            advice.export(world, app)
    result.expect(False, "the steps of a revocation do not finish it")


def revoke_again(world: World, client: int) -> Result:
    """The model learns from the operator's files which keys the command has made."""

    def key_files() -> dict[str, bytes]:
        folder = world.operator.folder / "keys/spaces"
        return {file.name.replace("+", "/"): file.read_bytes() for file in folder.iterdir()}

    before = key_files()
    result = world.operator.run(f"{REVOKE} {client}")
    made = [file for file, contents in key_files().items() if contents != before.get(file)]
    for name, _, kind in (file.rpartition(".") for file in made):
        if kind == "key":
            world.note_new_key(name)
            world.forget_next_keys({name})
        elif kind == "next":
            world.forget_next_keys({name})
            world.keyed[name] = world.time
            world.prepared.add(name)
    advice.remember(world, result, but=(*OWN_STEPS, "difato client export"))
    return result


@contextlib.contextmanager
def cutting_nobody_off(world: World) -> Iterator[None]:
    def in_use() -> set[tuple[str, str]]:
        pairs = ((app, name) for app in world.apps for name in world.spaces)
        return {(app.name, name) for app, name in pairs if app.run(f"difato space show {name}").ok}

    before = in_use()
    yield
    if lost := before - in_use():
        raise Fault(f"a revocation has cut off another client\n{sorted(lost)}")
