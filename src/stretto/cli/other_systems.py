"""Recognises a command that has failed because this system is not Linux.

What a command needs depends on its arguments: `call` needs Linux unless it goes through a gateway, and macOS can verify a backup but
not make one. So no list of commands decides. A command imports what it needs before it acts, and fails there.
"""

from __future__ import annotations

import sys
from ctypes import CDLL
from traceback import walk_tb
from types import ModuleType

from stretto.core.platforms import IS_LINUX

NEEDS_LINUX = (
    "this command needs Linux: run it in a Linux container, or in WSL 2 on Windows. From here, stretto call and stretto kv reach a cluster"
    " through the URL of its gateway"
)


def needs_linux(error: Exception) -> bool:
    """Whether Stretto's own code has used a part of the standard library or the C library that this system lacks."""
    modules = (frame.f_globals.get("__name__", "").partition(".")[0] for frame, _ in walk_tb(error.__traceback__))
    if IS_LINUX or [name for name in modules if name not in sys.stdlib_module_names][-1:] != ["stretto"]:
        return False
    if isinstance(error, AttributeError):
        return isinstance(error.obj, CDLL) or (isinstance(error.obj, ModuleType) and error.obj.__name__ in sys.stdlib_module_names)
    return isinstance(error, ImportError) and error.name in sys.stdlib_module_names
