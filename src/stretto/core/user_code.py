"""What replicas know about a service whose code may be edited between two starts; see `stretto.services.edits`."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable

import msgspec


class LossyEdit(msgspec.DecodeError):
    """The present code would lose or misread stored data. The text includes the remedies."""


class UserCode(ABC):
    """The code of a user's service. Built-in services and plain state machines have none."""

    fingerprint: str
    """A checksum of the source files. A difference never causes a refusal, since most edits are harmless."""
    accepts_loss: bool
    """Whether the operator allows this code to lose stored data."""

    @abstractmethod
    def clock_warnings(self) -> tuple[str, ...]:
        """A warning for each clock or source of randomness that an operation uses."""

    @abstractmethod
    def editable_operations(self, version: int) -> frozenset[str]:
        """The operations' names in calls. Empty for an earlier version, whose behaviour the code promises to keep."""

    @abstractmethod
    def layout(self, version: int) -> bytes:
        """Describe the stored types of a version, for `loss_check` in later code."""

    @abstractmethod
    def loss_check(self, layout: bytes) -> Callable[[bytes], None] | None:
        """A function that takes each chunk of a state with this layout, and raises LossyEdit; None if no data is at risk."""


def user_code_of(machine: object) -> UserCode | None:
    """The code of a state machine, if it runs a user's service."""
    code = getattr(machine, "user_code", None)
    return code if isinstance(code, UserCode) else None
