"""What a replica passes on when it restarts itself for `stretto deploy`, and the entry by which release 0.9 has deployed code."""

from typing import Annotated

from msgspec import Meta, Struct

_Fingerprint = Annotated[str, Meta(max_length=64)]


class Handover(Struct, frozen=True):
    """What a replica passes to its successor, which the same process starts with the installed code."""

    is_doubted: bool = False
    """Whether an earlier restart was still doubted; see `stretto.replication.recovery.doubt`."""
    clock: bytes = b""
    """The cluster's time at this replica, encoded. It is valid until the machine boots again."""
    written: int | None = None
    """`Port.written` after the final checkpoint, which the host adds; None if there is no such checkpoint."""
    label: str = ""
    """The label that the command has counted up for unchanged source; empty for none. A label that the start gives prevails."""
    accept: str = ""
    """The command's consent, as a value of STRETTO_ACCEPT; empty for none."""
    accept_edit: str = ""
    """The same for STRETTO_ACCEPT_EDIT."""


class Deployment(Struct, frozen=True, array_like=True, gc=False):
    """The last deployment of release 0.9, in the replicated configuration; see `stretto.replication.reconfig.old_deployments`."""

    number: Annotated[int, Meta(ge=1, lt=1 << 31)]
    """It counts the cluster's deployments."""
    old: _Fingerprint
    """The fingerprint of the code before the entry."""
    new: _Fingerprint
    """That of the code after it. It equals `old` if only libraries or data files have changed."""
    accepts_loss: bool = False
    """Whether the new code could drop stored data when it loaded the checkpoint at the entry."""
    version: int = 0
    """The higher version of the service that the new code activates before its first call; 0 if there is none."""


def number_of(deployment: Deployment | None) -> int:
    """0 if there has been none."""
    return 0 if deployment is None else deployment.number
