"""Users as etcdctl and npm's `etcd3` see them; tokens (A5), certificates (A6), passwords (A9)."""

import base64
import http.client
import json
import re
import time
from contextlib import closing
from pathlib import Path

import grpc
from accounts import (
    BAD_LOGIN,
    BAD_TOKEN,
    DENIED,
    NO_USER,
    NOT_ENABLED,
    SECRET,
    TOO_MANY,
    Accounts,
    only_difato,
    outcome,
    password,
)
from callers import PATHS, PROTOCOLS, Caller, to_json, to_protobuf
from harness import PATIENCE_S, run, until
from single import AUTHORITY, context, issue, request, tls_flags

# The hash of the password `U*U`, by the C library.
HASH = "$2a$05$CCCCCCCCCCCCCCCCCCCCC.E5YPO9kmyuRGyh0XouQYb4YMJKvyOeW"

# Commands of etcdctl, after the user who gives them, and their output. A `!` marks a failure.
SESSION = f"""
- auth status                                   | Authentication Status: false AuthRevision: 1
- auth enable                                   ! root user does not exist
- user add root:{password("root")}              | User root created
- user add root:other                           ! user name already exists
- user add app --new-user-password {password("app")} | User app created
- user add machine --no-password                | User machine created
- role add app                                  | Role app created
- role add app                                  ! role name already exists
- role grant-permission app readwrite a/ --prefix | Role app updated
- role grant-permission app read k              | Role app updated
- role grant-permission app write m p           | Role app updated
- role grant-permission app read x --from-key   | Role app updated
- role grant-permission none read k             ! role name not found
- user grant-role app none                      ! role name not found
- user grant-role none app                      ! user name not found
- user grant-role app app                       | Role app is granted to user app
- auth enable                                   | Authentication Enabled
- get k                                         ! user name is empty
root auth status                                | Authentication Status: true AuthRevision: 12
root user list                                  | app machine root
root role list                                  | app root
root user get root                              | User: root Roles: root
root user get none                              ! user name not found
app user get app                                | User: app Roles: app
app user get root                               ! permission denied
app role get app  | Role app KV Read: [a/, a0) (prefix a/) k [x, <open ended> KV Write: \
    [a/, a0) (prefix a/) [m, p)
app put a/1 v                                   | OK
app get a/1                                     | a/1 v
app put k v                                     ! permission denied
app lock a/lock true                            |
app user passwd app --interactive=false         ! permission denied
machine get k                                   ! no password user
root role revoke-permission app k               | Permission of key k is revoked from role app
root role revoke-permission app k               ! permission is not granted to the role
root role revoke-permission app m p \
    | Permission of range [m, p) is revoked from role app
root role revoke-permission app x --from-key \
    | Permission of range [x, <open ended> is revoked from role app
root user get app --detail \
    | User: app Role app KV Read: [a/, a0) (prefix a/) KV Write: [a/, a0) (prefix a/)
app get k                                       ! permission denied
root user revoke-role app app                   | Role app is revoked from user app
root user revoke-role app app                   ! role is not granted to the user
app get a/1                                     ! permission denied
root user grant-role app app                    | Role app is granted to user app
root role delete app                            | Role app deleted
root user get app                               | User: app Roles:
root user delete root                           ! invalid auth management
root user revoke-role root root                 ! invalid auth management
root role delete root                           ! invalid auth management
root user passwd app --interactive=false        | Password updated
app get a/1                                     ! authentication failed
root user delete app                            | User app deleted
root user delete app                            ! user name not found
root auth disable                               | Authentication Disabled
- get a/1                                       | a/1 v
app get a/1                                     | a/1 v
- user list                                     | machine root
"""


class Clients(Accounts):
    def test_etcdctl_at_alternating_front_ends(self):
        self.start(enable=False)
        for number, line in enumerate(SESSION.strip().splitlines()):
            fails = "!" in line
            command, expected = line.split("!" if fails else "|")
            user, *words = command.split()
            endpoint, stdin = (self.a, self.b)[number % 2], f"{password('new')}\n"
            with self.subTest(" ".join(words)):
                said = self.etcdctl(endpoint, user.strip("-"), *words, stdin=stdin, fails=fails)
                (self.assertIn if fails else self.assertEqual)(" ".join(expected.split()), said)

    def test_npm_etcd3(self):
        self.start()
        script = Path(__file__).with_name("password.js")
        self.assertRegex(run("node", script, self.a.url, self.b.url, password("root")), "pass 1")


class Tokens(Accounts):
    def test_a_token_is_good_at_each_front_end_and_in_each_header(self):
        self.start()
        for issued in PROTOCOLS:
            token = self.login("root", self.a, issued).token
            for protocol, header in [
                ("gRPC", "token"),
                ("gRPC", "authorization"),
                ("JSON", "Authorization"),
                ("JSON", "Grpc-Metadata-Token"),
            ]:
                Caller(self.b, token, protocol, header).Put(key=b"a")

    @only_difato
    def test_a_token_outlives_the_front_end(self):
        self.start()
        self.a.process.close()
        self.root.at(self.serve(self.space)).Put(key=b"a")

    @only_difato
    def test_forged_tokens_are_refused(self):
        self.start()
        foreign = self.root.token
        self.start()
        token, narrow = self.root.token, self.user("toor").token
        changed = [token[:i] + "AB"[it == "A"] + token[i + 1 :] for i, it in enumerate(token)]
        changed = [it for it in changed if it.lower() != token.lower()]
        spliced = [token[:i] + narrow[i:] for i in range(1, len(token), 3)]
        odd = [foreign, "root", ".", "x" * 4000, token * 2, token[:-2], token[1:], f"{token}AA"]
        for forged in {*changed, *spliced, *odd} - {token, narrow}:
            self.assertEqual(outcome(Caller(self.a, forged).Range, key=b"a"), BAD_TOKEN, forged)
        with self.refused(BAD_TOKEN):
            Caller(self.a, "\xff\xfe", "JSON").Range(key=b"a")

    def test_a_change_of_the_account_ends_its_tokens(self):
        def new_password():
            self.root.UserChangePassword(name="app", password=password("app"))

        def new_user():
            self.root.UserDelete(name="app")
            self.root.UserAdd(name="app", password=password("app"))
            self.root.UserGrantRole(user="app", role="app")

        def off_and_on():
            self.root.AuthDisable()
            Caller(self.a).AuthEnable()

        self.start()
        self.add_user("app", READ=b"a")
        for change in new_password, new_user, off_and_on:
            with self.subTest(change.__name__):
                user = self.login("app")
                user.Range(key=b"a")
                change()
                with self.refused(BAD_TOKEN):
                    user.Range(key=b"a")
                self.login("app").Range(key=b"a")

    @only_difato
    def test_tokens_are_ignored_while_authentication_is_off(self):
        self.start()
        self.root.AuthDisable()
        with self.refused(NOT_ENABLED):
            self.login("root")
        self.root.at(self.b).Put(key=b"a")

    @only_difato
    def test_patroni_gets_status_200_for_a_renewal_that_needs_a_login(self):
        self.start()
        body = json.dumps({"ID": self.lease()})
        for login, usual in ({"authorization": "ofEtcd.17"}, 401), ({}, 400):
            for agent, expected in ("Patroni/3.0.2 Python/3.11.2", 200), ("curl/8", usual):
                headers = {"User-Agent": agent, **login}
                url = self.b.url
                status, text, _ = request(url, "/v3/lease/keepalive", body=body, **headers)
                self.assertEqual((status, list(json.loads(text))), (expected, ["error"]))

    @only_difato
    def test_use_prolongs_a_token_at_that_front_end_and_streams_outlive_it(self):
        ttl = 3
        self.start()
        self.add_user("app", READWRITE=b"a")
        self.add_user("idle", READWRITE=b"a")
        here, there = (self.serve(self.space, f"--auth-token-ttl={ttl}") for _ in range(2))
        lease = self.lease()

        def attempt():
            """Returns nothing if this machine has stalled for so long that a token may expire."""
            used = time.monotonic()
            busy, idle = self.login("app", here), self.login("idle", here)
            watch = self.open(idle, "Watch", create_request={"key": b"a"})
            renewals = self.open(idle, "LeaseKeepAlive", ID=lease)
            errors = [outcome(watch.next), outcome(renewals.next)]
            end = time.monotonic() + ttl + 2
            while (now := time.monotonic()) < end:
                errors.append(outcome(busy.Range, key=b"a"))
                if time.monotonic() - used > ttl - 1:
                    return None
                used = now
                time.sleep(0.2)
            self.assertEqual(set(errors), {None})
            return busy, idle, watch, renewals

        busy, idle, watch, renewals = until(attempt)
        for old in idle, busy.at(there):
            self.assertEqual(outcome(old.Range, key=b"a"), BAD_TOKEN)
            self.assertEqual(outcome(old.Watch, create_request={"key": b"a"}), BAD_TOKEN)
        self.root.Put(key=b"a")
        self.assertIn("events", watch.next())
        watch.send({"create_request": {"key": b"a"}})
        self.assertTrue(watch.next()["created"])
        renewals.send({"ID": lease})
        self.assertEqual(renewals.next()["TTL"], "600")
        idle.Authenticate(name="idle", password=password("idle"))


@only_difato
class Certificates(Accounts):
    @classmethod
    def setUpClass(cls):
        cls.authority = issue("authority", extensions=AUTHORITY)
        cls.pairs = {name: issue(name, cls.authority) for name in ("front", "app", "nobody")}

    def serve_tls(self, *flags):
        self.start()
        self.root.UserAdd(name="app", options={"no_password": True})
        self.root.RoleAdd(name="app")
        self.root.UserGrantRole(user="app", role="app")
        self.grant("app", "READWRITE", key=b"a")
        self.url = self.serve(self.space, *tls_flags(self.pairs["front"]), *flags).url

    def holder(self, name, token=None):
        return Caller(self.connect(self.url, tls=(self.authority[0], *self.pairs[name])), token)

    def test_the_name_counts_in_grpc_without_a_token(self):
        self.serve_tls("--client-cert-auth", f"--trusted-ca-file={self.authority[0]}")
        app = self.holder("app")
        app.Put(key=b"a")
        self.assertEqual(outcome(app.Put, key=b"b"), DENIED)
        self.assertEqual(outcome(self.holder("nobody").Put, key=b"a"), DENIED)
        self.assertEqual(outcome(self.holder("app", "wrong").Put, key=b"a"), BAD_TOKEN)
        self.holder("app", self.root.token).Put(key=b"b")

        def put_json(**headers):
            tls, body = context(self.pairs["app"]), to_json({"key": b"a"})
            return json.loads(request(self.url, "/v3/kv/put", tls, body, **headers)[1])

        self.assertEqual(put_json()["message"], NO_USER[1])
        self.assertIn("header", put_json(Authorization=self.root.token))

        watch = self.open(app, "Watch", create_request={"key": b"a"})
        watch.next()
        self.root.UserDelete(name="app")
        self.assertEqual(outcome(app.Put, key=b"a"), DENIED)
        self.assertEqual(outcome(watch.next), DENIED)

    def test_the_name_does_not_count_without_client_cert_auth(self):
        for flags in [], [f"--trusted-ca-file={self.authority[0]}"]:
            self.serve_tls(*flags)
            self.assertEqual(outcome(self.holder("app").Put, key=b"a"), NO_USER)


class Passwords(Accounts):
    def try_login(self, name, secret, protocol="gRPC"):
        return outcome(Caller(self.b, None, protocol).Authenticate, name=name, password=secret)

    def test_wrong_logins_get_one_answer(self):
        self.start()
        self.user("app")  # Its password is now in the cache.
        good = password("app")
        wrong = [("app", it) for it in ("", good[:-1], f"{good} ", f"{good}\0", password("root"))]
        for name, secret in *wrong, ("none", good), ("", ""), ("App", good), ("root", good):
            for protocol in PROTOCOLS:
                self.assertEqual(self.try_login(name, secret, protocol), BAD_LOGIN, (name, secret))
        self.root.UserChangePassword(name="app", password=password("new"))
        self.assertEqual(self.try_login("app", good), BAD_LOGIN)
        self.assertIsNone(self.try_login("app", password("new")))

    def test_a_user_without_a_password_cannot_log_in(self):
        self.start()
        self.root.UserAdd(name="app", password=SECRET, options={"no_password": True})
        self.root.UserChangePassword(name="app", password=SECRET)
        for secret in "", SECRET:
            self.assertIn("given for no password user", self.try_login("app", secret)[1])

    @only_difato
    def test_a_password_has_at_most_72_bytes(self):
        self.start()
        longest = SECRET.ljust(70, "x") + "é"
        self.root.UserAdd(name="app", password=longest)
        for method, name in ("UserAdd", "other"), ("UserChangePassword", "app"):
            code, text = outcome(self.root.call, method, {"name": name, "password": f"{longest}x"})
            self.assertIn("72", text)
            self.assertNotIn(SECRET, text)
        self.assertIsNone(self.try_login("app", longest))
        self.assertEqual(self.try_login("app", longest[:-1] + "è"), BAD_LOGIN)
        self.assertEqual(self.root.UserList()["users"], ["app", "root"])

    def set_hash(self, name, hashed):
        outcome(self.root.UserAdd, name=name, password=password(name))
        encoded = base64.b64encode(hashed.encode()).decode()
        self.root.UserChangePassword(name=name, hashedPassword=encoded)

    def test_a_hash_can_be_given(self):
        self.start()
        self.set_hash("app", HASH)
        self.assertIsNone(self.try_login("app", "U*U"))
        self.root.UserChangePassword(name="app", password=SECRET, hashedPassword="AAAA")
        self.assertIsNone(self.try_login("app", SECRET))

    @only_difato
    def test_a_hash_has_at_most_cost_14(self):
        self.start()
        self.set_hash("app", HASH.replace("$05$", "$14$"))
        for cost in "$15$", "$31$":
            self.assertIsNotNone(outcome(self.set_hash, "root", HASH.replace("$05$", cost)))
        self.login("root")

    @only_difato
    def test_a_flood_of_logins_is_refused_and_others_are_served(self):
        self.start()
        self.set_hash("slow", HASH.replace("$05$", "$14$"))
        self.add_user("later")
        user = self.user("app", READWRITE=b"a")
        login = self.b.channel.unary_unary(PATHS["Authenticate"][0])
        flood = [
            login.future(to_protobuf("Authenticate", {"name": "slow", "password": password(i)}))
            for i in range(400)
        ]
        self.addCleanup(lambda: [call.cancel() for call in flood])
        full = grpc.StatusCode.RESOURCE_EXHAUSTED
        refused = until(lambda: [it for it in flood if it.done() and it.code() == full])
        self.assertEqual(refused[0].details(), TOO_MANY[1])
        for _ in range(10):
            user.Put(key=b"a")
            user.Range(key=b"a")
        self.assertGreater(sum(not call.done() for call in flood), 100)
        # The logins that nobody waits for would take minutes.
        for call in flood:
            call.cancel()
        request = to_protobuf("Authenticate", {"name": "later", "password": password("later")})
        until(lambda: login.future(request, timeout=PATIENCE_S / 2).code() == grpc.StatusCode.OK)

    def log_in_from(self, address, name, secret):
        """Returns gRPC's code for a login from another address of this machine."""
        link = http.client.HTTPConnection(
            self.b.address, timeout=PATIENCE_S, source_address=(address, 0)
        )
        with closing(link):
            body = to_json({"name": name, "password": secret})
            link.request("POST", "/v3/auth/authenticate", body, {"Grpc-Timeout": f"{PATIENCE_S}S"})
            return json.load(link.getresponse()).get("code", 0)

    def counted(self, series):
        page = request(self.b.url, "/metrics")[1]
        return int(re.search(rf"^difato_etcd_{series} (\d+)$", page, re.MULTILINE)[1])

    def guess(self, name, count):
        """Sends so many wrong passwords at once, and returns when they have filled the queue."""
        login = self.b.channel.unary_unary(PATHS["Authenticate"][0])
        guesses = [{"name": name, "password": password(it)} for it in range(count)]
        calls = [login.future(to_protobuf("Authenticate", guess)) for guess in guesses]
        self.addCleanup(lambda: [call.cancel() for call in calls])
        full = grpc.StatusCode.RESOURCE_EXHAUSTED
        until(lambda: any(it.done() and it.code() == full for it in calls))
        return calls

    def start_with_slow_user(self):
        """The front end `b` remembers its password, whose check takes long."""
        self.start()
        slow = self.root.at(self.serve(self.space, "--bcrypt-cost=11"))
        slow.UserAdd(name="slow", password=password("slow"))
        self.login("slow")

    @only_difato
    def test_a_guesser_learns_nothing_from_a_full_queue_and_is_counted(self):
        self.start_with_slow_user()
        calls = self.guess("slow", 400)
        # Hanging up frees no room, and hides nothing.
        for call in calls:
            call.cancel()
        login = self.b.channel.unary_unary(PATHS["Authenticate"][0])
        failed = 'access_events_total{kind="failed_login"}'

        def refuses_the_right_password():
            # These take the room of the checks that have ended meanwhile.
            before = self.counted(failed)
            for call in self.guess("slow", 300):
                call.cancel()
            self.assertGreater(self.counted(failed), before)
            right = to_protobuf("Authenticate", {"name": "slow", "password": password("slow")})
            return login.future(right).code() == grpc.StatusCode.RESOURCE_EXHAUSTED

        until(lambda: self.counted(failed) >= 257)
        until(refuses_the_right_password)
        self.assertRegex(self.b.log(), 'failed login as "slow" by a caller at 127.0.0.1')

    @only_difato
    def test_a_guesser_locks_out_nobody_at_another_address(self):
        self.start_with_slow_user()
        names = [f"new{it}" for it in range(3)]
        for name in names:
            self.root.UserAdd(name=name, password=password(name))
        calls = self.guess("slow", 400)
        for name in "slow", *names:
            self.assertEqual(self.log_in_from("127.0.0.2", name, password(name)), 0, name)
        self.assertEqual(self.log_in_from("127.0.0.2", "root", "wrong"), BAD_LOGIN[0])
        # These logins have passed the guesses.
        self.assertGreater(sum(not call.done() for call in calls), 100)

    @only_difato
    def test_no_log_or_error_shows_the_secrets_of_a_bad_request(self):
        self.start()
        for method in "Authenticate", "UserAdd", "UserChangePassword":
            # Each front end logs only five refusals by one limit.
            endpoint = self.serve(self.space)
            grpc_caller, json_caller = (self.root.at(endpoint).over(it) for it in PROTOCOLS)
            small = {"name": "root", "password": SECRET * 10}
            calls = [
                (caller, {"password": SECRET * count})
                for caller in (grpc_caller, json_caller)
                for count in (150_000, 400_000)
            ]
            calls += [
                (grpc_caller, to_protobuf(method, small)[:-3]),
                (grpc_caller, to_protobuf(method, small)[:-1] + b"\xff"),
                (json_caller, to_json(small).encode()[:-2]),
                (json_caller, {"name": "root", "password": [SECRET]}),
                (json_caller, SECRET.encode()),
                (json_caller, small),
                (Caller(endpoint, f"{self.root.token}x"), small),
            ]
            for caller, body in calls:
                _, text = outcome(caller.call, method, body)
                self.assertNotIn(SECRET, text)
                self.assertNotIn(self.root.token, text)
            until(lambda endpoint=endpoint, method=method: method in endpoint.log())
