"""What a front end tells of logins, denials, changes of users, and the end of its certificates."""

import re
import signal
import ssl

from accounts import BAD_LOGIN, BAD_TOKEN, DENIED, NO_USER, Accounts, only_difato, outcome, password
from callers import PROTOCOLS, Caller, prefix
from harness import PATIENCE_S, run, until
from single import AUTHORITY, Single, context, issue, request, tls_flags, write


def metric(url, name, tls=None):
    """Returns the values of a metric by its only label."""
    page = request(url, "/metrics", tls)[1]
    found = re.findall(rf'^difato_etcd_{name}{{\w+="(.*)"}} (\d+)$', page, re.MULTILINE)
    return {label: int(value) for label, value in found}


def until_logged(endpoint, text):
    until(lambda: text in re.sub(r"127\.0\.0\.1:\d+", "HERE", endpoint.log()))


@only_difato
class Events(Accounts):
    def test_failed_logins_and_denials_name_the_caller(self):
        self.start()
        for protocol in PROTOCOLS:
            front = self.serve(self.space)
            self.add_user(protocol, READWRITE=b"own/")
            user = self.login(protocol, front, protocol)
            nobody = Caller(front, None, protocol)
            who = f'to user "{protocol}" at HERE: {DENIED[1]}'
            with self.refused(BAD_LOGIN):
                nobody.Authenticate(name="root", password=password("wrong"))
            until_logged(front, 'failed login as "root" by a caller at HERE')
            puts = [{"request_put": {"key": key}} for key in (b"own/long", b"x")]
            for method, asked, key in [
                ("Put", {"key": b"x", "value": password("value").encode()}, ' of key "x"'),
                ("Txn", {"success": puts}, ' of key "x"'),
                ("Watch", {"create_request": {"key": b"x"}}, ' of key "x"'),
                ("Observe", {"name": b"x"}, ' of key "x/"'),
                ("LeaseKeepAlive", {"ID": self.lease(b"x")}, ""),
                ("Snapshot", {}, ""),
                ("UserAdd", {"name": "new", "password": password("new")}, ""),
            ]:
                self.assertEqual(outcome(user.call, method, asked), DENIED)
                until_logged(front, f"denied {method}{key} {who}")
            for caller, error in (
                (nobody, NO_USER),
                (Caller(front, password(1), protocol), BAD_TOKEN),
            ):
                self.assertEqual(outcome(caller.Range, key=b"x"), error)
                until_logged(front, f"denied Range to a caller at HERE: {error[1]}")
            watch = self.open(user, "Watch", create_request={"key": b"own/a"})
            watch.next()
            self.root.UserRevokeRole(name=protocol, role=protocol)
            self.root.Put(key=b"own/a")
            self.assertEqual(outcome(watch.next), DENIED)
            until_logged(front, f'denied Watch of key "own/a" {who}')
            until_logged(front, f'difato: login as "{protocol}" by a caller at HERE')
            counts = metric(front.url, "access_events_total")
            self.assertEqual(counts["login"], 1)
            self.assertEqual(
                {kind: count for kind, count in counts.items() if count and kind != "login"},
                {"failed_login": 1, "denied": 8, "unauthenticated": 2, "user_change_elsewhere": 2},
            )

    def test_each_change_of_users_has_one_line(self):
        self.start()
        until_logged(self.a, "a caller at HERE has switched authentication on")
        for protocol in PROTOCOLS:
            front = self.serve(self.space)
            root = self.login("root", front, protocol)
            root.UserAdd(name="u", password=password("u"))
            self.assertTrue(outcome(root.UserAdd, name="u", password=password("u")))
            self.assertEqual(outcome(root.UserAdd, name="", password=password("u")), NO_USER)
            root.UserChangePassword(name="u", password=password("v"))
            root.RoleAdd(name="r")
            root.RoleGrantPermission(name="r", perm={"permType": "WRITE", **prefix(b"a")})
            root.UserGrantRole(user="u", role="r")
            root.UserRevokeRole(name="u", role="r")
            root.RoleRevokePermission(role="r", **prefix(b"a"))
            root.RoleDelete(role="r")
            root.UserDelete(name="u")
            until_logged(front, "deleted the user")
            self.assertEqual(
                re.findall(r'user "root" at \S+ has (.*)', front.log()),
                [
                    'added the user "u"',
                    'changed the password of "u"',
                    'added the role "r"',
                    'granted write on the keys from "a" to "b" to the role "r"',
                    'granted the role "r" to "u"',
                    'revoked the role "r" from "u"',
                    'revoked the keys from "a" to "b" from the role "r"',
                    'deleted the role "r"',
                    'deleted the user "u"',
                ],
            )
            self.assertEqual(sum(metric(front.url, "access_events_total").values()), 1 + 9)
        self.root.AuthDisable()
        until_logged(self.a, 'user "root" at HERE has switched authentication off')

    def test_a_flood_forges_no_line_hides_no_change_and_is_counted(self):
        self.start()
        name = 'x"\ndifato: forged \x1b[2J\u202e' + "y" * 10_000
        for number in range(200):
            with self.refused(BAD_LOGIN):
                Caller(self.a).Authenticate(name=name, password=password(number))
            if number % 10 == 0:
                self.root.RoleAdd(name=f"{number}{name[:900]}")
        left_out = metric(self.a.url, "access_events_unlogged_total")["failed_login"]
        self.a.process.terminate()
        self.a.process.wait(PATIENCE_S)
        log = self.a.log()
        counted = re.findall(r"(\d+) more events `failed_login`", log)
        self.assertGreater(left_out, 0)
        self.assertEqual(sum(map(int, counted)), left_out)
        self.assertEqual(log.count("failed login as"), 200 - left_out)
        self.assertEqual(len(re.findall(r'has added the role "\d', log)), 20)
        for line in log.splitlines():
            self.assertRegex(line, r"^difato: (?!forged)[ -~]{1,600}$")


def end_of(pair):
    line = run("openssl", "x509", "-noout", "-enddate", "-in", pair[0])
    return ssl.cert_time_to_seconds(line.strip().removeprefix("notAfter="))


@only_difato
class Certificates(Single):
    def test_each_refused_certificate_is_logged(self):
        root = issue("root", extensions=AUTHORITY)
        url = self.serve_either(*tls_flags(issue("front", root), root[0]))
        request(url.replace("https", "http"))
        for identity, why in (None, "has sent no certificate"), (issue("other"), "is refused"):
            self.assertIsNone(request(url, tls=context(identity))[0])
            self.until_logged(why)
        counts = metric(url, "access_events_total", context(issue("app", root)))
        self.assertEqual(counts["refused_certificate"], 2)

    def test_the_metric_has_the_earliest_end_in_use(self):
        root = issue("root", extensions=AUTHORITY, flags="-days 900")
        old = issue("old", extensions=AUTHORITY, flags="-days 5")
        middle = issue("middle", root, AUTHORITY, flags="-days 10")
        front = issue("front", middle, flags="-days 20")
        renewed = issue("renewed", root, flags="-days 90")
        files = write("chain", front[0], middle[0]), write("key", front[1])
        url = self.serve_either(*tls_flags(files, write("trusted", root[0], old[0])))

        def ends():
            return metric(url, "certificate_expiry_timestamp_seconds", context(renewed))

        before = {"cert-file": end_of(middle), "trusted-ca-file": end_of(old)}
        self.assertEqual(ends(), before)
        write("chain", renewed[0], root[0])
        self.server.send_signal(signal.SIGHUP)
        self.until_logged("keeping the old")
        self.assertEqual(ends(), before)
        write("key", renewed[1])
        write("trusted", root[0])
        until(lambda: ends() == {"cert-file": end_of(renewed), "trusted-ca-file": end_of(root)})
