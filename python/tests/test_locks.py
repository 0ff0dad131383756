"""Locks, elections, leases and queues, from blocking programs."""

import gc
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from support import DIFATO, PATIENCE, command, line, process

import difato
from difato import Space


def test_the_command_and_the_package_exclude_each_other(space: Space) -> None:
    with space.lock("db/main") as lock:
        command("lock", "db/main", "--no-wait", "--", "true", code=1)
    script = "echo $DIFATO_TOKEN; exec sleep 600"
    with process(DIFATO, "lock", "db/main", "--", "sh", "-c", script) as holder:
        assert int(line(holder)) > lock.token
        with pytest.raises(difato.TimedOut, match="db/main"), space.lock("db/main", timeout=0.05):
            pass
    assert lock.acquire(timeout=float("inf"))
    with pytest.raises(difato.UsageError, match="re-entrant"):
        lock.acquire()


def test_threads_take_turns(space: Space) -> None:
    tokens: list[int] = []

    def work(_: int) -> None:
        with space.lock("l") as lock:
            tokens.append(lock.token)
            space.put("k", "v", fence=lock)
            tokens.append(lock.token)

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(work, range(20)))
    assert tokens == sorted(tokens) and len(set(tokens)) == 20


def test_a_shared_lock_is_held_without_a_reference(space: Space) -> None:
    assert space.lock("l", shared=2).acquire() and space.lock("l", shared=2).acquire()
    gc.collect()
    assert not space.lock("l", shared=2).acquire(blocking=False)


def test_a_loss_is_reported_in_every_way(space: Space) -> None:
    notice = threading.Event()
    with pytest.raises(difato.LockLost), space.lock("l") as lock:
        lock.on_lost(notice.set)
        assert lock.held and not lock.wait_lost(0)
        space.delete(lock.key)
        assert lock.wait_lost() and notice.wait(PATIENCE)
        with pytest.raises(difato.LockLost):
            lock.check()
        with pytest.raises(difato.LockLost):
            space.put("k", "v", fence=lock)
    assert space.get("k") is None


def test_observers_follow_the_leader(space: Space) -> None:
    election = space.election("e")
    with election.campaign("a") as leadership:
        leaders = election.observe()
        leadership.set_value("b")
    seen = [next(leaders).entry for _ in range(3)]
    assert [entry and entry.text for entry in seen] == ["a", "b", None]
    assert election.leader() is None


def test_queues_agree_with_the_command(space: Space) -> None:
    jobs = space.queue("job")
    assert jobs.put("a") == "job/int:1"
    command("put", "job", "b", "--numbered")
    assert command("take", "--prefix", "job/") == "a"
    assert jobs.take(timeout=0).text == "b"
    for wait in jobs.take, jobs.claim:
        with pytest.raises(difato.TimedOut):
            wait(timeout=0)


def test_a_claimed_job_stays_until_it_is_done(space: Space) -> None:
    jobs = space.queue("job")
    keys = [jobs.put(str(n)) for n in range(12)]
    with pytest.raises(KeyError), jobs.claim(timeout=0):
        raise KeyError
    with pytest.raises(difato.LockLost), jobs.claim():
        space.delete(difato.prefix("lock/"))

    def work(_: str) -> str:
        with jobs.claim() as job:
            return job.entry.key

    with ThreadPoolExecutor(4) as pool:
        assert sorted(pool.map(work, keys)) == sorted(keys)
    space.wait(difato.absent(difato.prefix("")))
