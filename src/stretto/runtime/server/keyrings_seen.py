"""The revocations and rotations that a data directory has seen.

A running process refuses an older copy of its keyring. Without this file, a restart with that copy would accept revoked clients and removed
keys again. Each keyring has a record of its own, so a new one still opens the data, and does not clear the way for an outdated one.
"""

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import msgspec

from stretto.core.atomic_write import replace_file
from stretto.core.config import ClusterConfig
from stretto.runtime.datadir.identity_file import KEYRINGS_SEEN
from stretto.runtime.net.key_file import keys_of, reporting_keys
from stretto.runtime.system.error_policy import Failures
from stretto.security.keys import Keyring, Keys, Progress


def _read(directory: Path) -> dict[str, Progress]:
    """The `Progress` of each keyring by its `cluster` in hexadecimal; none if the file is missing or damaged."""
    try:
        return msgspec.json.decode((directory / KEYRINGS_SEEN).read_bytes(), type=dict[str, Progress])
    except OSError, msgspec.DecodeError, UnicodeDecodeError:
        return {}


def refuse_outdated_keyring(config: ClusterConfig, directory: Path) -> None:
    """Raise ConfigurationError if the keyring is unusable, or lacks a revocation or a step of a rotation that `directory` has seen."""
    if isinstance(keys := keys_of(config), Keyring):
        _check(config, keys, directory)


def _check(config: ClusterConfig, keyring: Keyring, directory: Path) -> None:
    if seen := _read(directory).get(keyring.cluster.hex()):
        seen.check(Path(config.keys), keyring, f"the data in {directory}")


@contextmanager
def recording_keyring(config: ClusterConfig, directory: Path | None, failures: Failures) -> Iterator[None]:
    """Record the present keyring, and each that this process reads while the context lasts. It must have locked `directory`.

    A revocation must take effect even if the disk is full. So a failed write is only logged, and repeated at the next read and at the end.
    """
    latest, lock = keys_of(config), threading.Lock()
    if directory is None or not isinstance(latest, Keyring):
        yield
        return

    def record(keys: Keys) -> None:
        nonlocal latest
        assert isinstance(keys, Keyring)  # a running process takes no other kind of file
        with lock:
            _check(config, keys, directory)  # another thread may have read a later copy meanwhile
            latest, seen = keys, _read(directory)
            if (changed := seen | {keys.cluster.hex(): Progress.of(keys)}) != seen:
                try:
                    replace_file(directory / KEYRINGS_SEEN, msgspec.json.encode(changed) + b"\n", 0o600)
                except OSError as error:
                    failures.record(f"writing the file {KEYRINGS_SEEN}", error)

    record(latest)
    try:
        with reporting_keys(config, record):
            yield
    finally:
        record(latest)
