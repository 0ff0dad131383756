"""A program that keeps a watch open on a front end, and resumes it as etcd's clients do.

Those clients connect again after a lost connection or the error `Unavailable`. Any other end of the
stream reaches the user's program, and so is a fault.
"""

from __future__ import annotations

import base64
import contextlib
import http.client
import json
import socket
import threading

from framework import waiting
from machines import Fault

KEY = "watched"
UNAVAILABLE = 14
DELIVERY_TIMEOUT_S = 60


class Watch:
    def __init__(self, address: str) -> None:
        self.address = address
        self.values: list[str] = []
        # The first revision that it has not seen. Zero stands for the present.
        self.next_revision = 0
        self.failure = ""
        self.is_closed = threading.Event()
        self.socket: socket.socket | None = None
        self.thread = threading.Thread(target=self.run, daemon=True)
        self.thread.start()

    def run(self) -> None:
        while not self.failure and not self.is_closed.wait(0.05):
            connection = http.client.HTTPConnection(self.address)
            with (
                contextlib.closing(connection),
                contextlib.suppress(OSError, http.client.HTTPException),
            ):
                self.listen(connection)

    def listen(self, connection: http.client.HTTPConnection) -> None:
        key = base64.b64encode(KEY.encode()).decode()
        request = {"create_request": {"key": key, "start_revision": self.next_revision}}
        connection.request("POST", "/v3/watch", json.dumps(request))
        self.socket = connection.sock
        if self.is_closed.is_set():
            return
        for line in connection.getresponse():
            answer = json.loads(line)
            if "result" not in answer:
                error = answer["error"] if isinstance(answer.get("error"), dict) else answer
                if error.get("code") != UNAVAILABLE:
                    self.failure = line.decode()
                return
            result = answer["result"]
            if "compact_revision" in result:
                # A new space key ends the history. The program goes on from what is left of it, and
                # `expect` notices if that loses a value.
                self.next_revision = int(result["compact_revision"])
                return
            if result.get("canceled"):
                self.failure = line.decode()
                return
            if result.get("created") and not self.next_revision:
                self.next_revision = int(result["header"]["revision"]) + 1
            for event in result.get("events", []):
                self.values.append(base64.b64decode(event["kv"]["value"]).decode())
                self.next_revision = int(event["kv"]["mod_revision"]) + 1

    def expect(self, values: list[str]) -> None:
        """Waits until the watch is open, and has brought just these values."""
        waiting.poll(
            lambda: self.failure or (self.next_revision and len(self.values) >= len(values)),
            timeout_s=DELIVERY_TIMEOUT_S,
            interval_s=0.02,
        )
        if self.failure:
            raise Fault(f"a watch was cancelled\n{self.failure}")
        if not self.next_revision or self.values != values:
            raise Fault(f"a watch does not bring what was written\n{self.values}\n{values}")

    def close(self) -> None:
        self.is_closed.set()
        if self.socket:
            with contextlib.suppress(OSError):
                self.socket.shutdown(socket.SHUT_RDWR)
        self.thread.join()
