"""The start of a process with a user's service: gathers what `stretto.core.code_starts` needs from the environment, the disk and peers."""

import os
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from pathlib import Path

from stretto.core.code_names import LABEL, Label
from stretto.core.code_starts import StoredCode, is_verdict_final, majority_serves, may_set_aside, objection_to_start
from stretto.core.config import ClusterConfig
from stretto.core.errors import ClusterUnavailable, ConfigurationError
from stretto.core.membership import HostPort
from stretto.core.node import Message
from stretto.core.state_machine import StateMachine
from stretto.core.user_code import LossyEdit, UserCode, user_code_of
from stretto.replication.edits.stored_code import StoredCodeFinder
from stretto.replication.rsm.layout_check import refusing_losses
from stretto.runtime.admin.deployment import inspect_replica
from stretto.runtime.admin.member_status import MemberStatus
from stretto.runtime.admin.status import ask_present_members, statuses_of
from stretto.runtime.datadir.code_file import CodeFile, read_code_file
from stretto.runtime.datadir.disk import is_blank
from stretto.runtime.server.defect_gate import objection_to_defects
from stretto.runtime.server.start_refusal import DataRefused
from stretto.runtime.system.address_space import prepare_for_ulimit

_MAX_LABEL_LENGTH = 512
"""Enough for an image's reference with its digest. A name must fit into a datagram."""


class CodeStart:
    """The start of the process at `place` with this code. `counted`: the label with which `stretto deploy` has restarted it, if any.

    Raises ConfigurationError for a wrong label.
    """

    def __init__(self, code: UserCode, config: ClusterConfig, place: HostPort, data: Path | None, counted: str) -> None:
        self.code, self._config, self._place, self._data = code, config, place, data
        self._is_durable = config.durability == "disk"
        kept = CodeFile() if data is None else read_code_file(data, code.checksum)
        code.accepted |= set(kept.accepted)
        code.label = Label(_given_label(), counted or kept.counted, kept.replaces, fixed=counted or None)
        self._is_relabelled = bool(counted)
        self._stored = StoredCode()
        self._peers: dict[int, MemberStatus] = {}

    def check_with_peers(self) -> None:
        """Raise DataRefused if the start must fail whatever its disk holds."""
        self._ask_peers()
        objection, has_data = self._judge(), self._data is not None and not is_blank(self._data)
        if objection and (not has_data or majority_serves(self.code.replaces, [*self._peers.values()])):
            raise DataRefused(objection)
        if not has_data and (objection := objection_to_defects(self.code, self._config)):
            raise DataRefused(objection)

    def check_records(self, records: Iterable[Message]) -> Iterator[Message]:
        """Yield the stored records. Then raise DataRefused if the judge refuses the code, or LossyEdit as `refusing_losses` does."""
        finder, loss = StoredCodeFinder(self.code), None
        try:
            yield from refusing_losses(self.code, map(finder.add, records))
        except LossyEdit as error:
            loss = error
        self._stored = finder.found
        if objection := self._judge():
            raise DataRefused(objection)
        if loss is not None and not self.code.replaces:  # else the load decides, since the consent has only now become known
            raise loss

    def may_set_aside(self) -> bool:
        """After a refusal of the data, whether the replica recovers from its peers instead."""
        self._ask_peers()
        return self._data is not None and may_set_aside(self.code, self._stored, [*self._peers.values()])

    def is_refused_for_good(self) -> bool:
        """After a refusal, whether another start is in vain. It is not if only memory, disk space or peers were missing."""
        return bool(self._judge()) and is_verdict_final(self.code.replaces, [*self._peers.values()])

    def make_machine(self, factory: Callable[[], StateMachine]) -> StateMachine:
        """A machine whose code has this start's label and consents."""
        machine = factory()
        if (code := user_code_of(machine)) is not None:
            code.label, code.replaces = self.code.label, self.code.replaces
            code.accepted, code.accepts_loss = self.code.accepted, self.code.accepts_loss
        return machine

    def _ask_peers(self) -> None:
        if self._config.places != (self._place,):
            prepare_for_ulimit()  # threads ask them
            self._config, members = ask_present_members(self._config)
            statuses = enumerate(statuses_of(members[: self._config.n]))
            self._peers = {index: status for index, status in statuses if self._config.places[index] != self._place}

    def _judge(self) -> str:
        objection = objection_to_start(self.code, self._stored, [*self._peers.values()], self._description_at, durable=self._is_durable)
        if self._is_relabelled:
            self.code.label.replaces = self.code.replaces
        return objection

    def _description_at(self, peer: MemberStatus) -> bytes | None:
        index = next(index for index, status in self._peers.items() if status is peer)
        with suppress(ClusterUnavailable):
            status, inspection = inspect_replica(self._config, index)
            if inspection is not None and status.active_code == peer.active_code:
                return inspection.active_description
        return None


def _given_label() -> str:
    label = os.environ.get(LABEL, "")
    if len(label) > _MAX_LABEL_LENGTH or not label.isprintable():
        raise ConfigurationError(f"{LABEL} must be printable text of at most {_MAX_LABEL_LENGTH} characters, such as an image's name")
    return label
