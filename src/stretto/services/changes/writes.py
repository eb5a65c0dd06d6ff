"""Records what operations write to containers, at a cost that depends only on the changes."""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from stretto.core.state_machine import encode
from stretto.services.containers import Cell, List, Map, SortedSet
from stretto.services.deep_stack import on_own_stack
from stretto.services.undo_log import Container, Step


class WriteRecorder:
    """Intercepts the journal steps of these containers, which are given by name. Custom kinds of containers are ignored."""

    def __init__(self, containers: Mapping[str, Container]) -> None:
        self._containers = containers
        self._steps: dict[str, list[Step]] = {}
        self._list_writes: dict[str, list[Any]] = {}
        for name, container in containers.items():
            if isinstance(container, Map | SortedSet | List | Cell):
                container._record = partial(self._record, name, container._record)

    def take(self) -> dict[str, bytes]:
        """Return the encoded changes since the last call, by the name of their container."""
        writes = {name: self._written(name) for name in self._steps}
        self._steps, self._list_writes = {}, {}
        try:
            return {name: encode(written) for name, written in writes.items()}
        except RecursionError:
            return {name: on_own_stack(encode, written) for name, written in writes.items()}

    def _record(self, name: str, journal: Callable[[Step], None], step: Step) -> None:
        container, steps = self._containers[name], self._steps.setdefault(name, [])
        if steps and isinstance(container, List):  # the coming change may move the item that the previous one wrote
            self._list_writes.setdefault(name, []).append(_list_write(container, steps[-1]))
        steps.append(step)
        journal(step)

    def _written(self, name: str) -> Any:
        container, steps = self._containers[name], self._steps[name]
        if isinstance(container, List):
            return self._list_writes.get(name), [_list_write(container, step) for step in steps[-1:]]
        if isinstance(container, Map | SortedSet):
            keys = sorted({step[2] for step in steps})  # the order in which `Map.clear` removes them changes with an undo
            return [(key, key in container._items, container._items.get(key)) for key in keys]
        return container.state()


def _list_write(container: List[Any], step: Step) -> tuple[int, int, list[Any]]:
    """The length of a list after the change of `step`, the index of that change, and the item there, if any."""
    index = step[2] if isinstance(step[2], int) else 0  # `clear` has no index
    return len(container._items), index, container._items[index : index + 1 or None]
