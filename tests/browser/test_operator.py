"""`difato dashboard`, as an operator uses it."""

import os
import shutil
import subprocess
import threading
from pathlib import Path

from support import DIFATO, BrowserTest, until

MARKUP = "<img src=x onerror=alert(1)>"


class Operator(BrowserTest):
    def open(self, cluster, *flags):
        url = self.start("dashboard", "--dir", cluster, "--listen", "0", *flags).url()
        self.browser.get(url)
        return url

    def servers(self, *ids):
        """Starts these servers of a new coordination cluster, each by itself."""
        cluster = self.folder / "c"
        self.difato("cluster", "init", cluster)
        return cluster, [self.start("server", "run", "--dir", cluster, "--id", id) for id in ids]

    def lock(self, cluster, client, name, value, *flags):
        place = ["--dir", cluster, "--client", client, "--ttl", "1h", *flags]
        return self.start("lock", *place, "--value", value, name, "--", "sleep", "600")

    def send_four_a_second(self, cluster):
        line = [DIFATO, "send", "--dir", cluster, "--client", "0", "--lines"]
        sender = subprocess.Popen(line, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, bufsize=0)
        self.enterContext(sender)
        done = threading.Event()

        def feed():
            while not done.wait(0.25):
                sender.stdin.write(b"x\n")

        feeder = threading.Thread(target=feed)
        feeder.start()
        self.addCleanup(feeder.join)
        self.addCleanup(done.set)

    def test_a_quiet_cluster_shows_walls_replacements_rate_and_latency(self):
        cluster = self.cluster("--f", "2", "--application", "echo-sized")
        self.open(cluster)
        self.wait_for_text("#detail", "5 of 5 servers are healthy; 2 may fail")
        self.wait_for_text(".wall", "\n".join(["sandbox (enforced)"] * 5))
        self.assertRegex(self.text(".replaced"), r"\A(\d+ (s|min) ago\n?){5}\Z")
        self.assertFalse(self.find("#attention").is_displayed())
        self.assertTrue(self.find("#no-lies").is_displayed())
        self.send_four_a_second(cluster)
        self.wait_for_text("#latency .figure", " ms")
        until("the rate is about 4", lambda: 3 < float(self.text("#rate .figure").split()[0]) < 5)
        self.assertNotIn("Try to break it", self.text("body"))

    def test_a_wall_is_a_claim_on_another_machine(self):
        cluster, copy = Path(self.cluster("--application", "echo-sized")), self.folder / "copy"
        shutil.copytree(cluster / "keys", copy / "keys")
        shutil.copy(cluster / "cluster.toml", copy)
        self.open(copy)
        self.wait_for_text(".wall", "\n".join(["sandbox (claimed)"] * 3))

    def test_what_is_wrong_comes_first_with_what_to_type(self):
        cluster, servers = self.servers("0", "1", "2")
        as_admin = ["--dir", cluster, "--client", "0"]
        self.difato("space", "create", "jobs", *as_admin, "--bytes", "1000", "--per-client", "1M")
        self.difato("put", "a", "v" * 850, *as_admin, "--space", "jobs")
        self.open(cluster)
        self.wait_for_text("#problems code", "difato space change jobs --client 0 --bytes SIZE")
        servers[2].stop()
        self.wait_for_text("#problems li:first-child", "Server 2 does not answer")
        self.wait_for_text("#problems pre", f"difato server run --dir {cluster} --id 2")
        self.assertLess(self.find("#attention").rect["y"], self.find("#servers").rect["y"])
        self.assertFalse(self.find("#locks").is_displayed())
        servers[1].stop()
        self.wait_for_text("#headline", "cannot order requests")

    def test_an_overdue_replacement_is_shown_until_it_is_made(self) -> None:
        cluster, _ = self.servers()
        run = ["server", "run", "--dir", cluster, "--rejuvenate", "6s", "--id"]
        self.start(*run, "0")
        self.start(*run, "1")
        self.open(cluster)
        self.wait_for_text("#problems", " guard waits for server 2")
        self.wait_for_text(".replaced", "(overdue)")
        self.screenshot("operator-overdue")
        self.start(*run, "2")
        self.wait_for_text(".reason", "turn")
        until("nothing is overdue", lambda: "overdue" not in self.text("main"))

    def test_a_client_sees_locks_and_spaces_but_no_other_value(self):
        cluster = self.cluster("--plain")
        as_admin = ["--dir", cluster, "--client", "0"]
        self.difato("space", "create", "closed", *as_admin, "--add", "0,9", "--read", "0")
        self.lock(cluster, "0", "unseen", "hidden-1", "--space", "closed")
        for key in ["password", "lock/plain", "lock/other/password"]:
            self.difato("put", key, "hidden-2", *as_admin)
        url = self.open(cluster, "--client", "9")
        holder = self.lock(cluster, "1", MARKUP, MARKUP + "\n" + "w" * 5000)
        self.wait_for_text("#locks", "client 1, token")
        self.lock(cluster, "2", MARKUP, "second")
        self.wait_for_text("#locks td:last-child", "client 2")
        self.lock(cluster, "3", MARKUP, "third", "--shared", "2")
        self.wait_for_text("#locks td:last-child", "client 2, client 3")
        self.assertEqual(self.text("#locks").count(MARKUP), 2)
        self.wait_for_text("#locks-note", "This client may not read closed")
        self.wait_for_text("#spaces", "of 64 MiB")
        answer = self.browser.execute_script(
            "return import('./common.js').then(async (it) => "
            "JSON.stringify([await it.load('api/service'), await it.load('state.json')]))"
        )
        self.assertTrue("plain" in answer and "hidden-" not in answer and "unseen" not in answer)

        self.resize(360, 2000)
        self.screenshot("operator-phone")
        self.assertEqual(self.find("html").get_property("scrollWidth"), 360)
        holder.stop()
        self.wait_for_text("#locks", "second client 2")

        self.browser.get("about:blank")
        self.browser.get(url.split("#")[0])
        self.wait_for_text("#service-error", "The token is missing")
        self.assertEqual(self.text("#locks"), "")

    def test_a_missing_key_hides_only_its_own_space(self):
        cluster = self.cluster()
        self.difato("space", "change", "etcd", "--dir", cluster, "--client", "0", "--read", "0,9")
        Path(cluster, "keys/spaces/etcd.key").unlink()
        self.lock(cluster, "1", "job", "its holder")
        self.open(cluster, "--client", "9")
        self.wait_for_text("#locks", "its holder client 1")
        self.wait_for_text("#locks-note", 'Cannot use the space "etcd": it is encrypted')
        self.wait_for_text("#spaces", "etcd")

    def test_a_server_that_lies_is_named(self):
        cluster, _ = self.servers("0", "1")
        self.start("host-agent", "--dir", cluster, "--id", "2")
        line = [os.environ["DIFATO_FAULTY"], "guest-replica", "--dir", cluster, "--id", "2"]
        env = {**os.environ, "DIFATO_FAULT": "liar"}
        liar = self.enterContext(subprocess.Popen(line, env=env, stderr=subprocess.DEVNULL))
        self.addCleanup(liar.kill)
        self.open(cluster, "--client", "9")
        self.wait_for_text("#lies", "The guest of server 2 gave this page's client a false answer")
        self.wait_for_text("#problems", "Assume a break-in")
        self.assertNotRegex(self.text("#lies"), "server [01]")
