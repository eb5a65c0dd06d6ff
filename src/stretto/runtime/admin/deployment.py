"""The admin requests of `stretto deploy`: a replica describes its running code, probes the installed one, or restarts with that."""

import socket

import msgspec

from stretto.core.config import ClusterConfig
from stretto.core.errors import ClusterUnavailable
from stretto.runtime.admin.member_status import MemberStatus, decode_status
from stretto.runtime.admin.metrics import ask, spoken_name
from stretto.runtime.net.addresses import endpoint_of, member_endpoint
from stretto.runtime.net.admin_frames import admin_frames_of
from stretto.runtime.net.key_file import keys_of
from stretto.runtime.net.tcp import with_length

PROBE_S = 60
"""The time after which a probe ends itself, in seconds."""

_TIMEOUT_S = 5.0


class ProbeResult(msgspec.Struct, frozen=True):
    """What a replica's child has found when it imported the installed files."""

    checksum: str = ""
    """See `stretto.core.code_names`."""
    start_s: float = 0.0
    """The CPU time until the import had ended."""
    error: str = ""
    """Why the replica could not start with them; empty if it could."""
    settings: dict[str, str] = {}
    """The `fixed_settings` of its configuration file."""
    cluster_digest: bytes = b""
    """That of the same file. It also covers the number of members, which may since have changed in the running cluster."""
    file: str = ""
    """That of the service's module, without links."""
    added_virtual_bytes: int = 0
    """By how much the child's address space after the import exceeds that of the replica after its own import."""
    added_resident_bytes: int = 0
    """The same for the memory in use."""


def fixed_settings(config: ClusterConfig) -> dict[str, str]:
    """The settings with which a replica must restart, since its data or its peers would refuse others."""
    keys = "a keyring" if config.keys else "none"
    return {"name": config.name, "protocol": config.protocol, "service": config.service, "durability": config.durability, "keys": keys}


class Inspection(msgspec.Struct, frozen=True):
    """What the command compares with the new code."""

    size_bytes: int
    """The estimated memory of the state."""
    spare_bytes: int
    max_checkpoint_bytes: int
    """The size of the largest final checkpoint for which the disk has space."""
    can_restart: bool
    """False if the replica shares its process with another program, or cannot read its configuration again."""
    probe: ProbeResult | None = None
    """None unless the probe that was asked for has ended."""
    reads_caller: bool = False
    """Whether the running code seems to use its caller."""
    unnamed_sessions: int = 0
    """The sessions of keys whose calls would fail if it did."""
    is_limit_virtual: bool = False
    """Whether `spare_bytes` counts address space."""
    active_description: bytes = b""
    """That of the configuration; empty unless a code is active."""
    process: str = ""
    """A nonce that each start draws, also in the same process."""

    @property
    def import_bytes(self) -> int:
        """The further memory that the import of the installed files takes; 0 before the probe has ended."""
        if self.probe is None:
            return 0
        return self.probe.added_virtual_bytes if self.is_limit_virtual else self.probe.added_resident_bytes


def inspect_replica(config: ClusterConfig, index: int, nonce: bytes = b"") -> tuple[MemberStatus, Inspection | None]:
    """Ask a replica, which with a `nonce` also begins that probe, or reports on it. A busy replica gives only its status.

    Raises ClusterUnavailable, also if the replica refuses a key that is no admin's.
    """
    name = spoken_name(config, index)
    metrics = ask(config, name, endpoint_of(member_endpoint(config, index)), _TIMEOUT_S, probe=nonce)
    try:
        return decode_status(metrics), msgspec.convert(metrics.get("inspection"), Inspection | None)
    except msgspec.ValidationError as error:
        raise ClusterUnavailable(f"{name} runs another release of Stretto: {error}") from None


class RestartOrder(msgspec.Struct, frozen=True, array_like=True):
    """Has a replica restart with its installed files. The other fields are those of `stretto.core.deployment.Handover`."""

    process: str
    """See `Inspection`. Any other start ignores the order, so a repetition or a replay does no harm."""
    label: str = ""
    accept: str = ""
    accept_edit: str = ""


class OrderedRestart:
    """Sends an order to a replica, and follows its process.

    A replica's ports are closed while it restarts, which may take minutes, just as if it had exited. So the process keeps the order's
    connection open across the execve, until it answers again.
    """

    def __init__(self, config: ClusterConfig, index: int, order: RestartOrder) -> None:
        """Raises ClusterUnavailable."""
        request = admin_frames_of(config.cluster_digest(), keys_of(config)).ask_to_restart(msgspec.msgpack.encode(order))
        self._connection = None
        try:
            self._connection = socket.create_connection(endpoint_of(member_endpoint(config, index)), _TIMEOUT_S)
            self._connection.sendall(with_length(request))
            self._connection.setblocking(False)
        except OSError as error:
            self.close()
            raise ClusterUnavailable(f"{spoken_name(config, index)} does not answer: {error.strerror or 'timed out'}") from None

    def is_under_way(self) -> bool:
        """False once the replica has ignored the order, has answered after its restart, or has exited."""
        try:
            while self._connection is not None and self._connection.recv(65_536):  # the reply has only the metrics
                pass
        except BlockingIOError:
            return True
        except OSError:
            pass
        self.close()
        return False

    def close(self) -> None:
        """Stop following the process, which restarts all the same."""
        if self._connection is not None:
            self._connection.close()
            self._connection = None
