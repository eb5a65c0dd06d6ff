"""How all that a checkout stores is laid out, as plain data.

    PYTHONPATH=OLD/src .venv/bin/python tests/compatibility/records.py > tests/compatibility/records-COMMIT.json

OLD is a checkout of a release. `test_stored_layouts.py` holds today's layouts against what such files have.
"""

import json

import msgspec

from stretto import catalog
from stretto.storage import backup, format

try:
    from stretto.replication.rsm.checkpoint import Cut, Piece
    from stretto.runtime.datadir import epoch_file, identity_file
except ModuleNotFoundError:  # releases up to 4cfde485
    from stretto.replication.checkpoint import Cut, Piece

    from stretto.runtime import epochs as epoch_file
    from stretto.runtime import identity as identity_file

VERSIONS = {"data on disk": format.VERSION, "backups": int(backup.MAGIC.split()[-1])}

FORMER_NAMES = {"StoredChunk": "CheckpointChunk"}
"""The names that structures have in the recorded layouts. A disk has only their tags."""


def stored():
    """By what has a version: each structure in it, with its fields."""
    protocols = [catalog.protocol(name) for name in catalog.protocol_names()]
    records = {kind for protocol in protocols for kind in protocol.record_types} | {
        Piece,
        Cut,
        epoch_file.LastEpoch,
        identity_file._Identity,
    }
    return {"data on disk": layouts(records), "backups": layouts([backup.Header])}


def layouts(types):
    """The layout of each of these structures, and of those in them, without what is said of them."""
    _, found = msgspec.json.schema_components(sorted(types, key=lambda kind: kind.__name__))
    for layout in found.values():
        layout.pop("description", None)
    return dict(sorted((FORMER_NAMES.get(name, name), layout) for name, layout in found.items()))


def main():
    """Write the layouts, with a line for each, so that two files can be compared."""
    parts = []
    for part, entries in stored().items():
        lines = (f"{json.dumps(name)}: {json.dumps(entry, separators=(',', ':'))}" for name, entry in entries.items())
        parts.append(f'{json.dumps(part)}: {{"version": {VERSIONS[part]}, "layouts": {{\n' + ",\n".join(lines) + "\n}}")
    print("{" + ",\n".join(parts) + "}")


if __name__ == "__main__":
    main()
