"""What an entry needs that makes other code, or a later version of the service, the active one."""

from hashlib import blake2b

import msgspec

from stretto.core.cluster_version import Since
from stretto.core.memory import UNLIMITED, MemoryBudget
from stretto.core.state_machine import StateMachine, UpgradeEstimator, encode
from stretto.core.user_code import UserCode
from stretto.replication.messages import Configuration
from stretto.replication.rsm.number_floor import PENDING


def with_code(wanted: Configuration, present: Configuration, name: str, code: UserCode | None) -> Configuration:
    """The wanted configuration, with this code as the active one if it needs any.

    A restore names its code only with its floor. Until then it serves no call, and may still be given other files.
    """
    if code is None or wanted.cluster_version < Since.ACTIVE_CODE or wanted.number_floor == PENDING:
        return wanted
    if (present.code, present.version) == (name, wanted.version) or not code.implements(wanted.version):
        return wanted
    return msgspec.structs.replace(wanted, code=name, description=code.encoded_description(wanted.version))


def upgrade_seed(secret: bytes, version: int, time_ns: int) -> int:
    """The seed of an upgrade's randomness. A call's seed covers the log's hash, which a trial cannot know before the entry exists."""
    return int.from_bytes(blake2b(encode((version, time_ns)), key=secret, digest_size=16, person=b"upgrade").digest())


def bytes_missing_to_upgrade(machine: StateMachine, memory: MemoryBudget) -> int:
    """By how much the upgrade to the code's version would exceed the spare memory, roughly; 0 if it fits."""
    if memory.spare_bytes == UNLIMITED or not isinstance(machine, UpgradeEstimator):
        return 0
    needed = machine.upgrade_bytes(is_virtual=memory.is_virtual)
    return max(0, needed - memory.spare_bytes) if needed else 0
