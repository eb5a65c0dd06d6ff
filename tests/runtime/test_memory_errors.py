"""The C extensions under an address sanitiser, which ends a process that reads or writes where it must not."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import sysconfig
from pathlib import Path

import pytest

import stretto

SOURCE = Path(stretto.__file__).parent
EXTENSIONS = [str(file.relative_to(SOURCE).with_suffix("")) for file in sorted(SOURCE.rglob("*.c"))]
TESTS = (
    "replication/test_normal_case.py",
    "runtime/net/test_mmsg.py",
    "runtime/system/test_loop.py",
    "runtime/host/test_io_loop.py",
    "security/test_frames.py",
)


@pytest.mark.thorough
@pytest.mark.own_python
def test_no_datagram_causes_an_out_of_bounds_access(tmp_path):
    """Every kind of bad datagram is in these tests."""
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
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", *tests]
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout[-4_000:] + done.stderr[-4_000:]
