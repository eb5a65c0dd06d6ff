"""A thread that dies before it runs is an error of `start`, and no wait without end."""

import subprocess
import sys

import pytest

PROGRAM = """
import threading
from concurrent.futures import ThreadPoolExecutor
from stretto.runtime.system.threads import detect_failed_starts

def without_memory(thread):
    raise MemoryError

detect_failed_starts()
sound, threading.Thread._bootstrap = threading.Thread._bootstrap, without_memory
with ThreadPoolExecutor() as executor:
    for start in (threading.Thread().start, lambda: executor.submit(int)):
        try:
            start()
        except RuntimeError as error:
            print(error)
    print(threading.active_count())
    threading.Thread._bootstrap = sound
    print(executor.submit(int, "7").result())
for _ in range(200):  # one that has run and ended already has not failed
    threading.Thread().start()
"""


@pytest.mark.processes
def test_a_thread_without_memory_fails_to_start_and_the_next_one_runs():
    done = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, text=True, timeout=120, check=True)
    assert done.stdout.splitlines() == [*["can't start new thread: out of memory"] * 2, "1", "7"]
