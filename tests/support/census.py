"""The command `stretto`, in a process that writes a census of its objects to the file `census-PID` on SIGWINCH."""

import gc
import json
import os
import signal
from collections import Counter
from pathlib import Path

from stretto.cli.main import main
from stretto.runtime.system import gc_policy


def by_type(objects):
    return Counter(f"{type(each).__module__}.{type(each).__qualname__}" for each in objects)


def write_census(*_):
    """Count and free the cycles that only a full collection finds."""
    gc.collect(1)
    gc.set_debug(gc.DEBUG_SAVEALL)
    gc.collect()
    gc.set_debug(0)
    unreachable = by_type(gc.garbage)
    gc.garbage.clear()
    gc.collect()
    collects_all = gc.isenabled() and gc.get_threshold() == DEFAULT_THRESHOLDS
    file = Path(f"census-{os.getpid()}.part")
    file.write_text(json.dumps({"unreachable": unreachable, "alive": by_type(gc.get_objects()), "collects_all": collects_all}))
    file.rename(file.stem)


if __name__ == "__main__":
    DEFAULT_THRESHOLDS = gc.get_threshold()
    gc_policy._WORK = 0  # as in a busy replica, whatever outlives an iteration becomes old
    signal.signal(signal.SIGWINCH, write_census)
    main()
