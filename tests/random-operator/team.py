"""The steps of a team. Each picks a folder, which may have missed the others' changes."""

from __future__ import annotations

import re
import shutil
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from machines import Fault, Machine, Result
from servers import await_serving
from team_world import SAVED_KEYS, App, TeamWorld

SAVE = f"difato cluster save-keys {SAVED_KEYS}"
FETCH = f"difato cluster restore-keys {SAVED_KEYS}"
MAX_APPS = 3
MAX_SPACES = 2
MAX_TRIES = 5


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


def insist(world: TeamWorld, operator: Machine, line: str, first: Result | None = None) -> Result:
    """Runs a command, and does what its refusals say."""
    result = first or operator.run(line)
    for _ in range(MAX_TRIES):
        if result.ok:
            return result
        world.counts["refusals"] += 1
        if "newest saved keys" in result.stderr or "restore-keys" in result.stderr:
            ask_colleagues_to_save(world)
            operator.must(FETCH)
        else:
            names_a_rival = re.search("another (folder|command)|two folders", result.stderr)
            result.expect(names_a_rival, "a refusal names no remedy")
            if "two folders" in result.stderr:
                operator.must(FETCH)
        result = operator.run(line)
    return result.expect(result.ok, "the advice goes round in a circle")


def make_key(world: TeamWorld, line: str, operator: Machine | None = None) -> Result:
    """Its operator often saves the new key only when a colleague asks for it."""
    operator = operator or world.any_operator()
    result = insist(world, operator, line)
    if operator not in [*world.operators, *world.visitors]:
        world.visitors.append(operator)
    if world.chance(0.4):
        insist(world, operator, SAVE)
        keep_copy(world)
    return result


def set_up(world: TeamWorld) -> None:
    first, second = world.operators
    trusted = ",".join(server.trusted for server in world.servers)
    payload = ",".join(server.payload for server in world.servers)
    first.must(
        "difato cluster init c --encrypted --clients 3 --capacity 64MiB "
        f"--trusted {trusted} --payload {payload}"
    )
    for server in world.servers:
        server.boot()
    first.must("difato cluster change --yes")
    first.must("difato put greeting default")
    first.must(SAVE)
    keep_copy(world)
    set_shipping(world, first)
    add_machine(world, first)
    add_machine(world, first)
    first.must(SAVE)
    shutil.copytree(first.folder, second.folder)


def note_machine(world: TeamWorld, app: App, result: Result) -> None:
    found = re.search(r"set up as client (\d+)", result.stdout)
    assert found
    app.client = int(found[1])
    taken = [other.client for other in [*world.apps, *world.revoked]]
    result.expect(app.client not in taken, "two machines have one id")
    world.apps.append(app)


def add_machine(world: TeamWorld, operator: Machine | None = None) -> None:
    if len(world.apps) < MAX_APPS:
        app = App(world.root, world.new_name("app"))
        note_machine(world, app, make_key(world, f"difato client setup {app.name}", operator))


def add_two_machines_at_once(world: TeamWorld) -> None:
    while len(world.apps) > MAX_APPS - 2:
        revoke_machine(world, leave=0)
    apps = [App(world.root, world.new_name("app")) for _ in world.operators]
    lines = [f"difato client setup {app.name}" for app in apps]
    with ThreadPoolExecutor() as pool:
        results = list(pool.map(Machine.run, world.operators, lines))
    for operator, app, line, result in zip(world.operators, apps, lines, results, strict=True):
        note_machine(world, app, insist(world, operator, line, first=result))


def revoke_machine(world: TeamWorld, leave: int = 1) -> None:
    """One host may be out of reach. It gets the change afterwards."""
    if len(world.apps) <= leave:
        return
    app = world.apps.pop(world.random.randrange(len(world.apps)))
    operator = world.any_operator()
    line = f"difato client revoke --ssh {app.client}"
    result = None
    if world.chance(0.3):
        cut = world.random.choice(world.servers).home / "no-ssh"
        cut.touch()
        result = operator.run(line)
        cut.unlink()
        if "the change is stored, but not in effect on" in result.stderr:
            world.check_is_refused(app.folder)
            result = insist(world, world.any_operator(), "difato client apply --ssh")
    insist(world, operator, line, first=result)
    app.last_files = app.files()
    world.revoked.append(app)


def rotate_machine(world: TeamWorld) -> None:
    app = world.random.choice(world.apps)
    world.steal(app)
    make_key(world, f"difato client rotate --ssh {app.client}")


def rotate_client_0(world: TeamWorld) -> None:
    make_key(world, "difato client rotate --ssh 0")


def add_clients_without_ssh(world: TeamWorld) -> None:
    """No host gets them, so this folder's list may get the highest version and still lose."""
    operator = world.any_operator()
    for _ in range(world.random.randint(1, 3)):
        make_key(world, "difato client add", operator)


def replace_space_key(world: TeamWorld) -> None:
    make_key(world, f"difato space encrypt {world.random.choice(world.spaces)} --client 0")


def create_space(world: TeamWorld) -> None:
    if len(world.spaces) < MAX_SPACES:
        name, operator = world.new_name("space"), world.any_operator()
        make_key(world, f"difato space create {name} --client 0 --encrypted", operator)
        operator.must(f"difato put greeting {name} --space {name} --client 0")
        world.spaces.append(name)


def set_shipping(world: TeamWorld, operator: Machine | None = None) -> None:
    world.ship = world.new_name("shipper")
    insist(world, operator or world.any_operator(), f"difato cluster backups --ship {world.ship}")


def make_backups(world: TeamWorld) -> None:
    insist(world, world.any_operator(), "difato cluster backups")


def update_machines(world: TeamWorld) -> None:
    insist(world, world.any_operator(), "difato client update")


def save_keys(world: TeamWorld) -> None:
    insist(world, world.any_operator(), SAVE)
    keep_copy(world)


def fetch_older_keys(world: TeamWorld) -> None:
    """It may refuse, but must do no harm."""
    world.any_operator().run(f"difato cluster restore-keys {world.random.choice(world.older_keys)}")


def empty_a_file(world: TeamWorld) -> None:
    name = world.random.choice(["machines.toml", "backups.toml"])
    (world.random.choice(world.operators).folder / name).write_text("")


def change_servers(world: TeamWorld) -> None:
    operator = world.any_operator()
    insist(world, operator, f"difato cluster change --keys {SAVED_KEYS} --yes")
    await_serving(operator, list(world.servers))


def replace_all_keys(world: TeamWorld) -> None:
    operator = world.any_operator()
    if "replace-keys" not in operator.must("difato help cluster").text:
        return
    world.steal(world.random.choice(world.apps))
    insist(world, operator, f"difato cluster replace-keys --keys {SAVED_KEYS} --yes")
    keep_copy(world)


def lose_all_folders(world: TeamWorld) -> None:
    """The shared file alone must be enough, once everybody has saved."""
    ask_colleagues_to_save(world)
    heir = Machine(world.root, "heir", "c")
    heir.must(FETCH)
    heir.must("difato client update")
    heir.must("difato client add --ssh")
    for folder in [*(app.folder for app in world.revoked), *world.stolen]:
        world.check_is_refused(folder)


TeamStep = Callable[[TeamWorld], None]

WEIGHTS: dict[TeamStep, float] = {
    add_machine: 3,
    add_two_machines_at_once: 1,
    revoke_machine: 3,
    rotate_machine: 2,
    rotate_client_0: 1,
    add_clients_without_ssh: 2,
    replace_space_key: 3,
    create_space: 1,
    set_shipping: 2,
    make_backups: 1.5,
    update_machines: 1,
    save_keys: 2,
    fetch_older_keys: 1,
    empty_a_file: 1.5,
    change_servers: 1,
    replace_all_keys: 0.4,
}
