"""The name of a service's code: a checksum of its source and description, and an optional label, as in `5f3a09c2+shop:1.4`.

The label tells apart what the checksum cannot see, such as libraries and data files. Names are stored and compared, so their form stays.
"""

from dataclasses import dataclass

LABEL = "STRETTO_LABEL"
"""The environment variable by which a start gives its label."""
ACCEPT = "STRETTO_ACCEPT"
"""The environment variable with the `consent_of` one edit."""
ACCEPT_EDIT = "STRETTO_ACCEPT_EDIT"
"""The environment variable that allows a loss. It holds a fingerprint, so a forgotten one does not cover the next edit."""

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


def consent_of(old: str, new: str) -> str:
    """The consent to the edit between the codes with these names. It names both, so a forgotten one never covers the way back."""
    return f"{checksum_of(old)}_{checksum_of(new)}"


def accepted_by(consent: str, checksum: str) -> frozenset[str]:
    """The checksums of the codes that this consent lets the one with `checksum` replace."""
    old, _, new = consent.partition("_")
    return frozenset([old] if old and new == checksum else [])


@dataclass
class Label:
    """Decides the label of one process.

    A process cannot see which libraries the active label stands for. Unless it is told a label, it takes its freshly imported files for
    the active ones. It learns of those from its disk or its peers, so it follows the active label until it has caught up. A later label
    means newer files than it has imported.
    """

    given: str = ""
    """That of the start, which always holds."""
    counted: str = ""
    """The one that `stretto deploy` has counted up. It holds only while the name `replaces` is active."""
    replaces: str = ""
    fixed: str | None = None
    """None until the process has caught up."""

    def under(self, active: str, checksum: str) -> str:
        """The label of the code with this checksum, while that name is active."""
        if self.given:
            return self.given
        if self.fixed is not None:
            return self.fixed
        if self.counted and active == self.replaces:
            return self.counted
        return label_of(active) if checksum_of(active) == checksum else ""

    def fix(self, name: str) -> None:
        """Keep the label of this name for the rest of the process's life."""
        self.fixed = label_of(name)
