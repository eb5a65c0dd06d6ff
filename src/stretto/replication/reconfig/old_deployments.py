"""Deployments of release 0.9, which this release never proposes. Their entry ended the old code, and each replica then restarted.

Below cluster version 9, a replica may still meet such an entry:

- A leader of 0.9 commits it, if the command was told to go on without this replica. The peers then run the later calls with other code,
  and send no effects. So the replica stops before it stores the commit, and does so again until it has the deployed code.
- The data is from the middle of a deployment, whose `upgrade` has not run. The deployed code must not see unconverted data, so calls wait
  until a majority has activated its version.
"""

from typing import Any

from stretto.core.cluster_version import Since
from stretto.core.deployment import Deployment, number_of
from stretto.replication.part import Part, Shared

REFUSAL = "the leader runs a later release of Stretto, which deploys in another way; finish the upgrade, and use its command"
"""The reply to the command of release 0.9."""


class OldDeployments(Part):
    """The part of a replica that keeps its code from the calls after a deployment of other code."""

    def __init__(self, shared: Shared) -> None:
        super().__init__(shared)
        self._passed: int | None = None  # the number of the last deployment; None while the replica replays its log, or is empty

    @property
    def _last(self) -> Deployment | None:
        configuration = self.state.configuration
        return configuration.deployment if configuration.cluster_version < Since.ACTIVE_CODE else None

    def check(self) -> None:
        """Stop if other code has been deployed since the last call. The first call follows the replay."""
        passed, last, code = self._passed, self._last, self.state.user_code
        self._passed = number_of(last) if self.state.log.last else None
        if passed is not None and last is not None and last.number > passed and code is not None and code.fingerprint != last.new:
            self.port.stop(
                f"the cluster has deployed code {last.new}, but the files here are other ones ({code.fingerprint}); install the files that"
                " the other replicas run, and start again. If these are the same files, move this replica's data aside"
            )

    def due_version(self) -> int:
        """The version that the last deployment has yet to activate, if that is the one of our code; else 0."""
        last, code_version = self._last, getattr(self.state.machine, "code_version", 1)
        return last.version if last is not None and self.state.configuration.version < last.version == code_version else 0

    def snapshot(self) -> Any:
        return self._passed
