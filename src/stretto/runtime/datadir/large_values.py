"""Finds a container whose values are far larger than the calls that change them. The log stores the whole value for each such call."""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any

from stretto.core.history_rules import LargeChange

_MIN_BYTES, _MIN_SHARE = 4 << 20, 0.1
"""A container is named once its large changes reach these bytes, and this share of all that the process has written."""


@dataclass(slots=True)
class _Sums:
    changes: int = 0
    value_bytes: int = 0
    request_bytes: int = 0


class LargeValues:
    """Sums the large changes of one process, by container."""

    def __init__(self) -> None:
        self._sums: dict[str, _Sums] = {}

    def add(self, changes: Iterable[LargeChange]) -> None:
        for change in changes:
            sums = self._sums.setdefault(change.container, _Sums())
            sums.changes += 1
            sums.value_bytes += change.value_bytes
            sums.request_bytes += change.request_bytes

    def metrics(self, written_bytes: int) -> dict[str, Any] | None:
        """The container with the most such bytes, and the mean sizes of its values and requests; None if none matters."""
        name, sums = max(self._sums.items(), key=lambda item: item[1].value_bytes, default=("", _Sums()))
        if sums.value_bytes < max(_MIN_BYTES, _MIN_SHARE * written_bytes):
            return None
        return {"container": name, "value_bytes": sums.value_bytes // sums.changes, "request_bytes": sums.request_bytes // sums.changes}
