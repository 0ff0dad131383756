"""gRPC on a bare socket, for clients that send each message in a frame of its own, or stall."""

import socket
import struct

from harness import HOST, PATIENCE_S

DATA, HEADERS, RESET, SETTINGS, GOAWAY, WINDOW = 0, 1, 3, 4, 7, 8
END_STREAM = ACK = 1
END_HEADERS = 4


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
        self.socket.sendall(frame(DATA, flags, 1, message) * times)

    def read_frame(self):
        head = self.input.read(9)
        payload = self.input.read(int.from_bytes(head[:3], "big"))
        assert head and head[3] not in (RESET, GOAWAY), f"the call has ended: {head + payload}"
        return head[3], payload

    def answers(self, kind):
        room = struct.pack(">I", 1 << 30)
        self.socket.sendall(frame(WINDOW, 0, 0, room) + frame(WINDOW, 0, 1, room))
        rest = bytearray()
        while True:
            frame_kind, payload = self.read_frame()
            rest += payload if frame_kind == DATA else b""
            while len(rest) >= (end := 5 + int.from_bytes(rest[1:5], "big")):
                yield kind.FromString(bytes(rest[5:end]))
                del rest[:end]

    def close(self):
        self.input.close()
        self.socket.close()
