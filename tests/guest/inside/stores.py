"""The services of the guest's checks."""

from zlib import crc32

from stretto import Service, SortedMap, operation, query


def value_of(key, size):
    return (b"%d" % key).ljust(size)


class BulkStore(Service):
    """Makes and checks its own values, since sending hundreds of megabytes takes too long in the guest."""

    def __init__(self):
        self.values = SortedMap[int, bytes]()

    @operation
    def add(self, keys: list[int], size: int) -> None:
        for key in keys:
            self.values[key] = value_of(key, size)

    @operation
    def delete(self, keys: list[int]) -> None:
        for key in keys:
            del self.values[key]

    @query
    def is_intact(self, keys: list[int], size: int) -> bool:
        return all(self.values.get(key) == value_of(key, size) for key in keys)


class Journal(Service):
    """Keeps a checksum of every write."""

    def __init__(self):
        self.checksums = SortedMap[int, int]()

    @operation
    def write(self, key: int, value: bytes) -> None:
        self.checksums[key] = crc32(value)

    @query
    def read(self) -> dict[int, int]:
        return dict(self.checksums.items())
