"""A request that has timed out or was cancelled is sent again, and is ordered once."""

from __future__ import annotations

import asyncio
import os
import signal
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import pytest
from support import command, examples, serving, until

import difato

# The time-out of calls to paused guests. The call before them must succeed within it.
SHORT_SECONDS = 4


class Cluster:
    """A log whose guests can be paused."""

    def __init__(self, folder: Path, up: int) -> None:
        self.folder = folder
        lists = Path(f"/proc/{up}/task").glob("*/children")
        children = [int(pid) for file in lists for pid in file.read_text().split()]
        self.guests = [
            pid for pid in children if b"guest-replica" in Path(f"/proc/{pid}/cmdline").read_bytes()
        ]
        assert len(self.guests) == 3

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Requests wait in the guests' sockets, so they are ordered after the block."""
        try:
            for pid in self.guests:
                os.kill(pid, signal.SIGSTOP)
            states = [Path(f"/proc/{pid}/stat") for pid in self.guests]
            until(lambda: all(") T " in state.read_text() for state in states))
            yield
        finally:
            for pid in self.guests:
                os.kill(pid, signal.SIGCONT)

    def payloads(self) -> list[str]:
        """All messages so far."""
        with difato.broadcast(self.folder, client=1) as client:
            end, messages = client.send("end"), client.listen(1)
            return [messages.next().payload.decode() for _ in range(end - 1)]


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    command("cluster", "init", folder := tmp_path / "log-cluster", "--application", "log")
    with serving(folder) as up:
        yield Cluster(folder, up)


def test_a_request_that_has_timed_out_is_resumed(cluster: Cluster) -> None:
    with difato.broadcast(cluster.folder, client=0, timeout=SHORT_SECONDS) as client:
        client.send("first")
        assert client.unanswered() == []
        with cluster.paused():
            with pytest.raises(difato.Unavailable) as failed:
                client.invoke("uncertain")
            error = failed.value
            assert error.may_have_happened and not error.was_ordered
            assert client.unanswered() == [error.request_id]
            client.close()
    for _ in range(2):
        with difato.broadcast(cluster.folder, client=0, resume=error.request_id) as client:
            assert client.invoke("uncertain") == difato.Reply(2, (2).to_bytes(8, "little"))
            assert client.send("next") == 3
    assert cluster.payloads() == ["first", "uncertain", "next"]


def test_cancelled_requests_are_resumed_in_asyncio(cluster: Cluster) -> None:
    async def main() -> None:
        async with difato.aio.broadcast(cluster.folder, client=0) as client:
            await client.send("first")
            with cluster.paused():
                calls = asyncio.gather(client.send("a"), client.send("b"))
                while len(await client.unanswered()) < 2:
                    await asyncio.sleep(0.01)
                calls.cancel()
                with pytest.raises(asyncio.CancelledError):
                    await calls
                first, second = await client.unanswered()
                await client.close()
        assert second == first._replace(count=first.count + 1)
        async with difato.aio.broadcast(cluster.folder, client=0, resume=first) as client:
            assert await asyncio.gather(*map(client.send, "abc")) == [2, 3, 4]

    asyncio.run(main())
    assert cluster.payloads() == ["first", "a", "b", "c"]


def test_the_retry_of_the_manual_orders_a_request_once(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    resumed: list[difato.RequestId | None] = []
    broadcast = difato.broadcast

    @contextmanager
    def fails_at_first(dir: str, **arguments: Any) -> Iterator[difato.Broadcast]:
        resumed.append(arguments["resume"])
        is_first = len(resumed) == 1
        with ExitStack() as pause:
            with broadcast(dir, timeout=SHORT_SECONDS if is_first else 15, **arguments) as client:
                if is_first:
                    client.send("first")
                    pause.enter_context(cluster.paused())
                yield client

    (example,) = [block for block in examples("reference/python.md") if "def send_once" in block]
    with monkeypatch.context() as patch:
        patch.chdir(cluster.folder.parent)
        patch.setattr(difato, "broadcast", fails_at_first)
        exec(example, {"difato": difato})
    assert len(resumed) == 2 and resumed[1]
    assert cluster.payloads() == ["first", "pay 5"]


def test_the_other_outcomes_are_told_apart(cluster: Cluster) -> None:
    def failure(**arguments: Any) -> tuple[bool, bool, difato.RequestId | None]:
        with difato.broadcast(cluster.folder, client=0, **arguments) as client:
            with pytest.raises(difato.Unavailable) as failed:
                client.send("0")
        return failed.value.may_have_happened, failed.value.was_ordered, failed.value.request_id

    with cluster.paused():
        assert failure(timeout=0.1) == (False, False, None)
    first = difato.new_session(cluster.folder, client=0)
    with difato.broadcast(cluster.folder, client=0, resume=first) as client:
        # More than the 256 answers that servers keep.
        assert [client.send(str(number)) for number in range(300)] == list(range(1, 301))
    assert failure(resume=first) == (True, True, None)
    command("send", "--dir", cluster.folder, "--client", "0", "ends that session")
    assert failure(resume=first) == (True, False, first)


def test_a_wrong_id_is_named(log_folder: Path) -> None:
    first = difato.new_session(log_folder, client=0)
    wrong: list[tuple[Any, type[Exception], str]] = [
        (first._replace(client=1), difato.InvalidArgument, "belongs to client 1"),
        (first._replace(count=0), difato.InvalidArgument, "invalid request id"),
        (first._replace(session=-1), difato.InvalidArgument, "not the id of any request"),
        ("1.2", TypeError, "give a RequestId"),
        (first[:2], TypeError, "give a RequestId"),
    ]
    for resume, kind, words in wrong:
        with pytest.raises(kind, match=words):
            difato.broadcast(log_folder, client=0, resume=resume)
    with pytest.raises(difato.ConfigError, match="no client id is named"):
        difato.new_session(log_folder)


def test_a_pipeline_is_resumed_without_a_hole_or_a_duplicate(cluster: Cluster) -> None:
    lines = [str(number) for number in range(600)]
    with difato.pipeline(cluster.folder, client=0, timeout=SHORT_SECONDS) as pipeline:
        for line in lines[:300]:
            pipeline.submit(line)
        pipeline.flush()
        with cluster.paused(), pytest.raises(difato.Unavailable) as failed:
            for line in lines[300:]:
                pipeline.submit(line)
    with difato.pipeline(cluster.folder, client=0, resume=failed.value.request_id) as again:
        for line in lines[pipeline.ordered :]:
            again.submit(line)
    assert cluster.payloads() == lines
