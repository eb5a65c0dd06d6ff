"""Rolls edits out, by `stretto deploy` and by plain restarts in turn, while calls store and return the number of the code that runs them.

No such call may fail, and each must have stored exactly what it has returned, also after all later faults.
"""

import asyncio
import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import msgspec

from stretto.core.errors import StrettoError
from stretto.lab.models import kv_torture
from stretto.lab.torture.load import Execute, Load
from stretto.lab.torture.returning import RETURN_SECONDS
from stretto.runtime.admin.member_status import MemberStatus
from stretto.runtime.admin.metrics import status_or_silent
from stretto.runtime.local.cluster import ClusterFailure, LocalCluster

SERVICE = "tortured_project:Store"
"""Only a user's service can be deployed, so its module is outside Stretto."""

_SOURCE = """\
from stretto.lab.models.kv_torture import StampedStore


class Store(StampedStore):
    version = {version}
    code = {code}
"""
_CODES_PER_VERSION = 3
_SESSIONS = 8
_THINK_S = 0.01
_POLL_S = 0.05
_AFTER_S = 0.1
"""For how long the calls go on after the new code has become active."""


class Project:
    """The directory of the service's module. `code`: the number of the installed edition."""

    def __init__(self, directory: Path) -> None:
        self.code = -1
        self._file = directory / f"{SERVICE.partition(':')[0]}.py"
        self.edit()

    def edit(self) -> None:
        """Install the next edition."""
        self.code += 1
        self._file.write_text(_SOURCE.format(version=1 + self.code // _CODES_PER_VERSION, code=self.code))


@contextmanager
def own_project(directory: Path) -> Iterator[Project]:
    """Create the project, and let the processes that this one starts import it."""
    directory.mkdir()
    previous = os.environ.get("PYTHONPATH", "")
    os.environ["PYTHONPATH"] = os.pathsep.join(filter(None, (str(directory), previous)))
    try:
        yield Project(directory)
    finally:
        os.environ["PYTHONPATH"] = previous


class DeployedCalls(msgspec.Struct):
    """What became of the calls around all rollouts.

    - `deployments`: the runs of `stretto deploy` that have succeeded; `rolling_restarts`: the edits that plain restarts have brought;
    - `failed`: the calls that ended with an error, except during an overload;
    - `lost`, `repeated`: those that were answered and have stored nothing, and those that have stored twice;
    - `changed`: those that have stored another code than they returned, or ran with an earlier one than had been deployed.
    """

    deployments: int = 0
    rolling_restarts: int = 0
    answered: int = 0
    failed: int = 0
    lost: int = 0
    repeated: int = 0
    changed: int = 0

    @property
    def ok(self) -> bool:
        return not (self.failed or self.lost or self.repeated or self.changed)


class Deployer:
    """The operator of a cluster that runs `project`, with callers of its own."""

    def __init__(self, cluster: LocalCluster, project: Project, load: Load, client: Execute) -> None:
        self.calls = DeployedCalls()
        self._cluster, self._project, self._load, self._client = cluster, project, load, client
        self._results: list[int | None] = []  # by the number of the call; None without a result

    async def deploy(self, is_overloaded: Callable[[], bool]) -> None:
        """Roll the next edition out. Raises ClusterFailure."""
        over = asyncio.Event()
        callers = asyncio.gather(*(self._call_until(over, is_overloaded) for _ in range(_SESSIONS)))
        self._project.edit()
        try:
            await asyncio.to_thread(self._run_command if self._project.code % 2 else self._restart_in_turn)
            await asyncio.sleep(_AFTER_S)
        finally:
            over.set()
            await callers

    def _run_command(self) -> None:
        command = [sys.executable, "-m", "stretto", "deploy", "--config", str(self._cluster.file)]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        if done.returncode:
            raise ClusterFailure(f"stretto deploy: {done.stderr.strip().rpartition('\n')[2]}")
        self.calls.deployments += 1

    def _restart_in_turn(self) -> None:
        """Do what a StatefulSet does, which knows no leader."""
        replicas = range(self._cluster.config.n)
        for index in reversed(replicas):
            self._cluster.end(index)
            self._cluster.restart(index)
            self._await(index, "is not ready", lambda status: not status.why_not_ready)
        for index in replicas:
            self._await(index, "does not run the active code", lambda status: status.is_normal and not status.is_applier)
        self.calls.rolling_restarts += 1

    def _await(self, index: int, fault: str, condition: Callable[[MemberStatus], bool]) -> None:
        deadline = time.monotonic() + RETURN_SECONDS
        while not condition(status_or_silent(self._cluster.config, index)):
            if time.monotonic() > deadline or self._cluster.state(index) != "running":
                raise ClusterFailure(f"in a rolling restart with an edit, replica {index} {fault}: {self._cluster.last_line(index)}")
            time.sleep(_POLL_S)

    async def _call_until(self, over: asyncio.Event, is_overloaded: Callable[[], bool]) -> None:
        while not over.is_set():
            number, was_overloaded = len(self._results), is_overloaded()
            deployed = self.calls.deployments + self.calls.rolling_restarts
            self._results.append(None)
            try:
                code = self._results[number] = kv_torture.code_of(await self._load.call(self._client, kv_torture.stamp(number)))
            except StrettoError:
                self.calls.failed += not (was_overloaded or is_overloaded())
            else:
                self.calls.answered += 1
                self.calls.changed += code < deployed
            await asyncio.sleep(_THINK_S)

    async def read_back(self) -> None:
        """Compare what the calls have stored with their results. Raises the error of a read."""
        for first in range(0, len(self._results), kv_torture.STAMPS_PER_READ):
            stored = kv_torture.stamps_of(await self._load.call(self._client, kv_torture.read_stamps(first), reads=True))
            for result, codes in zip(self._results[first:], stored, strict=False):
                self.calls.repeated += len(codes) > 1
                if result is not None:
                    self.calls.lost += not codes
                    self.calls.changed += bool(codes) and result not in codes
