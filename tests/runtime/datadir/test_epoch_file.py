"""The file `epoch`: damage is found, and earlier releases share its layout."""

from contextlib import suppress

import msgspec
import pytest

from stretto.core.errors import ConfigurationError
from stretto.core.membership import Membership
from stretto.runtime.datadir.epoch_file import EPOCH, LastEpoch, read_epoch

ADDRESS = ("127.0.0.1", 7_000)
WRITTEN = LastEpoch(Membership(1, b"cluster!", b"life", (ADDRESS,), (5,), 2, 40, b"hash"), 5, (b"cluster!", 0), ADDRESS)


@pytest.mark.thorough
def test_no_flipped_bit_gives_another_epoch(tmp_path):
    """A member that names a later epoch would make the others distrust their own data."""
    content = WRITTEN.content()
    for bit in range(len(content) * 8):
        (tmp_path / EPOCH).write_bytes((int.from_bytes(content) ^ 1 << bit).to_bytes(len(content)))
        with suppress(ConfigurationError):
            assert read_epoch(tmp_path) == WRITTEN, f"bit {bit} from the end"


def test_files_with_and_without_a_checksum_are_read_alike(tmp_path):
    for content in (WRITTEN.content(), msgspec.json.encode(WRITTEN) + b"\n"):
        (tmp_path / EPOCH).write_bytes(content)
        assert read_epoch(tmp_path) == WRITTEN
        assert msgspec.json.decode(content, type=LastEpoch) == WRITTEN  # as earlier releases read it
