"""The steps that start servers: the set-up, restarts, and new keys as in docs/tasks/new-keys.md."""

from __future__ import annotations

import contextlib
import json

import advice
import daily
import files
from files import VISIBLE
from machines import TIMEOUT_S, Fault, Result
from servers import await_serving, cut_power
from world import FIRST_CLIENTS, WITNESS, World

PLAN_STEPS = ("difato restore", "difato server", "difato cluster seal", "difato status")


def offers(world: World) -> str:
    """Prepares each host, and returns the arguments for `cluster plan`."""
    for server in world.servers:
        addresses = f"--trusted {server.trusted} --payload {server.payload}"
        offer = f"../{world.operator.name}/{server.name}.pub"
        world.complete(server, f"difato server prepare --dir s {addresses} >{offer}")
    return " ".join(f"{server.name}.pub" for server in world.servers)


def hand_out_plan(world: World) -> None:
    for server in world.servers:
        for file in world.operator.folder.glob("plan.*"):
            server.fetch(file)


def seal(world: World, plan: Result) -> None:
    world.access.withdrawn |= world.access.keys("operator")
    sealed = world.complete(world.operator, advice.named(plan, "difato cluster seal"))
    # Of the two ways for clients that the message offers, this operator takes `client export`.
    advice.remember(world, sealed, but=(*PLAN_STEPS, "difato client setup"))
    await_serving(world.operator, world.servers)


def finish(world: World) -> None:
    world.check_markers()
    for server in world.servers:
        world.complete(server, "difato server finish --dir s")
        server.must("rm plan.*")
    world.operator.must("rm c/plan.*")


def start_cluster(world: World) -> None:
    operator = world.operator
    trusted = ",".join(server.trusted for server in world.servers)
    payload = ",".join(server.payload for server in world.servers)
    operator.must(
        f"difato cluster init c --clients {FIRST_CLIENTS} --capacity 64MiB "
        f"--trusted {trusted} --payload {payload}"
    )
    early = world.apps[0]
    operator.must(f"difato client export --id {early.client} --to {early.name}")
    if world.chance(0.5):
        plan = world.complete(operator, f"difato cluster plan {offers(world)}")
        hand_out_plan(world)
        for server in world.servers:
            world.complete(server, advice.named(plan, "difato server switch") + " --dir s")
            server.boot()
        seal(world, plan)
        finish(world)
    else:
        for number, server in enumerate(world.servers):
            operator.must(f"difato server export --id {number} >../{server.name}/bundle")
            server.must("difato server install --dir s bundle")
            server.boot()
        await_serving(operator, world.servers)


def set_up(world: World) -> None:
    with world.access.paused():
        start_cluster(world)
        early = world.apps[0]
        refused = early.run("difato get --all --space etcd")
        refused.expect(not refused.ok, "a client that is no front end reads the space etcd")
        if world.access.held_by(early, "etcd"):
            raise Fault("a client that is no front end has the key of the space etcd")
        world.operator.must(f"difato space change etcd --client 0 --users 0,{WITNESS}")
    late = world.apps[1]
    advice.save_keys(world)
    advice.export(world, late, is_front_end=True)
    for name in world.spaces:
        daily.write(world, name)
    # Names are visible, so this shows that the search reaches what servers store.
    late.must(f"difato put {world.marker(hidden=False)} {world.marker(hidden=True)}")
    assert any(files.search(it.folder, VISIBLE) for it in world.servers), "the search is blind"


def new_server_keys(world: World) -> None:
    line = f"difato cluster plan --keys cluster.keys {offers(world)}"
    plan = world.complete(world.operator, line)
    hand_out_plan(world)
    with world.access.paused(), contextlib.ExitStack() as stack:
        line = advice.named(plan, "difato server switch") + " --dir s"
        switches = [server.start(line) for server in world.servers]
        for switch in switches:
            stack.callback(switch.stop)
        for switch in switches:
            switch.wait_for("Ready")
        seal(world, plan)
        for switch in switches:
            if switch.child.wait(TIMEOUT_S) != 0:
                raise Fault(f"a host does not switch\n{switch.log.read_text()}")
    finish(world)


def restart_servers(world: World) -> None:
    chosen = world.random.sample(world.servers, world.random.choice([1, 3]))
    for server in chosen:
        server.stop()
    for server in chosen:
        server.boot()
    await_serving(world.operator, world.servers)
    status = world.operator.must("difato status --json")
    walls = {server["wall"]["kind"] for server in json.loads(status.stdout)}
    status.expect(walls == {"sandbox"}, "a guest runs without a wall")
    world.access.try_keys()


def retire_by_mistake(world: World) -> None:
    """Nobody answers the question of `retire`, as in a script."""
    server = world.random.choice(world.servers)
    result = server.run(f"difato retire --id {(world.servers.index(server) + 1) % 3}")
    is_retired = (server.folder / "retired.toml").exists()
    result.expect(not result.ok and not is_retired, "`retire` has skipped its question")


def power_failure(world: World) -> None:
    """Two of three must serve again, whatever has happened to `server.toml`."""
    cut_power(world.servers)
    late, *others = world.random.sample(world.servers, 3)
    for server in others:
        server.boot()
    await_serving(world.operator, world.servers)
    late.boot()
    await_serving(world.operator, world.servers)
    world.access.try_keys()
