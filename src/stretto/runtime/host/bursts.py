"""The starts of a node's bursts, and all cases of their input and output. `stretto.runtime.host.io_loop` has the loop that runs them.

A readable socket, a timer, a frame from a stream and a call from outside each make a burst. The node's messages leave at its end.
"""

from __future__ import annotations

import asyncio
import select
import socket
from collections.abc import Callable, Sequence
from time import monotonic_ns
from typing import TYPE_CHECKING, Any

from stretto.core.config import ClusterConfig
from stretto.core.framing import Framing, Refused, other_version_in
from stretto.core.node import Address, Message, Node
from stretto.runtime.host.io_loop import Wire
from stretto.runtime.net.addresses import FIRST_ENDPOINT, LAST_ENDPOINT, endpoint_to_int, text_of
from stretto.runtime.net.mmsg import Datagram, Receiver
from stretto.runtime.net.sockets import NodeSockets
from stretto.security.layout import ALL, BY_STREAM, Why, refusal_in, refusal_of
from stretto.storage.files import NoRoom

if TYPE_CHECKING:
    from stretto.runtime.host.node_host import NodeHost

_DATAGRAMS_A_CALL = 64
_BYTES_A_CALL = 131_072
"""The most bytes that one call receives, though always room for eight datagrams. The limit matters because a batch is handled whole."""
_UNREADABLE = 20
"""The number of consecutive failed receives after which the sockets are reopened."""
_MOST_MESSAGES = 0xFFFF
"""The most messages that a frame can count."""


class Bursts:
    """Gives the node of `host` its input, and sends its messages: the owner of `wire`. The parameters are those of `NodeHost`."""

    def __init__(
        self,
        host: NodeHost,
        message_types: Sequence[type[Message]],
        max_messages_per_datagram: int | None,
        failed: Callable[[BaseException], None],
    ) -> None:
        config, group = host.config, host.config.multicast
        self._host = host
        self._on_failed = failed
        self._message_types = message_types
        self._max_messages = min(max_messages_per_datagram or _MOST_MESSAGES, _MOST_MESSAGES)
        self._group = host.others if group is None else [endpoint_to_int((group.group, group.port))]
        # A replica is a member of the group. The network returns its own multicasts to it only if the group has loopback.
        self._is_replica = host.address < config.n
        self._hears_itself = group is not None and group.loopback
        self._due: asyncio.Handle | None = None
        self.syncs = False
        """Whether the node waits for its disk."""
        has_disk = host.disk is not None
        self.wire = Wire(self, host.address, host.endpoints, host.sealing, self._group, has_disk, self._max_messages, self._is_replica)
        self.wire.framing = Framing(config.digest(), host.address, message_types, host.most_datagram_bytes)

    def use(self, sockets: NodeSockets) -> None:
        """Receive from these sockets, and send through them, from now on."""
        wire, most_bytes = self.wire, self._host.config.limits.max_datagram_bytes
        self._readable = [sockets.datagrams] if sockets.group is None else [sockets.group, sockets.datagrams]
        wire.datagrams_a_call = max(8, min(_DATAGRAMS_A_CALL, _BYTES_A_CALL // most_bytes))
        receivers = [Receiver(sock, wire.datagrams_a_call, most_bytes + 1) for sock in self._readable]
        wire.socket, wire.receivers, wire.unreadable = sockets.datagrams, tuple(receiver.receive for receiver in receivers), 0
        self.group_receiver = None if sockets.group is None else receivers[0]

    def turns(self) -> list[tuple[socket.socket, Callable[[], None]]]:
        """Each socket, and what to call when it is readable."""
        return list(zip(self._readable, [self.wire.turn_of_group, self.wire.turn][-len(self._readable) :], strict=True))

    @property
    def is_deaf(self) -> bool:
        """Whether the sockets fail again and again, so that the node needs others."""
        return self.wire.unreadable >= _UNREADABLE

    def follow(self, config: ClusterConfig) -> None:
        """Send and accept the frames of this configuration from now on."""
        self.wire.framing = Framing(config.digest(), self._host.address, self._message_types, self.wire.framing.max_datagram_bytes)

    def start(self, node: Node) -> None:
        """Begin to drive `node`. The messages of its constructor leave in the first turn."""
        self.wire.node = node
        self.wire.in_burst = False
        self.ask_for_turn()

    def close(self) -> None:
        """Take no more turns."""
        if self._due is not None:
            self._due.cancel()
        self.wire.in_burst = True  # messages that the node still sends are never flushed

    def progress(self) -> int | None:
        """A number that changes with each burst, for the watchdog; None while the node is idle. Any thread may call this."""
        return self.wire.begun if self.wire.in_burst else None

    # Failures

    def call_node(self, call: Callable[..., object], *arguments: Any) -> None:
        """Call into the node. An exception ends the process: after a bug, any message could be wrong."""
        try:
            call(*arguments)
        except Exception as error:
            self.fail(error)

    def fail(self, error: BaseException) -> None:
        """Report that the node has failed, or that its records cannot be stored."""
        self.wire.stopped |= self._host.address < len(self._host.config.members)
        self._on_failed(error)

    def on_receive_error(self, error: Exception) -> None:
        self.wire.unreadable += isinstance(error, OSError)
        self._host.failures.bear("receiving" if isinstance(error, OSError) else "taking datagrams", error)

    def on_send_error(self, error: Exception) -> None:
        """See `WireOwner`. There is no retry: it would deliver the node's messages to itself twice."""
        if isinstance(error, OSError):  # the network loses messages too
            self._host.failures.bear("sending", error)
        else:  # the node has sent something that cannot be packed
            self.fail(error)

    # Bursts that no socket begins

    def ask_for_turn(self) -> None:
        if self._due is None:
            self._due = self._host.loop.call_soon(self._due_turn)

    def _due_turn(self) -> None:
        self._due = None
        self.wire.take_turn(())

    def call_between(self, call: Callable[..., object], *arguments: Any) -> None:
        """Call into the node between two turns, as a burst that the watchdog sees. Its messages leave in the next turn."""
        self.wire.in_burst = True
        self.call_node(call, *arguments)
        self.wire.in_burst = False
        self.ask_for_turn()

    def call_as_turn(self, call: Callable[..., object], *arguments: Any) -> None:
        """Call into the node as `call_between` does, but send its messages at once."""
        self.wire.in_burst = True
        self.call_node(call, *arguments)
        self._fire_timers()
        self.wire.take_turn(())

    def on_timer(self, name: str) -> None:
        """A timer of the node fires."""
        if not self.wire.stopped:
            self._host.upkeep.wake()
            self.call_as_turn(self.wire.node.on_timer, name)

    def fire_at_end(self, name: str) -> None:
        """Fire this timer at the end of the burst."""
        self.wire.at_end[name] = None
        if not self.wire.in_burst:
            self.ask_for_turn()

    def catch_up(self) -> None:
        """Take the input that came while the node was busy, or stood still. Its messages leave in the next turn."""
        wire = self.wire
        if wire.stopped or self._host.node is None:
            return
        wire.in_burst = True
        try:
            wire.take_input(wire.receivers)
        finally:
            wire.in_burst = False
        if wire.outbox or wire.group_outbox:
            self.ask_for_turn()

    def on_frame(self, host: int, frame: bytes) -> None:
        """Handle a frame that arrived over a stream from this IPv4 address."""
        sealing = self._host.sealing
        try:
            if sealing is not None:
                endpoint, frame = sealing.seals.open_from_stream(frame)
                host = endpoint >> 16
            sender, messages = self.wire.framing.unpack(frame)
        except Refused as refused:
            return self._host.refuse(refused.reason)
        if self._host.endpoints.get(sender, sender) >> 16 != host:
            return self._refuse_stranger(sender, host << 16)
        self.wire.messages_received += len(messages)
        return self.call_as_turn(self.wire.deliver, sender, messages)

    # Input

    def on_datagram(self, source: int, data: bytes) -> None:
        sealing = self._host.sealing
        for place, frame in [(source, data)] if sealing is None else sealing.seals.open([(source, data)], self._host.refuse):
            self._on_open_datagram(place, frame)

    def on_opened(self, peer: Any, frame: bytes) -> None:
        assert self._host.sealing is not None
        try:
            source = self._host.sealing.seals.source_of(peer, frame)
        except Refused as refused:
            return self._host.refuse(refused.reason)
        return self._on_open_datagram(source, frame)

    def _on_open_datagram(self, source: int, frame: bytes) -> None:
        try:
            sender, messages = self.wire.framing.unpack(frame)
        except Refused as refused:
            return self._refuse_datagram(source, frame, refused)
        if self._host.endpoints.get(sender, sender) != source:
            return self._refuse_stranger(sender, source)
        self.wire.messages_received += len(messages)
        return self.wire.deliver(sender, messages)

    def _refuse_datagram(self, source: int, data: bytes, refused: Refused) -> None:
        host = self._host
        if len(data) > host.most_datagram_bytes:
            host.refuse("datagram larger than max_datagram_bytes")
        elif (why := refusal_in(data)) is not None:
            host.upkeep.warn("refused", f"the node at {text_of(source)} does not hear this one: {why.text}")
        elif (refusal := refusal_of(data)) is not None:
            host.upkeep.warn("not heard", f"the node at {text_of(source)} is not heard: {Why.HAS_KEYS.text}")
            self.wire.pass_on(self.wire.socket, [(source, refusal)])
            host.refuse("sealed")
        elif source in host.others and (version := other_version_in(data)) is not None:
            host.version_guard.on_mismatch(text_of(source), version, is_replica=True)
            host.refuse(refused.reason)
        elif not host.upkeep.probing.on_frame(source, data):
            host.refuse(refused.reason)

    def _refuse_stranger(self, sender: Address, source: int) -> None:
        self._host.upkeep.on_stranger(sender, source)
        self._host.refuse("sender does not match its address")

    def end_burst(self) -> bool:
        messages = self.wire.to_self.copy()
        self.wire.to_self.clear()
        self.wire.deliver(self._host.address, messages)
        self._fire_timers()
        return bool(messages)

    def _fire_timers(self) -> None:
        """Fire the timers without a delay, in the order in which they were set."""
        wire, timers = self.wire, self.wire.at_end
        while timers:
            name = next(iter(timers))
            del timers[name]
            if not wire.stopped:
                self.call_node(wire.node.on_timer, name)

    # Output

    def sync(self) -> None:
        """See `WireOwner`. If it fails, whatever the reason, no message leaves any more."""
        disk = self._host.disk
        assert disk is not None
        if gathering_ns := disk.gathering_ns:
            self._gather(gathering_ns)
        if self.wire.stopped:
            return
        self.syncs = True
        try:
            self._host.sync_disk()
        except NoRoom:  # the process has been told to end while it waited
            self.wire.stopped = True
        except BaseException as error:
            self.fail(error)
        finally:
            self.syncs = False

    def _gather(self, for_ns: int) -> None:
        """Keep taking input for `for_ns` before a sync, so that requests which arrive meanwhile share this sync."""
        poll, until_ns = select.poll(), monotonic_ns() + for_ns
        for sock in self._readable:
            poll.register(sock, select.POLLIN)
        while (left_ns := until_ns - monotonic_ns()) > 0 and not self.wire.stopped:
            if poll.poll(left_ns / 1e6):
                self.wire.take_input(self.wire.receivers)

    def pack(self, destination: Address | None, messages: list[Message]) -> list[Datagram]:
        """See `WireOwner`. Messages that are too large for a datagram go over streams, and those for the node itself to `to_self`."""
        host, wire = self._host, self.wire
        if destination == host.address:
            wire.to_self.extend(messages)
            return []
        endpoints = self._group if destination is None else [host.endpoints.get(destination, destination)]
        if destination is not None and not FIRST_ENDPOINT <= endpoints[0] <= LAST_ENDPOINT:
            wire.messages_dropped += len(messages)
            return []
        frames, oversize = wire.framing.pack(messages, self._max_messages)
        if host.sealing is not None:
            frames = host.sealing.seals.seal(ALL if destination is None else destination, frames)
        if oversize:
            self._stream(oversize, host.other_replicas if destination is None else [destination])
        if destination is None and self._is_replica:
            wire.to_self.extend(oversize if self._hears_itself else messages)
        wire.messages_sent += len(messages)
        return [(endpoint, frame) for endpoint in endpoints for frame in frames]

    def _stream(self, messages: Sequence[Message], nodes: Sequence[Address]) -> None:
        """Send messages that are too large for a datagram. A message that no stream accepts now is not even packed."""
        streams, sealing = self._host.streams, self._host.sealing
        endpoints = {node: self._host.endpoints.get(node, node) for node in nodes}
        for message in messages:
            takers = [node for node in nodes if streams.takes(endpoints[node], message)]
            if takers:
                frame = self.wire.framing.pack_alone(message)
                for node in takers:
                    for sent in [frame] if sealing is None else sealing.seals.seal(node, [frame], BY_STREAM):
                        streams.send(endpoints[node], message, sent)
