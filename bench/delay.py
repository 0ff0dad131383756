"""Forwards IPv4 packets between TUN devices, each after the same delay.

usage: delay.py MILLISECONDS ADDRESS...

It makes a device `port0`, `port1`, ... for each address in its network namespace, and then prints
an empty line. `bench/namespaces.py` moves each device into a node. Unlike netem, this needs only
the kernel's TUN driver.
"""

import fcntl
import os
import select
import socket
import struct
import sys
import time
from collections import deque
from contextlib import suppress
from typing import NoReturn

TUN = "/dev/net/tun"
TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 0x0001, 0x1000
MAX_PACKET_BYTES = 65535
# With more packets under way, it stops reading, and the devices drop what they cannot queue.
MAX_PACKETS = 16384


def device(name: str) -> int:
    """Makes a device that lasts as long as this process."""
    file = os.open(TUN, os.O_RDWR)
    fcntl.ioctl(file, TUNSETIFF, struct.pack("16sH22x", name.encode(), IFF_TUN | IFF_NO_PI))
    return file


def forward(devices: dict[bytes, int], delay_s: float) -> NoReturn:
    """Writes each packet to the device of its destination address. Packets keep their order."""
    files = list(devices.values())
    under_way: deque[tuple[float, int, bytes]] = deque()
    while True:
        wait_s = max(under_way[0][0] - time.monotonic(), 0) if under_way else None
        for file in select.select(files if len(under_way) < MAX_PACKETS else [], [], [], wait_s)[0]:
            packet = os.read(file, MAX_PACKET_BYTES)
            if packet[0] >> 4 == 4 and packet[16:20] in devices:
                under_way.append((time.monotonic() + delay_s, devices[packet[16:20]], packet))
        while under_way and under_way[0][0] <= time.monotonic():
            _, file, packet = under_way.popleft()
            os.write(file, packet)


def main() -> None:
    """Runs until it is killed."""
    delay_ms, *addresses = sys.argv[1:]
    devices = {
        socket.inet_aton(address): device(f"port{number}")
        for number, address in enumerate(addresses)
    }
    with suppress(PermissionError):
        os.nice(-20)  # A real network does not wait for the servers' cores.
    print(flush=True)
    forward(devices, float(delay_ms) / 1000)


if __name__ == "__main__":
    main()
