"""Copies the state of surviving replicas for `stretto backup rescue`, from their processes or their data directories."""

import asyncio
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple
lazy from collections.abc import Callable, Iterator, Sequence
lazy from contextlib import suppress

lazy from msgspec.structs import replace

from stretto.core.errors import ConfigurationError, StrettoError
from stretto.core.hosts import address_text
from stretto.maintenance.copying import copy_state, header_for
from stretto.maintenance.data_files import check_epoch_file, read_directory
from stretto.maintenance.positions import Entered, Positions, last_entered
from stretto.maintenance.reporter import Reporter
lazy from stretto.catalog import protocol_for
lazy from stretto.core.config import ClusterConfig, Epoch, Member
lazy from stretto.core.config_http import host_and_port
lazy from stretto.core.membership import HostPort
lazy from stretto.core.node import Message
lazy from stretto.maintenance.history import first_orphaned_effect
lazy from stretto.maintenance.old_data import current_records, previous_digests
lazy from stretto.maintenance.snapshots import check_owner
lazy from stretto.maintenance.survivors import Survivor, best, log_of
lazy from stretto.replication.edits.stored_code import stored_code_in
lazy from stretto.replication.group import cluster_id_of
lazy from stretto.replication.legacy_observer import with_cluster_id
lazy from stretto.replication.legacy_records import is_converted
lazy from stretto.replication.messages import Request, StoredChunk
lazy from stretto.replication.records import Committed, EpochBegan, Executed, Known, RolledBack, effect_in, is_outvoted
lazy from stretto.replication.recovery.stale_disk import MERELY_OLD
lazy from stretto.runtime.admin.member_status import decode_status
lazy from stretto.runtime.admin.metrics import ask, fetch_status, require_admin, status_or_silent
lazy from stretto.runtime.datadir.disk import check_trust
lazy from stretto.runtime.datadir.epoch_file import LastEpoch, read_epoch
lazy from stretto.runtime.datadir.files import is_in_use
lazy from stretto.runtime.datadir.history_layout import lacks_cluster_id, last_copies_in, observed_cluster_id
lazy from stretto.runtime.net.addresses import endpoint_of, member_endpoint
lazy from stretto.storage.backup import BackupWriter, read_header, read_records, write
lazy from stretto.storage.files import Corrupt

_LAST_CHOICE = "prefer any other survivor, whatever its view and position"
_OUTVOTED = "its data differs from that of the majority"


class Rescued(NamedTuple):
    """The size of a survivor's backup in bytes, its last position, and what the survivor knew of that log; see `Survivor`."""

    size: int
    position: int
    entered: Entered
    committed: int
    matched: int
    is_trusted: bool = True


def with_last_copies(source: Path, reporter: Reporter) -> list[Path]:
    """The survivors that a source stands for. An observer that has not caught up since its start also has what it had before."""
    copies = [each for each in (*last_copies_in(source), source) if observed_cluster_id(each) or lacks_cluster_id(each)]
    earlier = [each for each in copies if observed_cluster_id(each) not in (b"", observed_cluster_id(copies[-1]))]
    for each in earlier:
        reporter.warn(f"left out {each}, which is of an earlier cluster; to rescue it, name it alone")
    return [each for each in copies if each not in earlier] or [source]


def rescue_best(
    config: ClusterConfig, sources: Sequence[Path], file: Path, rescue: Callable[[Path, Path, Sequence[bytes]], Rescued], reporter: Reporter
) -> Rescued:
    """Copy each source by `rescue`, and keep the best copy as `file`. Raises ConfigurationError if their logs cannot be compared.

    `rescue` also gets the cluster IDs of the sources before.
    """
    if len(sources) == 1:
        rescued = rescue(sources[0], file, ())
        try:
            _check_content(sources[0], file, reporter)
        except BaseException:
            file.unlink()
            raise
        return rescued
    if file.exists() or not file.parent.is_dir():
        raise ConfigurationError("cannot be the backup; the last argument must name a new file in a directory that exists", file=file)
    copies = []
    logs: list[tuple[bytes, Survivor]] = []
    with TemporaryDirectory(dir=file.parent, prefix=".rescue-") as folder:
        for number, source in enumerate(sorted(sources, key=lacks_cluster_id)):
            rescued = rescue(source, copy := Path(folder, str(number)), [known for known, _ in logs])
            cluster_id = bytes.fromhex(read_header(copy).life)
            reporter.note(f"{source}: cluster ID {cluster_id.hex()[:8]}, position {rescued.position:,}; {rescued.entered}")
            view = () if rescued.entered.view is None else (rescued.entered.epoch or 0, rescued.entered.view)
            copies.append((source, copy, rescued))
            logs.append((cluster_id, Survivor(view, rescued.committed, rescued.matched, log_of(cluster_id, _records_in(copy)))))
        found = dict(zip(_comparable(config, logs), copies, strict=True))
        trusted = [survivor for survivor, (_, _, rescued) in found.items() if rescued.is_trusted]
        source, copy, rescued = found[best(trusted or list(found))]
        _check_content(source, copy, reporter)
        write(file, read_header(copy), _records_in(copy))
    reporter.note(f"the backup has the log of {source}")
    return rescued


def _records_in(copy: Path) -> Iterator[Message]:
    return read_records(copy, Executed | RolledBack | Committed | StoredChunk)


def _check_content(source: Path, copy: Path, reporter: Reporter) -> None:
    """Raise ConfigurationError if a restore of this copy would give an empty state, or leave out calls that were executed.

    A copy runs no code, and may be the last chance to save the data. So only its restore refuses other code's conversion.
    """
    header = read_header(copy)
    advice = "no backup was written. Name the other survivors, or restore a backup"
    if not header.position:
        raise ConfigurationError(f"has neither a state nor a log; {advice}", file=source)
    if any(map(effect_in, _records_in(copy))) and (position := first_orphaned_effect(bytes.fromhex(header.life), _records_in(copy))):
        raise ConfigurationError(f"has a log that does not fit its cluster ID, from position {position} on; {advice}", file=source)
    if code := stored_code_in(_records_in(copy), None).converting:
        reporter.warn(f"{source} has a conversion by code {code}, but not its checkpoint; only that code can restore this backup")


def _comparable(config: ClusterConfig, logs: Sequence[tuple[bytes, Survivor]]) -> list[Survivor]:
    """Map the survivors, each paired with its cluster ID, into one history. Raises ConfigurationError if they share none."""
    if len({cluster_id for cluster_id, _ in logs}) == 1:
        return [survivor for _, survivor in logs]
    if all(
        any(is_converted(survivor.log, cluster_id, digest, config.n) for digest in previous_digests(config))
        for cluster_id, survivor in logs
    ):
        return [survivor.before_conversion(cluster_id) for cluster_id, survivor in logs]
    raise ConfigurationError(
        "these survivors have different cluster IDs, as before and after a restore; name only those of the newest cluster"
    )


def _reaching(config: ClusterConfig, host_port: HostPort) -> ClusterConfig:
    """The configuration of the observer at `host_port`, or of the replica there in its own epoch. Raises ConfigurationError if neither."""
    if status_or_silent(observed := config.observed_at(host_port), 0).is_observer:  # even at a member's address
        return observed
    with suppress(StrettoError):
        status = decode_status(ask(config, "the replica", endpoint_of(member_endpoint(observed, 0)), 1.0))
        host_ports = [host_and_port(text, "member") for text in status.places]
        if host_port in host_ports and (host_port not in config.places or status.epoch != config.epoch_number):
            epoch = Epoch(status.epoch, config.cluster_digest().hex()) if status.epoch else None
            return replace(config, replicas=tuple(Member(*each) for each in host_ports), epoch=epoch)
    if host_port in config.places:
        return config
    members = ", ".join(address_text(host, port) for host, port in config.places)
    raise ConfigurationError(f"{address_text(*host_port)} is not a directory, and no replica replies there; the members are {members}")


def rescue_running(config: ClusterConfig, host_port: HostPort, file: Path, reporter: Reporter) -> Rescued:
    """Copy the whole state and log of the replica at `host_port` into `file`."""
    require_admin(config, "copy the state")
    asked = _reaching(config, host_port)
    index = asked.places.index(host_port)
    before = fetch_status(asked, index)
    position = before.last_position
    counts_as_lost = before.status in ("lost state", "recovering")  # after a change of members, it may still have a log
    sends = before.in_service or before.is_observer or counts_as_lost
    if before.status == "resuming":
        raise StrettoError(f"replica {index} has its state on disk, and waits for the others: stop it, and name its directory instead")
    if before.status == "storing":
        raise StrettoError(
            f"replica {index} has state, and waits for its disk: keep it running, free some space if the disk is full, and try again"
        )
    if not sends or not position:
        who = f"the observer at {address_text(*host_port)}" if before.is_observer else f"replica {index}"
        advice = "leave it out, or if its data directory is a former member's, stop it and name that"
        advice = "name its data directory, if it has one" if before.is_observer else advice
        raise StrettoError(f"{who} has no state to copy: its status is {before.status}, at position {position}; {advice}")
    header = header_for(config, bytes.fromhex(before.life), position)
    with BackupWriter(file, header) as writer, reporter.progress("copying") as progress:
        asyncio.run(copy_state(asked, protocol_for(config).message_types, index, position, writer, progress, rescues=True))
        after = fetch_status(asked, index)
        may_be_redoing = before.busy and before.last_position != after.last_position  # what it has just rolled back
        if may_be_redoing or before.life != after.life or before.rolled_back_operations != after.rolled_back_operations:
            raise StrettoError(f"the log of replica {index} has changed meanwhile; if a majority serves, use stretto backup make")
        writer.finish()
    if before.is_observer and not before.has_disk:
        reason = f"the observer at {address_text(*host_port)} has only what it has copied since it started"
        reporter.warn(f"{reason}. If it was a member, its data directory may have more: name a copy of that too")
    if before.is_observer or counts_as_lost or before.precedes_epoch(position):  # it has the log of no view
        return Rescued(writer.size, position, Entered(), before.committed, 0)
    entered = Entered(before.epoch, before.last_normal_view)
    is_outvoted = before.different_data is not None and before.different_data.is_outvoted
    if is_outvoted:
        reporter.note(f"stretto: {_LAST_CHOICE}; replica {index}: {_OUTVOTED}")
    return Rescued(writer.size, position, entered, before.committed, before.matched, not is_outvoted)


def rescue_directory(config: ClusterConfig, directory: Path, file: Path, reporter: Reporter, known: Sequence[bytes] = ()) -> Rescued:
    """Copy the replicated state in a data directory into `file`. `known`: the cluster IDs of other survivors.

    Raises Corrupt if it is damaged, and ConfigurationError if a replica uses it or it belongs to another cluster.
    """
    epoch = read_epoch(directory)
    try:
        files, contents = read_directory(directory)
    except Corrupt as damage:  # its own advice, --repair, needs a majority
        advice = "no backup was written. Keep this directory, and rescue the other survivors without it, or restore a backup"
        raise Corrupt(damage.file, damage.offset, damage.reason, advice) from None
    if is_in_use(directory):
        advice = "name its HOST:PORT instead, or use stretto backup make. If it runs as an observer, name a copy of this directory too"
        raise ConfigurationError(f"is in use by a running replica; {advice}", file=directory)
    check_owner(config, directory, contents[0].header.identity.cluster)
    is_trusted = True
    try:
        check_trust(files)
    except Corrupt as mark:
        is_trusted = any(reason in mark.reason for reason in MERELY_OLD)
        if not is_trusted:
            reporter.note(f"stretto: {_LAST_CHOICE}; {mark.file}: {mark.reason}")
    records = current_records(files, contents, config)
    check_epoch_file(directory, records)
    if is_trusted and is_outvoted(records):
        is_trusted = False
        reporter.note(f"stretto: {_LAST_CHOICE}; {directory}: {_OUTVOTED}")
    cluster_ids = [cluster_id_of(record.first) for record in records if isinstance(record, Known) and all(record.first)]
    cluster_id = epoch.membership.cluster_id if epoch else cluster_ids[-1] if cluster_ids else observed_cluster_id(directory)
    if not cluster_id and lacks_cluster_id(directory) and Positions().after(records).last:
        cluster_id, records = with_cluster_id(records, known)
    if not cluster_id:
        reason = "is the directory of a replica that has never been in service, or of an observer without a usable state; leave it out"
        raise ConfigurationError(reason, file=directory)
    position, committed, matched, _ = Positions().after(records)
    entered = last_entered(records)
    if protocol_for(config).needs_leader and _has_led(entered, epoch, contents[0].header.identity.index, config.n):
        matched = position
    size = write(file, header_for(config, cluster_id, position), _of_state(records))
    return Rescued(size, position, entered, committed, matched, is_trusted)


def _has_led(entered: Entered, epoch: LastEpoch | None, index: int, n: int) -> bool:
    """Whether a directory is known to be that of its last view's leader. `index` and `n` hold if the members have never changed."""
    if entered.view is None:
        return False
    if epoch is None:
        return entered.view % n == index
    members = epoch.membership.replicas
    return entered.epoch == epoch.membership.epoch and members[entered.view % len(members)] == epoch.place


def _of_state(records: Sequence[Message]) -> list[Message]:
    """The records of the replicated state, since the replica last began without one."""
    kept: list[Message] = []
    for record in records:
        if isinstance(record, Request | RolledBack | Committed | StoredChunk):
            kept.append(record)
        elif isinstance(record, EpochBegan) and not record.has_state:
            kept.clear()
    return kept
