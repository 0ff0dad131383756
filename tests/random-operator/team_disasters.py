"""The steps in which a team backs up and restores, often with keys that are not the newest."""

from __future__ import annotations

import copy
import re
import shutil

import team_advice
from access import ENCRYPT, REPLACE_KEYS, RESTORE_KEYS, REVOKE, UPDATE, encrypt
from findings import Check
from machines import Machine
from servers import Server
from team_advice import FETCH, ask_colleagues_to_save, insist, keep_copy
from team_world import SAVED_KEYS, Backup, TeamWorld


def back_up(world: TeamWorld) -> None:
    """A backup holds no key, so the operator's command must say if the saved keys lack one."""
    file = world.root / f"safe/{len(world.backups)}.backup"
    if world.chance(0.3):
        operator = world.any_operator()
        line = f"difato backup --ssh {file}"
        result = operator.run(line)
        if file.exists():
            names_remedy = result.code == 1 and "difato cluster save-keys" in result.stderr
            result.expect(result.ok or names_remedy, "a backup fails, and names no remedy")
        else:
            ask_colleagues_to_save(world)
            insist(world, operator, line)
    else:
        world.random.choice(world.servers).must(f"difato backup {file}")
    world.access.check_no_key_in(file)
    world.backups.append(Backup(file, list(world.spaces), copy.deepcopy(world.users)))


def stop_cluster(world: TeamWorld, erased: list[Server]) -> None:
    world.front_end.close_watch()
    for host in world.servers:
        host.stop()
        (host.home / "enabled").unlink()
        if host in erased:
            host.erase()
        host.boot()
    world.access.withdrawn |= world.access.keys("operator")
    world.access.expect_restore()
    world.counts["restores"] += 1


def restore(world: TeamWorld) -> None:
    """Most hosts survive, and show what the folder, the saved keys and the backup lack."""
    if not world.backups or world.chance(0.3):
        back_up(world)
    backup = world.random.choice(world.backups)
    operator = world.any_operator()
    flag = "--confirm-restore" if world.chance(0.7) else ""
    with world.access.paused():
        stop_cluster(world, erased=world.random.sample(world.servers, world.random.randint(0, 1)))
        line = f"difato cluster restore {backup.file} --keys {SAVED_KEYS} --yes {flag}"
        result = operator.run(line)
        # A colleague may not have saved a space's key yet.
        if "No key here opens" in result.stdout and "are restored, but" in result.stderr:
            ask_colleagues_to_save(world)
            operator.must(FETCH)
            # If this misses a machine too, `status` must lead on.
            operator.run(f"{UPDATE} --confirm-restore")
        else:
            insist(world, operator, line, first=result)
    world.spaces = list(backup.spaces)
    world.users = copy.deepcopy(backup.users)
    team_advice.note_new_key(world, operator)
    keep_copy(world)


def end_all_differences(world: TeamWorld) -> None:
    for operator in world.operators:
        team_advice.check_findings(world, operator, is_thorough=True)


def lose_all_folders(world: TeamWorld) -> None:
    """The shared file alone must be enough, once everybody has saved."""
    ask_colleagues_to_save(world)
    heir = world.actor = world.new_operator("heir")
    heir.must(FETCH)
    heir.must(UPDATE)
    heir.must("difato client add --ssh")
    team_advice.check_findings(world, heir, is_thorough=True)


def restore_with_older_keys(world: TeamWorld) -> None:
    """Only a fresh backup, the machines, and an earlier copy of the saved keys are left.

    The backup shows every decision. So no withdrawn key may work again, unless the restore has
    refused first. This step comes last, because the team and its machines do not outlast it.
    """
    access = world.access
    back_up(world)
    rescuer = world.new_operator("rescuer")
    rescuer.must(f"cp {world.random.choice(world.older_keys)} cluster.keys")
    line = f"difato cluster restore {world.backups[-1].file} --keys cluster.keys --yes"
    with access.paused():
        stop_cluster(world, erased=world.servers)
        result = rescuer.run(line)
        if not result.ok:
            result.expect("--older-clients" in result.stderr, "a backup cannot be restored")
            rescuer.must(f"{line} --older-clients")
            access.accept_older_clients()
            world.counts["restores with older clients"] += 1
    # The operator takes the newer keys of the spaces from a machine.
    for space in world.spaces:
        file = world.front_end.folder / f"keys/spaces/{space}.key"
        rescuer.must(f"{RESTORE_KEYS} {rescuer.fetch(file)}")
    if not access.needs_new_keys:
        # The machines may have keys of which the backup shows no trace.
        for app in world.machines():
            shutil.rmtree(app.folder)
        shutil.rmtree(world.front_end.home / "front")
    # The newer keys of clients are lost. The machines still wait for the restore's confirmation.
    for command in rescuer.run("difato status", is_brief=True).named_commands():
        if "--lose-secrets" in command:
            with access.paused():
                result = rescuer.run(command)
            result.expect(result.ok or "--confirm-restore" in result.stderr, "a key stays lost")
    check = Check(
        access,
        rescuer,
        lambda: access.differences(rescuer, world.spaces),
        lambda: (UPDATE, *map(encrypt, world.spaces)),
    )
    check.run(lambda command: follow_as_rescuer(world, rescuer, command), is_thorough=True)


def follow_as_rescuer(world: TeamWorld, rescuer: Machine, command: str) -> None:
    world.counts["followed findings"] += 1
    access = world.access
    replaced = set()
    if not command.startswith(REVOKE):
        rescuer.must(f"{UPDATE} --confirm-restore")
    if command.startswith(ENCRYPT):
        replaced = access.used_keys(command.split()[3])
    if command.startswith(REPLACE_KEYS):
        replaced = access.keys()
        access.needs_new_keys = False
        command = re.sub(r" --keys \S+", "", command) + " --keys cluster.keys --yes"
    with access.replacing(replaced):
        rescuer.must(command)
