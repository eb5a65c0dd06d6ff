"""The C extensions make no invalid access, have no undefined behaviour, and leak nothing."""

import gc
import multiprocessing
import os
import shutil
import signal
import subprocess
import sys
import sysconfig
from functools import partial
from pathlib import Path
from random import Random

import pytest

import stretto
from stretto.apps.kv import KeyValueStore
from stretto.core.config import HistorySettings, Limits
from support.configurations import with_keys
from support.hosting import local_config

SOURCE = Path(stretto.__file__).parent
EXTENSIONS = [str(file.relative_to(SOURCE).with_suffix("")) for file in sorted(SOURCE.rglob("*.c"))]
TESTS = (
    "protocols/test_lone_calls.py",
    "replication/test_shortcut.py",
    "runtime/net/test_mmsg.py",
    "runtime/system/test_loop.py",
    "runtime/host/test_io_loop.py",
    "runtime/host/test_slow_syncs.py",
    "security/test_frames.py",
    "services/changes/test_write_digest.py",
)


@pytest.mark.processes
@pytest.mark.thorough
@pytest.mark.own_python
@pytest.mark.parametrize("selection", [pytest.param([], id="quick"), pytest.param(["--thorough"], id="all", marks=pytest.mark.release)])
def test_extensions_pass_their_tests_under_sanitisers(tmp_path, selection):
    """AddressSanitizer and UBSan. Every kind of bad datagram is in these tests."""
    compiler = shutil.which("gcc")
    include = Path(sysconfig.get_paths()["include"])
    if compiler is None or not (include / "Python.h").exists():
        pytest.skip("there is no gcc, or no headers of Python")
    copy = tmp_path / "stretto"
    shutil.copytree(SOURCE, copy, ignore=shutil.ignore_patterns("*.so", "__pycache__"))
    suffix = sysconfig.get_config_var("EXT_SUFFIX")
    for name in EXTENSIONS:
        options = ["-shared", "-fPIC", "-g", "-O1", "-fsanitize=address,undefined", "-fno-sanitize-recover=undefined"]
        files = [f"-I{include}", f"-I{copy / 'security'}", str(copy / f"{name}.c"), "-o", str(copy / f"{name}{suffix}"), "-ldl"]
        subprocess.run([compiler, *options, *files], check=True)
    [library] = subprocess.run([compiler, "-print-file-name=libasan.so"], capture_output=True, text=True, check=True).stdout.split()
    if not Path(library).exists():
        pytest.skip("gcc has no address sanitiser")
    environment = os.environ | {
        "LD_PRELOAD": str(Path(library).resolve()),
        "ASAN_OPTIONS": "detect_leaks=0",  # Python keeps much until it exits
        "STRETTO_PURE": "",
        "PYTHONMALLOC": "malloc",
        "PYTHONPATH": f"{tmp_path}:{Path(__file__).parents[1]}",
    }
    where = "from stretto.runtime.host import _io_loop; from stretto.security import frames; print(_io_loop.__file__, frames.IN_C)"
    loaded = subprocess.run([sys.executable, "-c", where], env=environment, capture_output=True, text=True, check=True).stdout
    assert loaded == f"{copy}/runtime/host/_io_loop{suffix} True\n"
    tests = [str(Path(__file__).parents[1] / name) for name in TESTS]
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", *selection, *tests]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout[-4_000:] + done.stderr[-4_000:]


def memory_in_use():
    """The blocks of Python's allocator, and the resident bytes, which include those of C libraries."""
    gc.collect()
    return sys.getallocatedblocks(), int(Path("/proc/self/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")


def report_memory_on_signal(reporter):
    signal.signal(signal.SIGURG, lambda *_: reporter.send(memory_in_use()))


@pytest.mark.release
@pytest.mark.thorough
@pytest.mark.processes
@pytest.mark.timeout(3_600)
def test_a_million_calls_leak_nothing(processes, tmp_path):
    """A blocking caller with keys and replicas on disk use every extension. One leaked object in 200 calls would show."""
    random = Random(1)
    reports, reporter = multiprocessing.Pipe(duplex=False)
    limits = Limits(checkpoint_operations=200)
    history = HistorySettings(max_bytes=1_000_000)  # a replica lists its snapshots in memory, so the warm-up must fill the history
    config = with_keys(local_config(3, protocol="adaptive", durability="disk", limits=limits, history=history), tmp_path)
    replicas = processes(config, partial(report_memory_on_signal, reporter)).children

    def call(count):
        for _ in range(count):
            key, choice = b"%d" % random.randrange(50), random.random()
            if choice < 0.9:
                cluster.call(KeyValueStore.get, key)
            else:
                cluster.call(KeyValueStore.put, key, random.randbytes(random.randrange(40)))
            if choice < 0.01:  # this takes the Python path, so the client's shortcut closes and opens
                cluster.start(KeyValueStore.increment, b"n").result()

    def sample():
        call(300)
        figures = [*memory_in_use()]
        for replica in replicas:
            os.kill(replica.pid, signal.SIGURG)
            figures += reports.recv()
        return figures

    def lowest_figures():
        """The log grows and shrinks between checkpoints."""
        return [min(series) for series in zip(*(sample() for _ in range(10)), strict=True)]

    with stretto.connect(config) as cluster:
        call(20_000)
        before = lowest_figures()
        call(1_000_000)
        growth = [after - earlier for earlier, after in zip(before, lowest_figures(), strict=True)]
    blocks, resident_bytes = growth[::2], growth[1::2]
    print(f"growth of the client and each replica: {blocks} blocks, {resident_bytes} bytes")
    assert max(blocks) < 5_000
    assert max(resident_bytes) < 8 << 20
