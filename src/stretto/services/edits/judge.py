"""The judge of edits: a pure function of two descriptions, which a start, `stretto deploy` and a version's activation ask.

It never looks at the data. Calls go on while an edit is checked, so the first record with a dropped field may come a moment later. It
cannot see what methods, guards and events do, nor callers by HTTP that omit a field.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Iterator
from enum import Enum, auto
from typing import NamedTuple

from stretto.core.timers import HELD_SUFFIX
from stretto.services.edits.description import Description, Signature, Stored
from stretto.services.edits.resolution import Difference, Effect, Resolution

_STAMPLESS = {"array_like", "forbid_unknown_fields"}
"""The traits of a record whose unknown fields replicas refuse from any caller; see `stretto.services.calls.field_check`."""


class Needs(Enum):
    """What lets a finding pass."""

    NOTHING = auto()
    """It is only a note."""
    CONSENT_TO_LOSS = auto()
    CONSENT_TO_BREAK = auto()
    CORRECTION = auto()


class Harm(Enum):
    """A kind of finding, with what it needs, its consequence and its remedy. The worst come first."""

    FALLS = Needs.CORRECTION, "a version never falls", "To undo a conversion, write a later version with another `upgrade`"
    NO_CONTAINER = Needs.CORRECTION, "the data would not load", "Raise `version`, and keep each with until=VERSION until that is active"
    BAD_DEFAULT = Needs.CORRECTION, "replicas would differ, or could not load their data", "Give each a constant default of its type"
    LOST_EARLY = (
        Needs.CORRECTION,
        "stored values would be lost before `upgrade` runs, even if that fails",
        "Keep these types for the conversion, and change them in a later deployment",
    )
    REPEATED = (
        Needs.CORRECTION,
        "statements of `upgrade` may run a second time",
        "Delete the old statements, or put each under `if old < VERSION:` with the version that it leads to",
    )
    SKIPPED = (
        Needs.CORRECTION,
        "new or edited statements of `upgrade` would never run",
        "Raise `version`, and put them under `if old < VERSION:`; or delete them",
    )
    CONVERTS_IN_MEMORY = (
        Needs.CORRECTION,
        "a cluster in memory converts its data only once all replicas know the new version",
        "Raise `version`, and keep the running class as `previous`, or declare each addition with since=VERSION",
    )
    WRITES = Needs.CORRECTION, "old watchers would repeat an operation, and readers could call it", "Give the operation another name"
    LOST = (
        Needs.CONSENT_TO_LOSS,
        "stored values would be lost or misread",
        "Keep the old form for one deployment, whose `upgrade` converts it. A struct renames a field by msgspec.field(name='OLD')",
    )
    UNREADABLE = (
        Needs.CONSENT_TO_LOSS,
        "one stored value that does not fit would keep all replicas from starting",
        "First deploy code that stores no such value",
    )
    UNGUARDED = Needs.CONSENT_TO_LOSS, "keys would gain rights", "Keep each guard"
    BROKEN = Needs.CONSENT_TO_BREAK, "calls of old clients would fail or go wrong", "Keep what they use, or stop those clients first"
    RESET = (
        Needs.CONSENT_TO_BREAK,
        "an old client that reads a record and sends it back would reset a field",
        "Update those clients before the field is used",
    )
    UNKNOWN = Needs.NOTHING, "old clients cannot decode some results", "Update them before the service returns such a value"
    IGNORED = Needs.NOTHING, "replicas will ignore a field in the calls of old clients", "Check that no caller relies on it"
    FILLED = (
        Needs.NOTHING,
        "stored records, and those that old clients send, get a default",
        "Check that no old client replaces a record in which the field is set",
    )
    EMPTY = (
        Needs.NOTHING,
        "containers start empty beside the old data",
        "If one must reflect that data, as an index does, raise `version` and fill it in `upgrade`",
    )

    def __init__(self, needs: Needs, consequence: str, remedy: str) -> None:
        self.needs, self.consequence, self.remedy = needs, consequence, remedy


class Finding(NamedTuple):
    """A difference that is not known to be harmless."""

    harm: Harm
    text: str
    place: str = ""
    """The container or method, unless the text names it."""


def unmet_needs(findings: Iterable[Finding], consents: Collection[Needs] = ()) -> set[Needs]:
    """What the findings need beyond these consents. The edit may go ahead if that is nothing."""
    return {each.harm.needs for each in findings} - {Needs.NOTHING, *consents}


def summaries(findings: Collection[Finding]) -> Iterator[tuple[Harm, str]]:
    """Each kind of harm, the worst first, with its consequence and all its findings."""
    for harm in Harm:
        places: dict[str, dict[str, None]] = {}
        for each in findings:
            if each.harm is harm:
                places.setdefault(each.text, {})[each.place] = None
        if places:
            named = (f"{text} (in {', '.join(where)})" if all(where) else text for text, where in places.items())
            yield harm, f"{harm.consequence}: {'; '.join(named)}"


def judge(old: Description, new: Description) -> list[Finding]:
    """Compare the code that has served with an edit, while one version is active; or two versions of one code."""
    if new.code_version < old.version:
        return [Finding(Harm.FALLS, f"version {old.version} is active, and this code has version {new.code_version}")]
    if new.version != old.version:
        return [*_of_conversion(old, new), *_of_steps(old, old), *_of_callers(old, new)]  # `old` has the steps of the whole code
    return [*_of_data(old, new), *_of_steps(old, new), *_of_callers(old, new)]


def judge_in_memory(old: Description, new: Description, *, can_wait: bool) -> list[Finding]:
    """The further findings without a disk, where a conversion at the switch would cost the state of each replica with the old code.

    `can_wait`: whether the new code is written to serve the active version before its `upgrade`, by `previous` or `since`.
    """
    findings = []
    if new.schema != old.schema:
        findings.append(Finding(Harm.CONVERTS_IN_MEMORY, f"the stored types of version {old.version} have changed"))
    if not can_wait and any(step.runs for step in new.steps):
        findings.append(Finding(Harm.CONVERTS_IN_MEMORY, "the new methods would run before `upgrade`"))
    return findings


def _found(harm: Harm, difference: Difference, place: str) -> Finding:
    return Finding(harm, difference.text, "" if difference.text.startswith((f"{place}:", f"{place}.")) else place)


# Stored values go from the old code to the new


def _of_data(old: Description, new: Description) -> Iterator[Finding]:
    lost = Harm.LOST_EARLY if new.code_version > old.version else Harm.LOST
    harms = {
        Effect.FAILS: Harm.UNREADABLE,
        Effect.UNKNOWN: Harm.UNREADABLE,
        Effect.FILLED: Harm.FILLED,
        Effect.VARYING: Harm.BAD_DEFAULT,
        Effect.UNFIT: Harm.BAD_DEFAULT,
    }
    for name in sorted(old.traits.keys() | new.traits.keys()):
        if old.traits.get(name) != new.traits.get(name):
            yield Finding(lost, f"{name} changes without `previous`")
    for name, was in _visible(old).items():
        if (now := new.containers.get(name)) is None:
            yield Finding(Harm.NO_CONTAINER, f"the container {name} is gone")
        elif was.kind != now.kind and {was.kind, now.kind} != {"Map", "SortedMap"}:
            yield Finding(lost, f"{name}: {was.kind} becomes {now.kind}")
        else:
            if _calls_another_method(was, now, old, new):
                yield Finding(lost, f"the timers of {name} call {now.method} instead of {was.method}")
            yield from (_found(harms.get(each.effect, lost), each, name) for each in Resolution(old, new).of(was.state, now.state, name))
    if not any(step.runs for step in new.steps):
        yield from (Finding(Harm.EMPTY, f"{name} is new") for name in _visible(new) if name not in old.containers)


def _visible(description: Description) -> dict[str, Stored]:
    """Without the container that Stretto keeps beside each `Timers`, which changes with those."""
    return {name: each for name, each in description.containers.items() if not name.endswith(HELD_SUFFIX)}


def _calls_another_method(was: Stored, now: Stored, old: Description, new: Description) -> bool:
    """Whether the methods of timers have moved. If both names are only on their own side, the method has been renamed."""
    before, after = ({each.method for each in description.containers.values()} for description in (old, new))
    return was.method != now.method and (was.method in after or now.method in before)


def _of_conversion(old: Description, new: Description) -> Iterator[Finding]:
    """An activation converts all data or none, and `stretto.services.migration` refuses to drop any. So only silent changes count."""
    if any(step.runs for step in old.steps):  # an `upgrade` has the old values at hand
        return
    for name, was in _visible(old).items():
        if (now := new.containers.get(name)) is not None:
            differences = Resolution(old, new).of(was.state, now.state, name)
            yield from (_found(Harm.LOST, each, name) for each in differences if each.effect is Effect.MISREAD)


def _of_steps(old: Description, new: Description) -> Iterator[Finding]:
    idle, kept = (Counter(step.checksum for step in each.steps if not step.runs) for each in (old, new))
    done = idle if old.version > 1 else Counter()  # no `upgrade` leads to version 1
    for step in new.steps:
        is_old = kept[step.checksum] < done[step.checksum]
        may_be_edited = bool(done) and not step.is_once
        if step.runs and step.may_write and (is_old or may_be_edited):
            yield Finding(Harm.REPEATED, f"`{step.text}`")
        elif not step.runs and kept[step.checksum] > idle[step.checksum]:
            yield Finding(Harm.SKIPPED, f"`{step.text}`")


# Arguments go from old clients to the new code, and results back


def _of_callers(old: Description, new: Description) -> Iterator[Finding]:
    added_guards = {checksum for name, checksum in new.guards.items() if name not in old.guards}
    for name, checksum in old.guards.items():
        if name not in new.guards and not (checksum and checksum in added_guards):
            yield Finding(Harm.UNGUARDED, f"the guard {name} is gone")
    yield from (Finding(Harm.BROKEN, f"{name} is gone from `errors`") for name in old.errors if name not in new.errors)
    for name, bases in new.errors.items():
        if name not in old.errors and (caught := next((base for base in bases if base in old.errors), None)):
            yield Finding(Harm.BROKEN, f"{name} is new in `errors`, so `except {caught}` would miss it")
    returned = old.records_in(*(method.result for method in old.methods.values()))
    for key, was in old.methods.items():
        if (now := new.methods.get(key)) is None:
            yield Finding(Harm.BROKEN, f"the method {was.name} is gone")
            continue
        if was.is_query and not now.is_query:
            yield Finding(Harm.WRITES, f"the query {was.name} becomes an operation")
        yield from _of_arguments(old, new, was, now, returned)
        for each in Resolution(new, old, is_backward=True).of(now.result, was.result, "the result"):
            if each.effect is not Effect.DROPPED:
                yield _found(Harm.UNKNOWN if each.effect is Effect.UNKNOWN else Harm.BROKEN, each, was.name)


def _of_arguments(old: Description, new: Description, was: Signature, now: Signature, returned: set[int]) -> Iterator[Finding]:
    differences = [*Resolution(old, new).of(was.call, now.call, was.name)]
    for each in differences:
        match each:
            case Difference(Effect.VARYING):
                yield _found(Harm.BAD_DEFAULT, each, was.name)
            case Difference(Effect.FILLED | Effect.UNFIT, _, (sent, _)):  # an unfit default harms only a stored record
                if sent != was.call.record:
                    yield _found(Harm.RESET if sent in returned and not now.is_query else Harm.FILLED, each, was.name)
            case Difference(Effect.DROPPED, _, (sent, read)) if new.code_version > old.version and not _is_renamed(each, differences):
                has_stamp = _STAMPLESS.isdisjoint(old.records[sent].traits | new.records[read].traits)
                yield _found(Harm.IGNORED if has_stamp else Harm.BROKEN, each, was.name)
            case _:
                yield _found(Harm.BROKEN, each, was.name)


def _is_renamed(dropped: Difference, differences: list[Difference]) -> bool:
    return any(each.effect is not Effect.DROPPED and each.records == dropped.records for each in differences)


def misled_methods(old: Description, new: Description) -> Iterator[str]:
    """The methods whose values a client with the new code would exchange wrongly, while the old version is active.

    Added fields and parameters do not count: the old class refuses any other value than their defaults.
    """
    for key, now in new.methods.items():
        if (was := old.methods.get(key)) is None:
            continue
        parameters = zip(new.records[now.call.record].fields, old.records[was.call.record].fields, strict=False)
        sent = [each for given, wanted in parameters for each in Resolution(new, old).of(given.shape, wanted.shape, "")]
        misreads_result = any(
            each.effect not in (Effect.UNKNOWN, Effect.DROPPED) for each in Resolution(old, new).of(was.result, now.result, "")
        )
        if misreads_result or any(
            _is_renamed(each, sent) if each.effect is Effect.DROPPED else each.effect not in (Effect.UNKNOWN, Effect.FILLED)
            for each in sent
        ):
            yield now.name
