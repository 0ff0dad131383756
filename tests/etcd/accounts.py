"""What the tests of users share: a new encrypted space with two front ends, and etcd's errors."""

import base64
import os
import tempfile
import unittest
from contextlib import contextmanager
from itertools import count
from pathlib import Path

from callers import Caller, Endpoint, Refused, prefix
from harness import HOST, PATIENCE_S, REAL_ETCD, Process, lone_etcd, run, until

NO_USER = 3, "etcdserver: user name is empty"
BAD_LOGIN = 3, "etcdserver: authentication failed, invalid user ID or password"
BAD_TOKEN = 16, "etcdserver: invalid auth token"
DENIED = 7, "etcdserver: permission denied"
NOT_ENABLED = 9, "etcdserver: authentication is not enabled"
TOO_MANY = 8, "etcdserver: too many requests"

# Each password begins with it. Its length is a multiple of 3, so its base64 is always the same.
SECRET = "Pa55-w0rd-0f"
only_difato = unittest.skipIf(REAL_ETCD, "etcd differs")
numbers = count(1)


def password(name):
    return f"{SECRET}-{name}"


def difato(*words, **options):
    return run(os.environ["DIFATO"], *words, **options)


def outcome(call, *arguments, **request):
    """Returns the code and the text of the refusal, or None."""
    try:
        call(*arguments, **request)
    except Refused as error:
        return error.args
    return None


def keys(answer):
    return [base64.b64decode(entry["key"]) for entry in answer.get("kvs", [])]


class Accounts(unittest.TestCase):
    """Each test has its own servers. Afterwards, no log may show a password or a token."""

    maxDiff = None

    def setUp(self):
        self.logs, self.tokens = [], set()
        self.addCleanup(self.check_logs)

    def check_logs(self):
        forms = SECRET, base64.b64encode(SECRET.encode()).decode(), SECRET.encode().hex()
        for log in [] if REAL_ETCD else self.logs:
            for secret in *forms, "$2a$", "$2b$", "panicked", *self.tokens:
                self.assertNotIn(secret, log.read_text())

    def new_space(self, *flags):
        name = f"{os.environ['SUITE']}-{os.getpid()}-{next(numbers)}"
        difato("space", "create", name, "--client=0", "--bytes=16MiB", "--per-client=16MiB", *flags)
        self.addCleanup(difato, "space", "delete", name, "--client=0", "--yes")
        return name

    def launch(self, *command):
        with tempfile.NamedTemporaryFile(delete=False) as log:
            process = Process(*command, stderr=log)
        self.addCleanup(process.close)
        self.logs.append(Path(log.name))
        return process

    def connect(self, url, process=None, tls=None):
        endpoint = Endpoint(url, tls)
        endpoint.process, endpoint.log = process, self.logs[-1].read_text
        self.addCleanup(endpoint.channel.close)
        return endpoint

    def serve(self, space, *flags):
        """Starts a front end."""
        command = os.environ["DIFATO"], "etcd", "--space", space, f"--listen={HOST}:0"
        process = self.launch(*command, "--bcrypt-cost=4", *flags)
        try:
            return self.connect(process.line().split()[-1], process)
        except AssertionError:
            self.fail(self.logs[-1].read_text())

    def serve_etcd(self, *flags, snapshot=None):
        folder = tempfile.mkdtemp()
        url, command = lone_etcd(f"{folder}/m")
        if snapshot:
            member = [it for it in command if it.startswith(("--name", "--data", "--initial"))]
            run("etcdutl", "snapshot", "restore", snapshot, *member)
        quick = "--heartbeat-interval=10", "--election-timeout=100", "--bcrypt-cost=4"
        process = self.launch(*command, *quick, *flags)
        until(lambda: "serving client traffic" in self.logs[-1].read_text())
        return self.connect(url, process)

    def start(self, *flags, enable=True):
        """Sets the endpoints `a` and `b` of one store, and `root`, who calls `a`."""
        if REAL_ETCD:
            self.a = self.b = self.serve_etcd(*flags)
        else:
            self.space = self.new_space()
            self.a, self.b = self.serve(self.space, *flags), self.serve(self.space, *flags)
        self.root = Caller(self.a)
        if enable:
            self.enable()

    def enable(self):
        self.add_user("root")
        self.root.AuthEnable()
        self.root = self.login("root", self.root.endpoint)

    def add_user(self, name, **rights):
        """Adds a user with a role of the same name. `READ=b"a/"` gives it a right to a prefix."""
        self.root.UserAdd(name=name, password=password(name))
        self.root.RoleAdd(name=name)
        self.root.UserGrantRole(user=name, role=name)
        for kind, key in rights.items():
            self.grant(name, kind, **prefix(key))

    def grant(self, role, kind, **span):
        self.root.RoleGrantPermission(name=role, perm={"permType": kind, **span})

    def login(self, name, endpoint=None, protocol="gRPC", secret=None):
        """Returns a caller with a new token, by default at `b`."""
        endpoint = endpoint or self.b
        nobody = Caller(endpoint, None, protocol)
        token = nobody.Authenticate(name=name, password=secret or password(name))["token"]
        self.tokens.add(token)
        return Caller(endpoint, token, protocol)

    def user(self, name, **rights):
        self.add_user(name, **rights)
        return self.login(name)

    def lease(self, *owned):
        """Returns a new lease, with which root has put these keys."""
        lease = self.root.LeaseGrant(TTL=600)["ID"]
        for key in owned:
            self.root.Put(key=key, lease=lease)
        return lease

    def open(self, caller, method, **request):
        stream = caller.open(method, request)
        self.addCleanup(stream.close)
        return stream

    def etcdctl(self, endpoint, user, *words, **options):
        """Returns the output, with single spaces between its words."""
        flags = [f"--endpoints={endpoint.url}", *([f"--user={user}:{password(user)}"] * bool(user))]
        flags += [f"--dial-timeout={PATIENCE_S}s", f"--command-timeout={PATIENCE_S}s"]
        return " ".join(run("etcdctl", *flags, *words, **options).split())

    @contextmanager
    def refused(self, error):
        with self.assertRaises(Refused) as caught:
            yield
        self.assertEqual(caught.exception.args, error)
