"""The stored effects of the log's entries.

The code that has executed a call may be gone at the next start, with its libraries. So a replica of a user's service stores each entry
with its `Effect`, and a replay applies that. An effect holds only after the very log that its entry has followed, so it is dropped with
the entry at a rollback.

An effect's values mean something only with the layout of the code that has written them. That is far larger than most effects, so in a
sequence of effects, on disk or in a message, only the first one and those after a change name it.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Iterator
from operator import itemgetter

from msgspec.structs import replace

from stretto.replication.messages import Effect, EffectLayout

_EFFECT_BYTES = 160
"""The memory of an effect besides its contents, roughly."""

_position = itemgetter(0)


def with_layouts(effects: Iterable[Effect | None]) -> Iterator[Effect | None]:
    """Yield a sequence of effects, each of which then names its layout."""
    layout = None
    for effect in effects:
        if effect is not None:
            layout = effect.layout or layout
        yield effect and replace(effect, layout=layout)


class EffectLog:
    """The effects of the entries after position `start`.

    The lists end with the last effect. So entries without any cost nothing, and the twin of `ReplicatedState.append` need not know them.
    """

    __slots__ = ("_effects", "_layouts", "_sizes", "_start", "committed_size", "layout", "offered_until", "size")

    def __init__(self, start: int, size: int = 0) -> None:
        self._start = start
        self._effects: list[Effect | None] = []
        self._sizes = [size]  # the value of `size` at each position from the start on
        self._layouts: list[tuple[int, EffectLayout]] = []  # each after the position from which on it holds
        self.size = size
        """The bytes of all effects up to the last, including compacted ones."""
        self.committed_size = size
        """The value of `size` at the committed position."""
        self.layout: EffectLayout | None = None
        """The layout that the next record need not name; None if it must name any."""
        self.offered_until = 0
        """Up to this position, other code than this process's may have executed the entries. So peers get them with their effects."""

    def add(self, position: int, effect: Effect, layout: EffectLayout) -> Effect:
        """Keep the effect of the log's last entry, which names no layout. Returns it as its record has it."""
        effects = self._effects
        if gap := position - self._start - len(self._sizes):
            effects += [None] * gap
            self._sizes += [self.size] * gap
        results = effect.results  # joining many is faster than adding up their lengths
        size = self.size + _EFFECT_BYTES + len(effect.changes) + len(results[0] if len(results) == 1 else b"".join(results))
        if effect.events or effect.large:
            size += sum(len(name) + len(value) for name, value in (*effect.events, *effect.large))
        self.size = size
        self._sizes.append(size)
        effects.append(effect)
        if layout is self.layout or layout == self.layout:
            return effect
        self.layout = layout
        self._layouts.append((position, layout))
        return replace(effect, layout=layout)

    def size_at(self, position: int) -> int:
        """The value of `size` when the log ended at `position`, which is not before the start."""
        index = position - self._start
        return self._sizes[index] if index < len(self._sizes) else self.size

    @property
    def last_layout(self) -> EffectLayout | None:
        """That of the last effect."""
        return self._layouts[-1][1] if self._layouts else None

    def between(self, first: int, last: int, *, with_encoding: bool = False) -> list[Effect | None]:
        """The sequence of the effects from position `first` to `last`. The encoding counts only on this replica's disk."""
        found: list[Effect | None] = []
        named = None
        for position in range(first, last + 1):
            index = position - self._start - 1
            effect = self._effects[index] if index < len(self._effects) else None
            if effect is not None and (layout := self._layout_at(position)) != named:
                effect, named = replace(effect, layout=layout if with_encoding else EffectLayout(layout.types)), layout
            found.append(effect)
        return found

    def _layout_at(self, position: int) -> EffectLayout:
        return self._layouts[bisect_right(self._layouts, position, key=_position) - 1][1]

    def last_within(self, first: int, last: int, max_bytes: int) -> int:
        """The last position, at most `last`, up to which the effects from `first` on fit; `first - 1` if even that one does not."""
        return first - 1 + bisect_right(range(first, last + 1), self.size_at(first - 1) + max_bytes, key=self.size_at)

    def truncate(self, position: int) -> None:
        """Drop the effects after `position`."""
        del self._effects[position - self._start :]
        del self._sizes[position - self._start + 1 :]
        self.size = self._sizes[-1]
        self.offered_until = min(self.offered_until, position)
        while self._layouts and self._layouts[-1][0] > position:
            self._layouts.pop()
            self.layout = None

    def compact_to(self, position: int) -> None:
        """Drop the effects up to `position`, which becomes the start."""
        count = min(position - self._start, len(self._effects))
        del self._effects[:count]
        del self._sizes[:count]
        del self._layouts[: max(0, bisect_left(self._layouts, position, key=_position) - 1)]
        self._start = position
