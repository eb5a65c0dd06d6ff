"""The code that `old_prices` replaces in a deployment. It runs under that module's name."""

from stretto import Service, SortedMap, guard, operation, query


class Prices(Service):
    def __init__(self) -> None:
        self.euros = SortedMap[str, float]()
        self.set_by = SortedMap[str, str]()

    @guard
    def permits(self, method: str) -> bool:
        return self.caller != "reports" or method == "all"

    @operation
    def reprice(self, item: str, euros: float) -> None:
        self.euros[item] = euros
        self.set_by[item] = self.caller

    @query
    def all(self) -> list[tuple[str, int, str]]:
        return [(item, round(price * 100), self.set_by[item]) for item, price in self.euros.items()]
