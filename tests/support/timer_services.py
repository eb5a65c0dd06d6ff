"""A service with timers, whose methods can be made to fail."""

from stretto import ApplicationError, List, Map, Service, Timer, Timers, operation, query

SECOND = 10**9


class Alarms(Service):
    def __init__(self) -> None:
        self.alarms = Timers[int](self._ring)
        self.chores = Timers[str](self._repeat)
        self.faults = Map[int, str]()
        self.rung = List[tuple[int, int]]()

    @operation
    def start(self, key: int, seconds: float, every: float | None = None) -> int:
        self.alarms.start(key, seconds, every)
        return self.alarms[key].at_ns

    @operation
    def start_many(self, count: int, seconds: float) -> None:
        for key in range(count):
            self.alarms.start(key, seconds)

    @operation
    def put(self, key: int, timer: Timer) -> None:
        self.alarms[key] = timer

    @operation
    def cancel(self, key: int) -> None:
        self.alarms.pop(key, None)

    @operation
    def clear(self) -> None:
        self.alarms.clear()

    @operation
    def set_fault(self, key: int, fault: str) -> None:
        self.faults[key] = fault

    @operation
    def start_chain(self) -> None:
        """Set a timer that sets itself again, always in the past."""
        self._repeat("chain")

    @query
    def timer(self, key: int) -> Timer | None:
        return self.alarms.get(key)

    @query
    def history(self) -> list[tuple[int, int]]:
        """The key and the time of each call that has succeeded."""
        return list(self.rung)

    def _ring(self, key: int) -> None:
        self.rung.append((key, self.now_ns))
        self.publish("rung", key)
        match self.faults.get(key):
            case "refuse":
                raise ApplicationError("not now")
            case "bug":
                raise KeyError(key)

    def _repeat(self, name: str) -> None:
        self.chores[name] = Timer(at_ns=0)
