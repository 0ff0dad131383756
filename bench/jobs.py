"""Runs `bench/driver` against a cluster. `Job` in its `main.rs` explains the fields."""

import json

from difato_servers import children
from processes import run
from servers import Cluster, Setup
from tables import Result


def measure(driver: str, setup: Setup, cluster: Cluster, **fields: object) -> list[Result]:
    """Returns a result for each workload."""
    family = list(cluster.pids)
    for pid in family:
        family += children(pid)
    job = {
        "protocol": cluster.protocol,
        "address": cluster.address,
        "pids": family,
        "authority": cluster.authority,
        "user": cluster.user,
        "waiters": 0,
    } | fields
    results: list[Result] = json.loads(run(*setup.network.client, driver, json.dumps(job)))
    return results
