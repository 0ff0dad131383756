"""npm's `etcd3`: the tests in client.js, and its locks and elections against other clients."""

from harness import Suite, run


class Node(Suite):
    def test_the_client(self):
        self.assertRegex(run("node", "client.js"), r"pass [1-9]")

    def test_its_lock_and_that_of_python_exclude_each_other(self):
        node, lock = self.start("node", "peer.js"), self.connect(1).lock("mixed")
        self.assertTrue(lock.acquire())
        print("lock /locks/mixed", file=node.stdin)
        self.assertIn("Failed to acquire a lock", node.line())
        self.assertTrue(lock.release())
        print("lock /locks/mixed", file=node.stdin)
        self.assertEqual(node.line(), "locked")
        self.assertFalse(lock.acquire(timeout=0))

    def test_it_takes_turns_with_etcdctl_in_an_election(self):
        node, first = self.start("node", "peer.js"), self.start_etcdctl("elect election/mixed a")
        self.assertEqual(first.lines(2)[1], "a")
        print("campaign mixed b", file=node.stdin)
        self.until_keys("election/mixed/", 2)
        third = self.start_etcdctl("elect election/mixed c", at=[1])
        self.until_keys("election/mixed/", 3)
        self.assertTrue(node.unread.empty())
        first.terminate()
        self.assertEqual(node.line(), "b leads")
        self.assertTrue(third.unread.empty())
        print("resign", file=node.stdin)
        self.assertEqual(third.lines(2)[1], "c")
