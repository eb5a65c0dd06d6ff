"""Code that is edited while all replicas are down, and the check that no answered call changes.

Each edition books a fee of its own for every writing call. A reply follows its sender's sync, so every answered call is among the
executions that some replica has stored. A run fails if such a call is executed after the same log with another fee, at any replica. The
checkers book each committed call with the fee of its execution, and in the end each replica must have their data. No start may be refused.
"""

from collections.abc import Callable
from functools import partial

from stretto.core.node import Address
from stretto.lab.models.editions import EditableMachine, Edition, Fees
from stretto.lab.simulation.lifecycle import Lifecycle
from stretto.lab.verify.violation import Violation

type _Call = tuple[bytes, int]
"""The hash of the log before a call, and the call's entropy."""


class EditedCrashes:
    """The editions of one run, and what each call has booked. `reference`: the checkers' state machine."""

    def __init__(self, reference: EditableMachine) -> None:
        self._edition = Edition()  # that of every running process
        self._reference = reference
        self._latest: dict[_Call, Fees] = {}  # of each call's last execution
        self._stored: dict[_Call, Fees] = {}
        self._unsynced: dict[Address, dict[_Call, Fees]] = {}
        self._violation: Violation | None = None  # raised later, since the service would take it for a failure of its method
        _install(reference, self._edition, self._latest.get)

    def edit(self, *, is_library: bool) -> None:
        """Change the fee, while no replica runs. The fingerprint does not show a change of a library."""
        fee = self._edition.fees.added + 1
        self._edition = Edition(self._edition.number + (not is_library), Fees(fee, fee))

    def install(self, address: Address, machine: EditableMachine) -> None:
        """Give the present code to the state machine of a process that begins at this address."""
        self._unsynced[address] = {}
        _install(machine, self._edition, partial(self._book, address, self._edition.fees))

    def _book(self, address: Address, fees: Fees, call: _Call) -> Fees:
        if (stored := self._stored.get(call, fees)) != fees and self._violation is None:
            executed = f"the process on machine {address} has executed a call after log {call[0].hex()[:8]} with a fee of {fees.added}"
            self._violation = Violation("call changed", f"{executed}; a replica has stored it with {stored.added}, and may have answered")
        self._latest[call] = self._unsynced[address][call] = fees
        return fees

    def check(self) -> None:
        """Raise Violation if a stored call has been executed with other code."""
        if self._violation is not None:
            raise self._violation

    def after_burst(self, address: Address) -> None:
        """The process at this address has stored its burst, and sends its messages."""
        self._stored |= self._unsynced[address]
        self._unsynced[address].clear()

    def unfinished(self, lifecycle: Lifecycle) -> str:
        """Which replicas lack the checkers' data; empty if none does. They must have committed the same log."""
        differing = [host.address for host in lifecycle.running() if host.node.state.machine.booked() != self._reference.booked()]
        return f"replicas {differing} have other data than the committed calls have stored" if differing else ""


def _install(machine: EditableMachine, edition: Edition, book: Callable[[_Call], Fees | None]) -> None:
    """A call without entropy is a checker's trial of a query."""
    machine.install(edition, lambda entropy: book((machine.log_hash(), entropy)) if entropy else None)
