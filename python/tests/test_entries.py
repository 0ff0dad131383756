"""Entries, batches, watches, spaces, secrets and bad input."""

import dataclasses
import os
import pickle
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from pathlib import Path

import pytest
from support import command

import difato
from difato import Space


def test_keys_and_values_agree_with_the_command(space: Space) -> None:
    fields = ("a/b \\é\n", "int:7", -7, True, b"\xff", b"/x")
    space.put(fields, "grün")
    [entry] = space.get_prefix(fields[:1])
    assert repr(entry.fields) == repr(fields)
    assert command("get", "--all", "--keys-only") == entry.key
    assert command("get", entry.key) == "grün"
    command("put", "n/int:1", "one")
    assert space.get(("n", 1)) == space.get(b"n/int:1") == space.get_prefix("n/")[0]
    assert pickle.loads(pickle.dumps(entry)) == entry


def test_ranges_span_pages_and_revisions(space: Space) -> None:
    value = bytes(range(256)) * 200
    revisions = [space.put(("n", n), memoryview(value)) for n in range(70)]
    space.put("name", "")
    assert [entry.value for entry in space.get_prefix("n/")] == [value] * 70
    assert space.batch(then=[difato.Get(difato.prefix("n/"))]).outcomes[0].more
    [last] = space.get_range(difato.pattern("n/*"), reverse=True, limit=1)
    assert last.key == "n/int:69"
    assert space.count(difato.between(("n", 2), ("n", 5))) == 3
    assert space.delete(difato.prefix("n"), limit=2) == 2
    assert space.get(("n", 0)) is None
    assert space.get(("n", 0), revision=revisions[0])
    space.forget(revisions[-1])
    with pytest.raises(difato.TooOld):
        space.watch("name", after=revisions[0])


def test_threads_count_with_compare_and_set(space: Space) -> None:
    def increment(_: int) -> None:
        while (old := space.get("n")) and not space.compare_and_set("n", old, old.text + "x"):
            pass

    assert space.compare_and_set("n", None, "")
    with ThreadPoolExecutor(4) as pool:
        list(pool.map(increment, range(20)))
    assert not space.compare_and_set("n", None, "")
    assert not space.compare_and_set("n", "x", "")
    assert space.compare_and_set("n", "x" * 20, "end")
    result = space.batch(when=[difato.absent("n")], otherwise=[difato.Get("n")])
    assert not result and result.outcomes[0].entries[0].text == "end"


def test_a_watch_starts_at_once_and_ends_from_another_thread(space: Space) -> None:
    space.put("k", "1")
    watch = space.watch("k", old=True)
    space.delete("k")
    event = watch.next()
    assert event.entry is None and event.old and event.old.text == "1"
    with pytest.raises(TimeoutError):
        watch.next(timeout=timedelta(milliseconds=10))
    with ThreadPoolExecutor() as pool:
        rest = pool.submit(lambda: list(watch))
        space.info()
        watch.close()
        assert rest.result() == []


def test_leases_by_number(space: Space) -> None:
    space.put("k", "v", ttl=600)
    entry = space.get("k")
    assert entry and entry.lease and space.compare_and_set("k", entry, "w")
    space.keep_lease(entry.lease)
    info = space.lease_info(entry.lease)
    assert (info.ttl, info.keys) == (600, ["k"])
    space.end_lease(entry.lease)
    assert space.get("k") is None
    with pytest.raises(difato.NotFound):
        space.keep_lease(entry.lease)


def test_secrets_and_rights(space: Space) -> None:
    space.put("pw", "old", secret=True, readers={9})
    assert space.compare_and_set("pw", space.get("pw"), "new password")
    assert command("get", "pw", "--client", "9") == "new password"
    [entry] = space.get_prefix("pw")
    assert b"password" not in entry.stored and space.decrypt(entry) == b"new password"
    with pytest.raises(difato.UsageError, match="get_secret"):
        print(entry.value)
    with pytest.raises(difato.BadSecret):
        space.decrypt(dataclasses.replace(entry, key="other"))
    with difato.connect(client=0) as admin:
        with pytest.raises(difato.Denied):
            admin.space().get_secret("pw")
        with pytest.raises(difato.Exists):
            admin.create_space(space.name)
        admin.space().change(add=[0])
        with pytest.raises(PermissionError, match="`add`"):
            space.put("k", "v")
        assert space.info() in admin.spaces()
        admin.delete_space(space.name)
    with pytest.raises(difato.NotFound, match="no space"):
        space.get("k")


def test_no_put_lifts_a_secret_or_readers(space: Space) -> None:
    space.put("pw", "old", secret=True, readers=[9])
    space.put("few", "old", readers=[9])
    with pytest.raises(difato.Denied, match="secret"):
        space.put("pw", "new", readers=[9])
    with pytest.raises(difato.Denied, match="readers"):
        space.put("pw", "new", secret=True)
    with pytest.raises(difato.Denied, match="readers"):
        space.compare_and_set("few", "old", "new")
    space.delete("pw")
    space.put("pw", "public")


def test_a_change_keeps_the_options_that_it_does_not_name(space: Space) -> None:
    with difato.connect(client=0) as admin:
        admin.space().change(add=[0], take=[], max_bytes=2**20, per_client=1000)
        admin.space().change(take="all", owner_only=True)
        assert space.info().options.per_client == 1000
        admin.space().change(per_client="default")
        with pytest.raises(difato.InvalidArgument, match="'all'"):
            admin.space().change(read="everybody")  # type: ignore[arg-type]
    assert space.info().options == difato.SpaceOptions(
        None, [0], None, administer=[0], owner_only=True, max_bytes=2**20
    )


def test_bad_arguments_name_their_cause(space: Space) -> None:
    keys: list[difato.Key] = ["", (), "a\\", "int:x", b"\xff", "\ud800", (2**63,), ("a",) * 17]
    for key in keys:
        with pytest.raises(difato.InvalidArgument):
            space.put(key, "v")
    for time in -1, float("nan"):
        with pytest.raises(ValueError, match="0 seconds or more"):
            space.lock("l", timeout=time)
    with pytest.raises(TypeError, match="not int"):
        space.put("k", 5)  # type: ignore[arg-type]
    with pytest.raises(difato.InvalidArgument, match="client ids"):
        space.put("k", "v", readers=[-1])
    with pytest.raises(difato.TooLarge) as caught:
        space.put("k", bytes(100_000))
    assert not caught.value.may_have_happened


def test_connecting(folder: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(difato.ConfigError, match="DIFATO_DIR"):
        difato.connect()
    with pytest.raises(difato.ConfigError, match="no cluster.toml"):
        difato.connect(tmp_path)
    monkeypatch.setenv("DIFATO_CLIENT", "seven")
    with pytest.raises(difato.ConfigError, match="DIFATO_CLIENT"):
        difato.connect(folder)
    monkeypatch.setenv("DIFATO_CLIENT", "7")
    with difato.connect(os.fsencode(folder)) as cluster:
        with pytest.raises(difato.ClientInUse, match="client 7"):
            difato.connect(folder)
    cluster.close()
    with pytest.raises(difato.Closed):
        cluster.space().get("k")
    difato.connect(folder).close()
