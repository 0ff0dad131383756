"""Starts and stops four replicas of the user's build of BFT-SMaRt on loopback, and a client."""

import re
import shutil
import signal
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from network import LOCALHOST
from plain import LOADS, SOURCES, Client
from processes import Group, ports_by_kind, run
from tables import Result

NEEDS = {"java": "default-jdk-headless", "javac": "default-jdk-headless"}
PARTS = ["lib/BFT-SMaRt*.jar", "config/system.config", "config/java.security", "config/keysSSL_TLS"]
REPLICAS = range(4)
# The JVMs are warm when their compilers use less than this share of their CPU time.
COMPILING = 0.05
# Logs to stderr, because the client's stdout has the results.
LOGBACK = """<configuration>
  <appender name="log" class="ch.qos.logback.core.ConsoleAppender">
    <target>System.err</target>
    <encoder><pattern>%level %logger{0}: %msg%n</pattern></encoder>
  </appender>
  <logger name="bftsmart.tom.core.DeliveryThread" level="INFO"/>
  <logger name="bftsmart.tom.leaderchange.RequestsTimer" level="INFO"/>
  <root level="WARN"><appender-ref ref="log"/></root>
</configuration>
"""


class PausingClient(Client):
    """Pauses all JVMs between its turns. Even idle, they use a tenth of a core."""

    def measure(self, rows: list[str], time_ms: int) -> list[Result]:
        self.group.signal(signal.SIGCONT)
        results = super().measure(rows, time_ms)
        self.pause()
        return results

    def pause(self) -> None:
        """Lets the slower replicas finish first, so that no request times out meanwhile."""
        time.sleep(0.5)
        self.group.signal(signal.SIGSTOP)


def missing(build: Path) -> str:
    """The first part that the build lacks, or nothing."""
    return next((part for part in PARTS if not any(build.glob(part))), "")


def configure(build: Path, config: Path, durable: bool) -> None:
    """Copies the build's settings, and sets the replicas and the log. The rest is the user's."""
    shutil.copytree(
        build / "config",
        config,
        ignore=shutil.ignore_patterns("currentView"),
        copy_function=shutil.copyfile,
    )
    settings = {
        "servers.num": len(REPLICAS),
        "servers.f": 1,
        "bft": "true",
        "initial.view": ",".join(map(str, REPLICAS)),
        "totalordermulticast.log": "true",
    }
    for name in "log_to_disk", "sync_log", "checkpoint_to_disk", "sync_ckp":
        settings[f"totalordermulticast.{name}"] = str(durable).lower()
    text = (config / "system.config").read_text(encoding="latin-1")
    for name, value in settings.items():
        text = re.sub(rf"(?m)^system\.{re.escape(name)}\s*=.*", "", text)
        text += f"\nsystem.{name} = {value}\n"
    (config / "system.config").write_text(text, encoding="latin-1")
    clients, replicas = ports_by_kind(2, REPLICAS)
    (config / "hosts.config").write_text(
        "".join(f"{i} {LOCALHOST} {clients[i]} {replicas[i]}\n" for i in REPLICAS)
    )
    (config / "logback.xml").write_text(LOGBACK)


def warm_up(client: Client, warmup_s: int) -> None:
    """Runs all loads until the JVMs are warm, for at most eight times `warmup_s`.

    Five JVMs on two cores compile for over a minute. Until then, they are many times slower.
    """
    group, begun = client.group, time.monotonic()
    while (passed := time.monotonic() - begun) < 8 * warmup_s:
        before = group.ticks()
        for load in LOADS.values():
            client.send(load, 2000)
        compiling = group.ticks_since(before, "CompilerThre")
        if passed >= warmup_s and compiling < COMPILING * group.ticks_since(before):
            print(f"bft-smart is warm after {time.monotonic() - begun:.0f} s", file=sys.stderr)
            break
    else:
        print(
            f"warning: bft-smart still compiles after {passed:.0f} s, so it will seem too slow;"
            " raise --warmup-s",
            file=sys.stderr,
        )


@contextmanager
def start(build: Path, folder: Path, durable: bool, warmup_s: int) -> Iterator[Client]:
    """A durable replica syncs its log before it answers. Otherwise the log is in its heap."""
    configure(build, folder / "config", durable)
    jars = f"{build.resolve()}/lib/*"
    run(
        "javac",
        "-cp",
        jars,
        "-d",
        folder,
        SOURCES / "SmartReplica.java",
        SOURCES / "SmartClient.java",
    )
    # With the default garbage collector, the JVMs take much longer to warm up on few cores.
    java = [
        "java",
        "-XX:-UsePerfData",
        "-XX:+UseSerialGC",
        "-Djava.security.properties=config/java.security",
        "-Dlogback.configurationFile=config/logback.xml",
        "-cp",
        f".:{jars}",
    ]
    with ExitStack() as stack:
        group = Group("bft-smart", folder, stack)
        for replica in REPLICAS:
            group.start(*java, "SmartReplica", replica)
        group.wait_until(lambda log: log.count("Ready to process operations") >= len(REPLICAS))
        client = PausingClient(group, *java, "SmartClient")
        warm_up(client, warmup_s)
        client.pause()
        warm = len(group.logged())
        yield client
        if "RequestsTimer" in group.logged()[warm:]:
            print("warning: requests of bft-smart timed out while it was measured", file=sys.stderr)
