"""One run: etcd and two front ends get the same calls, and must give the same answers."""

import time
from collections import Counter, deque
from contextlib import ExitStack, closing
from copy import deepcopy
from pprint import pformat

from harness import PATIENCE_S

from . import known, wire
from .generator import PASSWORDS, ROLES, USERS, Generator
from .known import Call, code, comparable
from .stores import EVERYTHING, merged, new_space, start_etcd, start_front_end
from .watches import Stream

WEIGHTS = {"data": 85, "watch": 2, "compact": 0.5, "short lease": 0.5, "read": 4, "change": 8}
MAX_STREAMS = 3
# No token grows old during a run.
FLAGS = ["--auth-token-ttl=3600"]
UNIMPLEMENTED = 12


def can_stream(request):
    """etcd 3.7 refuses filters in a stream, and any explicit order but that of ascending keys."""
    order = request.get("sort_order", 0), request.get("sort_target", 0)
    has_filter = any(value for name, value in request.items() if name.startswith(("min_", "max_")))
    return not has_filter and (order[0] == 0 or order == (1, 0))


def left_to_servers(request):
    """What the servers do for this range, instead of the front end."""
    if not request.get("range_end") or request.get("count_only"):
        return
    if any(value for name, value in request.items() if name.startswith(("min_", "max_"))):
        yield "filtered by the servers"
    if request.get("limit", 0) > 0 and request.get("sort_target") in (1, 2, 3):
        yield "sorted by the servers"


class Run(ExitStack):
    def __init__(self, seed, users):
        super().__init__()
        self.random, self.users = Generator(seed), users
        # What has happened how often, and the last calls.
        self.seen, self.recent = Counter(), deque(maxlen=12)
        # The pairs of tokens and of streams have etcd's first.
        self.tokens, self.streams = {}, []
        self.passwords, self.enabled = {}, False
        self.etcd_stack, self.front_stack = (self.enter_context(ExitStack()) for _ in range(2))

    def start(self):
        self.etcd = start_etcd(self.etcd_stack, *FLAGS)
        self.serve(new_space(self.users))
        if not self.users:
            return
        self.change("UserAdd", {"name": "root", "password": PASSWORDS[0]})
        self.change("UserGrantRole", {"user": "root", "role": "root"})
        for user, role in zip(USERS, ROLES, strict=True):
            self.change("UserAdd", {"name": user, "password": self.random.choice(PASSWORDS)})
            self.change("RoleAdd", {"name": role})
            self.change("UserGrantRole", {"user": user, "role": role})
            for _ in range(3):
                self.change("RoleGrantPermission", self.random.permission() | {"name": role})
        self.change("AuthEnable", {})

    def serve(self, space):
        self.front_stack.close()
        self.fronts = [start_front_end(self.front_stack, space, *FLAGS) for _ in range(2)]

    def fail(self, what, theirs, ours):
        lines = [*map(str, self.recent), what, "etcd:", pformat(theirs), "DifATo:", pformat(ours)]
        raise AssertionError("\n".join(["the last calls:", *lines]))

    def verdict(self, call, theirs, ours):
        """Names the outcome, unless the answers differ in an unknown way."""
        theirs, ours = comparable(call, theirs), comparable(call, ours)
        if theirs == ours:
            return f"{call.method} {code(ours)}"
        rows = (row for row in known.TABLE if row.explains and row.explains(call, theirs, ours))
        return next((row.name for row in rows), None)

    def check(self, call, theirs, ours):
        if not (verdict := self.verdict(call, theirs, ours)):
            self.fail(f"the answers differ for\n{pformat(call)}", theirs, ours)
        self.seen[verdict] += 1

    def for_etcd(self, call):
        request = deepcopy(call.request)
        for row in known.TABLE:
            for part in known.parts(request) if row.rewrites else []:
                before = dict(part)
                row.rewrites(call.method, part)
                self.seen[row.name] += part != before
        return request

    def both(self, method, request, caller="root"):
        """Makes a call at etcd and at one front end. Returns both answers."""
        call, front = Call(method, request, caller), self.random.choice(self.fronts)
        tokens = self.tokens.get(caller, (None, None))
        how = "call_json" if self.random.chance(0.1) and wire.METHODS[method][3] else "call"
        self.recent.append((how, *call))
        ours = getattr(front, how)(method, request, tokens[1])
        if method == "Range":
            self.repeat_as_stream(front, request, tokens[1])
        for row in known.TABLE:
            if row.refuses and row.refuses(call):
                if not code(ours):
                    self.fail(f"it must be refused: {row.name}", None, ours)
                self.seen[row.name] += 1
                return ours, ours
        theirs = getattr(self.etcd, how)(method, self.for_etcd(call), tokens[0])
        deadline = time.monotonic() + PATIENCE_S
        # Such a read may be old for a while, as at a member of etcd that lags.
        while request.get("serializable") and time.monotonic() < deadline:
            if self.verdict(call, theirs, ours):
                break
            ours = getattr(front, how)(method, request, tokens[1])
        self.check(call, theirs, ours)
        if not code(theirs):
            self.seen.update(name for it in known.parts(request) for name in left_to_servers(it))
            revision = theirs.get("header", {}).get("revision", 0)
            self.random.revision = max(self.random.revision, revision)
        return theirs, ours

    def repeat_as_stream(self, front, request, token):
        """etcd 3.5 has no `RangeStream`, so it must equal our `Range`, which must equal etcd's."""
        deadline = time.monotonic() + PATIENCE_S
        while True:
            whole = front.call("Range", request, token)
            streamed = merged(front.stream("RangeStream", request, token))
            if not can_stream(request) and code(streamed) == UNIMPLEMENTED:
                self.seen["refused streams"] += 1
                return
            if streamed == whole and (can_stream(request) or code(whole)):
                self.seen[f"RangeStream {code(streamed)}"] += 1
                return
            if not request.get("serializable") or time.monotonic() > deadline:
                self.fail(f"Range (first) and its stream differ for {request}", whole, streamed)

    def caller(self, root=0.45):
        if self.random.chance(root):
            return "root"
        return self.random.choice(["nobody", "old", "forged"] if self.random.chance(0.1) else USERS)

    def log_in(self, name, password):
        answers = self.both("Authenticate", {"name": name, "password": password}, "nobody")
        if not any(map(code, answers)):
            self.tokens["old"] = self.tokens.get(name, (None, None))
            self.tokens[name] = tuple(answer["token"] for answer in answers)

    def log_in_all(self):
        self.tokens["forged"] = ("forged.1", "forged.1")
        for name, password in self.passwords.items():
            self.log_in(name, password)

    def granted(self, role):
        """The keys of a role's permissions, in etcd's order."""
        answer = self.etcd.call("RoleGet", {"role": role}, self.root_tokens()[0])
        return [] if code(answer) else list(map(known.span, answer.get("perm", [])))

    def would_be_kept_twice(self, grant):
        new = known.span(grant.get("perm", {}))
        return new in [old for old in self.granted(grant["name"]) if old[0] == new[0]][1:]

    def root_tokens(self):
        return self.tokens.get("root", (None, None))

    def change(self, method, request, caller="root"):
        """Changes users or roles."""
        if method == "RoleGrantPermission" and self.would_be_kept_twice(request):
            self.seen["a permission that is granted again"] += 1
            return
        self.compare_events()
        if code(self.both(method, request, caller)[0]):
            return
        if "password" in request:
            self.passwords[request["name"]] = request["password"]
        if method in ("AuthEnable", "AuthDisable"):
            self.enabled = method == "AuthEnable"
        if method == "AuthEnable":
            self.log_in_all()
        elif "password" in request and (request["name"] == "root" or self.random.chance(0.7)):
            self.log_in(request["name"], request["password"])
        self.end_watches_without_right()

    def end_watches_without_right(self):
        """A front end must end exactly the watches that etcd would no longer create."""
        for theirs, ours, token in self.streams:
            with closing(Stream(self.etcd, token)) as probe:
                for watch, request in list(theirs.open.items()):
                    if "canceled" in probe.create(request | {"start_revision": 0, "watch_id": 0}):
                        theirs.cancel(watch)
                        ours.until_ended(watch)
                        assert ours.log[watch][-1].pop("cancel_reason")
                        self.seen["a watch that loses its right"] += 1

    def watch(self, caller, requests):
        if len(self.streams) == MAX_STREAMS:
            self.close_streams(1)
        tokens = self.tokens.get(caller, (None, None))
        theirs = Stream(self.etcd, tokens[0], notes_answers=True)
        ours = Stream(self.random.choice(self.fronts), tokens[1], notes_answers=True)
        self.callback(theirs.close)
        self.callback(ours.close)
        self.streams.append((theirs, ours, tokens[0]))
        for request in requests:
            self.recent.append(call := Call("Watch", request, caller))
            self.check(call, theirs.create(self.for_etcd(call)), ours.create(request))

    def compare_events(self):
        for theirs, ours, _ in self.streams:
            requests = dict(theirs.open)
            theirs.catch_up(self.random.revision)
            ours.catch_up(self.random.revision)
            for watch, log in theirs.log.items():
                if log != ours.log[watch]:
                    self.fail(f"the events differ for {requests.get(watch)}", log, ours.log[watch])
                self.seen["events"] += sum("kv" in entry for entry in log)
                self.seen["live answers"] += sum("answer" in entry for entry in log)
                self.seen["compacted watches"] += sum("compact_revision" in entry for entry in log)
                log.clear()
                ours.log[watch].clear()

    def close_streams(self, count=MAX_STREAMS):
        self.compare_events()
        for theirs, ours, _ in self.streams[:count]:
            theirs.close()
            ours.close()
        del self.streams[:count]

    def compact(self, request, caller="root"):
        # etcd looks for `prev_kv` when it sends an event, and ends a watch that is behind.
        self.compare_events()
        if not code(self.both("Compact", request, caller)[0]):
            self.random.compacted = request["revision"]
            self.watch_history()

    def watch_history(self):
        starts = [self.random.compacted + offset for offset in (-1, 0, 1)]
        self.watch("root", [EVERYTHING | {"start_revision": n, "prev_kv": True} for n in starts])

    def grant_and_revoke(self, request):
        """The lease may have ended by itself, and each store may have chosen its number."""
        answers, tokens = self.both("LeaseGrant", request), self.root_tokens()
        for store, answer, token in zip((self.etcd, self.fronts[0]), answers, tokens, strict=True):
            store.call("LeaseRevoke", {"ID": answer["ID"]}, token)

    def step(self):
        random = self.random
        [kind] = random.choices(list(WEIGHTS), WEIGHTS.values())
        if kind == "watch":
            self.watch(self.caller(), [random.watch() for _ in range(random.randint(1, 4))])
        elif kind == "compact":
            self.compact(random.compaction(), self.caller(root=0.8))
        elif kind == "short lease":
            self.grant_and_revoke(random.short_lease())
        elif kind == "read":
            self.both(*random.policy_read(), self.caller())
        elif kind == "data" or not self.users:
            caller = self.caller()
            method, request = random.data_call()
            # If only one store allowed such a write, they would no longer have the same data.
            if method == "Txn" and any(map(known.is_empty, known.parts(request))):
                caller = "root"
            self.both(method, request, caller)
        elif not self.enabled and random.chance(0.3):
            self.change("UserAdd", {"name": "root", "password": random.choice(PASSWORDS)})
            self.change("UserGrantRole", {"user": "root", "role": "root"})
            self.change("AuthEnable", {})
        elif random.chance(0.15):
            login = random.login()
            right = self.passwords.get(login["name"], "")
            self.log_in(login["name"], right if random.chance(0.6) else login["password"])
        elif random.chance(0.1) and (spans := self.granted(role := random.role())):
            key, end = random.choice(spans)
            self.change("RoleRevokePermission", {"role": role, "key": key, "range_end": end})
        else:
            self.change(*random.policy_change(), self.caller(root=0.9))

    def steps(self, count):
        for _ in range(count):
            self.step()
        self.compare_state()
        self.close_streams()

    def compare_state(self):
        for _ in range(3):
            self.seen["large transactions"] += not code(
                self.both("Txn", self.random.large_txn())[0]
            )
        self.both("Range", EVERYTHING)
        for lease in self.both("LeaseLeases", {})[0].get("leases", []):
            self.both("LeaseTimeToLive", lease | {"keys": True})
        self.both("AuthStatus", {})
        for name in self.both("UserList", {})[0].get("users", []):
            self.both("UserGet", {"name": name})
        for role in self.both("RoleList", {})[0].get("roles", []):
            self.both("RoleGet", {"role": role})
        self.watch_history()

    def compact_at_a_delete(self):
        self.both("Put", {"key": b"a"})
        self.both("Put", {"key": b"b"})
        self.both("DeleteRange", {"key": b"a", "range_end": b"c"})
        self.compact({"revision": self.random.revision, "physical": self.random.chance(0.5)})

    def move_in(self):
        """Goes on with a new space, which has imported a snapshot of etcd."""
        if self.random.chance(0.5):
            self.compact_at_a_delete()
        self.steps(self.random.randint(0, 20))
        self.serve(new_space(self.users, self.etcd.save(self.root_tokens()[0])))
        self.after_a_move()

    def move_out(self):
        """Goes on with a new etcd, which was restored from a snapshot of a front end."""
        # That snapshot has no earlier history.
        self.compact_at_a_delete()
        self.close_streams()
        snapshot = self.fronts[0].save(self.root_tokens()[1])
        self.etcd_stack.close()
        self.etcd = start_etcd(self.etcd_stack, *FLAGS, snapshot=snapshot)
        self.after_a_move()

    def after_a_move(self):
        self.recent.append("a snapshot has moved")
        self.tokens.clear()
        self.log_in_all()
        self.compare_state()
