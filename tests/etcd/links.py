"""A long link between clients and the servers of the running cluster."""

import os
import queue
import re
import socket
import threading
import time
from contextlib import suppress
from pathlib import Path

from harness import HOST


def in_thread(work, *arguments):
    threading.Thread(target=work, args=arguments, daemon=True).start()


class LongLink:
    """Fills `folder` for clients whose bytes take `delay_s` to each server, and as long back."""

    def __init__(self, folder, delay_s):
        self.delay_s, self.listeners = delay_s, []
        cluster = Path(os.environ["DIFATO_DIR"])
        (folder / "keys").symlink_to(cluster / "keys")
        text = (cluster / "cluster.toml").read_text()
        text = re.sub(r'^payload = "(.+):(\d+)"$', self._listen, text, flags=re.MULTILINE)
        (folder / "cluster.toml").write_text(text)

    def close(self):
        for listener in self.listeners:
            listener.shutdown(socket.SHUT_RDWR)
            listener.close()

    def _listen(self, found):
        listener = socket.create_server((HOST, 0))
        self.listeners.append(listener)
        in_thread(self._accept, listener, (found[1], int(found[2])))
        return f'payload = "{HOST}:{listener.getsockname()[1]}"'

    def _accept(self, listener, server):
        with suppress(OSError):
            while True:
                in_thread(self._connect, listener.accept()[0], server)

    def _connect(self, near, server):
        with suppress(OSError), near, socket.create_connection(server) as far:
            in_thread(self._carry, far, near)
            self._carry(near, far)

    def _carry(self, source, target):
        under_way = queue.Queue()

        def receive():
            with suppress(OSError):
                while data := source.recv(1 << 16):
                    under_way.put((time.monotonic() + self.delay_s, data))
            under_way.put(None)

        in_thread(receive)
        with suppress(OSError):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            for due, data in iter(under_way.get, None):
                time.sleep(max(due - time.monotonic(), 0))
                target.sendall(data)
            target.shutdown(socket.SHUT_RDWR)
