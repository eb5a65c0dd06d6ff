"""What a replica was told about its code for one start, and must still know after a crash: a consent, and the label of `stretto deploy`."""

from pathlib import Path

import msgspec

from stretto.core.user_code import UserCode
from stretto.runtime.datadir.disk import Disk

CODE = "code"
"""The name of the file. Most directories have none."""


class CodeFile(msgspec.Struct, frozen=True):
    """The content of the file, which is JSON."""

    checksum: str = ""
    """The code to which the rest applies."""
    accepted: tuple[str, ...] = ()
    """See `UserCode`."""
    counted: str = ""
    replaces: str = ""
    """See `stretto.core.code_names.Label`."""


def read_code_file(directory: Path, checksum: str) -> CodeFile:
    """Empty if the file is missing or damaged, or is about other code."""
    try:
        found = msgspec.json.decode((directory / CODE).read_bytes(), type=CodeFile)
    except OSError, msgspec.DecodeError, UnicodeDecodeError:
        return CodeFile()
    return found if found.checksum == checksum else CodeFile()


def keep_code_file(disk: Disk, code: UserCode) -> None:
    """Store this for code that has started, in place of what any other code was told. Raises StorageFailure."""
    if code.accepted or code.label.counted or CODE in disk.files.names():
        content = CodeFile(code.checksum, tuple(sorted(code.accepted)), code.label.counted, code.label.replaces)
        disk.keep(CODE, msgspec.json.encode(content) + b"\n")
