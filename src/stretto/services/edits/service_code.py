"""The `UserCode` of a service."""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from functools import partial
from weakref import WeakKeyDictionary

import msgspec

from stretto.core.platforms import PLATFORM
from stretto.core.timers import CALL_PREFIX, HELD_SUFFIX
from stretto.core.user_code import LossyEdit, UserCode
from stretto.services.definition import Service
from stretto.services.edits.clock_scan import clock_warnings
from stretto.services.edits.layout import Layout, layout_of
from stretto.services.edits.losses import LossFinder, VaryingDefaultFinder
from stretto.services.edits.project import Project
from stretto.services.instance import ServiceInstance
from stretto.services.undo_log import Container
from stretto.services.versions import code_version, tag_of, upgrades_of

ACCEPT_EDIT = "STRETTO_ACCEPT_EDIT"
"""The environment variable that allows a loss. It holds a fingerprint, so a forgotten one does not cover the next edit."""

_decode_layout = msgspec.msgpack.Decoder(Layout).decode

_fingerprints: WeakKeyDictionary[type, str] = WeakKeyDictionary()
"""A process keeps the code that it has imported, even if the files change before it makes its next machine."""


class ServiceCode(UserCode):
    """`instances`: one for each `previous` class, and last that of the service's own class."""

    def __init__(self, instances: Sequence[ServiceInstance]) -> None:
        newest = instances[-1]
        self._class: type = type(newest.service)
        self._instances = instances
        self._operations = frozenset(tag_of(name, method.since) for name, method in newest.methods.items() if not method.is_query)
        self._operations |= frozenset(CALL_PREFIX + name for name in newest.context.timers)
        self._layouts: dict[int, bytes] = {}
        self._container_warnings: dict[bytes, str] = {}
        if self._class not in _fingerprints:
            _fingerprints[self._class] = Project(self._class).fingerprint()
        self.fingerprint = _fingerprints[self._class]
        self.platform = PLATFORM
        self.accepts_loss = os.environ.get(ACCEPT_EDIT) == self.fingerprint

    def unknown_types(self) -> list[str]:
        version = self._instances[-1].versions[-1]
        return sorted(layout_of(version, self._containers_of(version)).unknown)

    def clock_warnings(self) -> tuple[str, ...]:
        return clock_warnings(self._class, [each.function for each in self._instances[-1].context.timers.values()])

    def editable_operations(self, version: int) -> frozenset[str]:
        return self._operations if version == self._instances[-1].versions[-1] else frozenset()

    def layout(self, version: int) -> bytes:
        if version not in self._layouts:
            self._layouts[version] = msgspec.msgpack.encode(layout_of(version, self._containers_of(version)).layout)
        return self._layouts[version]

    def _containers_of(self, version: int) -> dict[str, Container]:
        return next((each.containers_of(version) for each in self._instances if version in each.versions), {})

    def added_fields(self, layout: bytes) -> list[str]:
        finder = self._finder(LossFinder, layout)
        try:
            return [] if finder is None else finder.added_fields()
        except IndexError:  # a malformed layout
            return []

    def container_warning(self, layout: bytes) -> str:
        if layout not in self._container_warnings:  # each status asks
            self._container_warnings[layout] = self._describe_added_containers(layout)
        return self._container_warnings[layout]

    def _describe_added_containers(self, layout: bytes) -> str:
        try:
            stored = _decode_layout(layout)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError):
            return ""
        added = [name for name in self._containers_of(stored.version) if name not in stored.containers and not name.endswith(HELD_SUFFIX)]
        version = code_version(self._class)
        if not added or (stored.version < version and upgrades_of(self._class, stored.version, version).keys() - {Service.upgrade}):
            return ""
        return (
            f"new containers start empty beside the old data of {self._class.__name__}, and no upgrade runs: {', '.join(added)}. If they"
            f" must reflect that data, as an index does, fill them in `upgrade` and write version = {version + 1}"
        )

    def loss_check(self, layout: bytes) -> Callable[[bytes], None] | None:
        return self._check_with(
            self._finder(LossFinder, layout),
            "would lose data: {}. The data is intact. To keep it, undo the edit, or convert the data in a new `version` with `previous`."
            " To accept the loss",
        )

    def factory_check(self, layout: bytes) -> Callable[[bytes], None] | None:
        return self._check_with(
            self._finder(VaryingDefaultFinder, layout),
            "would make replicas differ: {}, whose default_factory gives another value each time. The data is intact. Give the field a"
            " constant default, and set other values in an operation. If this is the only replica",
        )

    def _finder(self, kind: type[LossFinder], layout: bytes) -> LossFinder | None:
        """None if the layout is that of this code."""
        try:
            stored = _decode_layout(layout)
            if layout == self.layout(stored.version):
                return None
            return kind(stored, layout_of(stored.version, self._containers_of(stored.version)))
        except (msgspec.DecodeError, UnicodeDecodeError, IndexError, RecursionError):  # a missing or malformed layout proves no loss
            return None

    def _check_with(self, finder: LossFinder | None, template: str) -> Callable[[bytes], None] | None:
        return None if self.accepts_loss or finder is None or not finder.is_needed else partial(self._check, finder, template)

    def _check(self, finder: LossFinder, template: str, chunk: bytes) -> None:
        try:
            loss = finder.find(chunk)
        except (msgspec.DecodeError, UnicodeDecodeError, IndexError, TypeError, RecursionError):  # the containers' decoders judge it
            return
        if loss is not None:
            raise LossyEdit(f"an edit of {self._class.__name__} {template.format(loss)}, start once with {ACCEPT_EDIT}={self.fingerprint}")
