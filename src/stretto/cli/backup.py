"""`stretto backup`: a cluster's state as a file, with which another cluster can begin."""

from __future__ import annotations

import asyncio
import time
from functools import lru_cache
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from stretto.cli.asking import load_present
from stretto.cli.interrupts import ended_by_signals
from stretto.cli.log import Entered, check_epoch_file, last_entered, read_directory
from stretto.cli.options import MemberPlace, config_option, json_option
from stretto.cli.output import print_json, progress_line
from stretto.core.errors import ClusterUnavailable, ConfigurationError, StrettoError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from stretto.core.config import ClusterConfig
    from stretto.core.membership import Place
    from stretto.core.node import Message
    from stretto.core.protocol import Backup
    from stretto.storage.backup import BackupWriter, Header

file_argument = click.argument("file", type=click.Path(path_type=Path))

_PAUSE_SECONDS = 0.02
"""The time between two looks at what the replicas have committed, in seconds."""
_PATIENCE_SECONDS = 30.0
"""The longest time without progress, in seconds."""


@click.group()
def command() -> None:
    """Copy a cluster's state into a file, while it runs, and check such files.

    A new cluster begins with it: stretto cluster up --restore FILE, or stretto replica --restore FILE on each machine and then stretto
    begin. It may have another number of replicas, and another protocol.
    """


@command.command()
@file_argument
@click.option("--from", "observer", type=MemberPlace(), help="Copy from the observer at HOST:PORT, so that no member has any work.")
@config_option
@json_option
def make(file: Path, observer: Place | None, config_file: Path, as_json: bool) -> None:
    """Write the state of a running cluster into FILE: everything that calls had returned before this command was started."""
    from stretto.catalog import protocol_for
    from stretto.runtime.metrics import require_admin
    from stretto.storage.backup import BackupWriter

    config = load_present(config_file)
    require_admin(config, "copy the state")
    try:
        source, target, life = _wait_until_committed(config, observer)
    except _MembersChanged:
        config = load_present(config_file)
        source, target, life = _wait_until_committed(config, observer)
    asked = config if observer is None else config.observed_at(observer)
    with ended_by_signals(), BackupWriter(file, _header(config, life, target)) as writer, progress_line(start="copying") as progress:
        asyncio.run(_copy(asked, protocol_for(config).message_types, source, target, writer, progress))
        _require_life(asked, source, life)
        writer.finish()
    _tell(writer.size, target, file, as_json)


@command.command()
@file_argument
@json_option
def verify(file: Path, as_json: bool) -> None:
    """Check every byte of a backup, and show what it is of."""
    import msgspec

    from stretto.storage.backup import check

    header = check(file)
    if as_json:
        print_json(msgspec.to_builtins(header))
    else:
        written = time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(header.written_s))
        click.echo(f"ok: {header.service}, cluster {header.cluster!r}, position {header.position:,}, written {written}")


@command.command()
@click.argument("directory", metavar="SOURCE", type=click.Path(path_type=Path))
@file_argument
@config_option
@json_option
def rescue(directory: Path, file: Path, config_file: Path, as_json: bool) -> None:
    """Write what one replica has into FILE, when a majority of the replicas is gone for good.

    SOURCE is the HOST:PORT of a replica that runs, or the data directory of one that does not. Rescue every survivor, and restore the one
    with the highest epoch, then the highest view, and only then the highest position: a longer log of an older view may lack answered
    calls. Even the best of the backups may lack some. Entries that were not known to be committed are kept, since their callers
    may have got answers.
    """
    from stretto.core.config import load_config
    from stretto.storage.backup import write

    host, _, port = str(directory).rpartition(":")
    if host and port.isdecimal() and not directory.exists():
        place = MemberPlace()(str(directory))
        size, position, entered = _rescue_running(load_present(config_file, must_answer=False), place, file)
    else:
        config = load_config(config_file)
        life, position, entered, records = _records_in(directory, config)
        with ended_by_signals():
            size = write(file, _header(config, life, position), records)
    _tell(size, position, file, as_json, entered)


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


def _rescue_running(config: ClusterConfig, place: Place, file: Path) -> tuple[int, int, Entered]:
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
    header = _header(config, bytes.fromhex(before["life"]), position)
    with ended_by_signals(), BackupWriter(file, header) as writer, progress_line(start="copying") as progress:
        asyncio.run(_copy(asked, protocol_for(config).message_types, index, position, writer, progress, rescues=True))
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


def _records_in(directory: Path, config: ClusterConfig) -> tuple[bytes, int, Entered, list[Message]]:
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


def _header(config: ClusterConfig, life: bytes, position: int) -> Header:
    from stretto.storage.backup import Header

    return Header(config.name, config.service, config.protocol, life.hex(), position, int(time.time()))


def _tell(size: int, position: int, file: Path, as_json: bool, entered: Entered | None = None) -> None:
    """Say what was written. `entered`: the last view of the replica that was rescued."""
    if as_json:
        print_json({"file": str(file), "position": position, "bytes": size, **({} if entered is None else entered._asdict())})
    else:
        choice = "" if entered is None else f"; {entered}\nof several survivors, restore the highest epoch, then view, then position"
        click.echo(f"{file} written: {size:,} bytes, the state at position {position:,}{choice}")


class _MembersChanged(ClusterUnavailable):
    """The replicas that were asked are not the members any more."""


def _of_these_members(config: ClusterConfig, known: dict[int, dict[str, Any]]) -> dict[int, dict[str, Any]]:
    """The metrics of the replicas that know of no later members. Raises _MembersChanged if a majority would need the others.

    A replica counts only under its own index: an outdated record of another's name may lead to it too.
    """
    from stretto.runtime.inquiry import members_in

    epoch = config.epoch_number
    named = {index: members for index, metrics in known.items() if (members := members_in(metrics)) is not None}
    later = {index for index, members in named.items() if members.epoch > epoch and members.replicas != config.places}
    if later and len(known) - len(later) <= config.n // 2:
        raise _MembersChanged("the members have changed meanwhile; try again")
    later |= {index for index, metrics in known.items() if metrics.get("is_ending")}
    return {index: metrics for index, metrics in known.items() if index not in later and metrics.get("address", index) == index}


def _not_superseded(known: dict[int, dict[str, Any]]) -> dict[int, dict[str, Any]]:
    """The metrics of the replicas of which none knows a later incarnation. A machine that hung and was replaced may wake and run on."""
    superseded = {
        index
        for index, own in known.items()
        for other in known.values()
        if "incarnations" in own and other.get("epoch") == own.get("epoch") and other["incarnations"][index] > own["incarnations"][index]
    }
    return {index: metrics for index, metrics in known.items() if index not in superseded}


def _wait_until_committed(config: ClusterConfig, observer: Place | None) -> tuple[int, int, bytes]:
    """A replica that has committed all that any has now, the position, and the life of the cluster. A follower, if there is one.

    With an `observer`, that has it too. Every majority has each call that has returned, so only the most advanced one counts: a replica
    that is cut off may have entries that are never committed. A member that lacks the state with which its epoch began is in no majority.
    """
    from stretto.runtime.inquiry import majority_life, members_in
    from stretto.runtime.metrics import fetch_metrics, is_normal, metrics_or_none

    target: int | None = None
    problem = "no majority of the replicas is in service; to copy what one of them has: stretto backup rescue"
    deadline = time.monotonic() + _PATIENCE_SECONDS
    while time.monotonic() < deadline:
        known = {index: metrics for index in range(config.n) if (metrics := metrics_or_none(config, index)) and metrics["in_service"]}
        life = majority_life(config, known.values())
        known = _of_these_members(config, {index: metrics for index, metrics in known.items() if metrics["life"] == life})
        began = max((members.position for members in map(members_in, known.values()) if members is not None), default=0)
        known = {index: metrics for index, metrics in _not_superseded(known).items() if metrics["committed"] >= began}
        ranked = sorted(known.items(), key=lambda item: (is_normal(item[1]), item[1]["view"], item[1]["committed"]), reverse=True)
        known = dict(ranked[: config.n // 2 + 1])
        if target is None and len(known) > config.n // 2:
            target = max(metrics["last_position"] for metrics in known.values())
        if target == 0:
            raise StrettoError("the cluster has executed nothing yet, so there is nothing to copy")
        # What is not committed may be rolled back, so that no log reaches the target. Then all logs end at one committed position.
        ends = {position for metrics in known.values() for position in (metrics["committed"], metrics["last_position"])}
        is_quiet = len(known) > config.n // 2 and len(ends) == 1
        for index, metrics in sorted(known.items(), key=lambda item: item[0] == item[1]["leader"]):
            if target is not None and (metrics["committed"] >= target or is_quiet):
                if observer is None:
                    return index, metrics["committed"], bytes.fromhex(metrics["life"])
                observed = fetch_metrics(config.observed_at(observer), 0)
                if observed["life"] not in ("", metrics["life"]):
                    raise StrettoError("the observer has the state of another life of the cluster; start it again, or leave out --from")
                if observed["committed"] >= metrics["committed"]:
                    return 0, observed["committed"], bytes.fromhex(metrics["life"])
                problem = f"the observer stays at position {observed['committed']:,}, behind the members; leave out --from"
        time.sleep(_PAUSE_SECONDS)
    raise ClusterUnavailable(problem)


def _require_life(config: ClusterConfig, source: int, life: bytes) -> None:
    """Raise StrettoError if the cluster was started anew during a copy. Entries and checkpoints do not name their life."""
    from stretto.runtime.metrics import metrics_or_none

    told = ((metrics_or_none(config, (source + step) % config.n) or {}).get("life") for step in range(config.n))
    if next(filter(None, told), life.hex()) != life.hex():
        raise StrettoError("the cluster was started anew during the copy; nothing was written")


async def _copy(
    config: ClusterConfig,
    message_types: Sequence[type[Message]],
    source: int,
    target: int,
    writer: BackupWriter,
    progress: Any,
    rescues: bool = False,
) -> None:
    from stretto.replication.copying import Copying
    from stretto.runtime.host import NodeHost
    from stretto.runtime.sockets import open_client_sockets

    loop = asyncio.get_running_loop()
    ended: asyncio.Future[None] = loop.create_future()

    def fail(_: object, context: dict[str, Any]) -> None:
        if not ended.done():
            ended.set_exception(context.get("exception") or StrettoError(context["message"]))

    loop.set_exception_handler(fail)  # the file cannot be written any more
    succeeded = (lambda membership: None) if rescues else None  # a rescue stays with its source, even if that was removed
    host = NodeHost(loop, config, message_types, open_client_sockets(config), member=None, report=_report, succeeded=succeeded)

    def add(record: Any) -> None:
        writer.add(record)
        progress(f"copying, {writer.size / 1e6:,.0f} MB", None)

    try:
        host.start(Copying(host, config, source, target, writer.begin, add, lambda: ended.set_result(None), rescues))
        size = -1
        while not ended.done():
            if writer.size == size:
                asked = ", ".join(f"{name}:{port}" for name, port in ([config.places[source]] if rescues else config.places))
                raise ClusterUnavailable(f"no data has come from {asked} for {_PATIENCE_SECONDS:g} seconds; nothing was written")
            size = writer.size
            await asyncio.wait({ended}, timeout=_PATIENCE_SECONDS)
        ended.result()
    finally:
        host.close()


def _report(event: str, details: dict[str, Any]) -> None:
    """Nothing: errors are raised."""


def backup_reader(config: ClusterConfig, file: Path) -> Callable[[], Backup]:
    """What returns the backup in a file, as `backup_for` does. It reads the file only when it is called, and again if that has changed."""
    checked = lru_cache(1)(lambda version: backup_for(config, file))

    def read() -> Backup:
        try:
            found = file.stat()
        except OSError as error:
            raise ConfigurationError(f"cannot be read: {error.strerror}", file=file) from None
        return checked((found.st_ino, found.st_size, found.st_mtime_ns))

    return read


def backup_for(config: ClusterConfig, file: Path) -> Backup:
    """The backup in a file, with which a cluster of this configuration can begin. Raises ConfigurationError."""
    from functools import reduce
    from hashlib import blake2b
    from operator import or_

    import msgspec

    from stretto.catalog import protocol_of_data
    from stretto.core.protocol import Backup
    from stretto.moved import names_of
    from stretto.storage.backup import check, read_records

    header = check(file)
    if header.service not in names_of(config.service):
        raise ConfigurationError(f"is a backup of {header.service}, and this cluster's service is {config.service}", file=file)
    types: Any = reduce(or_, protocol_of_data(header.protocol[:16]).record_types)
    name = blake2b(msgspec.json.encode(header), digest_size=16).digest()
    written = time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(header.written_s))
    description = f"the backup of {header.cluster!r} at position {header.position:,}, written {written}"
    if lacking := _lacking_methods(config.service, read_records(file, types)):
        description += (
            f", but without its calls of {', '.join(lacking)}, which this code cannot execute: restore with the code that made it"
        )
    return Backup(name, bytes.fromhex(header.life), read_records(file, types, header), description)


def _lacking_methods(service: str, records: Iterable[Message]) -> list[str]:
    """The methods whose calls in these records the service's code cannot decode. They may have failed at first too, so this is no error."""
    import msgspec

    from stretto.catalog import service_class
    from stretto.core.state_machine import name_in
    from stretto.replication.messages import CheckpointChunk, Request
    from stretto.services.service import Service, ServiceCodec

    if not issubclass(found := service_class(service), Service):
        return []
    codec, lacking = ServiceCodec(found), set[str]()
    for record in records:
        if isinstance(record, CheckpointChunk) and record.following is None:  # it replaces what the calls before it have done
            lacking.clear()
        for operation in record.operations if isinstance(record, Request) else ():
            try:
                codec.call(operation)
            except msgspec.DecodeError:
                lacking.add(name_in(operation))
    return sorted(lacking - {""})
