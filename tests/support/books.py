"""A service that stores its callers and has a guard, and a stage whose clients have keys with names."""

from stretto import Map, Service, SortedMap, Timers, guard, operation, query
from stretto.core.cluster_version import CLUSTER_VERSION
from stretto.core.protocol import Start
from stretto.core.roles import Role, address_for
from stretto.testing import stage

CRON = address_for(Role.WRITER, 0)
BILLING = CRON + 1
NAMES = {CRON: "cron", BILLING: "billing", CRON + 2: "shop"}
"""By address, the names of a stage's first clients."""


class Books(Service):
    def __init__(self) -> None:
        self.notes = SortedMap[str, str]()
        self.forbidden = Map[tuple[str, str], bool]()
        self.alarms = Timers[str](self.ring)

    def ring(self, key: str) -> None:
        self.notes[key] = self.caller

    @guard
    def permits(self, method: str) -> bool:
        return (self.caller, method) not in self.forbidden and (method != "mint" or self.caller == "billing")

    @operation
    def forbid(self, name: str, method: str) -> None:
        self.forbidden[name, method] = True

    @operation
    def note(self, key: str) -> str:
        self.notes[key] = self.caller
        self.publish("noted", key)
        return self.caller

    @operation
    def later(self, key: str) -> None:
        self.alarms.start(key, 1)

    @operation
    def mint(self) -> int:
        return self.random.getrandbits(60)

    @query
    def whoami(self) -> str:
        return self.caller

    @query
    def noted(self, key: str) -> str:
        return self.notes[key]


def give_keys(monkeypatch, cluster_version=CLUSTER_VERSION):
    """Let the stages that are made from now on begin at this cluster version, with the clients in `NAMES`."""
    monkeypatch.setattr(stage, "BOOTSTRAP", Start(bootstrap=True, cluster_version=cluster_version))
    monkeypatch.setattr(stage, "CLIENT_BASE", CRON)
    monkeypatch.setattr(stage, "WatchedMachine", lambda machine, trace: machine)  # its undo data would make every query seem a write
    monkeypatch.setattr(stage.StagePort, "key_name", lambda port, client: NAMES.get(client))
