"""The node of an operator's command: it asks the leader, and passes the answer to the command."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Generic, TypeAlias, TypeVar

from stretto.core.config import ClusterConfig
from stretto.core.membership import Membership
from stretto.core.node import Address, Port
from stretto.replication.messages import HandOver, HandOverReply, Reconfigure, ReconfigureReply, Upgrade, UpgradeReply

Question: TypeAlias = Upgrade | HandOver | Reconfigure
Reply = TypeVar("Reply", UpgradeReply, HandOverReply, ReconfigureReply)


class OperatorRequest(Generic[Reply]):
    """A node that retransmits a question to all replicas until the leader answers. Then it calls `on_answer`, once.

    `ask` makes the question with a nonce; `reply` is the type of its answer.
    """

    def __init__(
        self,
        port: Port,
        config: ClusterConfig,
        ask: Callable[[int], Question],
        reply: type[Reply],
        on_answer: Callable[[Reply], None],
    ) -> None:
        self._port = port
        self._replicas = range(config.n)
        self._question = ask(port.random.getrandbits(32))
        self._reply: type[Reply] = reply
        self._interval_ns = config.timeouts.ns("client_retransmit")
        self._on_answer: Callable[[Reply], None] | None = on_answer
        self.on_timer("ask")

    def on_timer(self, name: str) -> None:
        """Ask, until there is an answer."""
        if self._on_answer is not None:
            for replica in self._replicas:
                self._port.send(replica, self._question)
            self._port.set_timer("ask", self._interval_ns)

    def on_message(self, source: Address, message: Any) -> None:
        """Take the first answer to our question."""
        if isinstance(message, self._reply) and message.nonce == self._question.nonce and source in self._replicas:
            done, self._on_answer = self._on_answer, None
            if done is not None:
                done(message)

    def follow(self, membership: Membership) -> None:
        """See `stretto.core.node.Follower`. The present leader may not have been a member when the question was asked first."""
        self._replicas = range(len(membership.replicas))

    def snapshot(self) -> Any:
        """See `stretto.core.node.Node`."""
        return [self._question, self._on_answer is None]

    def check_invariants(self) -> None:
        """See `stretto.core.node.Node`."""

    def metrics(self) -> dict[str, Any]:
        """This node has no metrics."""
        return {}
