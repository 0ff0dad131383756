"""Forwards packets between virtual devices, each after the same delay.

usage: delay.py MILLISECONDS [ADDRESS...]

It makes a device `port0`, `port1`, ... for each address in its network namespace, and then prints
an empty line. `bench/namespaces.py` moves each device into a node. Unlike netem, this needs only
the kernel's TUN driver.

Without addresses, it makes the two ends of one Ethernet cable, `near` and `far`.
"""

import fcntl
import os
import select
import socket
import struct
import sys
import time
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import NoReturn

TUN = "/dev/net/tun"
TUNSETIFF, IFF_TUN, IFF_TAP, IFF_NO_PI = 0x400454CA, 0x0001, 0x0002, 0x1000
MAX_PACKET_BYTES = 65535
# With more packets under way, it stops reading, and the devices drop what they cannot queue.
MAX_PACKETS = 16384

# The device to which a packet from a device goes, if any.
Route = Callable[[int, bytes], int | None]


def device(name: str, kind: int) -> int:
    """Makes a device that lasts as long as this process."""
    file = os.open(TUN, os.O_RDWR)
    fcntl.ioctl(file, TUNSETIFF, struct.pack("16sH22x", name.encode(), kind | IFF_NO_PI))
    return file


def router(addresses: list[str]) -> tuple[list[int], Route]:
    """An IPv4 packet goes to the device of its destination address."""
    devices = {
        socket.inet_aton(address): device(f"port{number}", IFF_TUN)
        for number, address in enumerate(addresses)
    }

    def route(_: int, packet: bytes) -> int | None:
        return devices.get(packet[16:20]) if packet[0] >> 4 == 4 else None

    return list(devices.values()), route


def cable() -> tuple[list[int], Route]:
    """A frame goes to the other end."""
    near = device("near", IFF_TAP)
    far = device("far", IFF_TAP)
    return [near, far], lambda source, _: far if source == near else near


def forward(files: list[int], route: Route, delay_s: float) -> NoReturn:
    """Packets keep their order."""
    under_way: deque[tuple[float, int, bytes]] = deque()
    while True:
        wait_s = max(under_way[0][0] - time.monotonic(), 0) if under_way else None
        for file in select.select(files if len(under_way) < MAX_PACKETS else [], [], [], wait_s)[0]:
            packet = os.read(file, MAX_PACKET_BYTES)
            if (destination := route(file, packet)) is not None:
                under_way.append((time.monotonic() + delay_s, destination, packet))
        while under_way and under_way[0][0] <= time.monotonic():
            _, file, packet = under_way.popleft()
            with suppress(OSError):  # The device is not up yet.
                os.write(file, packet)


def main() -> None:
    """Runs until it is killed."""
    delay_ms, *addresses = sys.argv[1:]
    files, route = router(addresses) if addresses else cable()
    with suppress(PermissionError):
        os.nice(-20)  # A real network does not wait for the servers' cores.
    print(flush=True)
    forward(files, route, float(delay_ms) / 1000)


if __name__ == "__main__":
    main()
