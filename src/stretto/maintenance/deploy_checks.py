"""The checks of `stretto deploy` that need no new files at the replicas: defects, the judge of edits, the data and its size."""

import os
import warnings
from collections.abc import Callable, Iterator
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

import msgspec

from stretto.catalog import service
from stretto.core.cluster_version import Since
from stretto.core.config import ClusterConfig
from stretto.core.errors import ApplicationError, ConfigurationError, StrettoError
from stretto.core.user_code import list_defects
from stretto.maintenance.backup import make_backup
from stretto.maintenance.rehearsal import Costs, rehearse
from stretto.maintenance.reporter import Reporter
from stretto.runtime.admin.deployment import Inspection
from stretto.runtime.admin.member_status import MemberStatus
from stretto.services.edits.description import read_description
from stretto.services.edits.judge import Finding, Harm, Needs, summaries, unmet_needs
from stretto.services.edits.service_code import ACCEPT_EDIT, ACCEPT_LOSS, DataLoss, ServiceCode
from stretto.services.service import ServiceMachine

_ESTIMATE_ERROR = 0.05
"""The share by which two estimates of one state's size may differ."""
_SMALL_IMPORT_BYTES = 8 << 20
"""An import that grows by less is deployed even during a memory alarm, which the edit may be meant to end."""

_OPTIONS = {Needs.CONSENT_TO_LOSS: "--accept-loss", Needs.CONSENT_TO_BREAK: "--break-clients"}


class Refused(StrettoError):
    """A deployment was refused before its entry."""

    def __init__(self, reason: object) -> None:
        super().__init__(f"refused, and the old code keeps serving: {reason}")


class Running(NamedTuple):
    """What a replica has said of itself."""

    status: MemberStatus
    inspection: Inspection


class Consent(NamedTuple):
    """What the operator allows."""

    accepts_loss: bool
    breaks_clients: bool


class Edit:
    """The code of a service on this machine, compared with what the replicas run, by their indices. All methods raise Refused."""

    def __init__(self, service_name: str, running: dict[int, Running], consent: Consent) -> None:
        try:
            factory = service(service_name)
        except ConfigurationError as error:
            raise Refused(error.reason) from None
        with warnings.catch_warnings(action="ignore"):  # `service` has given them
            machine = factory()
        if not isinstance(machine, ServiceMachine) or not isinstance(machine.user_code, ServiceCode):
            raise Refused(f"{service_name} is no longer a `Service` of your own")
        # The Helm chart names the code to which its consent applies. If that were forgotten, the next edit would pass, and not start.
        self._other_accepted = "" if machine.user_code.accepts_loss else os.environ.get(ACCEPT_LOSS, "")
        given = {Needs.CONSENT_TO_LOSS: consent.accepts_loss and not self._other_accepted, Needs.CONSENT_TO_BREAK: consent.breaks_clients}
        self._consents = {needs for needs, is_given in given.items() if is_given}
        self._has_losses = False  # whether any were shown and accepted. Only then may the replicas drop data
        self._machine, self._code, self._running = machine, machine.user_code, running
        self._accepts_defects, self._code.accepts_edit = self._code.accepts_edit, False
        self._code.accepts_loss = self._code.may_be_alone = False
        self.checksum = self._code.checksum
        fingerprints = [each.status.fingerprint for each in running.values() if each.status.fingerprint != self._code.fingerprint]
        self._old = max(fingerprints, key=fingerprints.count, default=self._code.fingerprint)

    @property
    def _is_changed(self) -> bool:
        """If not, only libraries may have changed, and not the version. The deployment then activates none, and adds no defect."""
        version = self._machine.code_version
        return self._old != self._code.fingerprint or any(
            status.code_versions.get(str(index), version) < version and not status.upgrade_missing_bytes
            for index, (status, _) in self._running.items()
        )

    @property
    def _upgrades(self) -> bool:
        """Whether the deployment activates a higher version."""
        return self._is_changed and any(each.status.version < self._machine.code_version for each in self._running.values())

    def judge_defects(self) -> None:
        """Refuse the defects of an edit, as a start would; see `stretto.runtime.server.defect_gate`. After the entry, no replica does."""
        if self._is_changed and not self._accepts_defects and (defects := self._code.defects()):
            raise Refused(
                f"the edited code has {list_defects(defects)} Correct the code. To go back to code that has served before, run this"
                f" command with {ACCEPT_EDIT}={self._code.fingerprint}"
            )

    def judge(self, reporter: Reporter, *, restarts: bool) -> None:
        """Compare this code with that of each replica, and show all findings, also those that have consent."""
        findings: list[Finding] = []
        for index, (_, inspection) in self._running.items():
            if inspection.description is None and not (restarts or self._is_changed):
                continue  # the check before an upgrade of Stretto itself, which has no edit to judge
            try:
                old = read_description(inspection.description)
            except msgspec.ValidationError:
                raise Refused(
                    f"replica {index} describes its code in the form of another release of Stretto. Put the old files back, and finish the"
                    " upgrade of Stretto on all replicas and on this machine; then deploy the edit"
                ) from None
            findings += self._code.judge_edit(old, upgrades=self._upgrades)
            findings += _harm_to_sessions(inspection, reads_caller=self._machine.reads_caller)
        for harm, text in summaries(findings):
            reporter.note(f"{self._label(harm.needs)}: {text}. {harm.remedy}.")
        if needs := unmet_needs(findings, self._consents):
            raise Refused(f"code {self._code.fingerprint} has the findings above; {self._way_out(needs)}")
        self._has_losses = any(each.harm in (Harm.LOST, Harm.UNREADABLE) for each in findings) and not self._upgrades

    def _label(self, needs: Needs) -> str:
        if needs in _OPTIONS:
            return f"{'accepted by' if needs in self._consents else 'needs'} {_OPTIONS[needs]}"
        return "note" if needs is Needs.NOTHING else "error"

    def _way_out(self, needs: set[Needs]) -> str:
        if Needs.CORRECTION in needs:
            return "correct the errors, which no option accepts"
        options = " ".join(option for each, option in _OPTIONS.items() if each in needs)
        is_limited = self._other_accepted and Needs.CONSENT_TO_LOSS in needs
        return f"follow the remedies, or add {options}" + (
            f"; {ACCEPT_LOSS} now limits losses to code {self._other_accepted}" * bool(is_limited)
        )

    def rehearse(self, load: Callable[[], ClusterConfig], reporter: Reporter, *, restarts: bool) -> Costs:
        """Try the code on a copy of the state.

        `load` gives the configuration with the current members. `restarts`: the replicas will restart even if the code is unchanged.
        """
        with TemporaryDirectory() as directory:
            size_bytes, _ = make_backup(load, None, backup := Path(directory, "rehearsal.backup"), reporter)
            if restarts or self._is_changed:
                self._judge_disks(size_bytes)
            try:
                costs = self._rehearse(backup, reporter)
            except msgspec.DecodeError as error:
                raise Refused(f"this code cannot load the data: {error}") from None
            except ApplicationError as error:
                raise Refused(f"`upgrade` fails on the present data: {error}") from None
        self.judge_memory(costs, {index: each.inspection for index, each in self._running.items()})
        return costs

    def _rehearse(self, backup: Path, reporter: Reporter) -> Costs:
        """The data may show a loss that the types do not, as if a library's function changes what a `__post_init__` computes."""
        try:
            return rehearse(backup, self._machine, upgrades=self._upgrades)
        except DataLoss as error:
            loss = error.loss
        harm = Harm.LOST_EARLY if self._upgrades else Harm.LOST
        reporter.note(f"{self._label(harm.needs)}: on the present data, {harm.consequence}: {loss}.")
        if needs := unmet_needs([Finding(harm, loss)], self._consents):
            raise Refused(f"code {self._code.fingerprint} would lose data. {harm.remedy}; {self._way_out(needs)}")
        self._code.accepts_loss = self._has_losses = True
        return rehearse(backup, self._machine, upgrades=False)

    def judge_memory(self, costs: Costs, inspections: dict[int, Inspection]) -> None:
        """Refuse code that leaves no room for the data. Its import counts once the replicas have probed it."""
        for index, inspection in inspections.items():
            import_bytes = inspection.import_bytes if inspection.import_bytes > _SMALL_IMPORT_BYTES else 0
            growth = costs.peak_bytes - inspection.size_bytes + import_bytes
            if growth > max(inspection.spare_bytes, _ESTIMATE_ERROR * costs.peak_bytes):
                raise Refused(
                    f"the data{' and the imports' * bool(import_bytes)} would need {growth / 1e6:.0f} MB more memory, and replica {index}"
                    f" has {max(0, inspection.spare_bytes) / 1e6:.0f} MB to spare; raise its limit, or delete data"
                )

    def _judge_disks(self, size_bytes: int) -> None:
        """Each replica writes a final checkpoint before it restarts. The ballast has space for that only if the disk can preallocate."""
        for index, (_, inspection) in self._running.items():
            if size_bytes > inspection.max_checkpoint_bytes:
                raise Refused(
                    f"the disk of replica {index} has space for a final checkpoint of {inspection.max_checkpoint_bytes:,} bytes, and the"
                    f" data takes {size_bytes:,}; free up space"
                )


def _harm_to_sessions(running: Inspection, *, reads_caller: bool) -> Iterator[Finding]:
    if reads_caller and not running.reads_caller and running.unnamed_sessions:
        yield Finding(
            Harm.BROKEN,
            "this code needs its caller's name, and some sessions have none. Those are all with the protocol nopaxos, and those of programs"
            f" and gateways that connected before cluster version {Since.CALLERS}, which stay counted after their restart",
        )
