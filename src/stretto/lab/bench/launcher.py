"""Runs a benchmark program of this checkout on the modules of any checkout.

    PYTHONPATH=OTHER/src python -P launcher.py PROGRAM [ARGUMENT...]

The program imports modules by their current names, with `from MODULE import NAME`. If the other
checkout lacks a module, its previous name is tried. Only the program's own imports are affected.
This file imports nothing from Stretto, since that would come from the other checkout.
"""

from __future__ import annotations

import builtins
import runpy
import sys
from types import ModuleType
from typing import Any

_PREVIOUS_NAMES = {
    "stretto.lab.bench": "stretto.bench",
    "stretto.lab.bench.run": "stretto.bench.run",
    "stretto.lab.models.kv_workload": "stretto.apps.kv_workload",
    "stretto.runtime.host.bursts": "stretto.runtime.bursts",
    "stretto.runtime.host.client_host": "stretto.runtime.client_host",
    "stretto.runtime.host.io_loop": "stretto.runtime.wire",
    "stretto.runtime.host.node_host": "stretto.runtime.host",
    "stretto.runtime.net.mmsg": "stretto.runtime.batching",
    "stretto.runtime.net.sockets": "stretto.runtime.sockets",
    "stretto.runtime.system.loop": "stretto.runtime.loop",
    "stretto.services.service": "stretto.core.service",
}


def command_for(program: ModuleType, *arguments: str) -> list[str]:
    """The command that runs `program` on the checkout in PYTHONPATH."""
    return [sys.executable, "-P", __file__, str(program.__file__), *arguments]


def _import(name: str, *arguments: Any) -> ModuleType:
    try:
        return __import__(name, *arguments)
    except ModuleNotFoundError:
        if name not in _PREVIOUS_NAMES:
            raise
    return __import__(_PREVIOUS_NAMES[name], *arguments)


if __name__ == "__main__":
    del sys.argv[0]
    runpy.run_path(sys.argv[0], {"__builtins__": vars(builtins) | {"__import__": _import}}, "__main__")
