"""The names in `history/`, and what a snapshot says about itself. Commands read those too, beside a running replica."""

import re
from contextlib import suppress
from datetime import UTC, datetime
from os.path import isabs
from pathlib import Path
from typing import NamedTuple

import msgspec

from stretto.core.errors import StrettoError
from stretto.core.node import Address
from stretto.runtime.datadir.epoch_file import EPOCH
from stretto.runtime.datadir.files import ReadOnlyDirectory
from stretto.storage.compressed import Summary, open_compressed

HISTORY = "history"
OBSERVED = "observed"
"""The name of a marker file that says the data is an observer's copy of the state, which the next start moves to the history."""
CLUSTER_ID = "cluster-id"
"""The file with the cluster ID of an observer, whose records lack it. It is empty unless those hold a usable state."""
STAGING = f"{HISTORY}/new"
"""The snapshot that is being filled."""
UNFINISHED = f"{HISTORY}/unfinished"
"""The file that a `Rewriter` is writing."""

CALLERS = "callers"
"""The file in which release 0.8 has stored its writers, as JSON lines of address, key name and endpoint. Its log lacks their names."""
INFO = "info"
"""The file with a snapshot's `Info`."""
SIZE_LIMITED = f"{HISTORY}/size-limited"
"""A marker file that says the last snapshot to be deleted had not expired."""
LAST_COPY = ".last-copy"
_NAME = re.compile(rf"(\d{{10}})-(\d{{8}}T\d{{6}}Z)-(\d{{8}}T\d{{6}}Z)(?:{re.escape(LAST_COPY)})?")
DAY_S = 86_400


def snapshots_in(data: Path) -> list[Path]:
    """The snapshots of a data directory, oldest first."""
    return sorted(path for path in (data / HISTORY).glob("*") if _NAME.fullmatch(path.name))


def number_of(snapshot: Path) -> int:
    """The number in a snapshot's name. Later ones have higher numbers."""
    return int(snapshot.name.partition("-")[0])


def last_copies_in(data: Path) -> list[Path]:
    """The states that an observer had before it started, if it has not caught up since."""
    return [path for path in snapshots_in(data) if path.suffix == LAST_COPY]


def observed_cluster_id(snapshot: Path) -> bytes:
    """The cluster ID in an observer's directory or snapshot; empty if there is none."""
    try:
        return (snapshot / CLUSTER_ID).read_bytes()
    except OSError:
        return b""


def lacks_cluster_id(snapshot: Path) -> bool:
    """Whether an observer of release 0.7 has written this directory or last copy. That release stored no cluster ID."""
    is_observed = snapshot.suffix == LAST_COPY or (snapshot / OBSERVED).exists()
    return is_observed and not any((snapshot / name).exists() for name in (CLUSTER_ID, EPOCH))


def read_callers(snapshot: Path) -> dict[Address, str]:
    """By address, the names of the keys that release 0.8 has stored in a snapshot or a data directory."""
    callers, decode = {}, msgspec.json.Decoder(tuple[int, str, str]).decode
    with suppress(OSError):
        for line in (snapshot / CALLERS).read_bytes().splitlines():
            with suppress(msgspec.DecodeError, UnicodeDecodeError):  # a crash has torn the line
                client, name, _ = decode(line)
                callers[client] = name
    return callers


class Info(msgspec.Struct, frozen=True):
    duration_s: float
    """The time from the end of the previous snapshot to the end of this one."""
    code: str | None = None
    """The `History.code` that has executed its calls; None if that is unknown, or has changed."""
    is_stripped: bool = False
    """Whether a snapshot that is not compressed is known to have no effects."""


class KeptSnapshot(NamedTuple):
    """A snapshot's files were in use from `began_s` to `ended_s`, in seconds since 1970."""

    number: int
    began_s: float
    ended_s: float
    size: int
    path: str
    """Relative to the data directory; absolute if it was set aside with damaged data."""
    info: Info
    summary: Summary | None = None
    """None unless it is compressed."""

    @property
    def is_own(self) -> bool:
        return not isabs(self.path)

    @property
    def may_have_effects(self) -> bool:
        return not self.info.is_stripped if self.summary is None else self.summary.has_effects


def read_snapshot(directory: Path, path: str) -> KeptSnapshot:
    match, size, summary = _NAME.fullmatch(directory.name), 0, None
    assert match is not None
    with suppress(OSError, StrettoError):
        size = sum(file.stat().st_size for file in directory.iterdir())
        if compressed := open_compressed(ReadOnlyDirectory(directory, whole_bytes=0)):
            summary = compressed.summary
    began_s, ended_s = (datetime.fromisoformat(text).timestamp() for text in match.groups()[1:])
    try:
        info = msgspec.json.decode((directory / INFO).read_bytes(), type=Info)
    except OSError, msgspec.DecodeError, UnicodeDecodeError:
        info = Info(wall_interval_s(began_s, ended_s))
    return KeptSnapshot(number_of(directory), began_s, ended_s, size, path, info, summary)


def wall_interval_s(began_s: float, ended_s: float) -> float:
    """The time that counts between two readings of the wall clock, either of which may be wrong."""
    return min(max(ended_s - began_s, 0), DAY_S)


def path_of(number: int, began_s: float, ended_s: float) -> str:
    began, ended = (f"{datetime.fromtimestamp(each, UTC):%Y%m%dT%H%M%SZ}" for each in (began_s, ended_s))
    return f"{HISTORY}/{number:010}-{began}-{ended}"
