"""What `stretto backup rescue` takes from one replica: from its process, or from its data directory."""

from __future__ import annotations

import asyncio
from pathlib import Path
from typing import TYPE_CHECKING

import click

from stretto.cli.copying import copy_state, header_for
from stretto.cli.interrupts import ended_by_signals
from stretto.cli.log import Entered, check_epoch_file, last_entered, read_directory
from stretto.cli.output import progress_line
from stretto.core.errors import ConfigurationError, StrettoError

if TYPE_CHECKING:
    from stretto.core.config import ClusterConfig
    from stretto.core.membership import Place
    from stretto.core.node import Message


def _reaching(config: ClusterConfig, place: Place) -> ClusterConfig:
    """The configuration of the member, removed member or observer at `place`. Raises ConfigurationError if it is none of these."""
    from contextlib import suppress

    from msgspec.structs import replace

    from stretto.core.config import Epoch, Member
    from stretto.core.http import host_and_port
    from stretto.runtime.addresses import endpoint_of, member_endpoint
    from stretto.runtime.metrics import ask, metrics_or_none

    if place in config.places:
        return config
    if metrics_or_none(observed := config.observed_at(place), 0) is not None:
        return observed
    with suppress(StrettoError):
        metrics = ask(config, "the replica", endpoint_of(member_endpoint(observed, 0)), 1.0)
        places = [host_and_port(text, "member") for text in metrics.get("places", ())]
        if place in places:
            epoch = Epoch(metrics["epoch"], config.cluster_digest().hex()) if metrics["epoch"] else None
            return replace(config, replicas=tuple(Member(*each) for each in places), epoch=epoch)
    members = ", ".join(f"{host}:{port}" for host, port in config.places)
    raise ConfigurationError(f"{place[0]}:{place[1]} is no directory, and none of the replicas answers there; the members are {members}")


def rescue_running(config: ClusterConfig, place: Place, file: Path) -> tuple[int, int, Entered]:
    """Copy all that the replica at `place` has into `file`. Returns the size in bytes, the position, and its last view."""
    from stretto.catalog import protocol_for
    from stretto.runtime.inquiry import members_in
    from stretto.runtime.metrics import fetch_metrics, is_normal, require_admin
    from stretto.storage.backup import BackupWriter

    require_admin(config, "copy the state")
    asked = _reaching(config, place)
    index = asked.places.index(place)
    before = fetch_metrics(asked, index)
    position = before["last_position" if "last_normal_view" in before else "committed"]  # an earlier release sends nothing else
    if before["status"] == "resuming":
        raise StrettoError(f"replica {index} has its state on disk, and waits for the others: end it, and name its directory instead")
    if not before["in_service"] or not position:
        raise StrettoError(f"replica {index} has no state to copy: its status is {before['status']}, at position {position}")
    header = header_for(config, bytes.fromhex(before["life"]), position)
    with ended_by_signals(), BackupWriter(file, header) as writer, progress_line(start="copying") as progress:
        asyncio.run(copy_state(asked, protocol_for(config).message_types, index, position, writer, progress, rescues=True))
        after = fetch_metrics(asked, index)
        if any(before[key] != after[key] for key in ("life", "rolled_back_operations")):
            raise StrettoError(f"the log of replica {index} has changed meanwhile; if a majority serves, use stretto backup make")
        writer.finish()
    if missing := before["last_position"] - position:
        reason = f"replica {index} is of an earlier release, which sends only committed entries"
        advice = "if it has a data directory, end it and rescue that instead"
        click.echo(f"warning: {reason}. The backup lacks the last {missing:,}, whose calls may have been answered; {advice}", err=True)
    began = members_in(before)
    if before["status"] == "observer" or (began is not None and position < began.position):  # it has the log of no view
        return writer.size, position, Entered()
    view = before.get("last_normal_view", before["view"] if is_normal(before) else None)  # an earlier release has only `view`
    return writer.size, position, Entered(before.get("epoch", 0), view)


def records_in(directory: Path, config: ClusterConfig) -> tuple[bytes, int, Entered, list[Message]]:
    """What a data directory says of the replicated state: the life of the cluster, the last position and view, and the records.

    Raises ConfigurationError if a replica uses it, or if it belongs to another cluster than this configuration.
    """
    from stretto.cli.old_data import former_digests, records_of_today
    from stretto.replication.group import life_of
    from stretto.replication.messages import CheckpointChunk, Request
    from stretto.replication.records import Committed, EpochBegan, Known, RolledBack
    from stretto.runtime.disk import check_trust
    from stretto.runtime.epochs import check_same_cluster, read_epoch
    from stretto.runtime.files import is_in_use
    from stretto.storage.files import Corrupt

    epoch = read_epoch(directory)
    if epoch is not None:
        check_same_cluster(config.with_members(epoch.membership))
    owner = None if epoch is None or epoch.owner is None else epoch.owner[0]
    files, contents = read_directory(directory)
    if is_in_use(directory):
        raise ConfigurationError("is in use by a running replica; name its HOST:PORT instead, or use stretto backup make", file=directory)
    if contents[0].header.identity.cluster not in {config.data_digest(), config.former_data_digest(), owner, *former_digests(config)}:
        raise ConfigurationError(
            "is of a cluster with another name, protocol, service or number of replicas than --config has, or an observer's", file=directory
        )
    try:
        check_trust(files)
    except Corrupt as mark:
        click.echo(f"stretto: prefer any other survivor, whatever its view and position; {mark.file}: {mark.reason}", err=True)
    records = records_of_today(files, contents, config)
    check_epoch_file(directory, records)
    life, position = b"", 0
    kept: list[Message] = []
    for record in records:
        if isinstance(record, Known) and all(record.first):
            life = life_of(record.first)
        elif isinstance(record, EpochBegan) and not record.has_state:
            kept, position = [], 0
        elif isinstance(record, Request | RolledBack | Committed | CheckpointChunk):
            kept.append(record)
            if isinstance(record, Request):
                position += 1
            elif isinstance(record, RolledBack) or (isinstance(record, CheckpointChunk) and record.following is None):
                position = record.position
    if epoch is not None:
        life = epoch.membership.life
    if not life:
        raise ConfigurationError("is the directory of a replica that has never been in service", file=directory)
    return life, position, last_entered(records), kept
