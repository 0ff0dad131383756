"""The situations that are measured, and their sizes."""

import math
import resource
from typing import NamedTuple

# Linux has about 28,000 ports for the connections from one address to another.
MAX_CONNECTIONS = 25_000


class Hardship(NamedTuple):
    """What the command line adds to each row."""

    sync_ms: int = 0
    distant_ms: int = 0
    one_down: bool = False


class Row(NamedTuple):
    """A situation."""

    # The crowd's entry in `load/main.go`. Without one, there is only the neighbour.
    load: str = ""
    # The number of leases, watches, connections or programs.
    crowd: int = 0
    # The keys that are written first. Unless the load says otherwise, they have 4,000 bytes.
    keys: int = 0
    # The time of the crowd's leases, and of the neighbour's.
    lease_s: int = 600
    lock_s: int = 10
    # How long the situation lasts. With 0, it lasts until the crowd has its answers.
    hold_s: float = 0
    # The period of the neighbour's writes.
    write_every_s: float = 1
    sync_ms: int = 0
    # The round trip between the client's machine and the servers.
    distant_ms: int = 0
    # The crowd runs on a server's machine, with a front end of its own.
    crowd_is_near: bool = False
    # The front end's `--memory-budget`, unless the command line gives one.
    memory_budget: str = ""
    firewall: bool = False
    slow_follower: bool = False
    one_down: bool = False
    users: bool = False

    def scaled(self, scale: float) -> "Row":
        """Multiplies the crowd. A scale below 1 also shrinks the data and the time."""
        crowd = math.ceil(self.crowd * scale)
        if self.load == "connections":
            files = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
            crowd = min(crowd, files * 9 // 10, MAX_CONNECTIONS)
        shrink = min(scale, 1)
        return self._replace(
            crowd=crowd, keys=math.ceil(self.keys * shrink), hold_s=self.hold_s * shrink
        )

    def under(self, hardship: Hardship) -> "Row":
        """Where the row has the same hardship already, the harder one counts."""
        return self._replace(
            sync_ms=max(self.sync_ms, hardship.sync_ms),
            distant_ms=max(self.distant_ms, hardship.distant_ms),
            one_down=self.one_down or hardship.one_down,
        )


ROWS = {
    "slow-syncs": Row(sync_ms=700, lock_s=20, hold_s=40),
    "slower-syncs": Row(sync_ms=1500, lock_s=20, hold_s=40),
    "firewall": Row(firewall=True, hold_s=20),
    "leases": Row("keep", 5_000, lease_s=30, hold_s=36),
    "short-leases": Row("keep", 20_000, lease_s=10, hold_s=14),
    "renewals": Row("renewals", 6_000),
    "slow-follower": Row("reads", keys=500, hold_s=20, slow_follower=True),
    "stopped-follower": Row("reads", keys=500, hold_s=4, one_down=True),
    "resume": Row("resume", 2_000, keys=100_000),
    "lists": Row("lists", 40, keys=7_500, write_every_s=0.02),
    "stalled": Row("stalled", 50, keys=7_500),
    "connections": Row("connections", 5_000),
    "grants": Row("grants", 25_000),
    "logins": Row("logins", 400, users=True),
    "new-users": Row(
        "new-users",
        1,
        lock_s=5,
        hold_s=12,
        write_every_s=0.1,
        distant_ms=40,
        crowd_is_near=True,
        users=True,
    ),
    "tiny-lists": Row("tiny-lists", 40, keys=12_000, sync_ms=300),
    "slow-reader": Row("slow-reader", 1, keys=15_000, memory_budget="256MiB"),
    "oldest-job": Row("oldest-job", 1, keys=20_000),
}
