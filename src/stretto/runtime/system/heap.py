"""Memory that this process has freed, but that the kernel still counts.

Python returns an arena only when all its objects are gone, and malloc shrinks its heap only from the end. So the size of a process hardly
falls when half of its keys are deleted. Both allocators have statistics; where those are missing, as with musl, nothing counts as free.
"""

from __future__ import annotations

import ctypes
import re
from typing import NamedTuple

from stretto.runtime.system.gc_policy import trim_heap

_process = ctypes.PyDLL(None)  # its calls hold the GIL, which Python's statistics need

_REPORT_BYTES = 16_384


class Heap(NamedTuple):
    """The bytes in use, those that are free for any allocation, and those that are free only for small Python objects."""

    live_bytes: int = 0
    malloc_free_bytes: int = 0
    python_free_bytes: int = 0


class _Mallinfo(ctypes.Structure):
    """`struct mallinfo2` of glibc 2.33."""

    _fields_ = tuple(
        (name, ctypes.c_size_t)
        for name in ("arena", "ordblks", "smblks", "hblks", "hblkhd", "usmblks", "fsmblks", "uordblks", "fordblks", "keepcost")
    )


def measure_heap() -> Heap:
    """Return free pages to the kernel, and measure the heap. This takes time in proportion to its size."""
    trim_heap()
    malloc = _Mallinfo()
    if hasattr(_process, "mallinfo2"):
        _process.mallinfo2.restype = _Mallinfo
        malloc = _process.mallinfo2()
    report = _python_report()
    live = malloc.uordblks + malloc.hblkhd + _figure(report, "bytes in allocated blocks")
    return Heap(live, malloc.fordblks, _figure(report, "bytes in available blocks") + _figure(report, "unused pools"))


def _python_report() -> str:
    """The text of `sys._debugmallocstats`, which itself can only print to standard error. Empty if it is not available."""
    if not hasattr(ctypes.pythonapi, "_PyObject_DebugMallocStats"):
        return ""
    buffer = ctypes.create_string_buffer(_REPORT_BYTES)
    _process.fmemopen.restype = ctypes.c_void_p
    file = ctypes.c_void_p(_process.fmemopen(buffer, ctypes.c_size_t(_REPORT_BYTES), b"w"))
    if file:
        ctypes.pythonapi._PyObject_DebugMallocStats(file)
        _process.fclose(file)
    return buffer.value.decode()


def _figure(report: str, label: str) -> int:
    match = re.search(rf"{label}.*= *([\d,]+)", report)
    return 0 if match is None else int(match[1].replace(",", ""))
