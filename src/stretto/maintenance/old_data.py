"""Data of earlier releases: it is converted once, when a replica starts, before anything else reads it.

New files are written beside the old ones, which stay until the new ones are whole. So an interrupted conversion is repeated at
the next start, and a full disk changes nothing. Later starts find the current format, and read only the file headers.
"""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from hashlib import blake2b
from pathlib import Path
from typing import Any

import msgspec

from stretto.catalog import protocol_of_data, service, service_class
from stretto.core.config import ClusterConfig
from stretto.moved import names_of
from stretto.replication.legacy_records import FIRST_RECORDS, FirstCluster, converted
from stretto.runtime.datadir.files import DirectoryFiles
from stretto.services.definition import Service
from stretto.storage.contents import File, is_data_file, read_contents
from stretto.storage.files import Corrupt, ReadableFiles
from stretto.storage.format import HEADER_BYTES, BadHeader, Codec, Identity, OtherVersion, decode_header
from stretto.storage.store import codec_of, decode_records, rewrite


def codec_for(files: ReadableFiles, contents: Sequence[File]) -> Codec:
    """The codec that reads these files, in the current or the first format. Raises ConfigurationError if their layout is not known."""
    current = protocol_of_data(contents[-1].header.identity.protocol).record_types
    return codec_of([Codec(current), Codec(FIRST_RECORDS)], files, contents)


def convert(data: Path, config: ClusterConfig, index: int) -> bool:
    """Convert the directory of replica `index` to the current format and cluster digest, if an earlier release wrote it.

    Returns whether it did.

    Data that is damaged, or of another replica, stays as it is. Raises StorageFailure, and ConfigurationError if the directory is in use or
    its layout is not known.
    """
    previous = previous_digests(config)
    if not data.is_dir() or previous.isdisjoint(_owners(data)):
        return False
    files = DirectoryFiles(data)
    try:
        contents = read_contents(files)
        found = contents[0].header.identity
        if found.index != index or found.protocol != config.protocol[:16]:
            return False
        records = current_records(files, contents, config)
        if records:
            identity = Identity(config.data_digest(), index, found.protocol)
            rewrite(files, Codec(protocol_of_data(found.protocol).record_types), identity, contents, records)
        else:  # an empty directory is that of a replica without state
            for file in reversed(contents):
                files.remove(file.name)
        return True
    except Corrupt:
        return False  # the replica says so, or repairs it
    finally:
        files.close()


def current_records(files: ReadableFiles, contents: Sequence[File], config: ClusterConfig) -> list[Any]:
    """The records in these files, converted if they are of the first format. Raises ConfigurationError if their layout is not known."""
    if not is_of_first_format(files, contents, config):
        return decode_records(codec_for(files, contents), files, contents)
    owner, is_service = contents[0].header.identity, issubclass(service_class(config.service), Service)
    records = decode_records(Codec(FIRST_RECORDS), files, contents)
    initial = b"" if is_service else service(config.service)().snapshot()
    return converted(records, FirstCluster(owner.cluster, config.n, config.limits.max_sessions, is_service, initial), owner.index)


def is_of_first_format(files: ReadableFiles, contents: Sequence[File], config: ClusterConfig) -> bool:
    """Whether the records are of the first format. Where they could be of either, the cluster that the files name decides.

    Raises ConfigurationError if their layout is not known.
    """
    current, first = Codec(protocol_of_data(contents[-1].header.identity.protocol).record_types), Codec(FIRST_RECORDS)
    is_named_so = contents[0].header.identity.cluster == _first_digest(config)
    return codec_of([first, current] if is_named_so else [current, first], files, contents) is first


def previous_digests(config: ClusterConfig) -> set[bytes]:
    """The digests that this cluster's files may have besides `data_digest`: of older formats, or of previous names of the service."""
    spelled = [msgspec.structs.replace(config, service=name) for name in names_of(config.service)]
    digests = {digest(one) for one in spelled for digest in (_first_digest, ClusterConfig.data_digest)}
    return digests - {config.data_digest()}


def _first_digest(config: ClusterConfig) -> bytes:
    """The digest in files of the first format."""
    used = [config.protocol, config.service, config.replicas, config.limits.max_sessions]
    return blake2b(msgspec.json.encode(used), digest_size=8).digest()


def _owners(data: Path) -> Iterator[bytes]:
    """The clusters that the files in a directory name. Other files, and damaged ones, name none."""
    for file in data.iterdir():
        if is_data_file(file.name):
            with file.open("rb") as stream, suppress(BadHeader, OtherVersion):
                yield decode_header(stream.read(HEADER_BYTES)).identity.cluster
