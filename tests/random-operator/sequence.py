"""One sequence: a seed goes in, and its counts or its first fault come out."""

from __future__ import annotations

import contextlib
import shutil
import tempfile
import traceback
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from random import Random
from typing import TypeVar

import advice
import daily
import disasters
import generations
import members
import stand_ins
import team
import team_advice
import team_disasters
import undo
from machines import Fault, record
from team_world import TeamWorld
from world import World

Step = Callable[[World], None]
S = TypeVar("S", bound=Callable[..., None])
W = TypeVar("W", World, TeamWorld)

WEIGHTS: dict[Step, float] = {
    daily.put: 8,
    daily.put_secret: 5,
    daily.put_misspelt: 1,
    daily.get: 4,
    daily.delete: 1,
    daily.create_space: 4,
    daily.delete_space: 2,
    daily.change_rights: 3,
    daily.prepare_key: 3,
    daily.replace_key: 6,
    daily.export_client: 2,
    members.add_client: 1,
    members.rotate_client: 1.5,
    members.revoke_client: 1.5,
    daily.rewrite_toml: 3,
    daily.shorten_server_toml: 1,
    advice.follow_reminders: 2,
    disasters.save_keys: 2,
    disasters.back_up: 2,
    disasters.check_backup: 2,
    disasters.restore: 2.5,
    disasters.lose_key_file: 1,
    undo.put_back_revision: 2.5,
    undo.put_back_backup: 2.5,
    undo.export_for_etcd: 1.5,
    generations.new_server_keys: 0.7,
    generations.restart_servers: 0.7,
    generations.power_failure: 0.7,
    generations.retire_by_mistake: 0.3,
}
LAST_STEPS: list[Step] = [
    advice.follow_reminders,
    advice.end_all_differences,
    daily.audit,
    disasters.prove_backups,
    disasters.restore_with_oldest_keys,
]
LAST_TEAM_STEPS: list[team.TeamStep] = [
    team_disasters.end_all_differences,
    team_disasters.lose_all_folders,
    team_disasters.restore_with_older_keys,
]


@dataclass
class Outcome:
    seed: int
    counts: Counter[str]
    fault: str | None = None


def draw(weights: Mapping[S, float], seed: int, length: int, only: list[str]) -> list[S]:
    """A shorter sequence of a seed is the beginning of a longer one."""
    steps = [step for step in weights if not only or step.__name__ in only]
    random = Random(f"{seed}/steps")
    # Each seed favours some kinds, so that rare ones meet too.
    favoured = [weights[step] * random.choice([1, 1, 4]) for step in steps]
    return random.choices(steps, favoured, k=length)


def new_root(difato: Path, seed: int) -> Path:
    root = Path(tempfile.mkdtemp(prefix=f"difato-operator-{seed}-"))
    stand_ins.install(root, difato)
    return root


def run(difato: Path, seed: int, length: int, only: list[str]) -> Outcome:
    steps = [generations.set_up, *draw(WEIGHTS, seed, length, only)]
    checked = [(step, advice.check) for step in steps]
    last = [(step, World.check_markers) for step in LAST_STEPS]
    return play(World(new_root(difato, seed), seed), [*checked, *last])


def run_team(difato: Path, seed: int, length: int, only: list[str]) -> Outcome:
    steps = [team.set_up, *draw(team.WEIGHTS, seed, length, only)]
    checked = [(step, team_advice.check) for step in steps]
    last = [(step, TeamWorld.check_revoked_machines) for step in LAST_TEAM_STEPS]
    return play(TeamWorld(new_root(difato, seed), seed), [*checked, *last])


def play(world: W, steps: Sequence[tuple[Callable[[W], None], Callable[[W], None]]]) -> Outcome:
    """Each step comes with the check that follows it."""
    root = world.root
    with contextlib.ExitStack() as stack:
        for server in world.servers:
            # The rings take most of a gigabyte, so not even a failure keeps them.
            for folder in ("registers", "ended", "next"):
                stack.callback(shutil.rmtree, server.folder / folder, ignore_errors=True)
            stack.callback(server.stop)
        if isinstance(world, TeamWorld):
            stack.callback(world.front_end.stop)
        for step, check in steps:
            title = f"step {world.time}, {step.__name__}"
            record(root, f"\n## {title}")
            try:
                step(world)
                check(world)
            except Exception as error:
                why = str(error) if isinstance(error, Fault) else traceback.format_exc()
                return Outcome(world.seed, world.counts, f"{title}: {why}\nSee {root}/transcript")
            world.next_step()
    shutil.rmtree(root)
    world.counts["tried keys"] = world.access.thief.tries
    return Outcome(world.seed, world.counts)
