"""Watches each execution of an editable service's methods: no call runs with two codes, and no answered call changes.

A log names one code. So whoever runs a method after some log, in a call or a query, committed or not, must have the code of everyone else
who does; and the checkers run each committed call under the code that the committed log names.

An update of a library changes what calls store, but not the code's name. A reply follows its sender's sync, so every answered call is among
the executions that some replica has stored. Such a call must never be executed with other fees. The checkers book the fees of a call's last
execution, so in the end each replica must have their data.
"""

from functools import partial

from stretto.core.node import Address
from stretto.lab.models.editions import EditableMachine, Edition, Fees
from stretto.lab.verify.violation import Violation

type _Call = tuple[bytes, int]
"""The hash of the log before a call, and the call's entropy."""


class ExecutionObserver:
    """The observer of all processes. `reference`: the checkers' state machine."""

    def __init__(self, reference: EditableMachine) -> None:
        self.has_names = False
        """Whether the committed log names a code, as it does from `Since.ACTIVE_CODE` on."""
        self._reference = reference
        self._codes: dict[bytes, tuple[str, str]] = {}  # by the hash of a log, the code that has run after it, and who ran it first
        self._latest: dict[_Call, Fees] = {}  # of each call's last execution
        self._stored: dict[_Call, Fees] = {}
        self._unsynced: dict[Address, dict[_Call, Fees]] = {}
        self._violation: Violation | None = None  # raised later, since the service would take it for a failure of its method

    def activate(self, edition: Edition, name: str) -> None:
        """The committed log names this edition from now on."""
        self._reference.install(edition)
        self._reference.book = lambda entropy: self._latest.get((self._reference.log_hash(), entropy))
        self._reference.on_call = partial(self._note_code, "the committed log", name, self._reference)

    def attach(self, address: Address, machine: EditableMachine, name: str, fees: Fees) -> None:
        """Observe the state machine of a process that begins at this address, and books these fees."""
        self._unsynced[address] = {}
        machine.book = partial(self._book, address, machine, fees)
        machine.on_call = partial(self._note_code, f"the process on machine {address}", name, machine)

    def _note_code(self, who: str, name: str, machine: EditableMachine) -> None:
        if not self.has_names:
            return
        known, first = self._codes.setdefault(summary := machine.log_hash(), (name, who))
        if known != name and self._violation is None:
            self._violation = Violation("two codes", f"after log {summary.hex()[:8]}, {first} runs code {known}, and {who} code {name}")

    def _book(self, address: Address, machine: EditableMachine, fees: Fees, entropy: int) -> Fees | None:
        if not entropy:  # a checker's trial of a query
            return None
        call = machine.log_hash(), entropy
        if (stored := self._stored.get(call, fees)) != fees and self._violation is None:
            executed = f"the process on machine {address} has executed a call after log {call[0].hex()[:8]} with a fee of {fees.added}"
            self._violation = Violation("call changed", f"{executed}; a replica has stored it with {stored.added}, and may have answered")
        self._latest[call] = self._unsynced[address][call] = fees
        return fees

    def after_burst(self, address: Address) -> None:
        """The process at this address has stored its burst, and sends its messages."""
        self._stored |= self._unsynced[address]
        self._unsynced[address].clear()

    def check(self) -> None:
        """Raise Violation if an execution so far has broken a rule."""
        if self._violation is not None:
            raise self._violation
