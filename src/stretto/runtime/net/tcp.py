"""Frames over TCP, for messages that do not fit a datagram. They use the same two endpoints, and may be lost like datagrams.

Each frame is preceded by its length, four bytes. A connection carries frames in one direction, from
the node that opened it; the peer answers over its own connection. The exception is a question to
the runtime itself (`stretto.runtime.net.admin_frames`), which is answered on the same connection.
If a peer is down, only the frames to that peer are lost. A message is not sent while an equal one
is still on its way: nodes retransmit unanswered messages, and over a slow link that would fill the
queue with copies of what the connection delivers anyway. The queues have limits in bytes, for each
peer and in total, which are checked before a message is packed.

Clients that send much are read in turn, one in each iteration of the event loop. Otherwise an iteration would grow with their number and
delay heartbeats, and replication would get only one connection's share of the input. TCP's flow control makes the others wait.
"""

from __future__ import annotations

import asyncio
import fcntl
import socket
import struct
import termios
from collections import Counter, deque
from typing import Any, Protocol, cast

from stretto.core.framing import HEADER_BYTES, MAGIC, VERSION
from stretto.core.node import Message
from stretto.runtime.net.addresses import endpoint_of, endpoint_to_int
from stretto.runtime.net.admin_frames import Questions
from stretto.runtime.net.listener import Accepting, allowed_connections, keep_alive
from stretto.runtime.system.atfork import sever
from stretto.runtime.system.error_policy import Failures

LENGTH_BYTES = 4
_PREFIX_BYTES = 12  # enough to tell whether a frame belongs to this cluster
_MAX_PEERS = 1_024
"""The most peers to which the node has connections, or is opening them."""
_MAX_CONNECTIONS = 1_024
"""The most connections that peers may open. Beyond it, the connection that has been silent longest is closed."""
MOST_CONNECTIONS = _MAX_PEERS + _MAX_CONNECTIONS
"""The most connections of a node, in both directions together."""
_CONNECT_TIMEOUT_S = 0.25
_LOOK_S = 0.25
_LOST_AFTER = 2
"""The number of unacknowledged TCP retransmissions after which a connection is closed and its queue dropped: about half a second. TCP
doubles its timeout each time, so a peer that was unreachable for seconds would otherwise receive nothing for seconds more.
"""
_RETRANSMITS = 2
"""The offset of the byte that counts retransmissions in the kernel's `tcp_info`."""
_BUSY_MS = 10_000
"""The time, in milliseconds, after which a peer is given up whose machine acknowledges, but whose process reads nothing."""
_PIECE_BYTES = 262_144
_BULK_BYTES = 65_536
"""The size of a read after which a client's connection waits for its turn."""
_QUEUED_BYTES = 16_777_216
"""The limit of one peer's queue, in bytes. Beyond it, further messages to that peer are dropped."""
_ALL_QUEUED_BYTES = 67_108_864
"""The limit of all queues together, in bytes. Beyond it, only a peer with an empty queue gets a message, and the longest queue is dropped.
"""
_MOST_PARTS = 2
"""The limit of all partly received frames together, in units of `max_stream_bytes`. Beyond it, the stalest connection is closed."""
_SILENT_S = 10.0
"""The time without a byte in the middle of a frame after which a connection is closed, in seconds."""
_IDLE_S = 30.0
"""The idle time after which a node closes a connection that it opened, in seconds. The accepting node waits twice as long."""
_FIRST_BACKOFF_S = 0.05
_MAX_BACKOFF_S = 0.25


def frame_prefix(cluster: bytes) -> bytes:
    """The first bytes of every frame of this cluster."""
    return MAGIC + bytes((VERSION, 0)) + cluster


def with_length(frame: bytes) -> bytes:
    """The frame with its length before it, as a stream carries it."""
    return len(frame).to_bytes(LENGTH_BYTES, "big") + frame


class StreamOwner(Protocol):
    """The callbacks of `Streams` to its node's host."""

    def on_frame(self, host: int, frame: bytes) -> None:
        """Handle a frame from a peer at this IPv4 address. Of a frame of another cluster only the header is passed, to be refused."""

    def is_from_member(self, header: bytes) -> bool:
        """Whether a frame with this header claims to come from a member. That only decides how soon it is read."""

    @property
    def questions(self) -> Questions:
        """The format of questions to the runtime."""

    @property
    def failures(self) -> Failures:
        """Counts the failures of connections."""

    def refuse(self, reason: str) -> None:
        """Count refused input."""

    def answer(self, asked: bytes) -> bytes:
        """The answer to a question."""


class Streams:
    """All TCP connections of one node: those that peers opened to `listener`, and one to each peer that the node sends to.

    Parameters: `prefixes`, with one of which each frame of this cluster begins; `max_bytes`, the size of the largest frame; `owner`, whose
    callbacks are called.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        listener: socket.socket,
        prefixes: tuple[bytes, ...],
        max_bytes: int,
        owner: StreamOwner,
    ) -> None:
        self.loop = loop
        self.owner = owner
        self.max_bytes = max_bytes
        self.prefixes = prefixes
        self.host = str(listener.getsockname()[0])
        self.incoming: dict[_Incoming, None] = {}
        """The connections that peers opened. The one that has been silent for longest comes first."""
        self.peers: dict[int, _Peer] = {}
        self.counters: Counter[str] = Counter()
        self.is_closed = False
        self.largest_segment = 0
        self.queued_bytes = 0
        """The bytes queued for all peers together."""
        self._paused: deque[asyncio.Transport] = deque()  # while there are any, `_resume_next` is scheduled
        self._last_busy: asyncio.Transport | None = None
        self._listener = listener
        self._taking: set[asyncio.Task[Any]] = set()
        self._accepting = Accepting(loop, listener, self.take, owner.failures, self.make_room)
        self._sweep = loop.call_later(_IDLE_S, self._close_silent)

    def take(self, connection: socket.socket) -> None:
        """Serve a connection that was accepted, here or by another thread."""
        keep_alive(connection)
        task = self.loop.create_task(self._serve(connection))
        self._taking.add(task)
        task.add_done_callback(self._taking.discard)

    def make_room(self) -> None:
        """Close the connections that have been silent for longest, until no more are open than allowed."""
        for _ in range(len(self.incoming) - allowed_connections(_MAX_CONNECTIONS)):
            del self.incoming[oldest := next(iter(self.incoming))]
            oldest.refuse("too many connections")

    async def _serve(self, connection: socket.socket) -> None:
        try:
            await self.loop.connect_accepted_socket(lambda: _Incoming(self), connection)
        except OSError as error:
            connection.close()
            self.owner.failures.bear("a connection", error)

    def wait_for_turn(self, transport: asyncio.Transport) -> None:
        """Read no more from a connection until those that already wait have been read. The only busy client does not wait."""
        previous, self._last_busy = self._last_busy, transport
        if previous is transport and not self._paused:
            return
        transport.pause_reading()
        if not self._paused:
            self.loop.call_soon(self._resume_next)
        self._paused.append(transport)

    def _resume_next(self) -> None:
        transport = self._paused.popleft()
        if self._paused:
            self.loop.call_soon(self._resume_next)
        if not transport.is_closing():
            transport.resume_reading()

    def _close_silent(self) -> None:
        """Close incoming connections that have long been silent: a live peer would have closed them itself."""
        self._sweep = self.loop.call_later(_IDLE_S, self._close_silent)
        latest = self.loop.time() - 2 * _IDLE_S
        for incoming in list(self.incoming):
            if incoming.heard > latest:
                break
            incoming.refuse("silent connection")

    def takes(self, endpoint: int, message: Message | bytes) -> bool:
        """Whether to pack and `send` this message, or this frame, now.

        If not, the message is counted as dropped (the peer is down or slow) or repeated (an equal message is on its way).
        """
        peer = self.peers.get(endpoint)
        if peer is None:
            if len(self.peers) >= _MAX_PEERS:
                self._forget_one_that_is_down()
            if len(self.peers) >= _MAX_PEERS:
                self.counters["dropped"] += 1
                return False
            peer = self.peers[endpoint] = _Peer(self, endpoint)
        if not peer.takes(message):
            return False
        if self.queued_bytes >= _ALL_QUEUED_BYTES:
            if peer.queued_bytes:
                self.counters["dropped"] += 1
                return False
            max(self.peers.values(), key=lambda other: other.queued_bytes).give_up()
        return True

    def send(self, endpoint: int, message: Message | bytes, frame: bytes | bytearray) -> None:
        """Send a message that the endpoint `takes`, as this frame, and connect first if needed. A frame that is too large is dropped."""
        if len(frame) > self.max_bytes:
            self.counters["dropped"] += 1
        else:
            self.counters["sent"] += 1
            self.peers[endpoint].send(message, frame)

    def limit_segments(self, size: int) -> None:
        """Connections that are opened from now on put at most `size` bytes into a packet, in both directions; 0 for no limit."""
        if size != self.largest_segment:
            self.largest_segment = size
            self._listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, size)

    def _forget_one_that_is_down(self) -> None:
        down = next((endpoint for endpoint, peer in self.peers.items() if peer.is_down), None)
        if down is not None:
            del self.peers[down]

    def disown(self) -> None:
        """See `stretto.runtime.system.atfork.Inherited`. Bytes that the child reads or writes would corrupt its parent's frames."""
        self.is_closed = True
        for peer in self.peers.values():
            peer._drop()  # one that is still connecting has no transport to sever
        transports = [peer._transport for peer in self.peers.values()] + [incoming._transport for incoming in self.incoming]
        sockets = [transport.get_extra_info("socket") for transport in transports if transport is not None]
        sever(sock.fileno() for sock in (self._listener, *sockets) if sock is not None)

    def close(self) -> None:
        """Close every connection and the listening socket."""
        self.is_closed = True
        self._sweep.cancel()
        self._accepting.close()
        self._listener.close()
        for peer in list(self.peers.values()):
            peer.close()
        for incoming in list(self.incoming):
            incoming.close()


class _Incoming(asyncio.Protocol):
    """A connection that a peer opened."""

    def __init__(self, streams: Streams) -> None:
        self._streams = streams
        self._buffer = bytearray()
        self.heard = streams.loop.time()
        """When data last arrived, by the loop's clock."""
        self._end_of_patience: asyncio.TimerHandle | None = None
        self._host = 0
        self._transport: asyncio.Transport | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)  # uvloop's is no subclass
        if self._streams.is_closed:  # while this connection was being accepted
            self.close()
            return
        peer = transport.get_extra_info("peername")
        if peer is None:  # reset already, as many health checks do
            self.refuse("a connection that ended at once")
            return
        self._host = endpoint_to_int(peer) >> 16
        self._streams.incoming[self] = None
        self._streams.make_room()

    def connection_lost(self, exc: Exception | None) -> None:
        self._streams.incoming.pop(self, None)
        if self._end_of_patience is not None:
            self._end_of_patience.cancel()

    def close(self) -> None:
        if self._transport is not None:
            self._transport.abort()

    def data_received(self, data: bytes) -> None:
        self.heard = self._streams.loop.time()
        if self._streams.incoming.pop(self, self) is None:
            self._streams.incoming[self] = None  # move it to the end
        self._buffer += data
        if len(data) >= _BULK_BYTES:
            self._yield_to_others()
        while self._take_frame():
            pass
        if self._end_of_patience is not None:
            self._end_of_patience.cancel()
            self._end_of_patience = None
        if self._buffer:
            self._wait_for_the_rest()

    def _yield_to_others(self) -> None:
        assert self._transport is not None
        if not self._streams.owner.is_from_member(bytes(self._buffer[LENGTH_BYTES : LENGTH_BYTES + HEADER_BYTES])):
            self._streams.wait_for_turn(self._transport)

    def _wait_for_the_rest(self) -> None:
        """Wait for the rest of a partly received frame. Any sender can begin a frame, so both the time and the memory are limited."""
        streams = self._streams
        self._end_of_patience = streams.loop.call_later(_SILENT_S, self.refuse, "silent in the middle of a frame")
        if len(self._buffer) > _PIECE_BYTES:
            partial = [incoming for incoming in streams.incoming if incoming._buffer]
            if sum(len(incoming._buffer) for incoming in partial) > _MOST_PARTS * streams.max_bytes:
                min(partial, key=lambda incoming: incoming.heard).refuse("too much has come in part")

    def _take_frame(self) -> bool:
        """Handle the first frame of the buffer, if it is complete. A connection from another cluster is closed after its first header."""
        buffer, streams = self._buffer, self._streams
        assert self._transport is not None
        if len(buffer) < LENGTH_BYTES or self._transport.is_closing():
            return False
        length = int.from_bytes(buffer[:LENGTH_BYTES], "big")
        end = LENGTH_BYTES + length
        if len(buffer) < min(end, LENGTH_BYTES + HEADER_BYTES):
            return False
        prefix = bytes(buffer[LENGTH_BYTES : LENGTH_BYTES + min(length, _PREFIX_BYTES)])
        if prefix.startswith(streams.owner.questions.prefix) and length <= streams.owner.questions.most_bytes:
            if len(buffer) < end:
                return False
            self._transport.write(with_length(streams.owner.answer(bytes(buffer[LENGTH_BYTES:end]))))
            self._transport.close()
            return False
        elif not prefix.startswith(streams.prefixes):
            streams.owner.on_frame(self._host, bytes(buffer[LENGTH_BYTES : LENGTH_BYTES + min(length, HEADER_BYTES)]))
            self.close()
            return False
        elif length > streams.max_bytes:
            self.refuse("frame larger than max_stream_bytes")
            return False
        elif len(buffer) < end:
            return False
        else:
            streams.counters["received"] += 1
            streams.owner.on_frame(self._host, bytes(buffer[LENGTH_BYTES:end]))
        del buffer[:end]
        return True

    def refuse(self, reason: str) -> None:
        """Close the connection for this reason."""
        self._streams.owner.refuse(reason)
        self.close()


class _Peer(asyncio.Protocol):
    """The connection to one peer. It opens with the first frame, closes when idle, and backs off exponentially after failures.

    - `_on_the_way`: the messages whose frames may not have arrived, and where each frame ends, in bytes since the connection began;
    - `_unwritten`: what the transport has not got yet. It gets little at a time, so that peers share the memory of a frame.
    """

    def __init__(self, streams: Streams, endpoint: int) -> None:
        self._streams = streams
        self._endpoint = endpoint
        self._transport: asyncio.Transport | None = None
        self._connecting: asyncio.Task[None] | None = None  # the latest attempt; an eager task may be done before it is stored
        self._backoff_s = _FIRST_BACKOFF_S
        self._not_before = 0.0
        self._look: asyncio.TimerHandle | None = None
        self._last_used = 0.0
        self._on_the_way: deque[tuple[Message | bytes, int]] = deque()
        self._unwritten: deque[memoryview] = deque()
        self._is_full = False
        self._written = 0
        self._end = 0

    @property
    def is_down(self) -> bool:
        """Whether there is no connection and none is being opened."""
        return self._transport is None and (self._connecting is None or self._connecting.done())

    @property
    def queued_bytes(self) -> int:
        """The bytes queued here, not counting those in the transport and the kernel."""
        return self._end - self._written

    def takes(self, message: Message | bytes) -> bool:
        """See `Streams.takes`."""
        streams, transport = self._streams, self._transport
        if (self.is_down and streams.loop.time() < self._not_before) or (transport is not None and transport.is_closing()):
            why = "dropped"
        elif self._is_on_the_way(message):
            why = "repeated"
        elif self.queued_bytes >= min(_QUEUED_BYTES, streams.max_bytes):
            why = "dropped"
        else:
            return True
        streams.counters[why] += 1
        return False

    def send(self, message: Message | bytes, frame: bytes | bytearray) -> None:
        """See `Streams.send`."""
        self._last_used = self._streams.loop.time()
        self._end += LENGTH_BYTES + len(frame)
        self._streams.queued_bytes += LENGTH_BYTES + len(frame)
        self._on_the_way.append((message, self._end))
        self._unwritten += (memoryview(len(frame).to_bytes(LENGTH_BYTES, "big")), memoryview(frame))
        if self._transport is not None:
            self._write()
        elif self.is_down:
            self._connecting = self._streams.loop.create_task(self._connect())

    def _write(self) -> None:
        """Give the transport as much as it takes."""
        transport, unwritten = self._transport, self._unwritten
        while unwritten and not self._is_full and transport is not None and not transport.is_closing():
            whole = unwritten.popleft()
            piece, rest = whole[:_PIECE_BYTES], whole[_PIECE_BYTES:]
            if rest:
                unwritten.appendleft(rest)
            self._written += len(piece)
            self._streams.queued_bytes -= len(piece)
            transport.write(piece)

    def pause_writing(self) -> None:
        """The transport waits for the kernel."""
        self._is_full = True

    def resume_writing(self) -> None:
        """Resume writing in the next iteration: asyncio would end the connection twice if it broke within this call."""
        self._is_full = False
        self._streams.loop.call_soon(self._write)

    def _is_on_the_way(self, message: Message | bytes) -> bool:
        """Whether an equal message waits here or in the kernel, or has left and the peer's kernel has not acknowledged all of it."""
        transport, sent = self._transport, self._on_the_way
        if transport is not None and sent:
            try:
                in_kernel = fcntl.ioctl(transport.get_extra_info("socket").fileno(), termios.TIOCOUTQ, bytes(4))
            except OSError:
                transport.abort()
                return True
            acknowledged = self._written - transport.get_write_buffer_size() - struct.unpack("i", in_kernel)[0]
            while sent and sent[0][1] <= acknowledged:
                sent.popleft()
        return any(message == other for other, _ in sent)

    async def _connect(self) -> None:
        streams, sock = self._streams, None
        try:
            sock = socket.socket()
            sock.setblocking(False)
            keep_alive(sock)
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, _BUSY_MS)
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, streams.largest_segment)
            sock.bind((streams.host, 0))
            async with asyncio.timeout(_CONNECT_TIMEOUT_S):
                await streams.loop.sock_connect(sock, endpoint_of(self._endpoint))
                await streams.loop.create_connection(lambda: self, sock=sock)
        except OSError:
            self._not_before = streams.loop.time() + self._backoff_s
            self._backoff_s = min(2 * self._backoff_s, _MAX_BACKOFF_S)
            streams.counters["sent"] -= len(self._on_the_way)
            self._drop()
        finally:
            if self._transport is None and sock is not None:
                sock.close()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)  # uvloop's is no subclass
        self._backoff_s = _FIRST_BACKOFF_S
        self._look = self._streams.loop.call_later(_LOOK_S, self._close_if_useless)
        self._write()

    def connection_lost(self, exc: Exception | None) -> None:
        self._transport = None
        if self._look is not None:
            self._look.cancel()
        self._drop()
        if self._streams.peers.get(self._endpoint) is self:
            del self._streams.peers[self._endpoint]

    def _drop(self) -> None:
        """Drop the queued frames. They are lost, like datagrams."""
        self._streams.counters["dropped"] += len(self._unwritten) // 2
        self._streams.queued_bytes -= self.queued_bytes
        self._on_the_way.clear()
        self._unwritten.clear()
        self._end = self._written

    def give_up(self) -> None:
        """Drop the queued frames and abort the connection, possibly within a frame."""
        self._drop()
        if self._transport is not None:
            self._transport.abort()

    def _close_if_useless(self) -> None:
        """Close the connection if it is idle, or if the peer's machine does not acknowledge anything any more."""
        transport = self._transport
        assert transport is not None
        if (sock := transport.get_extra_info("socket")) is None:  # uvloop does not report the end of one whose opening was cancelled
            return self.connection_lost(None)
        try:
            info = sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _RETRANSMITS + 1)
        except OSError:
            return transport.abort()
        if info[_RETRANSMITS] >= _LOST_AFTER:
            transport.abort()
        elif self._streams.loop.time() - self._last_used >= _IDLE_S and not self.queued_bytes + transport.get_write_buffer_size():
            transport.close()
        else:
            self._look = self._streams.loop.call_later(min(_LOOK_S, _IDLE_S), self._close_if_useless)
        return None

    def close(self) -> None:
        if self._connecting is not None:
            self._connecting.cancel()
        if self._transport is not None:
            self._transport.abort()
