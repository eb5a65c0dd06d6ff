"""A service with a guard that stores its callers. A deployment has brought this version, which converts the data of `old_prices_v1`."""

from stretto import Service, SortedMap, guard, operation, query


class Prices(Service):
    version = 2

    def __init__(self) -> None:
        self.euros = SortedMap[str, float](until=2)
        self.cents = SortedMap[str, int]()
        self.set_by = SortedMap[str, str]()

    def upgrade(self, old: int) -> None:
        self.cents.update((item, round(price * 100)) for item, price in self.euros.items())

    @guard
    def permits(self, method: str) -> bool:
        return self.caller != "reports" or method == "all"

    @operation
    def reprice(self, item: str, euros: float) -> None:
        self.cents[item] = round(euros * 100)
        self.set_by[item] = self.caller

    @query
    def all(self) -> list[tuple[str, int, str]]:
        return [(item, price, self.set_by[item]) for item, price in self.cents.items()]
