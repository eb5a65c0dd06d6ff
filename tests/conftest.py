"""What all tests share."""

import gc
import os
import signal
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from hypothesis import settings

lazy from stretto.core.config import ClusterConfig
lazy from stretto.lab.support.netns import NoNetwork
lazy from stretto.lab.torture.namespaces import Network
lazy from support.edited_services import Sources
lazy from support.hosting import Processes

pytest.register_assert_rewrite("support")

from support import forks, reserved_ports, tiers  # noqa: E402  (only a later import is rewritten)

# How long an example takes says nothing on a machine that others use too. CI draws the same examples in every run.
settings.register_profile("stretto", deadline=None, print_blob=True, derandomize=os.environ.get("CI") == "true")
settings.load_profile("stretto")

# Tests start many processes. Some environments, containers above all, forbid Python to keep bytecode: each process would then compile the
# package again, which takes four times as long as the rest of its start.
os.environ.pop("PYTHONDONTWRITEBYTECODE", None)
sys.dont_write_bytecode = False

os.environ.pop("STRETTO_CLUSTER", None)  # or commands without --config would change the developer's own cluster


@pytest.fixture
def processes(tmp_path: Path) -> Iterator[Callable[..., Processes]]:
    """Starts the replica processes of a configuration, and ends them after the test."""
    started: list[Processes] = []

    def start(config: ClusterConfig, prepare: Callable[[], object] | None = None) -> Processes:
        started.append(Processes(config, tmp_path, prepare))
        return started[-1]

    yield start
    for cluster in started:
        cluster.end()


@pytest.fixture
def small_disks(tmp_path):
    """Mounts file systems of some MB in memory."""
    mounted = []

    def mount(name, megabytes):
        directory = tmp_path / name
        directory.mkdir()
        made = subprocess.run(
            ["mount", "-t", "tmpfs", "-o", f"size={megabytes}m", "tmpfs", str(directory)], capture_output=True, check=False
        )
        if made.returncode:
            pytest.skip(f"no small file system can be mounted: {made.stderr.decode().strip()}")
        mounted.append(directory)
        return directory

    if os.geteuid():
        pytest.skip("only root can mount a small file system")
    yield mount
    for directory in mounted:
        subprocess.run(["umount", "--lazy", str(directory)], check=True)


@pytest.fixture
def network(request: pytest.FixtureRequest) -> Iterator[Network]:
    """Three replica hosts, or as many as its parameter says, and a client host.

    The test is skipped if the machine does not allow them, except on CI with root.
    """
    made = Network(f"stretto-test-{os.getpid()}", getattr(request, "param", 3))
    try:
        made.up()
    except NoNetwork as reason:
        if os.environ.get("CI") == "true" and os.geteuid() == 0:
            raise
        pytest.skip(str(reason))
    yield made
    made.down()


# The tests end commands as Ctrl-C and a closed terminal do. A background job inherits an ignored SIGINT and SIGQUIT, and one under nohup an
# ignored SIGHUP; their children would ignore these too.
signal.signal(signal.SIGINT, signal.default_int_handler)
signal.signal(signal.SIGHUP, signal.SIG_DFL)
signal.signal(signal.SIGQUIT, signal.SIG_DFL)

_END_SECONDS = 30.0


@pytest.fixture
def sources(tmp_path: Path) -> Iterator[Sources]:
    """Writes and imports editions of a service."""
    with Sources(tmp_path) as editions:
        yield editions


@pytest.fixture
def start_python() -> Iterator[Callable[..., subprocess.Popen[str]]]:
    """Starts a Python process with the given arguments and options of `Popen`. What still runs after the test is ended."""
    yield from _starting(lambda arguments, **options: subprocess.Popen([sys.executable, *arguments], **options))


@pytest.fixture
def start_stretto() -> Iterator[Callable[..., subprocess.Popen[str]]]:
    """The same for a command line of `stretto`, which begins at once, as a fork."""
    yield from _starting(forks.forked)


def _starting(begin: Callable[..., subprocess.Popen[str]]) -> Iterator[Callable[..., subprocess.Popen[str]]]:
    processes: list[subprocess.Popen[str]] = []

    def start(*arguments: str, **options: Any) -> subprocess.Popen[str]:
        processes.append(begin(arguments, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, **options))
        return processes[-1]

    yield start
    for process in processes:
        _end(process)


def _end(process: subprocess.Popen[str]) -> None:
    """SIGTERM first: a command then ends what it has started."""
    if process.poll() is None:
        process.terminate()
    try:
        process.communicate(timeout=_END_SECONDS)
    except subprocess.TimeoutExpired:
        process.kill()
        process.communicate()
    except ValueError:  # the test has read and closed the pipes
        process.wait()


def pytest_sessionstart() -> None:
    forks.pytest_threads.update(threading.enumerate())


@pytest.hookimpl(wrapper=True)  # a fixture would begin after those of wider scope, which start clusters too
def pytest_runtest_protocol():
    with reserved_ports.kept():
        return (yield)


@pytest.hookimpl(tryfirst=True)  # before the fixtures, which start clusters
def pytest_runtest_setup(item: pytest.Item) -> None:
    if any(mark.args or "reruns" in mark.kwargs for mark in item.iter_markers("flaky")):
        pytest.fail("a flaky test gets one retry, since more would hide a frequent fault: remove `reruns` from its mark")
    forks.use_forks(pytest.MonkeyPatch(), item.get_closest_marker("own_python") is None)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown(item):
    """Remove the ballasts of a test's data directories, once its processes have ended. Those of a whole run would take 17 GB."""
    directory = (getattr(item, "funcargs", None) or {}).get("tmp_path")
    try:
        return (yield)
    finally:
        for place, _, names in os.walk(directory) if directory else ():
            if "ballast" in names:
                Path(place, "ballast").unlink(missing_ok=True)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption(
        "--rewrite",
        action="store_true",
        help="write the transcripts that tests compare with, do not compare them",
    )
    parser.addoption("--thorough", action="store_true", help="also run the tests with the marks `thorough` and `processes`")
    parser.addoption("--megabytes", type=int, help="how large the state is, in tests that measure with a large one")
    parser.addoption("--minutes", type=int, default=1, help="how long to watch, in tests that show whether something grows")


@pytest.hookimpl(wrapper=True)
def pytest_collection():
    """Keep the collector of cycles away from the modules and items of all tests, which live until the end."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


@pytest.hookimpl(tryfirst=True)  # before -m selects by marks
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    longest = {"test_month.py", "test_whole_life.py"}
    items.sort(key=lambda item: item.path.name not in longest)  # they go first, or all would wait for them at the end
    tiers.add_implied_marks(items)
    if not config.getoption("--thorough"):
        config.hook.pytest_deselected(items=[item for item in items if not tiers.is_quick(item)])
        items[:] = filter(tiers.is_quick, items)
