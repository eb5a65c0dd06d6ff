"""The refusals of a start that need its replayed log; see `stretto.core.code_starts` for those that come before."""

from collections.abc import Callable

from stretto.core.errors import ConfigurationError, StrettoError
from stretto.core.node import Node
from stretto.core.state_machine import UpgradeEstimator
from stretto.core.user_code import DeployableReplica, user_code_of
from stretto.runtime.host.node_host import NodeHost
from stretto.runtime.server.code_warnings import objection_to_edit


class DataRefused(StrettoError):
    """A start has refused to go on from its intact data with the present code."""


class CheckpointRefused(ConfigurationError, DataRefused):
    """The present code cannot load the checkpoint, or would lose some of it."""


def refusal_of_start(host: NodeHost, node: Node, measure_spare: Callable[[], int] | None) -> DataRefused | None:
    """Stop a replica that has just replayed its log, if it must not start with this code. Returns the error if its log is why.

    `measure_spare`: gives the spare memory in bytes; None if the process only goes on in another epoch.
    """
    if not isinstance(node, DeployableReplica):
        return None
    reason = node.replay_objection
    if not host.wire.stopped:
        reason = objection_to_edit(node, host.config)
        if not reason and measure_spare is not None:
            reason = _objection_to_conversion(host, node, measure_spare)
        if reason:
            host.stop(reason)
    return DataRefused(reason) if reason else None


def _objection_to_conversion(host: NodeHost, node: DeployableReplica, measure_spare: Callable[[], int]) -> str:
    """A conversion is committed before it runs, and then only its code can go on. So the means for it must be there before the switch."""
    machine = node.state.machine
    if host.disk is None or (code := user_code_of(machine)) is None or code.is_active or not (size := node.edit_check.conversion_bytes()):
        return ""
    if size > (space := host.disk.max_final_bytes()):
        return (
            f"code {code.checksum} converts the data, whose checkpoint takes about {size:,} bytes, and the disk has space for {space:,}."
            " The data is intact; free up space, or undo the edit"
        )
    if not isinstance(machine, UpgradeEstimator) or not node.edit_check.switch_upgrades():
        return ""
    needed = machine.upgrade_bytes(is_virtual=host.memory.is_virtual)
    if needed and (missing := needed - measure_spare()) > 0:
        return (
            f"the `upgrade` of code {code.checksum} needs {missing / 1e6:.1f} MB more memory than the limit leaves. The data is intact;"
            " raise the limit, or undo the edit and delete data"
        )
    return ""
