"""gRPC on a bare socket, for clients that send each message in a frame of its own, or stall."""

import socket
import struct

from harness import HOST, PATIENCE_S

DATA, HEADERS, RESET, SETTINGS, GOAWAY, WINDOW = 0, 1, 3, 4, 7, 8
END_STREAM = ACK = 1
END_HEADERS = 4
INITIAL_WINDOW_SIZE = 4
DEFAULT_WINDOW = 65_535


def connect(url):
    return socket.create_connection((HOST, int(url.rpartition(":")[2])), PATIENCE_S)


def frame(kind, flags, stream, payload=b""):
    return len(payload).to_bytes(3, "big") + struct.pack(">BBI", kind, flags, stream) + payload


class Call:
    """One call on its own connection. It takes 64 KiB of answers until `answers` is called."""

    def __init__(self, url, method):
        self.socket = connect(url)
        self.input = self.socket.makefile("rb")
        self.socket.sendall(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + frame(SETTINGS, 0, 0))
        # What the call may send, and the answers that have arrived.
        self.window = DEFAULT_WINDOW
        self.unread = bytearray()
        while self.read_frame()[0] != WINDOW:
            pass
        headers = {
            b":method": b"POST",
            b":scheme": b"http",
            b":path": f"/etcdserverpb.{method}".encode(),
            b":authority": b"localhost",
            b"content-type": b"application/grpc",
        }
        block = b"".join(b"\0%c%s%c%s" % (len(k), k, len(v), v) for k, v in headers.items())
        self.socket.sendall(frame(SETTINGS, ACK, 0) + frame(HEADERS, END_HEADERS, 1, block))

    def send(self, request, times=1, flags=0):
        message = struct.pack(">BI", 0, request.ByteSize()) + request.SerializeToString()
        self.send_bytes(message, times, flags)

    def send_bytes(self, payload, times=1, flags=0):
        while times:
            while self.window < len(payload):
                self.read_frame()
            count = min(times, self.window // len(payload))
            self.socket.sendall(frame(DATA, flags, 1, payload) * count)
            self.window -= count * len(payload)
            times -= count

    def begin(self, length):
        """Sends 4 KiB of a longer message."""
        self.send_bytes(struct.pack(">BI", 0, length) + bytes(4096))

    def allow(self, count):
        """Lets the front end send so many further bytes."""
        room = struct.pack(">I", count)
        self.socket.sendall(frame(WINDOW, 0, 0, room) + frame(WINDOW, 0, 1, room))

    def take(self, count):
        """Receives so many further bytes of the answers."""
        self.allow(count)
        wanted = len(self.unread) + count
        while len(self.unread) < wanted:
            self.read_frame()

    def read_frame(self):
        head = self.input.read(9)
        payload = self.input.read(int.from_bytes(head[:3], "big"))
        if not head or head[3] in (RESET, GOAWAY):
            raise ConnectionError(f"the call has ended: {head + payload}")
        if head[3] == DATA:
            self.unread += payload
        elif head[3] == WINDOW and any(head[5:]):
            self.window += int.from_bytes(payload, "big")
        elif head[3] == SETTINGS:
            settings = dict(struct.iter_unpack(">HI", payload))
            self.window += settings.get(INITIAL_WINDOW_SIZE, DEFAULT_WINDOW) - DEFAULT_WINDOW
        return head[3], payload

    def answers(self, kind):
        self.allow(1 << 30)
        rest = self.unread
        while True:
            while len(rest) >= (end := 5 + int.from_bytes(rest[1:5], "big")):
                yield kind.FromString(bytes(rest[5:end]))
                del rest[:end]
            self.read_frame()

    def close(self):
        self.input.close()
        self.socket.close()
