"""etcdctl, which stands for all programs that use the Go client."""

import tempfile
import unittest

from harness import PATIENCE_S, REAL_ETCD, Suite, until


class Etcdctl(Suite):
    def prints(self, line, expected, **options):
        self.assertEqual(self.etcdctl(line, **options), expected)

    def refuses(self, line, error, **options):
        self.assertIn(f"Error: etcdserver: {error}", self.etcdctl(line, fails=True, **options))

    def test_ranges(self):
        first = self.revision("put z/b 3")
        self.prints("put z/c 1", "OK")
        self.prints("put z/a 2", "OK")
        self.prints("put z/b 4 --prev-kv", "OK z/b 3")
        self.prints("get z/a z/c", "z/a 2 z/b 4", at=[1])
        self.prints("get z/c z/a", "")
        self.prints("get z/b --from-key --keys-only --consistency=s", "z/b z/c")
        self.prints(f"get z/ --prefix --rev={first}", "z/b 3")
        for order, keys in [("--order=DESCEND", "z/c z/b"), ("--sort-by=CREATE", "z/b z/c"),
                            ("--sort-by=MODIFY --order=DESCEND", "z/b z/a"),
                            ("--sort-by=VALUE", "z/c z/a")]:
            self.prints(f"get z/ --prefix --keys-only --limit=2 {order}", keys)
        self.prints("del z/ --prefix --prev-kv", "3 z/a 2 z/b 4 z/c 1")
        self.assertEqual(self.revision("del z/ --prefix"), first + 4)

    def test_transactions(self):
        create = 'create("txn") = "0"\n\nput txn 1\nget txn\n\ndel txn\n\n'
        self.prints("txn", "SUCCESS OK txn 1", stdin=create)
        self.prints("txn", "FAILURE 1", stdin=create)
        self.prints("txn", "FAILURE", stdin='value("txn") != "x"\n\n\n\n')
        self.refuses("txn", "duplicate key given", stdin="\n\nput txn 1\ndel t --prefix\n\n")
        self.prints("txn", "SUCCESS", stdin="\n" + "get txn\n" * 128 + "\n\n")
        self.refuses("txn", "too many operations", stdin="\n" + "get txn\n" * 129 + "\n\n")

    def test_compaction(self):
        old, new = self.revision("put history 1"), self.revision("put history 2")
        self.prints(f"compaction {new} --physical", f"compacted revision {new}")
        self.prints(f"get history --rev={new}", "history 2")
        compacted = "mvcc: required revision has been compacted"
        self.refuses(f"get history --rev={old}", compacted)
        self.refuses(f"compaction {new}", compacted)
        self.refuses(f"compaction {new + 100}", "mvcc: required revision is a future revision")
        self.assertIn(compacted, self.etcdctl(f"watch history --rev={old}", fails=True))

    def test_a_watch_goes_from_the_history_to_the_present(self):
        first = self.revision("put watch/a 1")
        watch = self.start_etcdctl("watch --interactive", at=[1])
        print(f"watch watch/ --prefix --prev-kv --rev={first}", file=watch.stdin)
        self.assertEqual(watch.lines(3), ["PUT", "watch/a", "1"])
        last = self.revision("del watch/a")
        self.assertEqual(watch.lines(5), ["DELETE", "watch/a", "1", "watch/a", ""])
        print("progress", file=watch.stdin)
        self.assertEqual(watch.line(), f"progress notify: {last}")

    def test_leases(self):
        lease = self.etcdctl("lease grant 600").split()[1]
        self.prints("put leased 1", "OK")
        self.prints(f"put leased --ignore-value --lease={lease}", "OK")
        self.prints("put leased 2 --ignore-lease --prev-kv", "OK leased 1", at=[1])
        self.prints(f"lease keep-alive --once {lease}", f"lease {lease} keepalived with TTL(600)")
        self.assertRegex(self.etcdctl(f"lease timetolive --keys {lease}"),
                         r"TTL\(600s\), remaining\((5\d\d|600)s\), attached keys\(\[leased\]\)")
        self.assertIn(lease, self.etcdctl("lease list"))
        self.prints(f"lease revoke {lease}", f"lease {lease} revoked")
        self.prints(f"lease keep-alive {lease}", f"lease {lease} expired or revoked.")
        self.refuses("put leased --ignore-value", "key not found")
        self.refuses(f"put leased 3 --lease={lease}", "requested lease not found")

    def test_holders_of_a_lock_run_one_at_a_time_in_order(self):
        folder = tempfile.mkdtemp()
        # etcdctl passes no input to its command, so the command reads that of etcdctl.
        script = 'mkdir "$0/held" && echo held && read -r _ </proc/$PPID/fd/0 && rmdir "$0/held"'
        holders = []
        for i in range(3):
            command = self.command("lock", "lock", "--ttl=600", "--", "sh", "-c", script, folder,
                                   at=[i % 2])
            holders.append(self.start(*command))
            self.until_keys("lock/", i + 1)
        for holder in holders:
            self.assertEqual(holder.line(), "held")
            print("finish", file=holder.stdin)
            self.assertEqual(holder.wait(PATIENCE_S), 0)
        self.prints("get --prefix lock/", "")

    def test_an_election(self):
        first = self.start_etcdctl("elect vote a")
        observer = self.start_etcdctl("elect --listen vote", at=[1])
        self.assertEqual(observer.lines(2), [first.line(), "a"])
        second = self.start_etcdctl("elect vote b", at=[1])
        self.until_keys("vote/", 2)
        self.assertTrue(second.unread.empty())
        first.terminate()
        self.assertEqual(observer.lines(2), [second.line(), "b"])
        second.terminate()
        self.until_keys("vote/", 0)

    def test_a_mirror(self):
        self.etcdctl("put from/a 1")
        self.start_etcdctl(f"make-mirror --prefix=from/ --dest-prefix=to/ {self.urls[1]}")
        self.until_keys("to/", 1)
        self.etcdctl("txn", stdin="\ndel from/a\nput from/b 2\n\n\n")
        until(lambda: self.etcdctl("get --prefix to/") == "to/b 2")

    def test_maintenance(self):
        one, other = (it["Status"]["header"] for it in self.answer("endpoint status", at=[0, 1]))
        self.assertEqual(one["cluster_id"], other["cluster_id"])
        self.assertNotEqual(one["member_id"], other["member_id"])
        members = {it["ID"]: it["clientURLs"] for it in self.answer("member list")["members"]}
        self.assertEqual(members[one["member_id"]], self.urls[:1])
        self.assertIn(self.urls[0], self.etcdctl("endpoint status --cluster"))
        self.prints("alarm list", "")
        self.prints("alarm disarm", "")
        self.prints("defrag", f"Finished defragmenting etcd member[{self.urls[0]}]")

    def test_a_password_is_not_needed(self):
        self.prints("--user=name:password put open 1", "OK")

    def test_a_large_request_is_refused(self):
        self.refuses("put large", "request is too large", stdin="x" * 1_600_000)

    @unittest.skipIf(REAL_ETCD, "etcd supports these")
    def test_what_is_not_supported_says_so(self):
        for line in ["member remove 1", "member add a --peer-urls=http://127.0.0.1:1"]:
            self.assertIn("Unimplemented desc = difato etcd", self.etcdctl(line, fails=True))
