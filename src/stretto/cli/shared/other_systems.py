"""Recognises a command that has failed because this system is not Linux.

What a command needs depends on its arguments: `call` needs Linux unless it goes through a gateway, and macOS can verify a backup but
not make one. So no list of commands decides. A command imports what it needs before it acts, and fails there.
"""

import sys
from ctypes import CDLL
from traceback import walk_tb
from types import ModuleType

from stretto.core.platforms import IS_LINUX

NEEDS_LINUX = (
    "this command needs Linux: run it in a Linux container, or in WSL 2 on Windows. From here, stretto call and stretto kv reach a cluster"
    " through the URL of its gateway"
)


def needs_linux(error: ImportError | AttributeError) -> bool:
    """Whether this system lacks a C function, or a part of the standard library that Stretto's own code has used."""
    if IS_LINUX:
        return False
    if isinstance(error, AttributeError) and not isinstance(error.obj, ModuleType):
        return isinstance(error.obj, CDLL)
    module = error.name if isinstance(error, ImportError) else vars(error.obj)["__name__"]
    frame, _ = list(walk_tb(error.__traceback__))[-1]
    return module in sys.stdlib_module_names and frame.f_globals.get("__name__", "").startswith("stretto.")
