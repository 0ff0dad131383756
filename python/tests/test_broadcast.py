"""The plain broadcast, and the status."""

import asyncio
from pathlib import Path

import pytest
from support import command, until

import difato


def test_messages_agree_with_the_command(log_folder: Path) -> None:
    with difato.broadcast(log_folder, client=1) as client:
        reply = client.invoke("grün")
        assert int.from_bytes(reply.payload, "little") == reply.order
        command("send", "--dir", log_folder, "--client", "2", "shell")
        messages = client.listen(reply.order)
        seen = [(one.client, one.payload.decode()) for one in (next(messages), next(messages))]
        assert seen == [(1, "grün"), (2, "shell")]
        assert client.listen().next().order == 1
        with pytest.raises(difato.Closed, match="replaced"):
            next(messages)
        with pytest.raises(difato.TooLarge):
            client.send(bytes(20 << 20))
    until(lambda: all(s.up and s.delivered == reply.order + 1 for s in difato.status(log_folder)))


def test_concurrent_requests_keep_their_order(log_folder: Path) -> None:
    async def main() -> None:
        async with difato.aio.broadcast(log_folder, client=1) as client:
            orders = await asyncio.gather(*(client.send(str(n)) for n in range(400)))
            async with client.listen(orders[0]) as messages:
                assert [int((await messages.next()).payload) for _ in orders] == list(range(400))
        assert [server.id for server in await difato.aio.status(log_folder)] == [0, 1, 2]

    asyncio.run(main())


def test_the_wrong_kind_of_cluster_is_named(folder: Path, log_folder: Path) -> None:
    with pytest.raises(difato.ConfigError, match="not the coordination service"):
        difato.connect(log_folder)
    with difato.broadcast(folder, client=20) as client, pytest.raises(difato.Denied):
        client.listen().next()


def test_a_pipeline_keeps_its_order_and_waits_at_its_end(log_folder: Path) -> None:
    with difato.pipeline(log_folder, client=1) as pipeline:
        first = pipeline.submit("0")
        for number in range(1, 2000):
            pipeline.submit(str(number))
        start = first.result().order
    assert pipeline.ordered == 2000
    with difato.broadcast(log_folder, client=2) as client, client.listen(start) as messages:
        assert [int(next(messages).payload) for _ in range(2000)] == list(range(2000))
        assert client.end().last == start + 1999


def test_a_pipeline_sends_nothing_after_a_payload_that_is_too_large(log_folder: Path) -> None:
    async def main() -> None:
        async with difato.aio.pipeline(log_folder, client=1) as pipeline:
            first = await pipeline.submit("first")
            await pipeline.submit(bytes(20 << 20))
            with pytest.raises(difato.TooLarge) as failed:
                await pipeline.submit("later")
            with pytest.raises(difato.Unavailable, match="earlier request"):
                await pipeline.send("later")
            assert (pipeline.ordered, failed.value.may_have_happened) == (1, False)
            assert (await pipeline.end()).last == (await first.result()).order

    asyncio.run(main())


def test_a_listener_resumes_after_a_position(log_folder: Path) -> None:
    with difato.broadcast(log_folder, client=1) as client:
        order, _ = client.send("one"), client.send("two")
        position = client.listen(order).next().position
        assert client.listen(after=position).next().payload == b"two"
        with pytest.raises(difato.MessageLost):
            client.listen(after=position + "0")
        with pytest.raises(difato.InvalidArgument, match="position"):
            client.listen(after=str(order))
