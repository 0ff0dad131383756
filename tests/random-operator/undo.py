"""The steps that undo a mistake, or that turn a backup into a snapshot for etcd."""

from __future__ import annotations

import copy

import advice
import disasters
from machines import Result
from model import Entry, includes
from world import PUT_CALLS, World

ETCD_KEY = "bytes:/for-etcd"


def writer_of(world: World, name: str) -> int | None:
    """A client that may read and write. Its first read also settles the space's key."""
    space = world.spaces[name]
    clients = [
        client
        for client in sorted(world.clients)
        if includes(space.readers, client) and includes(space.writers, client)
    ]
    if not clients:
        return None
    client = world.random.choice(clients)
    advice.read(world, world.operator, client, name)
    return client


def run_put_back(world: World, line: str) -> Result:
    result = world.maybe_kill(world.operator, line, PUT_CALLS)
    if result.killed:
        result = world.operator.run(line)
    for flag in (f"--keys {world.saved[-1].file}", "--allow-plain", "--allow-new-readers"):
        if not result.ok and f"give {flag.split()[0]}" in result.stderr:
            world.counts["followed messages"] += 1
            line += f" {flag}"
            result = world.operator.run(line)
    return result


def put_back(world: World, name: str, client: int, source: str, earlier: dict[str, Entry]) -> None:
    """`earlier` are the entries of the source that the command can see."""
    space = world.spaces[name]
    overwrite = world.chance(0.5)
    line = f"difato put-back --prefix entry/ --space {name} --client {client} --yes {source}"
    result = run_put_back(world, line + " --overwrite" * overwrite)
    is_empty = not earlier and "no such entry" in result.stderr
    result.expect(result.ok or is_empty, "entries cannot be put back")
    for key, old in earlier.items():
        present = space.entries.get(key)
        if any(it and it.secret and it.owner != client for it in (old, present)):
            continue
        # The client would become the owner, and so a new reader.
        if client != old.owner and not includes(old.readers, client):
            continue
        if old.would_lift(present):
            continue
        if not present or (
            overwrite and includes(present.readers, client) and present.value != old.value
        ):
            readers = None if old.readers is None else old.readers | {client}
            space.entries[key] = Entry(old.value, readers, client, old.secret)
            world.counts["entries put back"] += 1
    advice.read(world, world.operator, client, name)


def delete_by_mistake(world: World, name: str, client: int) -> None:
    flags = f"--space {name} --client {client}"
    world.operator.must(f"difato delete --prefix entry/ {flags}")
    world.spaces[name].entries.clear()
    if world.chance(0.5):
        later = Entry(world.marker(world.spaces[name].encrypted, name), owner=client)
        world.operator.must(f"difato put entry/a {later.value} {flags}")
        world.spaces[name].entries["entry/a"] = later


def put_back_revision(world: World) -> None:
    name = world.any_space()
    space = world.spaces[name]
    client = writer_of(world, name)
    if client is None or not space.seen_by(client):
        return
    earlier = {key: copy.copy(space.entries[key]) for key in space.seen_by(client)}
    delete_by_mistake(world, name, client)
    found = world.operator.run(
        f"difato put-back --prefix entry/ --space {name} --client {client} --json"
    )
    found.expect(found.objects(), "the history does not show a deletion")
    put_back(world, name, client, f"--revision {found.objects()[-1]['revision'] - 1}", earlier)


def put_back_backup(world: World) -> None:
    backup = disasters.any_backup(world)
    name = world.random.choice(sorted(backup.spaces.keys() & world.spaces.keys()))
    client = writer_of(world, name)
    if client is None:
        return
    if world.chance(0.7):
        delete_by_mistake(world, name, client)
    put_back(world, name, client, f"--backup {backup.file}", backup.spaces[name].entries)


def export_for_etcd(world: World) -> None:
    """The saved keys may be outdated. The newest ones must give the value."""
    name = world.any_space()
    client = writer_of(world, name)
    if client is None:
        return
    operator = world.operator
    value = world.marker(world.spaces[name].encrypted, name)
    operator.must(f"difato put {ETCD_KEY} {value} --space {name} --client {client}")
    disasters.back_up(world)
    backup = world.backups[-1]
    keys = world.random.choice(world.saved)
    line = f"difato etcd export {backup.file} etcd.db --space {name} --json --keys"
    if not world.spaces[name].encrypted:
        # The saved keys may have a key that the space had before a restore, or was about to get.
        line = line.replace("--json", "--json --allow-plain")
    result = operator.run(f"{line} {keys.file}")
    if not result.ok:
        is_old = name in backup.needs_newer(keys) and "newest saved keys" in result.stderr
        result.expect(is_old, "`etcd export` refuses keys that are new enough")
        advice.save_keys(world)
        result = operator.must(f"{line} {world.saved[-1].file}")
    snapshot = operator.home / "etcd.db"
    has_value = value.encode() in snapshot.read_bytes()
    result.expect(has_value and result.objects()[0]["keys"] == 1, "a snapshot lacks its key")
    snapshot.unlink()
    world.counts["snapshots for etcd"] += 1
