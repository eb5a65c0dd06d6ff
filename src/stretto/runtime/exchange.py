"""Sends a question to several members and collects their equal answers, all in the calling thread.

This knows neither a protocol nor its messages. An answer is a frame of this cluster that comes from a member's endpoint and contains the
`mark` of the question. Answers are equal if they have the same bytes after their senders. The C extension has the same class as the one
here, and both behave alike.
"""

from __future__ import annotations

import select
import socket
from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Literal

from stretto.runtime.addresses import endpoint_of, endpoint_to_int
from stretto.runtime.batching import Datagram
from stretto.security.frames import IN_C

_SENDER, _BODY = 12, 20
"""The offsets of the sender and of the messages in a frame, in bytes; see `stretto.core.framing`."""

_MOST_STRAYS = 32
"""The number of unrelated datagrams after which a question is given up, since each of them restarts the wait."""


_MOST_OTHERS = 64
"""The most unrelated datagrams that are kept for the node."""


class PlainExchange:
    """Asks through a copy of the descriptor of `sock`, so that `sock` may be closed meanwhile. Other readers of the socket must not block.

    Parameters: `destinations`, the endpoints that get each question; `members`, the endpoints that answer, in the order of their addresses;
    `max_bytes`, the size of the largest answer, longer ones are cut; `wait_us`, how long to wait for the next datagram, in microseconds.

    Only the C class takes keys: `sealer` for frames to all members, and `openers`, one for each member's frames to this process. In Python,
    a signal handler could interrupt the sealing.
    """

    def __init__(
        self, sock: socket.socket, destinations: Sequence[int], members: Sequence[int], max_bytes: int, wait_us: int, *keys: object
    ) -> None:
        assert not any(keys)
        self._sock = sock.dup()
        self._sock.setblocking(False)
        self._poll = select.poll()
        self._poll.register(self._sock, select.POLLIN)
        self._wait_ms = wait_us / 1e3
        self._destinations = [endpoint_of(destination) for destination in destinations]
        self._members = list(members)
        self._max_bytes = max_bytes
        self._answers: list[Datagram] = []
        self._voters = 0

    def __del__(self) -> None:
        if hasattr(self, "_sock"):
            self._sock.close()

    def ask(
        self, frame: bytes, mark: bytes, shared: int, wanted: int, needed: int, received: list[Datagram], opened: list[Datagram]
    ) -> tuple[bytes, int] | None:
        """Send a frame, and wait until `wanted` members have answered with equal bytes, all members in the bits of `needed` among them.

        Returns the first answer, and a bit for each member that has answered. Returns None if answers differ, after a timeout, or after too
        many other datagrams. A few other datagrams are kept: in `received` as they came, or in `opened` if their seal was removed. Late
        answers to earlier questions, which contain the first `shared` bytes of the mark, are dropped.
        """
        self.send(frame)
        return self._receive(frame, mark, shared, wanted, needed, received, self._wait_ms) or None

    def send(self, frame: bytes) -> None:
        """The first half of `ask`, for a caller that must not wait."""
        self._answers, self._voters = [], 0
        for destination in self._destinations:
            with suppress(OSError):  # the datagram is lost, as it might be in the network
                self._sock.sendto(frame, socket.MSG_DONTWAIT, destination)

    def collect(
        self, frame: bytes, mark: bytes, shared: int, wanted: int, needed: int, received: list[Datagram], opened: list[Datagram]
    ) -> tuple[bytes, int] | Literal[False] | None:
        """The second half of `ask`: take what has arrived. Returns False if the question is still open; else as `ask`."""
        return self._receive(frame, mark, shared, wanted, needed, received, 0)

    def _receive(
        self, frame: bytes, mark: bytes, shared: int, wanted: int, needed: int, received: list[Datagram], wait_ms: float
    ) -> tuple[bytes, int] | Literal[False] | None:
        answers, strays = self._answers, 0
        while strays < _MOST_STRAYS:
            if not self._poll.poll(wait_ms):
                return False
            try:
                data, source = self._sock.recvfrom(self._max_bytes, socket.MSG_DONTWAIT)
            except BlockingIOError:  # another thread has taken it
                continue
            except OSError:
                break
            place = endpoint_to_int(source)
            member = int.from_bytes(data[_SENDER:_BODY], "big")
            is_known = len(data) > _BODY and data[:_SENDER] == frame[:_SENDER] and self._members[member : member + 1] == [place]
            if not is_known or mark not in data[_BODY:]:
                strays += 1
                if (not is_known or mark[:shared] not in data[_BODY:]) and len(received) < _MOST_OTHERS:
                    received.append((place, data))
                continue
            if answers and data[_BODY:] != answers[0][1][_BODY:]:
                received.append((place, data))
                break
            if not self._voters >> member & 1:
                answers.append((place, data))
            self._voters = voters = self._voters | 1 << member
            if voters.bit_count() >= wanted and voters & needed == needed:
                return answers[0][1], voters
        return None

    def answers(self) -> list[Datagram]:
        """The equal answers to the last question, as they came."""
        return self._answers


if TYPE_CHECKING:
    Exchange = PlainExchange
    CAN_SEAL: bool
else:
    try:
        from stretto.runtime._exchange import CompiledExchange as Exchange

        CAN_SEAL = IN_C
    except ImportError:
        Exchange, CAN_SEAL = PlainExchange, False
