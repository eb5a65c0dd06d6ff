"""Which entries a process may append, once the configuration names the active code.

Replicas get an edit one at a time. If each executed calls with its own code, equal logs would give different data. So only the active code
executes calls. A process with other code is an *applier*: it appends a call only with that call's effect.

A *conversion* is a configuration that runs the user's code over all data: it changes stored types, raises the service's version, or ends a
restore. Its effect would be a whole checkpoint. So only the code that it names appends it, and other code fetches that checkpoint after the
commit. There are two exceptions, without which a faulty `upgrade` would keep every other code out for good:

- A conversion that has failed has changed nothing. Its effect is the failure, and any code may append it with that.
- An `upgrade` that ends its process leaves no effect. With the operator's consent, other code runs the entry, unless a call follows it.
  Its data may then differ from that of the named code. So it applies no effect to that data, and switches as soon as it has a majority.
"""

from collections.abc import Mapping, Sequence

from stretto.core.state_machine import FAILURE
from stretto.core.user_code import UserCode
from stretto.replication.messages import CONFIGURATION, OPEN_SESSION, Configuration, Effect, Request
from stretto.replication.rsm.config_entries import configuration_in
from stretto.replication.rsm.log import Log, chain
from stretto.replication.rsm.transition import converts

type EffectsByHash = Mapping[bytes, Effect | None]
"""Effects from a peer, each by the hash at its entry. None if the peer has no effect of that entry."""


class OtherCodeIsActive(Exception):
    """An applier was to execute a call. Entries from peers are checked before, so this means a bug, or a log that needs the active code."""


def is_call(entry: Request) -> bool:
    """Whether an entry has operations of the service."""
    return bool(entry.operations) and entry.session not in (OPEN_SESSION, CONFIGURATION)


def is_other(code: UserCode | None, name: str) -> bool:
    """Whether a configuration with this name excludes a process with that code."""
    return bool(name) and (code is None or code.name_under(name) != name)


def converting_code(code: UserCode | None, present: Configuration, entry: Request, position: int) -> str:
    """If this entry is a conversion by other code, its name; else empty. A tool without a service converts nothing."""
    wanted = configuration_in(entry) if entry.session == CONFIGURATION and code is not None else None
    if wanted is None or not is_other(code, wanted.code):
        return ""
    return wanted.code if converts(present, wanted, is_first_entry=position == 1) else ""


def failure_in(effect: Effect | None) -> bytes | None:
    """The result of a conversion that has failed, if this is the effect of one."""
    return effect.results[0] if effect is not None and effect.results and effect.results[0].startswith(FAILURE) else None


def count_appendable(
    code: UserCode | None, present: Configuration, log: Log, first: int, entries: Sequence[Request], offered: EffectsByHash
) -> int:
    """How many of these entries, from position `first` on, this code may append. They follow the log, and the `present` configuration.

    The count ends with the first configuration, since only its execution shows which code is active afterwards. The calls before the first
    name count as that code's: all members that have decided on the name were running it.
    """
    end = next((index for index, entry in enumerate(entries) if entry.session == CONFIGURATION), len(entries))
    wanted = configuration_in(entries[end]) if end < len(entries) else None
    only_applies = is_other(code, present.code or (wanted.code if wanted else ""))
    if not only_applies and wanted is None:
        return min(end + 1, len(entries))
    summary = log.hash_at(first - 1)
    for count, entry in enumerate(entries[: end + 1]):
        position, summary = first + count, chain(summary, entry)
        effect = offered.get(summary)
        if only_applies and is_call(entry) and effect is None and not log.matches(position, summary):
            return count
        if converting_code(code, present, entry, position) and failure_in(effect) is None:
            return count
    return min(end + 1, len(entries))
