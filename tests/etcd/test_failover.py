"""Clients that know two endpoints go on at the second when the first is killed."""

import signal
import subprocess

from harness import REAL_ETCD, Suite

BOTH, SECOND = (0, 1), (1,)


class Failover(Suite):
    def test_watches_leases_and_locks_go_on(self):
        if REAL_ETCD:
            # etcd's leader must be the member that stays up.
            third = next(it for it in self.answer("member list")["members"]
                         if it.get("name", "m2") == "m2")
            subprocess.run(self.command("move-leader", f"{third['ID']:x}", at=BOTH),
                           capture_output=True)
        node = self.start("node", "peer.js")
        print("watch counter", file=node.stdin)
        self.assertEqual(node.line(), "watching")
        # etcdctl picks among the endpoints that answer.
        self.servers[1].send_signal(signal.SIGSTOP)
        watch = self.start_etcdctl(f"watch counter --rev={self.revision('put counter 0')}", BOTH)
        self.assertEqual((watch.lines(3)[2], node.line()), ("0", "0"))
        holder = self.start_etcdctl("lock lock --ttl=10", BOTH)
        key = holder.line()
        waiter = self.start_etcdctl("lock lock --ttl=10", BOTH)
        self.until_keys("lock/", 2)
        self.servers[1].send_signal(signal.SIGCONT)

        self.etcdctl("put counter 1", SECOND)
        self.servers[0].close()
        # Nobody renews this lease. When it ends, the two others must have been renewed.
        lease = self.etcdctl("lease grant 10", SECOND).split()[1]
        for value in "2", "3", f"4 --lease={lease}":
            self.etcdctl(f"put counter {value}", SECOND)
        self.assertEqual(watch.lines(15)[2::3], ["1", "2", "3", "4", ""])
        self.assertEqual(node.lines(4), ["1", "2", "3", "4"])

        queue = self.etcdctl("get --prefix lock/ --sort-by=CREATE", BOTH).split()
        self.assertEqual(queue[:-1], [key])
        self.assertTrue(waiter.unread.empty())
        holder.terminate()
        self.assertEqual(waiter.line(), queue[1])
