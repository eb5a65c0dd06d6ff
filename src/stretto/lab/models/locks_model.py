"""The sequential model of the locks, with leases that do not end. Tokens are given in one order, so a state has all locks."""

from __future__ import annotations

from typing import Any, TypeAlias

from stretto.batteries.locks import LONGEST_TTL_MS, LONGEST_VALUE, MOST_PLACES, BadLease, Locks
from stretto.lab.models.common import HOUR_MS, Answer, Items, StepsModel, get, put, without

State: TypeAlias = tuple[int, Items]
"""The last token; and by name and token, the places and the value of each holder."""


def model() -> StepsModel:
    """The model of `stretto.batteries.locks`."""
    return StepsModel(
        Locks,
        {"acquire_lock": _acquire, "renew_lock": _renew, "release_lock": _release, "lock_holder": _first, "lock_holders": _holders},
        {"renew_lock", "lock_holder", "lock_holders"},
        (0, ()),
        lasting={
            "acquire_lock": lambda name, ttl_ms, places, value: ttl_ms >= HOUR_MS,
            "renew_lock": lambda name, token, ttl_ms: ttl_ms >= HOUR_MS,
        },
        comparable={
            "acquire_lock": lambda result: result[0] or False,
            "lock_holders": lambda result: tuple((holder.token, holder.value) for holder in result[0]),
        },
    )


def _acquire(state: State, name: str, ttl_ms: int, places: int, value: str) -> Answer:
    last, leases = state
    if ttl_ms > LONGEST_TTL_MS or not 1 <= places <= MOST_PLACES or len(value) > LONGEST_VALUE:
        return BadLease, state
    agreed = [others for _, (others, _) in _of(name, leases)]
    if len(agreed) >= min([places, *agreed]):
        return False, state
    return last + 1, (last + 1, put(leases, (name, last + 1), (places, value)))


def _renew(state: State, name: str, token: int, ttl_ms: int) -> Answer:
    return (BadLease if ttl_ms > LONGEST_TTL_MS else get(state[1], (name, token)) is not None), state


def _release(state: State, name: str, token: int) -> Answer:
    last, leases = state
    return (False, state) if get(leases, (name, token)) is None else (True, (last, without(leases, (name, token))))


def _first(state: State, name: str) -> Answer:
    return next((token for (_, token), _ in _of(name, state[1])), None), state


def _holders(state: State, name: str) -> Answer:
    return tuple((token, value) for (_, token), (_, value) in _of(name, state[1])), state


def _of(name: str, leases: Items) -> list[Any]:
    return [lease for lease in leases if lease[0][0] == name]
