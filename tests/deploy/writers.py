"""usage: writers.py fill MIB | write RECORD | pause RECORD SINCE | check RECORD MIB

Writes to etcd or to front ends, and checks that no answered write is lost. It reads the variables
ETCDCTL_ENDPOINTS, ETCDCTL_CACERT, ETCDCTL_CERT, ETCDCTL_KEY and ETCDCTL_USER.

  fill   stores that many MiB
  write  puts new keys at each endpoint until it is stopped, and adds each answer to the file RECORD
  pause  waits until each endpoint answers, and prints the longest gaps after the Unix time SINCE
  check  finds each answered write at each endpoint, and what `fill` has stored at the first
"""

import base64
import hashlib
import json
import os
import ssl
import sys
import threading
import time
import uuid
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from itertools import pairwise
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import urlsplit

ENDPOINTS = os.environ["ETCDCTL_ENDPOINTS"].split(",")
# The size of a large object of Kubernetes.
FILLER_BYTES = 8 << 10
FILLERS_PER_REQUEST = 64
REQUESTS_PER_MIB = (1 << 20) // (FILLERS_PER_REQUEST * FILLER_BYTES)
SECONDS_BETWEEN_WRITES = 0.1
WRITE_TIMEOUT = 2
PATIENCE = 120


class Answer(NamedTuple):
    endpoint: str
    key: str
    revision: int
    time: float


def text(data: bytes) -> str:
    return base64.b64encode(data).decode()


def entry(key: str, size: int = 32) -> dict[str, str]:
    """The value follows from the key, and cannot be compressed."""
    return {"key": text(key.encode()), "value": text(hashlib.shake_128(key.encode()).digest(size))}


def connection_to(endpoint: str, timeout: int) -> HTTPConnection:
    url = urlsplit(endpoint)
    if url.scheme == "http":
        return HTTPConnection(url.netloc, timeout=timeout)
    context = ssl.create_default_context(cafile=os.environ["ETCDCTL_CACERT"])
    if "ETCDCTL_CERT" in os.environ:
        context.load_cert_chain(os.environ["ETCDCTL_CERT"], os.environ["ETCDCTL_KEY"])
    return HTTPSConnection(url.netloc, timeout=timeout, context=context)


class Client:
    """After a failure, the next request connects and logs in again."""

    def __init__(self, endpoint: str, timeout: int = PATIENCE) -> None:
        self._connection = connection_to(endpoint, timeout)
        self._headers = {"Grpc-Timeout": f"{timeout}S"}

    def _post(self, path: str, **request: object) -> Any:
        self._connection.request("POST", f"/v3/{path}", json.dumps(request), self._headers)
        response = self._connection.getresponse()
        if response.status != 200:
            raise HTTPException(response.read())
        return json.load(response)

    def ask(self, path: str, **request: object) -> Any:
        try:
            if "ETCDCTL_USER" in os.environ and "Authorization" not in self._headers:
                name, password = os.environ["ETCDCTL_USER"].split(":", 1)
                login = self._post("auth/authenticate", name=name, password=password)
                self._headers["Authorization"] = login["token"]
            return self._post(path, **request)
        except (OSError, HTTPException):
            self._connection.close()
            self._headers.pop("Authorization", None)
            raise

    def under(self, folder: str) -> dict[str, Any]:
        first = text(f"{folder}/".encode())
        found = self.ask("kv/range", key=first, range_end=text(f"{folder}0".encode()))
        return {it["key"]: it for it in found.get("kvs", [])}


def fillers(request: int) -> list[dict[str, str]]:
    return [entry(f"/filler/{request}/{n}", FILLER_BYTES) for n in range(FILLERS_PER_REQUEST)]


def fill(mib: int) -> None:
    client = Client(ENDPOINTS[0])
    for request in range(mib * REQUESTS_PER_MIB):
        client.ask("kv/txn", success=[{"request_put": it} for it in fillers(request)])


def write(endpoint: str, record: Path) -> None:
    client = Client(endpoint, WRITE_TIMEOUT)
    last_failure = ""
    with record.open("a", buffering=1) as file:
        while True:
            key = f"/written/{uuid.uuid4()}"
            try:
                revision = int(client.ask("kv/put", **entry(key))["header"]["revision"])
                file.write(json.dumps(Answer(endpoint, key, revision, time.time())) + "\n")
            except (OSError, HTTPException) as failure:
                if repr(failure) != last_failure:
                    last_failure = repr(failure)
                    print(endpoint, last_failure, flush=True)
            time.sleep(SECONDS_BETWEEN_WRITES)


def answers_in(record: Path) -> list[Answer]:
    whole_lines = record.read_text().split("\n")[:-1]
    return [Answer(*json.loads(line)) for line in whole_lines]


def longest_gap(answers: list[Answer], since: float) -> float:
    times = sorted(it.time for it in answers if it.time > since)
    return max(later - earlier for earlier, later in pairwise([since, *times]))


def pause(record: Path, since: float) -> None:
    now = time.time()
    while silent := set(ENDPOINTS) - {it.endpoint for it in answers_in(record) if it.time > now}:
        assert time.time() < now + PATIENCE, f"no write is answered at {silent}"
        time.sleep(0.5)
    answers = answers_in(record)
    each = [longest_gap([it for it in answers if it.endpoint == at], since) for at in ENDPOINTS]
    print(
        f"writes paused for {longest_gap(answers, since):.1f} s, and at a single endpoint for up "
        f"to {max(each):.1f} s (load average {os.getloadavg()[0]:.1f})"
    )


def check(record: Path, mib: int) -> None:
    answers = answers_in(record)
    assert len({it.revision for it in answers}) == len(answers), "two writes have one revision"
    for endpoint in ENDPOINTS:
        revisions = [it.revision for it in answers if it.endpoint == endpoint]
        assert revisions, f"{endpoint} has answered no write"
        assert revisions == sorted(revisions), f"the revision went back at {endpoint}"
        stored = Client(endpoint).under("/written")
        for answer in answers:
            wanted = entry(answer.key) | {"mod_revision": str(answer.revision)}
            found = stored.get(wanted["key"], {})
            assert wanted.items() <= found.items(), f"{endpoint} has {found} for {answer}"
    client = Client(ENDPOINTS[0])
    for request in range(mib * REQUESTS_PER_MIB):
        values = {key: it["value"] for key, it in client.under(f"/filler/{request}").items()}
        assert values == {it["key"]: it["value"] for it in fillers(request)}, f"/filler/{request}"
    print(f"all {len(answers)} answered writes are there, and {mib} MiB of other data")


def main() -> None:
    match sys.argv[1:]:
        case ["fill", mib]:
            fill(int(mib))
        case ["write", record]:
            for endpoint in ENDPOINTS:
                threading.Thread(target=write, args=(endpoint, Path(record))).start()
        case ["pause", record, since]:
            pause(Path(record), float(since))
        case ["check", record, mib]:
            check(Path(record), int(mib))
        case _:
            sys.exit(__doc__)


if __name__ == "__main__":
    main()
