"""An operation opens no file. A replica may be at its limit of files, or its release may have been replaced on the disk."""

import subprocess
import sys

import pytest

PROGRAM = """
import sys
from stretto.redis.store import RedisStore
from stretto.services.codec import ServiceCodec
from stretto.services.service import ServiceMachine, newest

codec, machines = ServiceCodec(RedisStore), [ServiceMachine(RedisStore), newest(RedisStore)]
functions = "sin cos tan asin acos atan sinh cosh tanh exp log log10".split()
script = "return tostring(math.pow(2, .5) + math.atan2(1, 2) + " + " + ".join(f"math.{name}(.5)" for name in functions) + ")"
sys.addaudithook(lambda event, arguments: event in ("open", "import") and print("opened", arguments[0]))
for machine in machines:
    result, _ = machine.execute(codec.encode("attempt", (0, 2, [b"EVAL", script.encode(), b"0"], False)), 0, 0)
    print(codec.decode("attempt", result))
"""


@pytest.mark.processes
def test_a_script_opens_no_file():
    lines = subprocess.run([sys.executable, "-c", PROGRAM], capture_output=True, text=True, timeout=120, check=True).stdout.splitlines()
    assert len(lines) == 2, lines
    assert all("8.58" in line for line in lines), lines
