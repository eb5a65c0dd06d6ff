"""How an operator's command finds the leader, and asks it for something."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from stretto.cli.output import echo
from stretto.core.errors import ClusterUnavailable, ConfigurationError

if TYPE_CHECKING:
    from pathlib import Path

    from stretto.core.config import ClusterConfig
    from stretto.replication.clients.admin import Question, Reply


def load_present(config_file: Path, *, must_answer: bool = True) -> ClusterConfig:
    """The configuration in a file, with the members that the cluster has now: the file may name earlier ones.

    If none of them answers, raises ClusterUnavailable, or returns what the file says. Raises ConfigurationError.
    """
    from stretto.core.config import load_config
    from stretto.runtime.admin.discovery import present_members
    from stretto.runtime.admin.status import ask_members

    config = load_config(config_file)
    try:
        present, _ = present_members(config)
    except ClusterUnavailable:
        if not must_answer:
            return config
        reason = f"no member that {config_file} names answers: start them, or use a newer file, if the members have changed since"
        problem = ask_members(config)[0].get("problem")
        raise ClusterUnavailable(f"{reason} ({problem})" if problem else "the members did not answer in time; try again") from None
    if present.epoch != config.epoch:
        echo(f"the members have changed since {config_file} was written; let it have them: stretto member list --write", err=True)
    elif must_answer:
        refuse_other_members(config_file, config)
    return present


def refuse_other_members(config_file: Path, config: ClusterConfig) -> None:
    """Raise ConfigurationError if the file's epoch is none of this cluster, or if its members belong to two clusters that both serve.

    A command would count or change the wrong members.
    """
    from stretto.runtime.admin.discovery import names_other_members, why_to_call_neither

    if reason := why_to_call_neither(config):
        raise ConfigurationError(reason, file=config_file)
    if names_other_members(config):
        reason = "names other members than the cluster has: it is from before a restore, or was edited. Use the file of a present member"
        raise ConfigurationError(reason, file=config_file)


def await_client_network(config: ClusterConfig, host: str) -> None:
    """Wait until this machine has the address `host`, and a way to the cluster; after it was started, that may take a while."""
    from stretto.runtime.net.sockets import await_network, check_is_ours, open_client_sockets

    def attempt() -> None:
        check_is_ours(host, "--listen")
        open_client_sockets(config).close()

    await_network(attempt, lambda reason: echo(f"stretto: waits for the network: {reason}", err=True))


async def ask_leader(config: ClusterConfig, ask: Callable[[int], Question], reply: type[Reply], timeout_s: float) -> Reply:
    """Ask the question that `ask` makes with a nonce, until the leader answers. Raises ClusterUnavailable if it does not in time."""
    from stretto.catalog import protocol_for
    from stretto.replication.clients.admin import OperatorRequest
    from stretto.runtime.admin.status import former_leaders
    from stretto.runtime.host.node_host import NodeHost
    from stretto.runtime.net.sockets import open_client_sockets

    loop, passed_over = asyncio.get_running_loop(), former_leaders(config)
    answered: asyncio.Future[Reply] = loop.create_future()
    host = NodeHost(loop, config, protocol_for(config).message_types, open_client_sockets(config), member=None, report=_report)
    try:
        host.start(OperatorRequest(host, config, ask, reply, answered.set_result, passed_over))
        async with asyncio.timeout(timeout_s):
            return await answered
    except TimeoutError:
        raise ClusterUnavailable("no replica that leads has answered, though one may have obeyed or obey yet; see stretto status") from None
    finally:
        host.close()


def _report(event: str, details: dict[str, Any]) -> None:
    """Nothing: the answer says what happened."""
