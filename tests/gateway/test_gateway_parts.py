"""Readiness, pipelines and relays of the gateway, against a scripted backend."""

import asyncio
from time import monotonic
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

import stretto
from stretto.client.subscription import BEHIND, FIRST, Event
from stretto.gateway import pipeline, readiness, rollout, subscriptions

MINUTE_NS = 60 * 10**9


class Backend:
    cluster_tag = 1
    progress_s = float("-inf")

    def __init__(self, outcome_of=None):
        self.outcome_of, self.submitted, self.probes = outcome_of, [], []

    def note_progress(self):
        self.progress_s = monotonic()

    def submit(self, operation, done, timeout_ns, order):
        self.submitted.append(operation)
        asyncio.get_running_loop().call_soon(lambda: done(self.outcome_of(operation)))

    async def execute(self, *call):
        self.probes.append(asyncio.Future())
        await self.probes[-1]
        self.note_progress()


def test_gateway_stays_ready_while_the_cluster_is_slow_or_overloaded(monkeypatch):
    monkeypatch.setattr(readiness, "_WAIT_S", 0)
    monkeypatch.setattr(readiness, "_PROBE_AFTER_S", -1)

    async def main():
        backend = Backend()
        check = readiness.Readiness(backend).check
        seen = [await check()]
        for error in (None, stretto.ClusterOverloaded(), stretto.ClusterUnavailable(), None):
            await asyncio.sleep(0)
            backend.probes[-1].set_exception(error) if error else backend.probes[-1].set_result(None)
            await asyncio.sleep(0)
            seen.append(await check())
        return seen

    assert asyncio.run(main()) == [False, True, True, False, True]


def test_labelled_gateway_is_ready_from_the_switch_to_its_label_on(monkeypatch):
    def ask_present_members(config):
        return config, [{"metrics": {"status": "normal", "in_service": True, "active_code": active.pop(0)}}]

    async def main():
        backend = Backend()
        backend.execute = AsyncMock(side_effect=lambda *call: backend.note_progress())
        check = readiness.Readiness(backend, lambda: rollout.is_rolled_out(SimpleNamespace(n=1), "shop:2")).check
        backend.note_progress()
        return [await check() for _ in range(3)]

    active = ["5f3a09c2+shop:1", "5f3a09c2+shop:2", "5f3a09c2+shop:3"]
    monkeypatch.setattr(rollout, "ask_present_members", ask_present_members)
    monkeypatch.setattr(readiness, "_WAIT_S", 60)
    assert asyncio.run(main()) == [False, True, True]


def run_pipeline(backend, calls):
    """The outcomes, and the most calls that were submitted but not written."""
    written, ahead = [], []

    async def write(outcomes):
        ahead.append(len(backend.submitted) - len(written))
        written.extend(outcomes)

    asyncio.run(pipeline.Pipeline(backend, range(calls), MINUTE_NS, 10_000).run(write))
    return written, max(ahead)


@pytest.fixture
def small_limits(monkeypatch):
    monkeypatch.setattr(pipeline, "MAX_UNREAD_BYTES", 100_000)
    monkeypatch.setattr(pipeline, "_WINDOW_BYTES", 50 * 1_024)


@pytest.mark.parametrize(("size", "window"), [(1, 50), (10_000, 10)])
def test_pipeline_window_follows_the_size_of_results(small_limits, size, window):
    results = [number.to_bytes(size) for number in range(200)]
    assert run_pipeline(Backend(results.__getitem__), 200) == (results, window)


def test_pipeline_drops_only_the_results_beyond_its_memory(small_limits):
    outcomes, _ = run_pipeline(Backend(lambda number: number.to_bytes(1 if number < 10 else 10_000)), 100)
    assert [type(outcome) for outcome in outcomes] == [bytes] * 20 + [stretto.ClusterOverloaded] * 40 + [bytes] * 40
    assert outcomes[20].may_have_happened


def test_pipeline_goes_on_after_a_lost_result(small_limits):
    outcomes = [stretto.RequestTimeout(), *[b""] * 29]
    assert run_pipeline(Backend(outcomes.__getitem__), 30)[0] == outcomes


def test_pipeline_submits_nothing_after_an_unknown_outcome(small_limits):
    backend = Backend(lambda number: stretto.ClusterUnavailable())
    assert [outcome.may_have_happened for outcome in run_pipeline(backend, 30)[0]] == [True] * 10 + [False] * 20
    assert len(backend.submitted) == 10


def test_relay_pauses_for_a_slow_reader_and_stays_before_its_queue():
    make = Mock()
    relay = subscriptions.Relay(make)
    _, take, _ = make.call_args.args
    assert not all(take([Event("large", b"", position, 0, b"")]) for position in range(1, 100))
    assert (relay.position.position, relay.position.number) == (1, -1)


@pytest.mark.parametrize(("wakeups", "has_queue", "ends"), [([FIRST], True, True), ([FIRST, BEHIND], True, False), ([FIRST], False, False)])
def test_only_the_stream_of_a_first_waiter_ends(monkeypatch, wakeups, has_queue, ends):
    monkeypatch.setattr(subscriptions, "_TURN_S", 0)
    monkeypatch.setattr(subscriptions, "_MIN_TURN_S", 0)

    async def main():
        make = Mock()
        relay = subscriptions.WaiterRelay(make, has_queue)
        make.call_args.args[1](wakeups)
        await asyncio.sleep(0.001)
        assert relay.has_ended == make.return_value.close.called == ends

    asyncio.run(main())
