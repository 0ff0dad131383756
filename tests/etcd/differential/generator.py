"""Makes requests from a seed. Few keys and names are used, so that requests meet each other."""

import random

# etcd's sort keeps the order of equal entries only up to 12 of them.
KEYS = [
    b"\0",
    b"a",
    b"a\0",
    b"a/1",
    b"a/2",
    b"a0",
    b"b",
    b"b/1",
    b"b/\xff",
    b"c",
    b"\xff",
    b"\xff\0",
]
RANGES = [(b"a", b"b"), (b"a/", b"a0"), (b"b", b"c"), (b"b/", b"b0"), (b"b", b"\0"), (b"\0", b"\0")]
VALUES = [b"", b"\0", b"1", b"10", b"2", b"\xff", b"\0" * 41]
ODD = [-(2**63), -(2**31) - 1, -2, -1, 2**31, 2**32 + 1, 2**63 - 2, 2**63 - 1]
LEASES = [1, 2, 3, -1, 2**63 - 1, -(2**63)]
# No lease may end by itself during a run.
TTLS = [3600, 3601, 86_400, 2**31, 9_000_000_000, 9_000_000_001, 2**63 - 1]
USERS = ["ann", "bob", "zoë"]
ROLES = ["first", "second", "third/ü"]
PASSWORDS = ["one", "two", "pass word ü", "x" * 72]
OPERANDS = ["version", "create_revision", "mod_revision", "value", "lease"]
GREATER, LESS = 1, 2
# The defaults of etcd's `--max-txn-ops` and `--max-request-bytes`.
MAX_OPERATIONS = 128
MAX_REQUEST_BYTES = 3 << 19


class Generator(random.Random):
    # The run keeps these up to date.
    revision = 1
    compacted = 0

    def chance(self, share):
        return self.random() < share

    def some(self, **fields):
        """Each field is `(share, function)`. Returns those that come up."""
        return {name: make() for name, (share, make) in fields.items() if self.chance(share)}

    def flags(self, **shares):
        return {name: True for name, share in shares.items() if self.chance(share)}

    def key(self):
        return b"" if self.chance(0.004) else self.choice(KEYS)

    def keys(self, single=0.4):
        if self.chance(single):
            return {"key": self.key()}
        if self.chance(0.6):
            return dict(zip(("key", "range_end"), self.choice(RANGES), strict=True))
        ends = [self.key(), self.choice(KEYS)]
        key, end = sorted(ends) if self.chance(0.8) else ends
        return {"key": key, "range_end": end}

    def number(self, most):
        return self.choice(ODD) if self.chance(0.1) else self.randint(0, most)

    def some_revision(self):
        if self.chance(0.1):
            return self.choice(ODD)
        if self.chance(0.5):
            return self.choice([self.compacted, self.revision]) + self.randint(-1, 1)
        return self.randint(max(self.compacted, self.revision - 30), self.revision)

    def enum(self, count):
        return self.choice([-1, count, 2**31 - 1]) if self.chance(0.01) else self.randrange(count)

    def lease(self):
        return self.choice(LEASES)

    def range(self):
        bounds = [f"{end}_{of}_revision" for end in ("min", "max") for of in ("mod", "create")]
        return (
            self.keys(single=0.2)
            | self.flags(serializable=0.1, keys_only=0.15, count_only=0.1)
            | self.some(
                limit=(0.5, lambda: self.number(5)),
                revision=(0.2, self.some_revision),
                sort_order=(0.5, lambda: self.enum(3)),
                sort_target=(0.5, lambda: self.enum(5)),
                **dict.fromkeys(bounds, (0.07, self.some_revision)),
            )
        )

    def put(self):
        request = {"key": self.key()} | self.flags(
            prev_kv=0.3, ignore_value=0.05, ignore_lease=0.05
        )
        return request | self.some(
            value=(0.1 if "ignore_value" in request else 1, lambda: self.choice(VALUES)),
            lease=(0.1 if "ignore_lease" in request else 0.2, self.lease),
        )

    def delete(self):
        return self.keys(single=0.7) | self.flags(prev_kv=0.4)

    def compare(self):
        target = self.enum(5)
        # Now and then the operand is missing, or is that of another target.
        name = OPERANDS[target % 5] if self.chance(0.95) else self.choice(OPERANDS)
        make = {
            "version": lambda: self.number(3),
            "value": lambda: self.choice(VALUES),
            "lease": lambda: self.choice([0, *LEASES]),
        }.get(name, lambda: self.choice([0, self.some_revision()]))
        fields = {"target": target, "result": self.enum(4)} | self.keys(single=0.7)
        return fields | self.some(**{name: (0.95, make)})

    def operation(self, depth):
        if self.chance(0.003):
            return {}
        if depth < 3 and self.chance(0.2):
            return {"request_txn": self.txn(depth + 1)}
        kinds = [("range", self.range), ("put", self.put), ("delete_range", self.delete)]
        name, make = self.choices(kinds, [4, 4, 1])[0]
        return {f"request_{name}": make()}

    def txn(self, depth=0):
        return {
            "compare": [self.compare() for _ in range(self.choice([0, 1, 1, 1, 2]))],
            "success": [self.operation(depth) for _ in range(self.randint(0, 3))],
            "failure": [self.operation(depth) for _ in range(self.randint(0, 2))],
        }

    def large_txn(self):
        """A valid transaction at one of etcd's default limits: of depth, of width or of size."""
        return self.choices([self.deep_txn, self.wide_txn, self.heavy_txn], [4, 1, 1])[0]()

    def some_range(self):
        return dict(zip(("key", "range_end"), self.choice(RANGES), strict=True))

    def branches(self, wanted, other, tests=1):
        """A transaction whose comparisons lead to the operations `wanted`, on either side."""
        holding = [self.some_range() | {"result": GREATER, "version": -1} for _ in range(tests)]
        if self.chance(0.7):
            return {"compare": holding, "success": wanted, "failure": other}
        holding[-1]["result"] = LESS
        return {"compare": holding, "success": other, "failure": wanted}

    def deep_txn(self, left=MAX_OPERATIONS, widest=None):
        """The longest list of each level uses up that many operations for the levels inside it."""
        widest = widest or self.choice([1, 3, 20, 64, MAX_OPERATIONS])
        width = min(left, self.choice([widest, self.randint(1, widest)]))

        def reads():
            return [{"request_range": self.some_range()} for _ in range(width - 1)]

        last = {"request_put": {"key": self.choice(KEYS), "value": self.choice(VALUES)}}
        if left > width:
            last = {"request_txn": self.deep_txn(left - width, widest)}
        return self.branches([*reads(), last], reads(), width)

    def wide_txn(self):
        """Two levels that nest in every slot. A width of 64 gives the most steps, about 25,000."""
        outer = self.choice([64, self.randint(1, MAX_OPERATIONS - 1)])
        inner = MAX_OPERATIONS - outer

        def reads():
            return [{"request_range": {"key": self.choice(KEYS)}} for _ in range(inner)]

        def nested():
            return [{"request_txn": self.branches(reads(), reads(), inner)} for _ in range(outer)]

        return self.branches(nested(), nested(), outer)

    def heavy_txn(self):
        """Nearly as many bytes as a request may have. Its branch that runs stores none of them."""
        values = self.choice([1, 2, len(KEYS)])
        value = bytes((MAX_REQUEST_BYTES - 1000) // values)
        puts = [{"request_put": {"key": key, "value": value}} for key in KEYS[:values]]
        return self.branches([{"request_range": self.some_range()}], puts)

    def watch(self):
        return (
            self.keys(single=0.2)
            | self.flags(prev_kv=0.6, fragment=0.1)
            | self.some(
                start_revision=(0.6, self.some_revision),
                filters=(0.2, lambda: [self.enum(2) for _ in range(self.randint(1, 2))]),
                watch_id=(0.3, lambda: self.choice([1, 1, 2, -2, 2**63 - 1])),
            )
        )

    def compaction(self):
        return {"revision": self.some_revision()} | self.flags(physical=0.5)

    def short_lease(self):
        return {"ID": self.choice([0, 77]), "TTL": self.choice([-(2**63), -1, 0, 1, 4, 5, 6])}

    def pick(self, *table):
        """Each row is `(weight, method, function)`. Returns a method and its request."""
        _, method, make = self.choices(table, [row[0] for row in table])[0]
        return method, make()

    def data_call(self):
        return self.pick(
            (25, "Range", self.range),
            (25, "Put", self.put),
            (5, "DeleteRange", self.delete),
            (30, "Txn", self.txn),
            (5, "LeaseGrant", lambda: {"ID": self.lease(), "TTL": self.choice(TTLS)}),
            (2, "LeaseRevoke", lambda: {"ID": self.choice([0, *LEASES])}),
            (2, "LeaseKeepAlive", lambda: {"ID": self.choice([0, *LEASES])}),
            (3, "LeaseTimeToLive", lambda: {"ID": self.lease()} | self.flags(keys=0.7)),
            (1, "LeaseLeases", dict),
            (0.3, "MemberList", dict),
            (0.5, "HashKV", lambda: self.some(revision=(0.7, self.some_revision))),
        )

    def user(self):
        return self.choice(["root", "root", "nobody", ""] if self.chance(0.15) else USERS)

    def role(self):
        return self.choice(["root", "root", "nothing", ""] if self.chance(0.1) else ROLES)

    def login(self):
        name = self.user()
        password = "" if name != "root" and self.chance(0.05) else self.choice(PASSWORDS)
        return {"name": name, "password": password}

    def new_user(self):
        request = self.login()
        if request["name"] != "root" and self.chance(0.1):
            request["options"] = {"no_password": True}
        return request

    def permission(self):
        kind = self.enum(3) if self.chance(0.5) else 2
        return {"name": self.role()} | self.some(
            perm=(0.98, lambda: {"permType": kind} | self.keys(single=0.25))
        )

    def policy_read(self):
        return self.pick(
            (1, "AuthStatus", dict),
            (1, "UserList", dict),
            (1, "RoleList", dict),
            (3, "UserGet", lambda: {"name": self.user()}),
            (3, "RoleGet", lambda: {"role": self.role()}),
        )

    def policy_change(self):
        return self.pick(
            (6, "UserAdd", self.new_user),
            (1, "UserDelete", lambda: {"name": self.user()}),
            (2, "UserChangePassword", self.login),
            (8, "UserGrantRole", lambda: {"user": self.user(), "role": self.role()}),
            (3, "UserRevokeRole", lambda: {"name": self.user(), "role": self.role()}),
            (5, "RoleAdd", lambda: {"name": self.role()}),
            (1, "RoleDelete", lambda: {"role": self.role()}),
            (10, "RoleGrantPermission", self.permission),
            (3, "RoleRevokePermission", lambda: {"role": self.role()} | self.keys(single=0.2)),
            (1, "AuthEnable", dict),
            (1, "AuthDisable", dict),
        )
