"""Users in the life of a space: plain spaces, snapshots, new keys, and ways back (A1, A10, A11)."""

import os
import tempfile
from pathlib import Path

from accounts import (
    BAD_LOGIN,
    BAD_TOKEN,
    DENIED,
    NO_USER,
    NOT_ENABLED,
    Accounts,
    difato,
    keys,
    only_difato,
    outcome,
    password,
)
from callers import PROTOCOLS, Caller, prefix
from harness import HOST, PATIENCE_S

PLAIN = "--plain"


@only_difato
class Policy(Accounts):
    def fill(self):
        self.add_user("app", READWRITE=b"a/", READ=b"r/")
        self.grant("app", "WRITE", key=b"x", range_end=b"\0")
        self.grant("app", "READ", key=b"\xff\0")
        self.root.UserAdd(name="machine", options={"no_password": True})
        self.root.UserGrantRole(user="machine", role="app")
        self.root.Put(key=b"a/1", value=b"1")

    def describe(self, root):
        """Returns the switch, the users and the roles."""
        users = {it: root.UserGet(name=it).get("roles") for it in root.UserList()["users"]}
        roles = {it: root.RoleGet(role=it).get("perm") for it in root.RoleList()["roles"]}
        if "root" in roles:
            roles["root"] = "all"  # Only later releases of etcd list its permission.
        return root.AuthStatus().get("enabled"), users, roles

    def check_filled(self, endpoint, expected):
        self.assertEqual(outcome(Caller(endpoint).Range, key=b"a/1"), NO_USER)
        app = self.login("app", endpoint)
        self.assertEqual(keys(app.Range(**prefix(b"a/"))), [b"a/1"])
        self.assertEqual(outcome(app.Put, key=b"r/1"), DENIED)
        self.assertIsNotNone(outcome(Caller(endpoint).Authenticate, name="machine"))
        self.assertEqual(self.describe(self.login("root", endpoint)), expected)

    def save(self, endpoint, user="root"):
        file = Path(tempfile.mkdtemp(), "snapshot.db")
        self.etcdctl(endpoint, user, "snapshot", "save", file)
        return file

    def import_into(self, space, file, *flags, **options):
        return difato("etcd", "import", file, "--space", space, "--client=0", *flags, **options)

    def reset_root(self, secret, space=None, client=0, **options):
        words = "etcd", "reset-root", "--space", space or self.space, f"--client={client}"
        said = difato(*words, stdin=secret, **options)
        self.assertNotIn(password(""), said)
        return said

    def test_a_plain_space_has_no_users_and_names_the_command(self):
        space = self.new_space(PLAIN)
        endpoint, etcd = self.serve(space), self.serve_etcd()
        for words in ("auth", "status"), ("user", "list"), ("role", "list"):
            self.assertEqual(self.etcdctl(endpoint, "", *words), self.etcdctl(etcd, "", *words))
        for protocol in PROTOCOLS:
            nobody = Caller(endpoint, None, protocol)
            for method, request in [
                ("UserGet", {"name": "a"}),
                ("RoleGet", {"role": "a"}),
                ("Authenticate", {"name": "a", "password": "b"}),
            ]:
                expected = outcome(Caller(etcd).call, method, request)
                self.assertEqual(outcome(nobody.call, method, request), expected)
            for method, request in [
                ("UserAdd", {"name": "a", "password": password("a")}),
                ("RoleAdd", {"name": "a"}),
                ("AuthEnable", {}),
            ]:
                code, text = outcome(nobody.call, method, request)
                self.assertEqual(code, 9)
                self.assertIn(f"difato space encrypt {space}", text)
            Caller(endpoint, "ignored", protocol).Put(key=b"a")
        self.assertEqual(self.etcdctl(endpoint, "app", "put", "a", "1"), "OK")
        self.assertIn("difato space encrypt", self.reset_root(password("root"), space, fails=True))
        start = "etcd", "--space", space, "--listen=0", "--require-auth"
        self.assertIn("difato space encrypt", difato(*start, fails=True))

        endpoint.process.close()
        difato("space", "encrypt", space, "--client=0")
        self.root = Caller(self.serve(space))
        self.enable()
        self.assertEqual(keys(self.root.Range(key=b"a")), [b"a"])

    def test_snapshots_carry_users_from_etcd_and_back(self):
        source = self.serve_etcd()
        self.root = Caller(source)
        self.enable()
        self.fill()
        expected, file = self.describe(self.root), self.save(source)
        plain = self.new_space(PLAIN)
        self.assertIn("--ignore-users", self.import_into(plain, file, fails=True))

        # This front end has seen the space without users.
        space = self.new_space()
        front = self.serve(space)
        watch = self.open(Caller(front), "Watch", create_request=prefix(b"a/"))
        watch.next()
        self.import_into(space, file)
        self.check_filled(front, expected)
        self.assertTrue(watch.unread.get(timeout=PATIENCE_S)["canceled"])

        self.root = self.login("root", front)
        self.add_user("new", READ=b"a/")
        back = self.serve_etcd(snapshot=self.save(front))
        self.check_filled(back, self.describe(self.root))
        self.login("new", back).Range(key=b"a/1")
        self.login("root", back).UserDelete(name="new")

    def test_etcd_serves_the_export_of_a_backup_with_its_users(self):
        self.start()
        self.fill()
        lease = self.lease(b"leased")
        expected, entries = self.describe(self.root), self.root.Range(key=b"a", range_end=b"z")
        folder = Path(tempfile.mkdtemp())
        difato("backup", folder / "backup")
        later = self.root.Put(key=b"later")["header"]["revision"]
        difato("etcd", "export", folder / "backup", folder / "etcd.db", "--space", self.space)

        etcd = self.serve_etcd(snapshot=folder / "etcd.db")
        self.check_filled(etcd, expected)
        root = self.login("root", etcd)
        self.assertEqual(root.Range(key=b"a", range_end=b"z")["kvs"], entries["kvs"])
        self.assertGreater(int(root.Put(key=b"next")["header"]["revision"]), int(later))
        root.LeaseRevoke(ID=lease)
        self.assertEqual(keys(root.Range(key=b"leased")), [])

    def test_keys_that_are_put_back_without_their_users_are_refused(self):
        self.start()
        self.fill()
        backup = Path(tempfile.mkdtemp(), "backup")
        space = f"--space={self.space}", "--client=0"
        difato("backup", backup)
        difato("space", "delete", self.space, "--client=0", "--yes")
        difato("space", "create", self.space, "--client=0")
        put_back = ("put-back", "--all", *space, "--backup", backup, "--yes")
        self.assertIn("the backup has users of etcd", difato(*put_back, fails=True))
        self.assertEqual(difato("get", "--all", "--count", *space).strip(), "0")
        self.assertIn("Put back", difato(*put_back, "--allow-new-readers"))

    def test_keys_are_not_put_back_for_a_user_whose_role_has_grown(self):
        self.start()
        self.fill()
        self.root.Put(key=b"private", value=b"1")
        backup = Path(tempfile.mkdtemp(), "backup")
        space = f"--space={self.space}", "--client=0"
        difato("backup", backup)
        difato("delete", "--all", *space)
        self.grant("app", "READ", key=b"private")
        flags = (*space, "--backup", backup, "--yes")
        said = difato("put-back", "--all", *flags, fails=True)
        self.assertIn('user "app" could then read bytes:private', said)
        self.assertIn("Put back 1 entry", difato("put-back", "bytes:a/1", *flags))

    def test_snapshots_carry_users_while_authentication_is_off(self):
        self.start(enable=False)
        self.fill()
        file, space = self.save(self.a, ""), self.new_space()
        self.import_into(space, file)
        for endpoint in self.serve(space), self.serve_etcd(snapshot=file):
            self.assertEqual(self.describe(Caller(endpoint)), self.describe(self.root))

    def test_an_import_without_users_keeps_those_of_the_space(self):
        self.start(enable=False)
        self.root.Put(key=b"a/1")
        without = self.save(self.a, "")
        self.fill()
        ignored = self.save(self.a, "")
        for file, *flags in [without], [ignored, "--ignore-users"]:
            self.start()
            expected = self.describe(self.root)
            self.import_into(self.space, file, *flags)
            self.assertEqual(outcome(Caller(self.b).Range, key=b"a/1"), NO_USER)
            self.assertEqual(keys(self.root.Range(key=b"a/1")), [b"a/1"])
            self.assertEqual(self.describe(self.root), expected)

    def test_users_survive_a_new_key_and_tokens_do_not(self):
        self.start()
        self.fill()
        expected = self.describe(self.root)
        self.b.process.close()
        difato("space", "encrypt", self.space, "--client=0")
        self.assertEqual(outcome(self.root.Range, key=b"a/1"), BAD_TOKEN)
        front = self.serve(self.space)
        self.check_filled(front, expected)
        self.assertEqual(outcome(self.root.at(front).Range, key=b"a/1"), BAD_TOKEN)

    def test_reset_root_sets_the_password_at_once(self):
        self.start()
        self.fill()
        expected, app = self.describe(self.root), self.login("app")
        for bad in "", "\n", password("x" * 72):
            self.reset_root(bad, fails=True)
        self.root.UserList()
        self.reset_root(f"{password('new')}\nsecond line\n")
        self.assertEqual(outcome(self.root.UserList), BAD_TOKEN)
        self.assertEqual(outcome(self.login, "root"), BAD_LOGIN)
        self.assertEqual(self.describe(self.login("root", secret=password("new"))), expected)
        app.Put(key=b"a/2")

    def test_the_rights_of_the_space_keep_other_clients_from_resetting_root(self):
        self.start()
        self.assertNotIn("open to all clients", self.b.log())
        self.assertIn("client 31", self.reset_root(password("new"), client=31, fails=True))
        difato("space", "change", self.space, "--client=0", "--users=all")
        self.login("root")
        self.assertEqual(self.b.log().count("open to all clients"), 1)
        self.a.process.close()
        self.b.process.close()
        difato("space", "change", self.space, "--client=0", "--users=0,2")
        self.assertIn("client 1", self.reset_root(password("new"), client=1, fails=True))
        difato("get", "--all", "--space", self.space, "--client=1", fails=True)
        front = self.serve(self.space, "--client=2")
        self.login("root", front).UserList()
        self.assertNotIn("open to all clients", front.log())

    def test_a_grant_replaces_a_permission_that_an_imported_role_has_twice(self):
        source = self.serve_etcd()
        self.root = Caller(source)
        self.enable()
        self.add_user("app")
        # etcd compares a new permission only with the first one that begins at the same key.
        self.grant("app", "READ", key=b"a/")
        for _ in range(2):
            self.grant("app", "READWRITE", **prefix(b"a/"))
        self.assertEqual(len(self.root.RoleGet(role="app")["perm"]), 3)
        space = self.new_space()
        self.import_into(space, self.save(source))
        front = self.serve(space)
        self.root = self.login("root", front)
        app = self.login("app", front)
        app.Put(key=b"a/1")
        self.grant("app", "READ", **prefix(b"a/"))
        self.assertEqual(outcome(app.Put, key=b"a/1"), DENIED)
        self.assertEqual(keys(app.Range(key=b"a/1")), [b"a/1"])
        self.assertEqual(len(self.root.RoleGet(role="app")["perm"]), 2)

    def test_reset_root_creates_root_and_gives_it_a_password(self):
        for existing in False, True:
            self.start(enable=False)
            if existing:
                self.root.UserAdd(name="root", options={"no_password": True})
            self.reset_root(password("root"))
            self.root.AuthEnable()
            self.assertEqual(self.login("root").UserGet(name="root")["roles"], ["root"])

    def check_closed(self, strict):
        key = {"key": b"a"}
        for method, request in [
            *((name, key) for name in ("Range", "Put", "DeleteRange")),
            *((name, {}) for name in ("Txn", "Snapshot", "HashKV", "UserList", "AuthEnable")),
            ("Watch", {"create_request": key}),
            ("Leader", {"name": b"a"}),
            ("UserAdd", {"name": "intruder", "password": "1"}),
        ]:
            for caller in Caller(strict), self.root.at(strict).over("JSON"):
                self.assertEqual(outcome(caller.call, method, request)[0], 9, method)
        Caller(strict).MemberList()

    def test_a_port_beyond_loopback_closes_when_authentication_is_switched_off(self):
        self.start()
        everywhere = "--listen=http://0.0.0.0:0", "--allow-plain-http"
        process = self.launch(os.environ["DIFATO"], "etcd", "--space", self.space, *everywhere)
        self.check_closes(self.connect(process.line().split()[-1].replace("0.0.0.0", HOST)))

    def test_require_auth_serves_no_keys_while_authentication_is_off(self):
        self.start(enable=False)
        strict = self.serve(self.space, "--require-auth")
        self.check_closed(strict)
        self.enable()
        self.check_closes(strict)

    def check_closes(self, strict):
        self.root.at(strict).Put(key=b"a")
        watch = self.open(self.root.at(strict), "Watch", create_request={"key": b"a"})
        watch.next()
        self.root.AuthDisable()
        self.root.Put(key=b"a")
        self.assertIsNotNone(outcome(watch.next))
        self.check_closed(strict)
        self.assertEqual(outcome(self.login, "root", strict), NOT_ENABLED)

    def test_a_running_front_end_refuses_an_older_policy(self):
        self.start()
        self.fill()
        file, app = self.save(self.a), self.login("app")
        self.root.UserDelete(name="app")
        self.assertEqual(outcome(app.Range, key=b"a/1"), BAD_TOKEN)
        idle = self.serve(self.space)

        def check_refuses():
            for caller in Caller(self.b), Caller(idle), app, self.root:
                for method in caller.Range, caller.Put:
                    self.assertIn("has older users", str(outcome(method, key=b"a/1")))
            self.assertIsNotNone(outcome(self.login, "app"))

        # The space comes back: first without users, and then with the old ones.
        difato("space", "delete", self.space, "--client=0", "--yes")
        difato("space", "create", self.space, "--client=0", "--users=all", "--bytes=16MiB")
        check_refuses()
        self.import_into(self.space, file)
        check_refuses()
        self.assertEqual(self.b.log().count("has older users"), 1)
        self.login("app", self.serve(self.space)).Range(key=b"a/1")
