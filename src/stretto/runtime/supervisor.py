"""The notice to systemd that a process is ready."""

from __future__ import annotations

import os
import socket
from contextlib import suppress


def tell_supervisor() -> None:
    """Say that the process is ready, if a unit of systemd with `Type=notify` waits for that."""
    place = os.environ.get("NOTIFY_SOCKET")
    if place:
        with suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as supervisor:
            supervisor.sendto(b"READY=1", place.replace("@", "\0", 1) if place.startswith("@") else place)
