"""The checks of `stretto deploy` that need no new files at the replicas: defects, the judge of edits, the data and its size."""

import warnings
from collections.abc import Callable, Collection, Iterator
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

import msgspec

from stretto.catalog import service
from stretto.core.cluster_version import Since
from stretto.core.code_names import ACCEPT, ACCEPT_EDIT, LABEL, checksum_of, consent_of, label_of, name_of
from stretto.core.config import ClusterConfig
from stretto.core.errors import ApplicationError, ConfigurationError, StrettoError
from stretto.core.user_code import list_defects
from stretto.maintenance.backup import make_backup
from stretto.maintenance.rehearsal import Costs, rehearse
from stretto.maintenance.reporter import Reporter
from stretto.runtime.admin.deployment import Inspection, RestartOrder
from stretto.runtime.admin.member_status import MemberStatus
from stretto.services.edits.description import decode_description
from stretto.services.edits.judge import Finding, Harm, Needs, summaries, unmet_needs
from stretto.services.edits.service_code import DataLoss, ServiceCode
from stretto.services.service import ServiceMachine

_ESTIMATE_ERROR = 0.05
"""The share by which two estimates of one state's size may differ."""
_SMALL_IMPORT_BYTES = 8 << 20
"""An import that grows by less is deployed even during a memory alarm, which the edit may be meant to end."""

_OPTIONS = {Needs.CONSENT_TO_LOSS: "--accept-loss", Needs.CONSENT_TO_BREAK: "--break-clients"}


class Refused(StrettoError):
    """A deployment was refused before any restart."""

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


def installed_machine(service_name: str) -> ServiceMachine:
    """An empty machine with the code on this machine. Raises Refused."""
    try:
        factory = service(service_name)
    except ConfigurationError as error:
        raise Refused(error.reason) from None
    with warnings.catch_warnings(action="ignore"):  # `service` has given them
        machine = factory()
    if not isinstance(machine, ServiceMachine) or not isinstance(machine.user_code, ServiceCode):
        raise Refused(f"{service_name} is no longer a `Service` of your own")
    return machine


def has_same_source(machine: ServiceMachine, statuses: Collection[MemberStatus]) -> bool:
    """Whether most of these replicas run the machine's source. A library may raise the version, which leaves the fingerprint alone."""
    assert machine.user_code is not None
    same = [status for status in statuses if status.fingerprint == machine.user_code.fingerprint]
    known = [version for status in same for version in status.code_versions.values()]
    is_withheld = any(status.upgrade_missing_bytes or status.forbidden_change for status in same)
    return len(same) > len(statuses) // 2 and (is_withheld or max(known, default=machine.code_version) >= machine.code_version)


class Edit:
    """The code of a `machine`, compared with the active one. `running`: the replicas, by index. All methods raise Refused.

    `restarts`: this command will restart the replicas, even if the code is unchanged. Otherwise it checks for plain restarts.
    """

    def __init__(self, machine: ServiceMachine, running: dict[int, Running], consent: Consent, *, restarts: bool) -> None:
        assert isinstance(machine.user_code, ServiceCode)
        self._machine, self._code, self._running, self._restarts = machine, machine.user_code, running, restarts
        self._newest = max(running.values(), key=lambda each: each.status.committed)
        self.checksum, self.active = self._code.checksum, self._newest.status.active_code
        for status, _ in running.values():  # a start inherits the consent of its peers
            if checksum_of(status.own_code) == self.checksum:
                self._code.accepted |= set(status.accepted)
        given = {Needs.CONSENT_TO_LOSS: consent.accepts_loss, Needs.CONSENT_TO_BREAK: consent.breaks_clients}
        self._options = {needs for needs, is_given in given.items() if is_given}
        self._consents = self._options | self._code.consents(self.active)
        self._has_used_consent = False  # the replicas get it only for findings that were shown
        self._accepts_defects, self._code.accepts_edit = self._code.accepts_edit, False
        self._code.accepts_loss = self._code.may_be_alone = False

    @property
    def _is_changed(self) -> bool:
        """If not, only libraries may have changed, and not the version. The deployment then activates none, and adds no defect."""
        return checksum_of(self.active) != self.checksum

    @property
    def upgrades(self) -> bool:
        """Whether the deployment activates a higher version."""
        return self._is_changed and self._newest.status.version < self._machine.code_version

    def name(self) -> str:
        """The name that the replicas will have after their restarts."""
        labels = {label_of(status.own_code) if status.is_label_given else self._counted_label() for status, _ in self._running.values()}
        if len(labels) > 1:
            raise Refused(f"the replicas would have different labels; start all with the same {LABEL}, or all without it")
        name = name_of(self.checksum, labels.pop())
        if name == self.active and not any(status.is_applier for status, _ in self._running.values()):
            raise Refused(
                f"code {name} is active already, and {LABEL} gives its label; to bring new libraries or data files, restart the replicas"
                " one at a time with another label"
            )
        return name

    def _counted_label(self) -> str:
        """Unchanged source may come with other libraries, so it needs another name."""
        label = label_of(self.active)
        return "" if self._is_changed else str(int(label) + 1 if label.isdecimal() else 1)

    def order(self, process: str) -> RestartOrder:
        """The order for the replica whose start has this nonce."""
        accept = consent_of(self.active, self.checksum) if self._has_used_consent else ""
        return RestartOrder(process, self._counted_label(), accept, self._code.fingerprint if self._accepts_defects else "")

    def judge_defects(self) -> None:
        """Refuse the defects of edited source, as a start would; see `stretto.runtime.server.defect_gate`."""
        has_served = any(each.status.fingerprint == self._code.fingerprint for each in self._running.values() if not each.status.is_applier)
        if self._is_changed and not has_served and not self._accepts_defects and (defects := self._code.defects()):
            raise Refused(
                f"the edited code has {list_defects(defects)} Correct the code. To go back to code that has served before, run this"
                f" command with {ACCEPT_EDIT}={self._code.fingerprint}"
            )

    def judge(self, reporter: Reporter) -> None:
        """Compare this code with the active one, and show all findings, also those that have consent."""
        findings = self._findings(reporter) if self._is_changed else []
        for _, inspection in self._running.values():
            findings += _harm_to_sessions(inspection, reads_caller=self._machine.reads_caller)
        for harm, text in summaries(findings):
            reporter.note(f"{self._label(harm.needs)}: {text}. {harm.remedy}.")
        if needs := unmet_needs(findings, self._consents):
            raise Refused(f"code {self.checksum} has the findings above; {self._way_out(needs)}")
        self._has_used_consent = bool(unmet_needs(findings))

    def _findings(self, reporter: Reporter) -> list[Finding]:
        """Those of a start, and of the version that replaces a `previous` class. After plain restarts, that can wait for consent."""
        try:
            old = decode_description(self._newest.inspection.active_description)
        except msgspec.DecodeError:
            raise Refused("the replicas describe their code in the form of another release of Stretto; use that release here") from None
        findings = self._code.judge_start(old, durable=self._newest.status.has_disk)
        later = [each for each in self._code.judge_edit(old, upgrades=self.upgrades) if each not in findings]
        if self._restarts:
            return findings + later
        waiting = [each for each in later if each.harm.needs in _OPTIONS]
        for _, text in summaries(waiting):
            reporter.note(f"note: after plain restarts, version {self._machine.code_version} waits for stretto upgrade, since {text}.")
        return findings + [each for each in later if each not in waiting]

    def _label(self, needs: Needs) -> str:
        if needs not in _OPTIONS:
            return "note" if needs is Needs.NOTHING else "error"
        if needs in self._consents:
            return f"accepted by {_OPTIONS[needs] if needs in self._options else ACCEPT}"
        return f"needs {_OPTIONS[needs]}"

    def _way_out(self, needs: set[Needs]) -> str:
        if Needs.CORRECTION in needs:
            return "correct the errors, which no option accepts"
        options = " ".join(option for each, option in _OPTIONS.items() if each in needs)
        if self._restarts:
            return f"follow the remedies, or add {options}"
        variable = f"{ACCEPT}={consent_of(self.active, self.checksum)}"
        return f"follow the remedies, or deploy with {options}. For plain restarts, and in the Helm chart's `accept`, set {variable}"

    def rehearse(self, load: Callable[[], ClusterConfig], reporter: Reporter) -> Costs:
        """Try the code on a copy of the state. `load` gives the configuration with the current members."""
        with TemporaryDirectory() as directory:
            size_bytes, _ = make_backup(load, None, backup := Path(directory, "rehearsal.backup"), reporter)
            if (self._restarts or self._is_changed) and self._newest.status.has_disk:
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
            return rehearse(backup, self._machine, upgrades=self.upgrades)
        except DataLoss as error:
            loss = error.loss
        harm = Harm.LOST_EARLY if self.upgrades else Harm.LOST
        reporter.note(f"{self._label(harm.needs)}: on the present data, {harm.consequence}: {loss}.")
        if needs := unmet_needs([Finding(harm, loss)], self._consents):
            raise Refused(f"code {self.checksum} would lose data. {harm.remedy}; {self._way_out(needs)}")
        self._code.accepts_loss = self._has_used_consent = True
        return rehearse(backup, self._machine, upgrades=False)

    def judge_memory(self, costs: Costs, inspections: dict[int, Inspection]) -> None:
        """Refuse code that leaves no room for the data. Its import counts once the replicas have probed it."""
        for index, inspection in inspections.items():
            import_bytes = inspection.import_bytes if inspection.import_bytes > _SMALL_IMPORT_BYTES else 0
            growth = costs.peak_bytes - inspection.size_bytes + import_bytes
            upgrade_bytes = costs.upgrade_bytes.get(inspection.is_limit_virtual, 0)  # a start refuses by this alone
            if growth > max(inspection.spare_bytes, _ESTIMATE_ERROR * costs.peak_bytes) or upgrade_bytes > max(0, inspection.spare_bytes):
                raise Refused(
                    f"the data{' and the imports' * bool(import_bytes)} would need {max(growth, upgrade_bytes) / 1e6:.0f} MB more memory,"
                    f" and replica {index} has {max(0, inspection.spare_bytes) / 1e6:.0f} MB to spare; raise its limit, or delete data"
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
