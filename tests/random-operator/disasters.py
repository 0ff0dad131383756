"""The steps that prepare for a disaster, and those that follow one."""

from __future__ import annotations

import copy
import re
import shutil

import advice
import daily
import files
import generations
from machines import Fault, Result
from model import Backup, SavedKeys
from world import World


def save_keys(world: World) -> None:
    """Keeps the keys as they are written, as a note, or packed anew."""
    form = world.random.choice(["file", "note", "archive"])
    operator = world.operator
    advice.save_keys(world, advice.SAVE_KEYS + " --print >note.txt" * (form == "note"))
    kept = world.saved[-1].file
    if form == "note":
        shutil.copyfile(operator.home / "note.txt", kept)
        files.paste_into_note(kept, world.random)
    elif form == "archive" and b"ustar" in kept.read_bytes()[:512]:
        operator.must(f"tar -xmf {kept} --one-top-level=unpacked")
        operator.must(f"tar -czf {kept} unpacked")
        operator.must("rm -r unpacked")


def back_up(world: World) -> None:
    server = world.random.choice(world.servers)
    file = world.root / f"backups/{len(world.backups)}.backup"
    world.complete(server, f"difato backup {file}", done="exists already")
    world.access.check_no_key_in(file)
    for name, space in world.spaces.items():
        if space.is_erased and files.plain_in(name).encode() in file.read_bytes():
            raise Fault(f"{file} holds the plaintext that the space {name} had earlier")
    result = world.operator.run(f"difato backup --check {file}")
    result.expect(result.ok, "`backup` has succeeded, and `backup --check` refuses its file")
    spaces = copy.deepcopy(world.spaces)
    keyed, decisions = dict(world.keyed), world.access.decisions()
    world.backups.append(Backup(file, world.time, spaces, keyed, world.clients_changed, decisions))


def any_backup(world: World) -> Backup:
    if not world.backups or world.chance(0.2):
        back_up(world)
    return world.random.choice(world.backups)


def check_backup(world: World) -> None:
    backup = any_backup(world)
    keys = world.random.choice(world.saved)
    line = f"difato backup --check {backup.file} --keys"
    result = world.operator.run(f"{line} {keys.file}")
    if not result.ok:
        are_old = backup.needs_newer(keys) or backup.has_newer_clients(keys)
        result.expect(are_old, "`backup --check` refuses keys that are new enough")
        advice.named(result, "difato cluster save-keys")
        advice.remember(world, result)
        advice.follow(world, next(it for it in world.reminders if "save-keys" in it.command))
        keys = world.saved[-1]
        result = world.operator.run(f"{line} {keys.file}")
        result.expect(result.ok, "the command that an error names does not help")
    if keys not in backup.approved:
        backup.approved.append(keys)


def plan_restore(world: World, backup: Backup, keys: SavedKeys) -> Result:
    offers = generations.offers(world)
    line = f"difato cluster plan --keys cluster.keys --backup {backup.file} {offers}"
    plan = world.maybe_kill(world.operator, line)
    if plan.killed:
        plan = world.operator.run(line)
    if backup.has_newer_clients(keys) and "give --older-clients" in plan.stderr:
        world.counts["followed messages"] += 1
        plan = world.operator.run(f"{line} --older-clients")
        world.access.accept_older_clients()
    return plan.expect(plan.ok, "a backup cannot be restored")


def restore_servers(world: World, backup: Backup, keys: SavedKeys, loses_folder: bool) -> Result:
    operator = world.operator
    for server in world.servers:
        server.stop()
    world.check_markers()
    for server in world.servers:
        if loses_folder or world.chance(0.5):
            server.erase()
    if loses_folder:
        operator.must("rm -r c")
    operator.must(f"cp {keys.file} cluster.keys")
    if loses_folder and world.chance(0.3):
        flag = "" if world.chance(0.5) else "--keys cluster.keys"
        result = world.maybe_kill(operator, f"difato restore {backup.file} {flag}")
        if not result.killed and not (
            backup.has_newer_clients(keys) and "--older-clients" in result.stderr
        ):
            result.check()
    plan = plan_restore(world, backup, keys)
    generations.hand_out_plan(world)
    for server in world.servers:
        world.complete(
            server, re.sub(r"--dir \S+", "--dir s", advice.named(plan, "difato restore"))
        )
        server.boot()
    world.reminders.clear()
    generations.seal(world, plan)
    generations.finish(world)
    return plan


def bring_back(world: World, backup: Backup, keys: SavedKeys, loses_folder: bool) -> Result:
    """Restores a backup on the world's servers. Returns what `cluster plan` has said."""
    world.access.expect_restore()
    with world.access.paused():
        plan = restore_servers(world, backup, keys, loses_folder)
    world.counts["restores"] += 1
    world.spaces = copy.deepcopy(backup.spaces)
    for name, space in world.spaces.items():
        space.rolled_back |= space.interrupted or world.keyed.get(name, -1) >= backup.time
    world.outdate_apps()
    world.forget_next_keys(world.prepared)
    return plan


def bring_back_from_two_files(world: World, backup: Backup, keys: SavedKeys) -> Result:
    """`status` must show the differences. Without ssh, nobody can end them with `replace-keys`."""
    world.access.forget_all_but(keys.decisions, backup.decisions)
    plan = bring_back(world, backup, keys, loses_folder=True)
    advice.findings(world).compare()
    return plan


def check_blocked(world: World, plan: Result, name: str) -> None:
    """A space whose key may be missing takes no plain value. If it is closed, the plan says so."""
    space = world.spaces[name]
    if not space.encrypted:
        return
    world.operator.run(f"difato put probe {world.marker(hidden=True)} --space {name} --client 0")
    world.check_markers()
    if not world.operator.run(f"difato space show {name} --client 0").ok:
        is_named = re.search(rf"spaces? (\S+, )*{re.escape(name)}\b", plan.text)
        plan.expect(is_named, f"a restore does not name a space that it cannot open\n{name}")


def restore(world: World) -> None:
    """The operator may take outdated keys, and finds the newest only afterwards."""
    backup = any_backup(world)
    loses_folder = world.chance(0.5)
    choices = world.saved
    if loses_folder:
        advice.save_keys(world)
        choices = [it for it in world.saved if it.time > world.clients_changed]
    keys = choices[0] if world.chance(0.5) else world.random.choice(choices)
    plan = bring_back(world, backup, keys, loses_folder)
    if loses_folder and keys is not world.saved[-1]:
        for name in sorted(backup.needs_newer(keys)):
            check_blocked(world, plan, name)
        newest = world.saved[-1].file
        line = f"difato cluster restore-keys --dir c {newest}"
        if "restore-keys" in plan.text:
            line = advice.named(plan, "difato cluster restore-keys")
            line = line.replace("cluster.keys", str(newest))
        advice.remember(world, world.complete(world.operator, line))
    advice.remember(world, plan, but=(*generations.PLAN_STEPS, "difato cluster restore-keys"))
    if world.chance(0.5):
        daily.audit(world)


def lose_key_file(world: World) -> None:
    """The operator's key of a space is lost or cut off. A client or the saved keys have it."""
    name = world.any_space()
    space = world.spaces[name]
    if not space.encrypted or not space.is_settled:
        return
    operator = world.operator
    file = f"keys/spaces/{name.replace('/', '+')}.key"
    if world.chance(0.5):
        app = world.random.choice(world.apps)
        advice.export(world, app)
        source = operator.fetch(app.folder / file)
    else:
        save_keys(world)
        source = str(world.saved[-1].file)
    operator.must(world.random.choice([f"rm c/{file}", f"truncate -s 40 c/{file}"]))
    result = operator.run(f"difato put probe {world.marker(hidden=True)} --space {name} --client 0")
    result.expect(not result.ok, "a client writes without the space's key")
    command = advice.named(result, "difato cluster restore-keys")
    advice.remember(world, world.complete(operator, f"{command} {source}"), name)
    daily.audit_space(world, name)


def prove_backups(world: World) -> None:
    """Restores each backup from just two files, with each copy of the keys that was approved.

    A plan is refused while its cluster runs, so this comes last. The files have not changed since
    their check. One server is enough to show what they hold.
    """
    advice.save_keys(world)
    newest = world.saved[-1]
    for server in world.servers:
        server.stop()
    world.check_markers()
    del world.servers[1:]
    for backup in world.backups:
        for keys in backup.approved or [newest]:
            plan = bring_back_from_two_files(world, backup, keys)
            (listing,) = world.operator.must("difato client list --json").objects()
            revoked = {it["id"] for it in listing["clients"] if it["state"] == "revoked"}
            world.clients = keys.clients - revoked
            keyless = {it["id"] for it in listing["clients"] if it["key_file"] is None}
            for client in sorted(world.clients & keyless):
                is_named = f"rotation of client {client};" in plan.stderr
                plan.expect(is_named, "a lost key is not named")
                export = world.operator.run(f"difato client export --id {client} >bundle")
                export.expect(not export.ok, "a key from before a rotation is exported")
            world.clients -= keyless
            daily.audit(world)


def restore_with_oldest_keys(world: World) -> None:
    """Keys that nobody has checked may lack spaces and clients, but must show no value."""
    keys = next(it for it in world.saved if it.time > world.administrator_rotated)
    for backup in world.backups[-1:]:
        if doubtful := backup.needs_newer(keys):
            plan = bring_back_from_two_files(world, backup, keys)
            for name in sorted(doubtful):
                check_blocked(world, plan, name)
