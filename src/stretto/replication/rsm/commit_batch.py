"""The lasting changes that commits have made, for the parts that act on them."""

from __future__ import annotations

from dataclasses import dataclass, field

from stretto.replication.messages import MadeEvents


@dataclass(slots=True)
class News:
    """The changes since the news was last taken. They cannot be undone, so the parts may learn of them later.

    - `installed`: a checkpoint of another replica has taken the place of the log up to this position; 0 if none has.
    - `events`: what committed entries have published, by position; after `installed`, if that is set.
    - `newer_version`: the version of a configuration that was not executed, since the machine's code is too old; else 0.
    - `configured`: the results of the configurations that were executed. `skipped`: the requests that they have skipped.
    - `checkpoint`: whether a checkpoint that was taken here has been committed.
    """

    installed: int = 0
    events: list[tuple[int, MadeEvents]] = field(default_factory=list)
    newer_version: int = 0
    configured: list[bytes] = field(default_factory=list)
    skipped: list[tuple[int, int]] = field(default_factory=list)
    checkpoint: bool = False
