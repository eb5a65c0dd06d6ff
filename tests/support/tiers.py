"""The marks that follow from a test's fixtures, folder and other marks. CONTRIBUTING.md says which stage runs which mark."""

from collections import defaultdict
from functools import cache
from pathlib import Path

import pytest

lazy from stretto.lab.mutants.hunters import PYTEST
lazy from stretto.lab.mutants.table import MUTANTS

TESTS = Path(__file__).parents[1]
PROCESS_FIXTURES = {"machines", "network", "processes", "start_python", "start_stretto", "testbed"}
CHECKING = {"fuzzing", "simulation"}
"""The folders of tests/lab that check the product, and not the laboratory."""
MEASURING = {"bench", "calibration", "demo", "reproduction", "testbed"}
"""The folders of tests/lab whose processes may take real-time priority."""


def add_implied_marks(items: list[pytest.Item]) -> None:
    by_function = defaultdict(list)
    for item in items:
        by_function[item.function].append(item)
        if PROCESS_FIXTURES.intersection(item.fixturenames):
            item.add_marker("processes")
        if item.get_closest_marker("processes") and (folder := _laboratory_folder(item)) and folder not in CHECKING:
            _leave_to_release(item)
            if folder in MEASURING:
                item.add_marker("realtime")
        if "testbed" in item.fixturenames:
            item.add_marker("realtime")
        if item.get_closest_marker("realtime"):
            _leave_to_release(item)
    for cases in by_function.values():
        sampled = [case for case in cases if case.get_closest_marker("sampled") and not case.get_closest_marker("thorough")]
        for case in sampled[1:]:
            case.add_marker("thorough")
        for case in _tail(cases):
            _leave_to_release(case)


def _tail(cases: list[pytest.Item]) -> list[pytest.Item]:
    """The cases of one function that CI leaves out. Only thorough ones are among them."""
    thorough = [case for case in cases if case.get_closest_marker("thorough") and not case.get_closest_marker("release")]
    if grid := cases[0].get_closest_marker("grid"):
        count = grid.kwargs["in_ci"]
    else:
        count = 1 if cases[0].get_closest_marker("processes") else None
    if count is None or len(thorough) <= count:
        return []
    kept = diverse([case.callspec.params for case in thorough], count)
    return [case for index, case in enumerate(thorough) if index not in kept and not _is_named_by_a_mutant(case)]


def is_quick(item: pytest.Item) -> bool:
    marks = {mark.name for mark in item.iter_markers()}
    return "thorough" not in marks and ("processes" not in marks or "smoke" in marks)


def diverse(cases: list[dict[str, object]], count: int) -> set[int]:
    """The indices of `count` cases. Each is the first one whose parameters have the values that were used least."""
    uses = defaultdict(int)
    values = [[(name, id(value)) for name, value in case.items()] for case in cases]
    left = list(range(len(cases)))
    for _ in range(count):
        best = min(left, key=lambda index: sum(uses[value] for value in values[index]))
        left.remove(best)
        for value in values[best]:
            uses[value] += 1
    return set(range(len(cases))).difference(left)


def _laboratory_folder(item: pytest.Item) -> str:
    return item.path.parent.name if item.path.is_relative_to(TESTS / "lab") else ""


def _leave_to_release(item: pytest.Item) -> None:
    item.add_marker("release")
    item.add_marker("thorough")


def _is_named_by_a_mutant(case: pytest.Item) -> bool:
    return not _mutants_tests().isdisjoint((case.path, name) for name in ("", case.originalname, case.name))


@cache
def _mutants_tests() -> set[tuple[Path, str]]:
    """The files that mutants name, each with the function or case, if any."""
    tests = (test.partition("::") for mutant in MUTANTS if mutant.hunter.command == PYTEST for test in mutant.hunter.options)
    return {((TESTS / "scenarios" / file).resolve(), name) for file, _, name in tests}
