"""A network cable that can be pulled without root: TCP relays that fall silent together."""

import socket
from contextlib import suppress
from threading import Event, Thread


def connect(address: str) -> socket.socket:
    """Connects to HOST:PORT."""
    host, port = address.rsplit(":", 1)
    return socket.create_connection((host, int(port)))


class Cable:
    """While `plugged` is clear, no byte passes, and nobody sees a connection close."""

    def __init__(self) -> None:
        self.plugged = Event()
        self.plugged.set()

    def relay(self, target: str) -> str:
        """Returns an address that leads to `target` through this cable."""
        listener = socket.create_server(("127.0.0.1", 0))

        def accept() -> None:
            while True:
                Thread(target=self._serve, args=(listener.accept()[0], target)).start()

        # The threads that a daemon starts are daemons too.
        Thread(target=accept, daemon=True).start()
        return f"127.0.0.1:{listener.getsockname()[1]}"

    def _serve(self, near: socket.socket, target: str) -> None:
        self.plugged.wait()
        with suppress(OSError), near, connect(target) as far:
            back = Thread(target=self._pump, args=(far, near))
            back.start()
            self._pump(near, far)
            back.join()

    def _pump(self, source: socket.socket, sink: socket.socket) -> None:
        with suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while (data := source.recv(1 << 16)) and self.plugged.wait():
                sink.sendall(data)
        self.plugged.wait()
        with suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)
