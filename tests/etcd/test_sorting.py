"""Ranges that the servers filter and sort, and the bytes that they and a lock's queue cost.

A front end also asks for the servers' status, so a test repeats its calls until their cost is low.
"""

import base64
import random
import re
from functools import partial
from statistics import median

from accounts import Accounts, difato, keys, only_difato
from callers import Caller, message_type, prefix, to_protobuf
from harness import PATIENCE_S, run, until
from test_bundles import together

ASCEND, DESCEND = 1, 2
KEY, VERSION, CREATE, MOD, VALUE = range(5)
FIELDS = ["key", "version", "create_revision", "mod_revision", "value"]
FIRST_CREATED = {"sort_target": CREATE, "sort_order": ASCEND, "limit": 1}
LAST_CREATED = FIRST_CREATED | {"sort_order": DESCEND}
EXPIRED = 2, "mutex: session is expired"


def traffic(endpoint):
    """The bytes that a front end has sent to the servers, and has received from them."""
    port = endpoint.url.rpartition(":")[2]
    sockets = run("ss", "-tinpHO", f"sport != :{port}").splitlines()
    own = "".join(line for line in sockets if f"pid={endpoint.process.pid}," in line)
    return sum(map(int, re.findall(r"bytes_(?:acked|received):(\d+)", own)))


def cost(endpoint, calls):
    before = traffic(endpoint)
    calls()
    moved = traffic(endpoint) - before
    # Otherwise a connection was renewed, and its count is lost.
    return moved if moved > 0 else cost(endpoint, calls)


def call(caller, method, request):
    """Returns the protobuf message, which is quicker than JSON for a long list."""
    start = caller.endpoint.channel.unary_unary(f"/etcdserverpb.KV/{method}")
    answer = start(to_protobuf(method, request), timeout=PATIENCE_S)
    return message_type(method, "Response").FromString(answer)


def put_all(caller, names, value=b""):
    """Writes 100 keys with each revision."""
    for at in range(0, len(names), 100):
        puts = [{"request_put": {"key": key, "value": value}} for key in names[at : at + 100]]
        call(caller, "Txn", {"success": puts})


def expected(entries, request):
    """The entries and `more` of a range, from all its entries in the order of their keys."""

    def admits(entry, name):
        number = getattr(entry, name)
        return request.get(f"min_{name}", 0) <= number <= (request.get(f"max_{name}") or number)

    found = [it for it in entries if admits(it, "create_revision") and admits(it, "mod_revision")]
    field = FIELDS[request.get("sort_target", KEY)]
    found.sort(key=lambda it: getattr(it, field), reverse=request.get("sort_order") == DESCEND)
    limit = request.get("limit") or len(found)
    return found[:limit], len(found) > limit


@only_difato
class Ranges(Accounts):
    def setUp(self):
        super().setUp()
        self.space = self.new_space()
        difato("space", "change", self.space, "--client=0", "--bytes=64MiB", "--per-client=64MiB")
        self.a = self.serve(self.space)
        self.root = Caller(self.a)

    def test_the_oldest_of_20000_jobs_moves_under_100_kb(self):
        jobs = [b"jobs/%05d" % (number * 7919 % 20_000) for number in range(20_000)]
        put_all(self.root, jobs[:1], b"v" * 1000)
        put_all(self.root, jobs[1:-1], b"v" * 1000)
        revision = int(self.root.Put(key=jobs[-1], value=b"v" * 1000)["header"]["revision"])
        oldest = prefix(b"jobs/") | FIRST_CREATED

        def check(method, request, job):
            answer = self.root.call(method, request)
            answer = answer["responses"][-1]["response_range"] if method == "Txn" else answer
            answer = answer.get("range_response", answer)
            self.assertEqual((keys(answer), answer["count"]), ([job], "20000"))

        put = {"request_put": {"key": b"worker"}}
        for method, request, job in [
            ("Range", oldest, jobs[0]),
            ("Range", oldest | {"serializable": True}, jobs[0]),
            ("Range", oldest | {"revision": revision}, jobs[0]),
            ("Range", oldest | {"sort_target": MOD, "sort_order": DESCEND}, jobs[-1]),
            ("Range", oldest | {"sort_target": VERSION}, b"jobs/00000"),
            ("Range", prefix(b"jobs/") | {"min_mod_revision": revision}, jobs[-1]),
            ("RangeStream", oldest | {"sort_order": 0}, jobs[0]),
            ("Txn", {"success": [put, {"request_range": oldest}]}, jobs[0]),
        ]:
            with self.subTest(method=method, request=request):
                calls = partial(check, method, request, job)
                until(lambda calls=calls: cost(self.a, calls) < 100_000)

    def test_answers_of_several_pages_are_those_of_the_whole_list(self):
        dice = random.Random(1)
        names = [b"k/%05d" % number for number in range(17_000)]
        put_all(self.root, dice.sample(names, len(names)))
        for value in b"321":
            put_all(self.root, dice.sample(names, 700), bytes([value]))
        earlier = call(self.root, "Range", prefix(b"k/"))
        self.root.DeleteRange(key=names[7000], range_end=names[8500])
        put_all(self.root, dice.sample(names, 700), b"0")
        now = call(self.root, "Range", prefix(b"k/"))
        bounds = [f"{end}_{name}" for end in ("min", "max") for name in FIELDS[2:4]]
        for _ in range(100):
            whole = dice.choice([earlier, now])
            request = prefix(b"k/") | {
                "revision": whole.header.revision if whole is earlier else 0,
                "sort_target": dice.randrange(5),
                "sort_order": dice.randrange(3),
                "limit": dice.choice([0, 1, 1, 2, 7, 150, 9000]),
            }
            for bound in dice.sample(bounds, dice.randrange(3)):
                request[bound] = dice.randint(-1, now.header.revision)
            if dice.random() < 0.7:
                found = call(self.root, "Range", request)
            else:
                # The front end decides a comparison of an encrypted value.
                compare = [{"key": names[0], "target": "VALUE", "value": b"other"}]
                txn = {"compare": compare, "failure": [{"request_range": request}]}
                found = call(self.root, "Txn", txn).responses[0].response_range
            is_equal = (list(found.kvs), found.more) == expected(whole.kvs, request)
            self.assertTrue(is_equal and found.count == whole.count, request)

        # A range between two writes sees only the first.
        newest = {"request_range": prefix(b"k/") | LAST_CREATED}
        first, second = ({"request_put": {"key": key}} for key in (b"k/y", b"k/x"))
        answers = self.root.Txn(success=[first, newest, second, newest])["responses"]
        found = [it["response_range"] for it in answers[1::2]]
        self.assertEqual(list(map(keys, found)), [[b"k/y"], [b"k/x"]])
        self.assertEqual([int(it["count"]) - now.count for it in found], [1, 2])

    def test_keys_that_etcd_does_not_see_do_not_use_up_the_limit(self):
        for field in "123":
            key = f"hex:{b'k/hidden'.hex()}/{field}"
            difato("put", "--space", self.space, "--client=0", key, "value")
        put_all(self.root, [b"k/shown"])
        answer = self.root.Range(**prefix(b"k/"), **FIRST_CREATED)
        self.assertEqual((keys(answer), answer.get("more")), ([b"k/shown"], None))


class Queues(Accounts):
    def setUp(self):
        super().setUp()
        self.start(enable=False)
        self.other = Caller(self.b)

    def key_of(self, name, lease):
        return b"%s/%x" % (name, int(lease))

    def join(self, name, lease, method="Lock"):
        """Returns the waiting call, once it has written its key."""

        def version():
            return self.other.Range(key=self.key_of(name, lease)).get("kvs", [{}])[0].get("version")

        before = version()
        waiting = self.open(self.root, method, name=name, lease=lease)
        until(lambda: version() != before)
        return waiting

    @only_difato
    def test_joining_costs_the_same_with_100_contenders_as_with_2000(self):
        for name, count in (b"short", 100), (b"longs", 2000):
            together(self.other, "Put", [{"key": b"%s/%016x" % (name, n)} for n in range(count)])
        lease = self.lease()

        def by_service(method, name):
            waiting = self.join(name, lease, method)
            self.other.DeleteRange(key=self.key_of(name, lease))
            with self.refused(EXPIRED):
                waiting.next()

        def as_go_does(name):
            key, queue = self.key_of(name, lease), prefix(name + b"/")
            owner = {"request_range": queue | FIRST_CREATED}
            for is_new in True, False:
                answer = self.root.Txn(
                    compare=[{"key": key, "target": "CREATE", "create_revision": 0}],
                    success=[{"request_put": {"key": key, "lease": lease}}, owner],
                    failure=[{"request_range": {"key": key}}, owner],
                )
                self.assertEqual(answer.get("succeeded", False), is_new)
                self.assertEqual(len(keys(answer["responses"][1]["response_range"])), 1)
            before = int(answer["header"]["revision"]) - 1
            ahead = self.root.Range(**queue, **LAST_CREATED, max_create_revision=before)
            self.assertNotIn(keys(ahead), [[], [key]])
            self.other.DeleteRange(key=key)

        def ratio(calls):
            """Medians, because a call returns before the slowest server's bytes have arrived."""
            queues = b"short", b"longs"
            rounds = [[cost(self.a, partial(calls, queue)) for queue in queues] for _ in range(9)]
            short, long = map(median, zip(*rounds, strict=True))
            return long / short

        for name, calls in {
            "Lock": partial(by_service, "Lock"),
            "Campaign": partial(by_service, "Campaign"),
            "Go": as_go_does,
            "Leader": lambda name: self.root.Leader(name=name),
        }.items():
            with self.subTest(name):
                until(lambda calls=calls: ratio(calls) < 1.1)

    def test_a_repeated_call_keeps_its_place_in_a_long_queue(self):
        ahead = [b"q/ahead-%02d" % number for number in range(25)]
        for key in ahead:
            self.other.Put(key=key)
        lease = self.lease()
        self.other.Put(key=self.key_of(b"q", lease), lease=lease)
        put_all(self.other, [b"q/behind-%02d" % number for number in range(25)])
        waiting = self.join(b"q", lease)
        for key in reversed(ahead):
            freed = self.other.DeleteRange(key=key)["header"]["revision"]
        self.assertGreaterEqual(int(waiting.next()["header"]["revision"]), int(freed))
        held = self.root.Lock(name=b"q", lease=lease)
        self.assertEqual(base64.b64decode(held["key"]), self.key_of(b"q", lease))

    @only_difato
    def test_keys_of_one_revision_lead_in_their_order(self):
        for before, after in (30, 0), (0, 30), (3, 30):
            name, lease = b"tie-%d" % before, self.lease()
            ahead = [b"%s/-%02d" % (name, number) for number in range(before)]
            behind = [b"%s/z%02d" % (name, number) for number in range(after)]
            self.other.Put(key=name + b"/oldest")
            put_all(self.other, [*ahead, self.key_of(name, lease), *behind])
            waiting = self.join(name, lease)
            for key in *ahead, name + b"/oldest":
                freed = self.other.DeleteRange(key=key)["header"]["revision"]
            self.assertGreaterEqual(int(waiting.next()["header"]["revision"]), int(freed))
