"""The name of a service's code: a checksum of its source and description, and an optional label, as in `5f3a09c2+shop:1.4`.

The label tells apart what the checksum cannot see, such as libraries and data files. Names are stored and compared, so their form stays.
"""

_SEPARATOR = "+"


def name_of(checksum: str, label: str) -> str:
    """The name of the code with this checksum and label, which may be empty."""
    return f"{checksum}{_SEPARATOR}{label}" if label else checksum


def checksum_of(name: str) -> str:
    """The part of a name that the code decides."""
    return name.partition(_SEPARATOR)[0]


def label_of(name: str) -> str:
    """Empty if the name has none."""
    return name.partition(_SEPARATOR)[2]
