"""Snapshots move from etcd into DifATo and back. A bad file gets one sentence."""

import base64
import gzip
import json
import os
import signal
import subprocess
import tempfile
import threading
import unittest
import urllib.request
from pathlib import Path
from unittest import mock

from harness import HOST, PATIENCE_S, REAL_ETCD, Process, create_space, lone_etcd, run, until


def difato(*words, **options):
    return run(os.environ["DIFATO"], *words, **options)


def encode(data):
    return base64.b64encode(data.encode() if isinstance(data, str) else data).decode()


def put(key, value, lease=0):
    return {"key": encode(key), "value": encode(value), "lease": lease}


class Store:
    """A member of etcd, or a front end."""

    def __init__(self, process, url):
        self.process, self.url = process, url

    def lines(self, path, **request):
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        return opener.open(f"{self.url}/v3/{path}", json.dumps(request).encode(), PATIENCE_S)

    def ask(self, path, **request):
        with self.lines(path, **request) as answer:
            return json.load(answer)

    def etcdctl(self, *words):
        return run(
            "etcdctl",
            "--endpoints",
            self.url,
            f"--dial-timeout={PATIENCE_S}s",
            f"--command-timeout={PATIENCE_S}s",
            *words,
        )

    def put_all(self, puts):
        for start in range(0, len(puts), 128):
            self.ask("kv/txn", success=[{"request_put": it} for it in puts[start : start + 128]])

    def dump(self, revision=0):
        """Returns the revision, and all keys with their values, revisions, versions and leases."""
        answer = self.ask("kv/range", key="AA==", range_end="AA==", revision=revision)
        return int(answer["header"]["revision"]), answer.get("kvs", [])

    def first_events(self, revision):
        watch = {"key": "AA==", "range_end": "AA==", "start_revision": revision}
        with self.lines("watch", create_request=watch) as lines:
            results = (json.loads(line)["result"] for line in lines)
            result = next(it for it in results if "events" in it or "canceled" in it)
        return [it for it in result.get("events", []) if it["kv"]["mod_revision"] == str(revision)]

    def save(self):
        file = Path(tempfile.mkdtemp(), "snapshot.db")
        self.etcdctl("snapshot", "save", file)
        return file


@unittest.skipIf(REAL_ETCD, "it needs both stores")
class Moving(unittest.TestCase):
    maxDiff = 2000
    version = "3.5"

    @classmethod
    def setUpClass(cls):
        """Saves an etcd with keys of all kinds, whose last change is a deletion."""
        cls.source = source = cls.start_etcd()
        assert source.ask("maintenance/status")["version"].startswith(cls.version)
        for lease, ttl in (7, 600), (2**62 + 5, 3600):
            source.ask("lease/grant", ID=lease, TTL=ttl)
        source.put_all([put(f"many/{i}", "v" * i) for i in range(600)])
        source.put_all([put(b"\0\xff\0", b"\0"), put("empty", ""), put("leased", "1", 7)])
        source.put_all([put("large", "x" * 200_000), put("again", "1")])
        source.etcdctl("del", "--prefix", "many/2")
        cls.compacted = source.dump()[0]
        source.etcdctl("compact", "--physical", cls.compacted)
        for value in "234":
            source.put_all([put("again", value), put("many/2", value, 2**62 + 5)])
        source.etcdctl("del", "--prefix", "many/3")
        cls.file, cls.state = source.save(), source.dump()

    @classmethod
    def start_etcd(cls, snapshot=None):
        url, command = lone_etcd(f"{tempfile.mkdtemp()}/m", snapshot)
        quick_election = ["--heartbeat-interval=10", "--election-timeout=100"]
        process = Process(*command, *quick_election, stderr=subprocess.DEVNULL)
        cls.addClassCleanup(process.close)
        health = ["etcdctl", "--endpoints", url, "endpoint", "health"]
        until(lambda: subprocess.run(health, capture_output=True).returncode == 0)
        return Store(process, url)

    def new_space(self, suffix=""):
        name = f"{self.id().rpartition('.')[2][5:55]}-{self.version[-1]}{suffix}"
        create_space(name, "--per-client=64MiB", "--max-entry-bytes=1MiB")
        return name

    def serve(self, space):
        process = Process(os.environ["DIFATO"], "etcd", "--space", space, f"--listen={HOST}:0")
        self.addCleanup(process.close)
        return Store(process, process.line().split()[-1])

    def import_into(self, space, file, *flags):
        return json.loads(
            difato("etcd", "import", file, "--space", space, "--client=0", "--json", *flags)
        )

    def refuses(self, space, file, cause, client=0):
        """Returns the sentence."""
        show = ["space", "show", space, "--client=0", "--json"]
        before = difato(*show)
        done = subprocess.run(
            [os.environ["DIFATO"], "etcd", "import", file, "--space", space, f"--client={client}"],
            capture_output=True,
            text=True,
            timeout=PATIENCE_S,
        )
        # A server that lies is named in a line of its own, and a slow run shows its progress.
        lines = [
            line
            for line in done.stderr.splitlines()
            if "ignored from server" not in line and not line.endswith("%")
        ]
        self.assertEqual((done.returncode, done.stdout, len(lines)), (2, "", 1), done.stderr)
        self.assertIn(cause, lines[0])
        self.assertEqual(difato(*show), before)
        return lines[0]

    def test_keys_and_leases_move_in_and_out_and_in_again(self):
        space, (revision, _) = self.new_space(), self.state
        front = self.serve(space)
        done = self.import_into(space, self.file)
        self.assertEqual((done["revision"], done["leases"]), (revision, 2))
        self.assertEqual(front.dump(self.compacted), self.source.dump(self.compacted))
        self.assertEqual(front.first_events(revision - 1), self.source.first_events(revision - 1))

        saved, again = front.save(), self.new_space("-again")
        status = json.loads(run("etcdctl", "snapshot", "status", saved, "-w", "json"))
        self.assertEqual(status["revision"], revision)
        self.import_into(again, saved)
        back = self.start_etcd(saved)
        self.assertEqual(back.first_events(revision), self.source.first_events(revision))
        for store in front, back, self.serve(again):
            self.assertEqual(store.dump(), self.state)
            lease = store.ask("lease/timetolive", ID=7, keys=True)
            self.assertEqual((lease["grantedTTL"], lease["keys"]), ("600", [encode("leased")]))
            self.assertEqual(store.ask("lease/keepalive", ID=7)["result"]["TTL"], "600")
            store.ask("lease/revoke", ID=7)
            rest = [kv for kv in self.state[1] if kv["key"] != encode("leased")]
            self.assertEqual(store.dump(), (revision + 1, rest))

    def test_a_running_front_end_goes_on_with_old_and_new_watches(self):
        space, (revision, _) = self.new_space(), self.state
        front = self.serve(space)
        with front.lines("watch", create_request={"key": "AA==", "range_end": "AA=="}) as old:
            self.assertTrue(json.loads(old.readline())["result"]["created"])
            self.import_into(space, self.file)
            self.assertEqual(front.first_events(revision), self.source.first_events(revision))
            # The snapshot lacks the first changes that this watch needs.
            ended = json.loads(old.readline())["result"]
            self.assertEqual(int(ended["compact_revision"]), self.compacted)

    def test_a_snapshot_has_one_revision_while_writes_go_on(self):
        front, stop = self.serve(self.new_space()), threading.Event()
        # It takes several pages to read, and its tree has three levels.
        for i in range(110):
            front.put_all([put(f"m/{i}", "v" * 40_000)])

        def write():
            while not stop.is_set():
                front.put_all([put("a", "first"), put("z", "last")])

        writer = threading.Thread(target=write)
        writer.start()
        try:
            until(lambda: "kvs" in front.ask("kv/range", key=encode("a")))
            saved = front.save()
        finally:
            stop.set()
            writer.join()
        back = self.start_etcd(saved)
        revision, keys = back.dump()
        self.assertEqual(keys, front.dump(revision)[1])
        # etcd can take the whole tree apart.
        back.etcdctl("del", "--prefix", "m/")
        back.etcdctl("compact", "--physical", revision + 1)
        run("etcdctl", "snapshot", "status", back.save())

    def test_an_empty_space_is_saved_as_json(self):
        with self.serve(self.new_space()).lines("maintenance/snapshot") as lines:
            pieces = [base64.b64decode(json.loads(line)["result"]["blob"]) for line in lines]
        file = Path(tempfile.mkdtemp(), "snapshot.db")
        file.write_bytes(b"".join(pieces))
        self.assertEqual(self.start_etcd(file).dump(), (1, []))

    def test_a_bad_file_changes_nothing(self):
        space, good, folder = self.new_space(), self.file.read_bytes(), Path(tempfile.mkdtemp())
        value = good.index(b"x" * 1000)
        for contents, cause in [
            (b"", "is empty"),
            (b"key=value\n", "is not a snapshot of etcd"),
            (b"difato backup 2\n" + bytes(100), "is a backup of DifATo"),
            (gzip.compress(good), "unpack it if it is packed"),
            (good[:50], "is truncated"),
            (good[:8192], "is truncated"),
            (good[:-1], "is truncated"),
            (good[:-32], "has no hash"),
            (good + b"\n", "bytes were added"),
            (good[:30] + b"!" + good[31:], "is damaged"),
            (good[:value] + b"y" + good[value + 1 :], "its hash does not match"),
        ]:
            (folder / "bad.db").write_bytes(contents)
            self.refuses(space, folder / "bad.db", cause)
        os.mkfifo(folder / "pipe")
        self.refuses(space, folder / "pipe", "is a pipe")
        self.refuses(space, folder, "is a folder")
        self.refuses(space, folder / "missing", "No such file")

    def test_it_needs_the_right_and_an_empty_space_and_never_lowers_the_revision(self):
        space = self.new_space()
        difato("space", "change", space, "--client=0", "--users=0-31")
        self.refuses(space, self.file, "needs the right administer", client=1)
        self.import_into(space, self.file)
        difato("space", "change", space, "--client=0", "--take=1-9")
        self.follow(self.refuses(space, self.file, "is not empty"))
        self.assertGreater(self.import_into(space, self.file)["revision"], self.state[0] + 1)
        self.assertEqual(self.serve(space).dump()[1], self.state[1])

    def follow(self, sentence):
        difato(*sentence.split("`")[1].split()[1:])

    def test_the_advice_for_a_snapshot_that_is_too_large_works(self):
        space = self.new_space()
        difato(
            "space",
            "change",
            space,
            "--client=0",
            "--bytes=200KiB",
            "--per-client=100KiB",
            "--max-entry-bytes=64KiB",
        )
        self.follow(self.refuses(space, self.file, 'has 200005 bytes under the key "large"'))
        self.follow(self.refuses(space, self.file, "holds 100.00 KiB"))
        self.import_into(space, self.file)

    def test_old_values_take_no_room_and_users_need_a_flag(self):
        space, etcd = f"plain-{self.version[-1]}", self.start_etcd()
        difato("space", "create", space, "--client=0", "--per-client=100KiB", "--plain")
        for _ in range(5):
            # This space is plain, and run.py searches the servers for values of the letter v.
            etcd.put_all([put("one", "p" * 60_000)])
        etcd.etcdctl("role", "add", "reader")
        file = etcd.save()
        self.refuses(space, file, "0 users and 1 role, which need an encrypted space")
        self.assertEqual(self.import_into(space, file, "--ignore-users")["changes"], 5)

    def test_what_only_the_history_has_is_refused_until_a_compaction(self):
        space, etcd = self.new_space(), self.start_etcd()
        difato("space", "change", space, "--client=0", "--per-client=100KiB")
        for puts, cause in [
            ([put(key, "v" * 60_000) for key in "ab"], "point of its history"),
            ([put("k" * 20_000, "")], "at most 16384; delete it, write any other key"),
        ]:
            etcd.put_all(puts)
            etcd.ask("kv/deleterange", key="AA==", range_end="AA==")
            self.refuses(space, etcd.save(), cause)
            if "other key" in cause:
                etcd.put_all([put("other", "")])
            etcd.etcdctl("compact", "--physical", etcd.dump()[0])
        self.assertEqual(self.import_into(space, etcd.save())["revision"], 6)

    def test_an_interrupted_import_changes_nothing(self):
        space, folder = self.new_space(), Path(tempfile.mkdtemp())
        # Its hash takes minutes to check, and its holes take no room.
        with (folder / "long.db").open("wb") as file:
            file.write(self.file.read_bytes())
            file.truncate((1 << 39) + 32)
        process = Process(
            os.environ["DIFATO"],
            "etcd",
            "import",
            folder / "long.db",
            "--space",
            space,
            "--client=0",
            stderr=subprocess.STDOUT,
        )
        self.addCleanup(process.close)
        self.assertRegex(process.line(), r"checking the hash: \d+%")
        process.send_signal(signal.SIGINT)
        self.assertEqual(process.wait(PATIENCE_S), 130)
        self.assertEqual(self.import_into(space, self.file)["revision"], self.state[0])


@unittest.skipUnless("OLDER_ETCD" in os.environ, "it needs the folder of etcd 3.4")
class MovingWithOlderEtcd(Moving):
    version = "3.4"

    @classmethod
    def setUpClass(cls):
        path = f"{os.environ['OLDER_ETCD']}:{os.environ['PATH']}"
        cls.enterClassContext(mock.patch.dict(os.environ, PATH=path))
        super().setUpClass()
