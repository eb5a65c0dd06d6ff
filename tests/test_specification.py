"""The specification still fits the code, as far as that can be checked without TLC. `make spec` checks the rest."""

import re
from importlib import import_module
from pathlib import Path
from pkgutil import resolve_name

import pytest
from click.testing import CliRunner

SPEC = Path(__file__).parents[1] / "spec"
TEXT = (SPEC / "Adaptive.tla").read_text(encoding="utf-8")
EXTENSIONS = "".join((SPEC / name).read_text(encoding="utf-8") for name in ("Settled.tla", "Doubt.tla", "Effects.tla", "Switch.tla"))


@pytest.fixture
def check(monkeypatch):
    monkeypatch.syspath_prepend(SPEC)
    return import_module("check")


@pytest.mark.parametrize("name", re.findall(r"Code: (.*)", TEXT + EXTENSIONS))
def test_function_named_by_the_specification_exists(name):
    assert callable(resolve_name(f"stretto.{name}"))


def test_every_action_names_a_function():
    next_state = TEXT.partition("\nNext ==")[2].partition("\n\n")[0]
    actions = set(re.findall(r"(?m)(\w+)(?:\(.*\))?$", next_state))
    assert {"SendQuery", "Accept", "Start"} <= actions <= set(re.findall(r"Code: .*\n(\w+)", TEXT))


@pytest.mark.thorough
def test_recorder_sees_the_steps_of_a_run(check):
    """It wraps private methods, which a refactoring may rename or bypass."""
    actions = set()
    for seed in range(3):
        steps, violation = check.record("adaptive", 3, seed)
        assert violation is None
        actions |= {step["action"] for step in steps}
        entered = dict.fromkeys(range(3), 0)
        for step in steps:
            if step["action"] in ("Start", "Enter"):
                entered[step["replica"]] = step["view"]
            assert step["action"] != "Accept" or step["view"] == entered[step["replica"]], "a log has changed outside the wrapped methods"
    assert actions >= {"Accept", "Match", "Commit", "Vote", "Start", "Enter", "Write", "Read"}


@pytest.mark.thorough
def test_check_says_where_to_get_tlc(check):
    result = CliRunner().invoke(check.main, env={"TLA2TOOLS": None})
    assert result.exit_code == 2
    assert "Download tools/tla2tools.jar" in result.output
