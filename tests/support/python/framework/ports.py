"""Finds ports for servers that cannot choose their own."""

import socket


def free_ports(count: int) -> list[int]:
    """Returns free ports of loopback. A server needs SO_REUSEADDR, which Go, Java and Rust set.

    Each is left in TIME_WAIT, so for a minute nobody gets it by asking for any port.
    """
    ports = []
    for _ in range(count):
        with socket.create_server(("127.0.0.1", 0)) as server:
            with socket.create_connection(server.getsockname()):
                server.accept()[0].close()
            ports.append(server.getsockname()[1])
    return ports
