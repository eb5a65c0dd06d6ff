"""Keeps the ports that a forked command has chosen reserved for the rest of the test.

A reservation of `free_ports` ends with its process, and `stretto cluster init` exits at once. Whenever that cluster is down, a test of
another worker could be given its ports. So the fork sends its reservations to a socket of the test. Nobody reads that socket: the kernel
keeps files in transit open until it is closed.
"""

import socket
from contextlib import contextmanager, suppress

from stretto.runtime.net import ports

_address = None


@contextmanager
def kept():
    """Keep the reservations of the forks that start within the block, until its end."""
    global _address
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind("")  # the kernel chooses an abstract address
        listener.listen()
        _address = listener.getsockname()
        yield


def pass_to_test():
    """Send the reservations of this fork to the test that started it."""
    if _address and ports._reserved:
        # It is refused if that test is over, or if the fork runs in another network namespace.
        with socket.socket(socket.AF_UNIX) as connection, suppress(ConnectionRefusedError):
            connection.connect(_address)
            socket.send_fds(connection, [b"\0"], ports._reserved)
