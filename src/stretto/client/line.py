"""The direct line: a call that is alone is made by the thread that waits for it.

    thread for the network                      threads that call
    lend a session, stop reading    -------->   request, equal answers, result      again and again
    read again, take it back        <--------   after a second; when others call; when anything is odd

Otherwise each call wakes the network thread, which then wakes the caller: that takes longer than the rest of the call. On the line, the
calling thread sends the request and receives the answers itself. It never runs code of the client's node, because a signal handler may
raise between any two steps there and would leave the node half changed.

Neither thread waits for the other, since a signal handler may make a call while its own thread is in one. Both may therefore read the
socket for a moment. A datagram that reaches the wrong thread is passed on or retransmitted. That costs time, but loses no answer.
"""

from __future__ import annotations

import socket
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from random import Random
from time import CLOCK_BOOTTIME, clock_gettime_ns, monotonic_ns, time_ns
from typing import NamedTuple
from weakref import ref

import msgspec

from stretto.core.framing import HEADER_BYTES, UNDECODABLE, Framing
from stretto.core.node import Done, Message
from stretto.core.results import REFERENCE_BYTES, is_reference
from stretto.replication.client import SessionClient
from stretto.replication.lending import Loan
from stretto.replication.messages import Query, QueryReply, Request
from stretto.replication.pauses import STEP_NS
from stretto.replication.query_calls import IN_A_ROW
from stretto.replication.sessions import life_in
from stretto.runtime.addresses import endpoint_to_int
from stretto.runtime.batching import Datagram
from stretto.runtime.client_host import ClientHost
from stretto.runtime.exchange import CAN_SEAL, Exchange
from stretto.runtime.loop import DatagramLoop

_ALONE = 8
"""The number of consecutive calls, each short and alone, after which the node lends a session to the line."""

_LOAN_S = 1.0
"""The length of a loan, in seconds. Then the node catches up on the time, the members and other messages."""

_MOMENT_S = 0.01
"""The time that a call on the line gets to finish after a recall, in seconds. After that, both threads read the socket."""

WAIT_US = 5_000
"""The wait for an answer on the line, in microseconds. The node waits for answers that take longer."""

_LONGEST_CALL_NS = WAIT_US * 1_000 // 4
"""The longest call that counts towards `_ALONE`, in nanoseconds. With longer calls, the line would often wait in vain."""

_REQUEST_BYTES = HEADER_BYTES + 64
"""The size of a datagram with a request, without its operation, in bytes."""

_FIRST_QUERY = 1 << 62
"""The lower bound of a line's query numbers. A node's query numbers never reach it."""

_SHARED_BYTES = 6
"""The length of the prefix that a line's encoded query numbers share, in bytes."""

_encode = msgspec.msgpack.Encoder().encode


class Unfinished(NamedTuple):
    """A request that was sent and has not completed at once. `answers`: the equal answers received so far."""

    request: Request
    answers: list[Datagram]


class Line:
    """A lent session. At most one call at a time has it; other calls find the line busy and go through the node.

    The call that takes the only item out of `_free` has the session, and puts it back after it has completed. So a call that ends by an
    exception keeps the session for ever, and no number is used twice.

    Parameters: `give_back(line)` is called in the calling thread when its call has ended and the session is recalled or lost.
    """

    def __init__(self, loan: Loan, exchange: Exchange, framing: Framing, most_bytes: int, give_back: Callable[[Line], None]) -> None:
        self.session, self.number = loan.session, loan.number
        self.completed = self.queries = 0
        self.received: list[Datagram] = []
        self.opened: list[Datagram] = []
        """Datagrams for the node: `received` as they arrived, `opened` with the seal already removed. Their bytes do not tell them apart.
        """
        self._loan = loan
        self._life = life_in(loan.session)
        self.exchange = exchange
        self._plain_results = loan.plain_results
        self._header, self._decode = framing.header_of_one, framing.decoder_of_one()
        self._most_bytes = most_bytes
        self._give_back = give_back
        self._free = [None]
        self._is_wanted = False
        self._wanted = min(votes for votes, _ in loan.completes)
        self._leader = 0  # the leader's bit; 0 before the first answer, or if its answer is not needed
        self._last_votes = (-1, 0)  # the view and the voters of the last answer that completed a call
        self._mark = _encode(loan.session)
        self._random_bits = Random().getrandbits
        self._query = _FIRST_QUERY + (self._random_bits(40) << 20)
        self.question: Request | Query
        self.asked: tuple[bytes, bytes, int, int, int, list[Datagram], list[Datagram]]
        """The arguments with which the exchange asks the question, or collects its answers."""
        self.pose(b"", 0, True)  # never sent: no datagram may match before the first call

    def ask(self, operation: bytes, reads: bool) -> bytes | Unfinished | None:
        """Make a call. Returns its result, or an `Unfinished` for the node to continue, or None if the call must go through the node."""
        now_ns = self.time_for(operation)
        if now_ns is None or not self._take():
            return None
        try:
            self.pose(operation, now_ns, reads)
            result = self._wait()
            if result is None and type(self.question) is Query:
                self.pose(operation, now_ns, False)
                result = self._wait()
        except BaseException:  # raised by a signal handler
            self.session = 0
            self._give_back(self)
            raise
        if result is None:
            return self.unfinished()
        self._put_back()
        return result

    def recall(self) -> bool:
        """Recall the session. Returns whether it was free; otherwise `give_back` is called when the current call ends."""
        self._is_wanted = True
        return self._take()

    def _take(self) -> bool:
        try:
            self._free.pop()
        except IndexError:
            return False
        return True

    def frame_of(self, message: Message) -> bytes:
        """A message as the line sends it, without its seal."""
        return self._header + _encode(message)

    def _put_back(self) -> None:
        self._free.append(None)
        if self._is_wanted and self._take():  # a recall has found the session taken
            self._give_back(self)

    def _wait(self) -> bytes | None:
        return self.result_of(self.exchange.ask(*self.asked))

    # The steps of a call

    def time_for(self, operation: bytes) -> int | None:
        """The boot clock's time for a call that begins now; None if the call must go through the node."""
        now_ns, loan = clock_gettime_ns(CLOCK_BOOTTIME), self._loan
        knows_time = now_ns < loan.until_ns and abs(time_ns() - now_ns - loan.wall_offset_ns) <= STEP_NS
        return now_ns if knows_time and not self._is_wanted and len(operation) <= self._most_bytes else None

    def pose(self, operation: bytes, now_ns: int, reads: bool) -> None:
        """Make the next `question`: a query if the call only reads (see `stretto.replication.queries`), else a request."""
        if reads and self.queries % IN_A_ROW != IN_A_ROW - 1:
            self._query = number = self._query + 1
            self.question, mark, shared = Query(number, (operation,), self._life), _encode(number), _SHARED_BYTES
        else:
            self.queries += reads
            self.number = number = self.number + 1
            loan = self._loan
            self.question = Request(loan.client, loan.session, number, now_ns + loan.offset_ns, self._random_bits(32), (operation,))
            mark, shared = self._mark + _encode(number), len(self._mark)
        self.asked = self._header + _encode(self.question), mark, shared, self._wanted, self._leader, self.received, self.opened

    def result_of(self, answered: tuple[bytes, int] | None) -> bytes | None:
        """The result of the question, given what the exchange has returned; None if that does not complete the call."""
        if answered is None:
            return None
        frame, voters = answered
        try:
            answer = self._decode(frame[HEADER_BYTES:])
        except UNDECODABLE:  # also if the frame has several messages
            return None
        is_query = type(self.question) is Query
        results: Sequence[bytes | None] | None
        results = (answer.results if type(answer) is QueryReply else None) if is_query else self._plain_results(answer)
        if results is None or len(results) != 1 or answer.number != self.question.number:
            return None
        result, votes = results[0], (answer.view, voters)
        if result is None or (votes != self._last_votes and not self._completes(*votes)):
            return None
        if is_query:
            self.queries += 1
        elif len(result) == REFERENCE_BYTES and is_reference(result):
            return None
        else:
            self.completed += 1
        return result

    def unfinished(self) -> Unfinished:
        """Give up the question, which is a request. The session goes with it."""
        assert type(self.question) is Request
        self.session = 0
        return Unfinished(self.question, self.exchange.answers())

    def _completes(self, view: int, voters: int) -> bool:
        """Whether equal answers of these replicas complete a call in this view."""
        completes, leader = self._loan.completes, 1 << view % self._loan.n
        self._leader = 0 if (self._wanted, False) in completes else leader
        is_complete = (voters.bit_count(), voters & leader != 0) in completes
        self._last_votes = (view, voters) if is_complete else (-1, 0)
        return is_complete


class Lender:
    """Lends sessions. Only the network thread calls its methods. Any thread may read `line`, which is None while no session is lent."""

    def __init__(self, host: ClientHost, message_types: Sequence[type[Message]]) -> None:
        self.line: Line | None = None
        self._loop = host.loop
        self._host = host
        self._message_types = message_types
        self._paused: socket.socket | None = None  # the socket that the line reads
        self._alone = self._began_ns = 0

    def on_calls(self, count: int) -> None:
        """Note that `count` calls begin through the node, and recall the line."""
        node = self._host.node
        is_alone = count == 1 and self.line is None and isinstance(node, SessionClient) and node.is_idle
        self._alone = self._alone + 1 if is_alone else 0
        self._began_ns = monotonic_ns()
        self.recall()

    def on_end(self) -> None:
        """Note that a call through the node has ended. After `_ALONE` calls that were alone and short, lend a session for the next ones."""
        if self._alone and monotonic_ns() - self._began_ns > _LONGEST_CALL_NS:
            self._alone = 0
        elif self._alone >= _ALONE and self._paused is None:
            self._lend()

    def _lend(self) -> None:
        host, node = self._host.host, self._host.node
        if not isinstance(node, SessionClient) or any(member not in host.endpoints for member in range(node.n)):
            return
        keys = () if host.sealing is None else host.sealing.seals.for_line() if CAN_SEAL else None
        if keys is None or (keys and len(keys[1]) != node.n):  # a line has no openers for sequencers
            return
        loan = node.lend()
        if loan is None:
            return
        config, group = host.config, host.config.multicast
        members = [host.endpoints[member] for member in range(loan.n)]
        destinations = members if group is None else [endpoint_to_int((group.group, group.port))]
        sock = host.sockets.datagrams
        try:
            exchange = Exchange(sock, destinations, members, config.limits.max_datagram_bytes, WAIT_US, *keys)
        except OSError:  # no file is left for its copy of the socket
            self._alone = 0
            node.take_back(loan.session, loan.number, 0, 0)
            return
        self._paused = sock
        self._pause(sock)
        framing = Framing(config.digest(), host.address, self._message_types, host.largest_datagram)
        most_bytes = min(host.largest_datagram - _REQUEST_BYTES, config.limits.max_request_bytes)
        self.line = line = Line(loan, exchange, framing, most_bytes, self._give_back)
        self._loop.call_later(_LOAN_S, self._end, ref(line))  # a line that has ended closes its copy of the socket at once

    def _end(self, line: Callable[[], Line | None]) -> None:
        if self.line is line():
            self.recall()

    def recall(self) -> None:
        """Take the session back, or ask for it if a call has it."""
        line, self.line = self.line, None
        if line is None:
            return
        if line.recall():
            self._take_back(line)
        else:
            self._loop.call_later(_MOMENT_S, self._read_again, self._paused)

    def _give_back(self, line: Line) -> None:
        """Return the line's session to the network thread. Runs in the calling thread."""
        with suppress(RuntimeError):  # the loop has ended
            self._loop.call_soon_threadsafe(self._take_back, line)

    def _take_back(self, line: Line, go_on: Callable[[], None] = lambda: None) -> None:
        if self.line is line:
            self.line = None
        if self._host.host.sockets.datagrams.fileno() < 0:
            return  # the client was closed meanwhile
        self._read_again(self._paused)
        node = self._host.node
        assert isinstance(node, SessionClient)
        node.take_back(line.session, line.number, line.completed, line.queries)
        go_on()
        if line.received or line.opened:
            self._host.host.bursts.take_datagrams(line.received, line.opened)

    def resume(self, line: Line, unfinished: Unfinished, done: Done, deadline_ns: int) -> None:
        """Go on with a request that has not completed on the line."""
        host, node = self._host.host, self._host.node
        assert isinstance(node, SessionClient)
        line.opened += unfinished.answers
        if host.sealing is not None:
            host.sealing.seals.repeat(line.frame_of(unfinished.request))
        self._alone = 0
        self._take_back(line, partial(node.resume, unfinished.request, done, deadline_ns))
        if not node.is_idle:  # else the answers were enough, though their bytes differ
            node.doubt()

    def _read_again(self, sock: socket.socket | None) -> None:
        if sock is not None and sock is self._paused:
            self._paused = None
            if sock is self._host.host.sockets.datagrams:  # else the client has moved to another socket
                self._unpause(sock)

    def _pause(self, sock: socket.socket) -> None:
        """Keep the node from reading this socket."""
        assert isinstance(self._loop, DatagramLoop)
        self._loop.pause(sock)

    def _unpause(self, sock: socket.socket) -> None:
        assert isinstance(self._loop, DatagramLoop)
        self._loop.resume(sock)
