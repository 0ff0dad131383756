"""The steps of a team. Each picks a folder, which may have missed the others' changes."""

from __future__ import annotations

import re
import shutil
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import team_advice
import team_disasters
from access import client_list
from files import read_toml
from machines import Machine, Result, record
from servers import await_serving, without_ssh
from team_advice import (
    SAVE,
    insist,
    keep_copy,
    make_key,
    note_new_key,
    remove_mistyped_machines,
    set_client_rate,
)
from team_world import SAVED_KEYS, WITNESS, App, TeamWorld

# Besides the front end.
MAX_APPS = 2
SPACE = "vault"
NOT_IN_FORCE = "not yet in force"
# What people get wrong when they add a machine to machines.toml by hand.
BAD_ENTRIES = [
    'name = "ghost"\nclient = 77\nuser = true',
    'name = "ghost"\nclient = 77\nuser = true\nfront_end = "serving"',
    'name = "ghost"\nclient = 0\nuser = true',
    'name = "ghost"\nclient = 3\nuser = true',
    "name = ghost\nclient = 2",
]


def set_up(world: TeamWorld) -> None:
    first, second = world.operators
    trusted = ",".join(server.trusted for server in world.servers)
    payload = ",".join(server.payload for server in world.servers)
    first.must(
        "difato cluster init c --clients 3 --capacity 64MiB "
        f"--trusted {trusted} --payload {payload}"
    )
    with world.access.paused():
        for server in world.servers:
            server.boot()
        first.must("difato cluster change --yes")
        first.must(f"difato space change etcd --client 0 --users 0,{WITNESS}")
    for space in world.spaces:
        first.must(f"difato put greeting {space} --space {space} --client 0")
    first.must(SAVE)
    keep_copy(world)
    set_shipping(world, first)
    front_end = world.front_end
    front_end.boot()
    front_end.client = client_of(first.must(f"difato client setup {front_end.name} --etcd"))
    world.users["etcd"].add(front_end.client)
    add_machine(world, first)
    first.must(SAVE)
    shutil.copytree(first.folder, second.folder)


def client_of(result: Result) -> int:
    found = re.search(r"set up as client (\d+)", result.stdout)
    assert found
    return int(found[1])


def note_machine(world: TeamWorld, app: App, result: Result) -> None:
    app.client = client_of(result)
    taken = [other.client for other in [*world.machines(), *world.revoked]]
    result.expect(app.client not in taken, "two machines have one id")
    world.apps.append(app)


def add_machine(world: TeamWorld, operator: Machine | None = None) -> None:
    if len(world.apps) < MAX_APPS:
        app = App(world.root, world.new_name("app"))
        note_machine(world, app, make_key(world, f"difato client setup {app.name}", operator))


def add_two_machines_at_once(world: TeamWorld) -> None:
    while len(world.apps) > MAX_APPS - 2:
        revoke(world, world.any_operator(), "--ssh")
    apps = [App(world.root, world.new_name("app")) for _ in world.operators]
    lines = [f"difato client setup {app.name}" for app in apps]
    with world.access.paused(), ThreadPoolExecutor() as pool:
        results = list(pool.map(Machine.run, world.operators, lines))
    for operator, app, line, result in zip(world.operators, apps, lines, results, strict=True):
        note_machine(world, app, insist(world, operator, line, first=result))


def revoke(
    world: TeamWorld, operator: Machine, flag: str, unreachable: int = 0, may_stop: bool = False
) -> None:
    """The command must say just what is true. `status` then leads to the missed hosts.

    If it `may_stop`, it need not replace the space keys, and `status` must lead to those too.
    """
    access = world.access
    app = world.apps.pop(world.random.randrange(len(world.apps)))
    line = f"difato client revoke {flag} {app.client}"
    access.revoke(app.client, app)
    app.last_files = app.files()
    with without_ssh(world.random.sample(world.servers, unreachable)):
        result = operator.run(line)
        is_stored = app.client in read_toml(operator.folder / "clients.toml").get("revoked", [])
        listing = operator.run("difato client list") if is_stored and unreachable else None
    if not listing:
        result = insist(world, operator, line, None if unreachable else result, may_stop)
        note_new_key(world, operator)
    else:
        world.without_ssh.add(operator)
    world.revoked.append(app)
    works = access.working & access.keys("client", app.client)
    lags = any(client_list(it.folder) != client_list(operator.folder) for it in world.servers)
    if works or lags:
        result.expect(NOT_IN_FORCE in result.text, "a revocation is reported, but is not in force")
        result.expect(listing, "a revocation misses a host that answers")
        result.expect(not result.ok, "a revocation that misses a host succeeds")
        result.expect(
            not works or unreachable > 1, "a key works, though most hosts have revoked it"
        )
        assert listing
        listing.expect(NOT_IN_FORCE in listing.text, "a listed revocation is not in force")
    else:
        result.expect(NOT_IN_FORCE not in result.text, "a revocation in force is denied")
    if result.ok:
        access.withdrawn |= access.held_by(app)
        access.expect_refused(access.held_by(app))


def revoke_machine(world: TeamWorld) -> None:
    """The operator may forget --ssh, and one host or all may be out of reach."""
    if not world.apps:
        add_machine(world)
    flag = world.random.choice(["--ssh", ""])
    revoke(world, world.any_operator(), flag, unreachable=world.random.choice([0, 0, 1, 3]))


def slow_down_front_end(world: TeamWorld) -> None:
    """The servers then refuse its old key for 2 s, before the new one arrives."""
    if world.chance(0.5):
        world.front_end.must("touch slow-ssh")


def rotate(world: TeamWorld, client: int) -> None:
    old_keys = world.access.keys("client", client)
    world.access.rotate(client)
    flag = "--ssh" if world.chance(0.7) else ""
    operator = world.any_operator()
    # Without ssh, the new key is not in force yet, so the space keys stay.
    insist(world, operator, f"difato client rotate {flag} {client}", may_stop=not flag)
    note_new_key(world, operator)
    if flag:
        world.access.expect_refused(old_keys)


def rotate_machine(world: TeamWorld) -> None:
    app = world.random.choice(world.machines())
    if app is world.front_end:
        slow_down_front_end(world)
    rotate(world, app.client)


def rotate_unreachable_machine(world: TeamWorld) -> None:
    """The machine stays locked out until `status` leads to it."""
    app, operator = world.random.choice(world.machines()), world.any_operator()
    line = f"difato client rotate --ssh {app.client}"
    old_keys = world.access.keys("client", app.client)
    world.access.rotate(app.client)
    with without_ssh([app]):
        result = operator.run(line)
    result.expect(not result.ok, "a rotation succeeds, though it has locked its machine out")
    if old_keys & world.access.working:
        insist(world, operator, line, first=result)
    note_new_key(world, operator)


def rotate_client_0(world: TeamWorld) -> None:
    rotate(world, 0)


def add_clients_without_ssh(world: TeamWorld) -> None:
    """No host gets them, so this folder's list may get the highest version and still lose."""
    operator = world.any_operator()
    for _ in range(world.random.randint(1, 3)):
        make_key(world, "difato client add", operator)


def replace_space_key(world: TeamWorld) -> None:
    space = world.random.choice(world.spaces)
    line = f"difato space encrypt {space} --client 0"
    team_advice.replace_space_key(world, world.any_operator(), space, line)


def create_or_delete_space(world: TeamWorld) -> None:
    operator = world.any_operator()
    if SPACE in world.spaces:
        insist(world, operator, f"difato space delete {SPACE} --client 0 --yes")
        world.spaces.remove(SPACE)
        world.users.pop(SPACE, None)
        return
    users = "all"
    if world.chance(0.6):
        # The last step takes the keys of all spaces from the front end.
        world.users[SPACE] = {world.front_end.client}
        users = f"{WITNESS},{world.front_end.client}"
    with world.access.replacing(world.access.keys("space", SPACE)):
        make_key(world, f"difato space create {SPACE} --client 0 --users {users}", operator)
    operator.must(f"difato put greeting {SPACE} --space {SPACE} --client 0")
    world.spaces.append(SPACE)


def give_right(world: TeamWorld) -> None:
    """The right must bring the space's key to the machine."""
    if not world.apps:
        add_machine(world)
    space = world.random.choice(sorted(world.users))
    app = world.random.choice(world.apps)
    world.users[space].add(app.client)
    users = ",".join(map(str, sorted({0, WITNESS, *world.users[space]})))
    insist(world, world.any_operator(), f"difato space change {space} --client 0 --users {users}")
    read = app.run(f"difato get greeting --space {space}")
    read.expect(read.ok, "a new right does not bring its key")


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


def mistype_a_machine(world: TeamWorld) -> None:
    """A bad entry must block no revocation, and must stay away once it is deleted."""
    if not world.apps:
        add_machine(world)
    operator = world.any_operator()
    file = operator.folder / "machines.toml"
    entry = f"\n[[machine]]\n{world.random.choice(BAD_ENTRIES)}\n"
    record(world.root, f"# {file} gets the lines {entry!r}")
    with file.open("a") as text:
        text.write(entry)
    if world.chance(0.5):
        operator.run("difato client update")
    revoke(world, operator, "--ssh", may_stop=True)
    record(world.root, f"# {file} loses those lines")
    remove_mistyped_machines(operator)
    for colleague in dict.fromkeys([operator, *world.operators]):
        insist(world, colleague, "difato client update")


def change_a_setting(world: TeamWorld) -> None:
    """One operator edits the hosts and the own folder, and tells no colleague."""
    operator = world.any_operator()
    insist(world, operator, "difato client apply --ssh")
    rate = 10_000 + world.time
    set_client_rate(operator, rate)
    for host in world.servers:
        set_client_rate(host, rate)
        host.stop()
        host.boot()
        await_serving(operator, world.servers)
    world.access.try_keys()


def change_servers(world: TeamWorld) -> None:
    operator = world.any_operator()
    with world.access.replacing(world.access.keys("operator")):
        insist(world, operator, f"difato cluster change --keys {SAVED_KEYS} --yes")
    await_serving(operator, world.servers)


def replace_all_keys(world: TeamWorld) -> None:
    operator = world.any_operator()
    if "replace-keys" not in operator.must("difato help cluster").text:
        return
    slow_down_front_end(world)
    with world.access.replacing(world.access.keys()):
        insist(world, operator, f"difato cluster replace-keys --keys {SAVED_KEYS} --yes")
    keep_copy(world)


TeamStep = Callable[[TeamWorld], None]

WEIGHTS: dict[TeamStep, float] = {
    add_machine: 3,
    add_two_machines_at_once: 1,
    revoke_machine: 3,
    rotate_machine: 2,
    rotate_unreachable_machine: 0.7,
    rotate_client_0: 1,
    add_clients_without_ssh: 2,
    replace_space_key: 3,
    create_or_delete_space: 3,
    give_right: 1.5,
    set_shipping: 2,
    make_backups: 1.5,
    update_machines: 1,
    save_keys: 2,
    fetch_older_keys: 1,
    empty_a_file: 1.5,
    mistype_a_machine: 1,
    change_a_setting: 1,
    change_servers: 1,
    replace_all_keys: 0.8,
    team_disasters.back_up: 1,
    team_disasters.restore: 1,
}
