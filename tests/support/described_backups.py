"""Backups of a state that was made in this process, as a cluster would write them."""

from pathlib import Path

from msgspec.structs import replace

from stretto.core.cluster_version import CLUSTER_VERSION, Since
from stretto.core.state_machine import set_cluster_version
from stretto.replication.rsm.schema import with_schema
from stretto.replication.rsm.state import ReplicatedState
from stretto.services.codec import ServiceCodec
from stretto.services.definition import Service
from stretto.services.service import ServiceMachine
from stretto.storage.backup import Header, write


class StateInProcess:
    """A service without a cluster. Its `machine` may also be filled directly."""

    def __init__(self, service: type[Service]) -> None:
        self.machine, self._codec = ServiceMachine(service), ServiceCodec(service)
        self._state = ReplicatedState(self.machine, 1_000, 1)
        self._state.set_cluster_id(bytes(16))
        self._state.begin_with(bytes(16), [])
        set_cluster_version(self.machine, CLUSTER_VERSION)

    def call(self, method: str, *arguments: object) -> object:
        result, _ = self.machine.execute(self._codec.encode(method, arguments), 1, 0)
        return self._codec.decode(method, result)

    def back_up(
        self, file: Path, service: str = "gone:Service", cluster_version: int = CLUSTER_VERSION, described: type | None = None
    ) -> Path:
        """Write the state. By default, its `service` cannot be imported. `described`: the active code, if another one writes it."""
        checkpoint, code = self._state.checkpoint, (self.machine if described is None else ServiceMachine(described)).user_code
        configuration = with_schema(replace(self._state.configuration, cluster_version=cluster_version), self.machine)
        if code is not None and cluster_version >= Since.ACTIVE_CODE:
            configuration = replace(configuration, code=code.checksum, description=code.encoded_description(self.machine.version))
        checkpoint.head = replace(checkpoint.head, configuration=configuration)
        chunks = (replace(chunk, encoding=b"") for chunk in self._state.pieces())  # as release 0.9 sends them
        write(file, Header("local", service, "adaptive", bytes(16).hex(), 1, 0), chunks)
        return file
