"""usage: history.py PORT...

Puts load on front ends for the etcd API at these ports of loopback, and checks what they answer.

It stores 100 MiB. Then two clients of each front end swap and read one key, while a watch is open.
For each line of input, it prints the longest request since the last one. At the end of the input,
it checks the history, the watch and the stored data.
"""

import base64
import hashlib
import json
import os
import random
import sys
import threading
import time
import traceback
from collections.abc import Callable
from dataclasses import dataclass
from http.client import HTTPConnection, HTTPResponse
from itertools import count
from typing import Any

KEY = b"register"
FILLERS, FILLER_BYTES = 400, 256 << 10
PATIENCE = 60


@dataclass(frozen=True)
class Call:
    """A read, or a swap if `wrote` is set. `version` counts the swaps before it."""

    began: float
    ended: float
    version: int
    found: str
    wrote: str | None


def text(data: bytes) -> str:
    return base64.b64encode(data).decode()


class Client:
    def __init__(self, port: int) -> None:
        self._connection = HTTPConnection("127.0.0.1", port, timeout=PATIENCE)

    def begin(self, path: str, **request: object) -> HTTPResponse:
        # Without a deadline, the front end gives up after a few seconds.
        headers = {"Grpc-Timeout": f"{PATIENCE}S"} if path != "watch" else {}
        self._connection.request("POST", f"/v3/{path}", json.dumps(request), headers)
        response = self._connection.getresponse()
        assert response.status == 200, response.read()
        return response

    def ask(self, path: str, key: bytes, **request: object) -> Any:
        return json.load(self.begin(f"kv/{path}", key=text(key), **request))

    def call(self, value: str | None) -> Call:
        began = time.monotonic()
        if value is None:
            [entry] = self.ask("range", KEY)["kvs"]
        else:
            entry = self.ask("put", KEY, value=value, prev_kv=True)["prev_kv"]
        return Call(began, time.monotonic(), int(entry["version"]) - 1, entry["value"], value)


def check_linearizable(calls: list[Call], first: str) -> list[str]:
    """The versions propose an order. It must explain each answer, and agree with real time.

    Returns the written values in that order.
    """
    values, latest_start = [first], 0.0
    for call in sorted(calls, key=lambda it: (it.version, it.wrote is not None, it.began)):
        assert (call.version, call.found) == (len(values) - 1, values[-1]), f"wrong answer: {call}"
        assert call.ended >= latest_start, f"ordered after a call that began later: {call}"
        latest_start = max(latest_start, call.began)
        if call.wrote is not None:
            values.append(call.wrote)
    return values[1:]


def start(work: Callable[..., None], *arguments: object) -> threading.Thread:
    """A failure of the thread ends the program."""

    def run() -> None:
        try:
            work(*arguments)
        except Exception:
            traceback.print_exc()
            os._exit(1)

    thread = threading.Thread(target=run, daemon=True)
    thread.start()
    return thread


def until(what: str, is_done: Callable[[], bool]) -> None:
    deadline = time.monotonic() + PATIENCE
    while not is_done():
        assert time.monotonic() < deadline, f"waited in vain until {what}"
        time.sleep(0.02)


def load(port: int, number: int, calls: list[Call], is_over: threading.Event) -> None:
    client, dice = Client(port), random.Random(number)
    for turn in count():
        calls.append(client.call(dice.choice([None, text(b"%d/%d" % (number, turn))])))
        if is_over.wait(dice.uniform(0, 0.04)):
            return


def watch(stream: HTTPResponse, events: list[str]) -> None:
    for line in stream:
        result = json.loads(line)["result"]
        assert not result.get("canceled"), result
        events.extend(event["kv"]["value"] for event in result.get("events", []))
    raise AssertionError("the watch has ended")


def await_progress(records: list[list[Call]]) -> float:
    """Waits until each client has ended a call that began after now. Returns that time."""
    now = time.monotonic()
    until("all clients go on", lambda: all(calls and calls[-1].began > now for calls in records))
    return now


def filler(number: int) -> str:
    return text(hashlib.shake_128(b"%d" % number).digest(FILLER_BYTES))


def main() -> None:
    ports = [int(port) for port in sys.argv[1:]]
    client, first = Client(ports[0]), text(b"first")
    for number in range(FILLERS):
        client.ask("put", b"filler/%d" % number, value=filler(number))
    client.ask("put", KEY, value=first)
    stream = Client(ports[-1]).begin("watch", create_request={"key": text(KEY)})
    assert json.loads(stream.readline())["result"]["created"]
    events: list[str] = []
    start(watch, stream, events)

    is_over, since = threading.Event(), 0.0
    records: list[list[Call]] = [[] for _ in 2 * ports]
    threads = [start(load, port, n, records[n], is_over) for n, port in enumerate(2 * ports)]
    for line in sys.stdin:
        now = await_progress(records)
        times = [it.ended - it.began for calls in records for it in calls if it.began > since]
        since = now
        print(
            f"{line.strip()}: the longest of {len(times)} requests took {max(times):.2f} s "
            f"(load average {os.getloadavg()[0]:.1f})",
            flush=True,
        )
    is_over.set()
    for thread in threads:
        thread.join()

    client = Client(ports[0])
    calls = [call for calls in records for call in calls] + [client.call(text(b"last"))]
    written = check_linearizable(calls, first)
    until("the watch has the last swap", lambda: written[-1] in events)
    assert events == written, "the watch has missed or repeated a swap"
    for number in range(FILLERS):
        assert client.ask("range", b"filler/%d" % number)["kvs"][0]["value"] == filler(number)
    print(f"{len(calls)} requests are linearizable, and the watch saw {len(events)} swaps in order")


if __name__ == "__main__":
    main()
