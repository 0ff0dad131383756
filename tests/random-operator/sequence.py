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
import team
import undo
from machines import Fault, install_programs, record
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
    daily.add_client: 1,
    daily.rotate_client: 1.5,
    daily.revoke_client: 1.5,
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
}
LAST_STEPS: list[Step] = [
    advice.follow_reminders,
    daily.audit,
    disasters.prove_backups,
    disasters.restore_with_oldest_keys,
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
    install_programs(root, difato)
    return root


def run(difato: Path, seed: int, length: int, only: list[str]) -> Outcome:
    steps = [generations.set_up, *draw(WEIGHTS, seed, length, only), *LAST_STEPS]
    return play(World(new_root(difato, seed), seed), steps, World.check_markers)


def run_team(difato: Path, seed: int, length: int, only: list[str]) -> Outcome:
    steps = [team.set_up, *draw(team.WEIGHTS, seed, length, only), team.lose_all_folders]
    return play(TeamWorld(new_root(difato, seed), seed), steps, TeamWorld.check)


def play(world: W, steps: Sequence[Callable[[W], None]], check: Callable[[W], None]) -> Outcome:
    root = world.root
    with contextlib.ExitStack() as stack:
        for server in world.servers:
            # The rings take most of a gigabyte, so not even a failure keeps them.
            for folder in ("registers", "ended", "next"):
                stack.callback(shutil.rmtree, server.folder / folder, ignore_errors=True)
            stack.callback(server.stop)
        for step in steps:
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
    return Outcome(world.seed, world.counts)
