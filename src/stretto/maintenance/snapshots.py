"""Opens the snapshots of a data directory, for `stretto log calls` and `stretto backup rewind`."""

import re
import time
from collections.abc import Iterator
from datetime import datetime
from itertools import chain, takewhile
from pathlib import Path
from typing import Any, NamedTuple

import msgspec

from stretto.catalog import protocol_of_data
from stretto.core.config import ClusterConfig
from stretto.core.errors import ConfigurationError, StrettoError
from stretto.maintenance.data_files import read_directory
from stretto.maintenance.history import Point, last_position_in, origin_of
from stretto.maintenance.old_data import codec_for, previous_digests
from stretto.maintenance.reporter import Reporter
from stretto.replication.messages import CONFIGURATION, Request, StoredChunk
from stretto.replication.rsm.checkpoint import Heads
from stretto.replication.rsm.config_entries import configuration_in
from stretto.replication.rsm.history_rules import HISTORY_RULES
from stretto.runtime.datadir.disk import check_trust
from stretto.runtime.datadir.epoch_file import check_same_cluster, first_config, read_epoch
from stretto.runtime.datadir.files import ReadOnlyDirectory, is_in_use
from stretto.runtime.datadir.history_layout import HISTORY, STAGING, number_of, observed_cluster_id, read_callers, snapshots_in
from stretto.storage.compressed import COMPRESSED, CompressedFile, open_compressed
from stretto.storage.contents import generation_of, is_data_file, read_beginning, segment_name
from stretto.storage.files import Corrupt
from stretto.storage.format import CHECKPOINT, BadHeader, Codec, OtherVersion
from stretto.storage.store import each_record

_MOVE_TIMEOUT_S, _PAUSE_S = 2.0, 0.02
"""For how long, and at which interval, a reader waits for a replica that is moving files into its history."""
_OUTVOTED = msgspec.msgpack.encode((None, "", "", True))[1:]
"""The fields from `history` to `is_outvoted`, of a `Verdict` that a majority has other data."""
_LIKE_A_DATE = re.compile(r"20\d\d(0[1-9]|1[0-2])(0[1-9]|[12]\d|3[01])(\d\d){0,3}|(1[5-9]|2[0-4])\d{8}(\d{3}){0,3}")
"""A date in digits, perhaps with a time; or a Unix time from 2017 to 2049, in seconds or a smaller unit."""


class Snapshot:
    """The files of a data directory, or of a snapshot in its history. They stay readable if a replica moves or deletes them.

    Raises StrettoError if they are damaged or gone.
    """

    def __init__(self, path: Path) -> None:
        self.path = path
        self._files, self._contents = read_directory(path)
        self._codec = codec_for(self._files, self._contents)
        self.owner = self._contents[0].header.identity.cluster
        self.callers = read_callers(path)
        cluster_id, self.origin = origin_of(self)
        self.cluster_id = _stored_cluster_id(path) or cluster_id

    def __iter__(self) -> Iterator[Any]:
        return each_record(self._codec, self._files, self._contents)

    def records_near(self, wanted: bytes) -> Iterator[Any]:
        """At least the records whose encoding has these bytes. Finding them is far faster than decoding all."""
        for file in self._contents:
            if isinstance(file, CompressedFile) or file.data.find(wanted, 0) >= 0:
                yield from chain.from_iterable(self._codec.records(frame) for frame in file.frames if wanted in frame.payload)

    def last_description_with(self, wanted: bytes) -> bytes:
        """The last description with these bytes, of the first checkpoint and the entries; empty if there is none."""
        heads = Heads()
        beginning = takewhile(lambda record: not isinstance(record, Request), self)
        head = next(filter(None, (heads.add(record) for record in beginning if isinstance(record, StoredChunk))), None)
        entries = (record for record in self.records_near(wanted) if isinstance(record, Request) and record.session == CONFIGURATION)
        configurations = filter(None, (None if head is None else head.configuration, *map(configuration_in, entries)))
        return [b"", *(each.description for each in configurations if wanted in each.description)][-1]


def _stored_cluster_id(path: Path) -> bytes:
    epoch = read_epoch(path)
    return observed_cluster_id(path) if epoch is None else epoch.membership.cluster_id


def _may_have_verdict(path: Path) -> bool:
    """Search the bytes of a snapshot, which is far faster than decoding its records."""
    try:
        files = ReadOnlyDirectory(path)
        if (compressed := open_compressed(files)) is not None:
            return compressed.summary.is_outvoted
        is_found = any(files.view(name).find(_OUTVOTED, 0) >= 0 for name in filter(is_data_file, files.names()))
        return is_found or COMPRESSED in files.names()  # it was compressed meanwhile
    except OSError, StrettoError:
        return True


class _Origin(NamedTuple):
    cluster_id: bytes
    point: Point


def _origin(path: Path) -> _Origin | None:
    """Where a snapshot begins, without reading all of it as `Snapshot` does. None if that fails."""
    try:
        files = ReadOnlyDirectory(path)
        header, frames = (compressed.header, compressed.frames) if (compressed := open_compressed(files)) else read_beginning(files)
        codec = Codec(protocol_of_data(header.identity.protocol).record_types)
        cluster_id, point = origin_of(record for frame in frames for record in codec.records(frame))
        return _Origin(_stored_cluster_id(path) or cluster_id, point)
    except OSError, StrettoError, BadHeader, OtherVersion, msgspec.MsgspecError:
        return None


class DirectoryHistory:
    """The history and the current files of a data directory, whose replica may be running. Only its latest cluster counts.

    Raises ConfigurationError if it has no data, or that of another cluster than `config` describes.
    """

    def __init__(self, directory: Path, config: ClusterConfig | None, reporter: Reporter) -> None:
        self._reporter = reporter
        self._directory = directory
        self._config = config
        self._owners: set[bytes] = set()  # those that fit the configuration
        self.unreadable: set[Path] = set()
        """The snapshots that were left out so far, since they are damaged or gone."""
        names = ReadOnlyDirectory(directory).names()
        if config is not None and config.durability == "memory" and not any(map(is_data_file, names)):
            raise ConfigurationError('is "memory", so the replicas keep neither a log nor a history', key="durability")
        self.current = self._opened(directory) if snapshots_in(directory) else self._checked(Snapshot(directory))
        self._await_move()  # after the current files are open, since they may become a snapshot
        self._paths = snapshots_in(directory)
        self._cluster_id = b"" if self.current is None else self.current.cluster_id

    def newest(self) -> Snapshot | None:
        """The current files, or else the last snapshot that can be read."""
        return self.current or next(filter(None, map(self._opened, reversed(self._paths))), None)

    def point_of(self, bound: int | datetime) -> Point:
        """A position or a time of the command line. Raises ConfigurationError for digits that are more likely a date than a position."""
        if isinstance(bound, datetime):
            return Point(0, max(1, round(bound.timestamp() * 10**6) * 1_000))
        if _LIKE_A_DATE.fullmatch(str(bound)):
            newest = self.newest()
            if bound > (last := last_position_in(newest) if newest else 0):
                reason = f"ends at position {last}, and {bound} looks like a date; write a time as in 2027-01-05T14:30"
                raise ConfigurationError(reason, file=self._directory)
        return Point(bound)

    def _await_move(self) -> None:
        """Wait while the files before the current ones are neither in use nor in the history."""
        deadline = time.monotonic() + _MOVE_TIMEOUT_S
        while time.monotonic() < deadline and self._is_moving() and is_in_use(self._directory):
            time.sleep(_PAUSE_S)

    def _is_moving(self) -> bool:
        names = sorted(filter(is_data_file, ReadOnlyDirectory(self._directory).names()))
        newest = max((generation_of(name, CHECKPOINT) or 0 for name in names), default=0)
        return segment_name(newest - 1) in names or (self._directory / STAGING).exists()

    def distrust(self, snapshot: Snapshot) -> str:
        """Why the replica's states may differ from the cluster's, from this snapshot on; empty if nothing says so.

        A verdict may come long after the difference, and lapse again. So all later files count, even if a snapshot was named alone.
        """
        path = snapshot.path.resolve()
        data = path.parent.parent if path.parent.name == HISTORY else path
        try:
            check_trust(ReadOnlyDirectory(data))
        except Corrupt as mark:
            return mark.reason
        later = [each for each in snapshots_in(data) if path != data and each.name > path.name]
        suspects = chain([snapshot], map(self._opened, filter(_may_have_verdict, (*later, data))))
        is_outvoted = any(HISTORY_RULES.is_outvoted(record) for each in filter(None, suspects) for record in each.records_near(_OUTVOTED))
        return "a majority had other data" if is_outvoted else ""

    def snapshots(self, since: Point, *, only_earlier: bool = False) -> Iterator[Snapshot]:
        """Yield the snapshots that may have entries from this point on, oldest first. `only_earlier`: those that begin before it."""
        for path, origin in self._reaching(since):
            is_wanted = not (only_earlier and origin and since.is_reached(*origin.point))
            if is_wanted and (snapshot := self._opened(self._followed(path))) and self._is_usable(snapshot):
                yield snapshot
        if self.current is not None and self._is_usable(self.current):
            yield self.current

    def _followed(self, path: Path) -> Path:
        """Where a snapshot's calls are now. The replica may have folded it since, into a snapshot with its number or the one before."""
        if path.exists():
            return path
        return max((each for each in snapshots_in(self._directory) if number_of(each) <= number_of(path)), default=path)

    def _reaching(self, since: Point) -> list[tuple[Path, _Origin | None]]:
        """Go back to the newest snapshot that begins before the point, and on to one that begins earlier still, since they overlap."""
        found: list[tuple[Path, _Origin | None]] = []
        current = self.current
        position = current.origin.position if current and current.cluster_id and not since.is_reached(*current.origin) else None
        for path in reversed(self._paths):
            origin = _origin(path)
            if origin is not None and origin.cluster_id:
                self._cluster_id = self._cluster_id or origin.cluster_id
                if origin.cluster_id != self._cluster_id:
                    self._reporter.warn(f"left out {path}, which is of an earlier cluster; to use it, name it as the directory")
                    continue
            found.append((path, origin))
            if origin is not None and origin.cluster_id and not since.is_reached(*origin.point):
                if position is not None and origin.point.position < position:
                    break
                position = origin.point.position
        return found[::-1]

    def _is_usable(self, snapshot: Snapshot) -> bool:
        if snapshot.cluster_id and snapshot.cluster_id == (self._cluster_id or snapshot.cluster_id):
            return True
        if any(True for _ in snapshot):
            self._reporter.warn(f"left out the files of {snapshot.path}, which are not known to be of this cluster")
        return False

    def _opened(self, path: Path) -> Snapshot | None:
        try:
            snapshot = Snapshot(path)
        except StrettoError as error:
            if path.resolve() not in self.unreadable:
                self._reporter.warn(f"left out the files of {path}: {getattr(error, 'reason', error)}")
            self.unreadable.add(path.resolve())
            return None
        return self._checked(snapshot)

    def _checked(self, snapshot: Snapshot) -> Snapshot:
        if self._config is not None and snapshot.owner not in self._owners:
            check_owner(self._config, snapshot.path, snapshot.owner)
            self._owners.add(snapshot.owner)
        return snapshot


def check_owner(config: ClusterConfig, directory: Path, owner: bytes) -> None:
    """Raise ConfigurationError unless files with this digest, in this directory, are of the cluster that `config` describes."""
    check_same_cluster(config)
    digests = {config.data_digest(), config.cluster_digest(), *previous_digests(config)}
    if (epoch := read_epoch(directory)) is None:  # it may have missed all changes of members
        digests.add((first_config(config) or config).data_digest())
    else:
        check_same_cluster(config.with_members(epoch.membership))
        digests.update(epoch.owner[:1] if epoch.owner else ())
    if owner not in digests:
        raise ConfigurationError(
            "belongs to a cluster with another name, protocol, service or number of replicas than --config has", file=directory
        )
