"""Distributes tests over the workers of pytest-xdist, so that only a few tests with real processes run at once."""

from __future__ import annotations

import re
from collections import OrderedDict
from functools import cache
from pathlib import Path

from xdist.scheduler import LoadGroupScheduling

TESTS = Path(__file__).parent

_PROCESS_API = re.compile(r"\b(subprocess|multiprocessing|LocalCluster|stretto\.(cli|lab\.(cli|testbed|torture)))\b")
_IMPORT = re.compile(r"^\s*(?:from|import) (\w+)", re.MULTILINE)
_FIXTURE = re.compile(r"^@pytest\.fixture.*\ndef (\w+)", re.MULTILINE)
_PARAMETERS = re.compile(r"(?:^def \w+|usefixtures)\(([^)]*)", re.MULTILINE)


@cache
def uses_processes(file: Path) -> bool:
    """Whether a test file may start processes, judged by its source and that of the helpers and fixtures that it uses."""
    files = [file]
    for each in files:
        if _PROCESS_API.search(_source(each)):
            return True
        files.extend(_helpers(each).difference(files))
    return False


@cache
def _helpers(file: Path) -> set[Path]:
    """The test modules that a file imports, and each conftest.py from which it takes a fixture."""
    source = _source(file)
    folders = [folder for folder in file.parents if folder.is_relative_to(TESTS)]
    imported = {folder / f"{name}.py" for folder in folders for name in _IMPORT.findall(source)}
    parameters = set(re.findall(r"\w+", " ".join(_PARAMETERS.findall(source))))
    conftests = (folder / "conftest.py" for folder in folders)
    return imported | {conftest for conftest in conftests if parameters.intersection(_FIXTURE.findall(_source(conftest)))}


@cache
def _source(file: Path) -> str:
    return file.read_text(encoding="utf-8") if file.is_file() else ""


class Scheduling(LoadGroupScheduling):
    """The first `--process-workers` workers run the tests with processes, and then help the other workers with the rest."""

    def __init__(self, config, log):
        super().__init__(config, log)
        self._process_workers = config.getoption("--process-workers") or self.numnodes
        self._is_sorted = False

    def _uses_processes(self, group):
        return any(uses_processes(self.config.rootpath / test.partition("::")[0]) for test in self.workqueue[group])

    def _sort(self):
        """Groups with processes are taken from the front of the queue and the others from its back, each kind in its original order."""
        front = [group for group in self.workqueue if self._uses_processes(group)]
        back = [group for group in reversed(self.workqueue) if not self._uses_processes(group)]
        self.workqueue = OrderedDict((group, self.workqueue[group]) for group in front + back)
        self._is_sorted = True

    def _assign_work_unit(self, node):
        if not self._is_sorted:
            self._sort()
        if node not in [each for each in self.nodes if not each.shutting_down][: self._process_workers]:
            last = next(reversed(self.workqueue))
            if self._uses_processes(last):
                node.shutdown()
                return
            self.workqueue.move_to_end(last, last=False)
        super()._assign_work_unit(node)

    def _reschedule(self, node):
        super()._reschedule(node)
        if self._pending_of(self.assigned_work[node]) == 1:  # a worker starts a test only when it knows the next one
            super()._reschedule(node)

    def remove_node(self, node):
        """Go on after a worker has died. pytest-xdist 3.8 would hand out its finished tests again, and then wait for ever."""
        waiting = [(tests, name) for tests in self.assigned_work[node].values() for name, is_done in tests.items() if not is_done]
        fatal = None
        if waiting:
            tests, fatal = waiting[0]
            tests[fatal] = True  # it is reported as failed
        self.assigned_work[node] = {group: tests for group, tests in self.assigned_work[node].items() if not all(tests.values())}
        super().remove_node(node)
        return fatal
