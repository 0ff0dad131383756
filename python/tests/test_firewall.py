"""A firewall silently drops the open connections to the servers."""

import re
import socket
import socketserver
import threading
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from select import select

import pytest

import difato


class Firewall(socketserver.ThreadingTCPServer):
    """Forwards connections to one server, for as long as they are in `known`."""

    daemon_threads = True

    def __init__(self, host: str, port: int, known: set[object]) -> None:
        class Forward(socketserver.BaseRequestHandler):
            def handle(self) -> None:
                known.add(self)
                with suppress(OSError), socket.create_connection((host, port)) as server:
                    other = {self.request: server, server: self.request}
                    while True:
                        end = select(other, [], [])[0][0]
                        if not (data := end.recv(1 << 16)):
                            return
                        if self in known:
                            other[end].sendall(data)

        super().__init__(("127.0.0.1", 0), Forward)


@pytest.fixture
def known(folder: Path, tmp_path: Path) -> Iterator[set[object]]:
    """The connections that pass. `tmp_path` becomes the folder of clients behind the firewall."""
    known: set[object] = set()
    with ExitStack() as stack:

        def divert(address: re.Match[str]) -> str:
            firewall = stack.enter_context(Firewall(address[1], int(address[2]), known))
            threading.Thread(target=firewall.serve_forever, args=[0.01]).start()
            stack.callback(firewall.shutdown)
            return f'payload = "127.0.0.1:{firewall.server_address[1]}"'

        text = (folder / "cluster.toml").read_text()
        (tmp_path / "cluster.toml").write_text(re.sub(r'payload = "(.+):(\d+)"', divert, text))
        (tmp_path / "keys").symlink_to(folder / "keys")
        yield known


def test_a_lock_outlasts_its_connections(known: set[object], tmp_path: Path) -> None:
    with difato.connect(tmp_path) as cluster, cluster.space().lock("firewall") as lock:
        assert known
        known.clear()
        assert not lock.wait_lost(lock.ttl)
