"""Asks servers from inside the client's network namespace, and prints the answer as JSON.

usage: probes.py etcd|zookeeper HOST:PORT...    the role of each member
       probes.py etcd-tls AUTHORITY HOST:PORT...
       probes.py metric HOST:PORT NAME          the values of that metric
       probes.py round-trips HOST...            times in microseconds, until stdin ends
"""

import itertools
import json
import select
import socket
import ssl
import sys
import time
from contextlib import closing, suppress
from http.client import HTTPConnection, HTTPException, HTTPSConnection

# Nothing listens there, so the host's kernel answers at once.
CLOSED_PORT = 9
PERIOD_S = 0.1


def etcd_role(connection: HTTPConnection) -> str:
    """Returns `leader`, `follower`, or nothing while the member starts."""
    try:
        connection.request("POST", "/v3/maintenance/status", "{}")
        status = json.load(connection.getresponse())
        return "leader" if status["leader"] == status["header"]["member_id"] else "follower"
    except (OSError, HTTPException, ValueError, KeyError):
        return ""
    finally:
        connection.close()


def metric(address: str, name: str) -> list[float]:
    """The values of a metric, one for each set of labels."""
    with closing(HTTPConnection(address, timeout=10)) as connection:
        connection.request("GET", "/metrics")
        lines = connection.getresponse().read().decode().splitlines()
    return [float(line.split()[-1]) for line in lines if line.startswith((name + " ", name + "{"))]


def zookeeper_role(address: str) -> str:
    """Returns `leader`, `follower`, or nothing while the member starts."""
    host, _, port = address.partition(":")
    try:
        with socket.create_connection((host, int(port)), timeout=5) as connection:
            connection.sendall(b"srvr")
            return connection.makefile().read().partition("Mode: ")[2].partition("\n")[0]
    except OSError:
        return ""


def round_trips_us(hosts: list[str]) -> list[float]:
    """Prints an empty line, and then times refused connections to the hosts in turn."""
    print(flush=True)
    times = []
    for host in itertools.cycle(hosts):
        with socket.socket() as probe:
            probe.settimeout(5)
            start = time.monotonic()
            with suppress(ConnectionRefusedError):
                probe.connect((host, CLOSED_PORT))
            times.append(1e6 * (time.monotonic() - start))
        if select.select([sys.stdin], [], [], PERIOD_S)[0]:
            break
    return times


def answer(question: str, *words: str) -> list[str] | list[float]:
    """Runs one probe."""
    if question == "round-trips":
        return round_trips_us(list(words))
    if question == "metric":
        return metric(*words)
    if question == "zookeeper":
        return list(map(zookeeper_role, words))
    if question == "etcd":
        return [etcd_role(HTTPConnection(address, timeout=5)) for address in words]
    tls = ssl.create_default_context(cafile=words[0])
    return [etcd_role(HTTPSConnection(address, timeout=5, context=tls)) for address in words[1:]]


if __name__ == "__main__":
    print(json.dumps(answer(*sys.argv[1:])))
