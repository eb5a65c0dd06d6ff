"""What had another name is found by that too: in programs, in files, and in what commands print as JSON."""

from __future__ import annotations

import json
from importlib import import_module

import msgspec
import pytest

from stretto.cli.main import run
from stretto.lab.fuzzing import corpus
from stretto.lab.simulation.spec import SimulationSpec
from stretto.moved import FUNCTIONS, MODULES


@pytest.mark.parametrize("former", MODULES)
def test_a_former_module_is_the_present_one(former):
    assert import_module(former) is import_module(MODULES[former])


@pytest.mark.parametrize("former", FUNCTIONS)
def test_a_former_function_is_the_present_one(former):
    module, _, name = former.rpartition(".")
    assert getattr(import_module(module), name) is getattr(import_module(module), FUNCTIONS[former])


def test_released_limits_can_be_imported_by_their_previous_names():
    from stretto.batteries.counters import MOST_AT_ONCE
    from stretto.batteries.locks import MOST_PLACES
    from stretto.batteries.queues import MOST_ATTEMPTS, MOST_PRIORITY
    from stretto.batteries.records import MOST_LISTED
    from stretto.transactions.participant import MOST_VALUE_BYTES

    assert (MOST_AT_ONCE, MOST_PLACES, MOST_LISTED) == (1_000_000, 1_000, 1_000)
    assert (MOST_ATTEMPTS, MOST_PRIORITY, MOST_VALUE_BYTES) == (10, 1_000_000_000, 32_768)


def test_simulations_report_former_metrics_too(capsys):
    assert run(["simulate", "--operations", "20", "--json"]) == 0
    [*_, metrics] = json.loads(capsys.readouterr().out)["metrics"]
    assert metrics["tip"] == metrics["last_position"] > 0


def test_a_corpus_with_former_settings_is_read(tmp_path):
    spec = SimulationSpec("adaptive")
    kept = msgspec.to_builtins(corpus.Entry("an old run", spec))
    kept["spec"]["limits"]["max_held_requests"] = kept["spec"]["limits"].pop("max_pending_requests")
    (tmp_path / "failed.json").write_text(json.dumps(kept), "utf-8")
    assert [entry.spec for entry in corpus.load(tmp_path)] == [spec]
