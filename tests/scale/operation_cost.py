"""Compares the CPU time of real operations, without network or disk, in this checkout and in another. It needs pydantic.

    python tests/scale/operation_cost.py OTHER_PYTHON

OTHER_PYTHON is the interpreter of the other checkout's environment. The operations are the payment of `stretto bench --workers` and the
order of the other's `examples/shop`, each with dataclasses and with pydantic models. The two processes take turns on one core, in batches
of the same calls, and a figure is that of the fastest batch. Both must end with the same results and the same snapshot.
"""

import gc
import hashlib
import os
import random
import re
import statistics
import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path
from types import ModuleType
from uuid import UUID

from order_cost import SKUS, with_dataclasses

from stretto.services.codec import ServiceCodec
from stretto.services.service import ServiceMachine

BANK = Path(__file__).resolve().parents[2] / "src/stretto/lab/bench/banks/bench_bank.py"
BATCH, BATCHES, BRANCHES, NOW_NS = 100, 60, 20, 1_800_000_000_123_456_789
LOADS = [(operation, records) for operation in ("payment", "order") for records in ("dataclasses", "pydantic")]

TO_PYDANTIC = {
    r"from dataclasses import dataclass": "from pydantic import BaseModel",
    r"@dataclass\nclass (\w+):": r"class \1(BaseModel):",
    r"\b(Teller|Account)\(branch\)": r"\1(branch=branch)",
    r"Payment\(teller, branch, account, delta, ": "Payment(teller=teller, branch=branch, account=account, delta=delta, time=",
}
"""Edits of the bank's source."""


def module_of(source):
    module = sys.modules["measured"] = ModuleType("measured")
    module.__file__ = __file__
    exec(source, vars(module))
    return module


def payments(records):
    """The service, the calls that fill it, and a function that draws a measured call."""
    source, draw = BANK.read_text(encoding="utf-8"), random.Random(0).randint
    for pattern, replacement in TO_PYDANTIC.items() if records == "pydantic" else ():
        source, count = re.subn(pattern, replacement, source)
        assert count, f"{BANK} no longer contains {pattern}"
    setup = [("open_branch", (10, 1_000))] * BRANCHES
    return (
        module_of(source).Bank,
        setup,
        lambda: ("pay", (draw(1, 1_000 * BRANCHES), draw(1, 10 * BRANCHES), draw(1, BRANCHES), draw(1, 99))),
    )


def orders(records, shop_file):
    source, draw = Path(shop_file).read_text(encoding="utf-8"), random.Random(0).getrandbits
    shop = module_of(source if records == "pydantic" else with_dataclasses(source))
    cart = shop.Cart(customer="Ada", items=[shop.Item(sku=sku, quantity=1) for sku in SKUS])
    setup = [("put_product", (sku, shop.Product(price_cents=450, stock=BATCH * BATCHES))) for sku in SKUS]
    return shop.Shop, setup, lambda: ("place_order", (UUID(int=draw(128)), cart))


def serve(operation, records, shop_file):
    """Answer each line of input with the microseconds for a call of one batch. At the end, print a hash of all outcomes."""
    service, setup, draw = payments(records) if operation == "payment" else orders(records, shop_file)
    machine, codec, outcomes = ServiceMachine(service), ServiceCodec(service), hashlib.sha256()
    for call in setup:
        machine.execute(codec.encode(*call), NOW_NS, 0)
    gc.freeze()
    for _ in sys.stdin:
        calls = [codec.encode(*draw()) for _ in range(BATCH)]
        start = time.thread_time()
        results = [machine.execute(call, NOW_NS, 0)[0] for call in calls]
        print((time.thread_time() - start) / BATCH * 1e6, flush=True)
        codec.decode(draw()[0], results[-1])  # raises if the calls fail
        outcomes.update(b"".join(results))
    print(hashlib.sha256(outcomes.digest() + machine.snapshot()).hexdigest())


def batch_us(process):
    print(file=process.stdin, flush=True)
    return float(process.stdout.readline() or sys.exit("a measuring process has failed"))


def main(other_python):
    os.sched_setaffinity(0, [min(os.sched_getaffinity(0))])
    package = subprocess.check_output([other_python, "-c", "import stretto; print(stretto.__file__)"], text=True).strip()
    shop_file = Path(package).parents[2] / "examples/shop/shop_service.py"  # this one may need features that the other lacks
    for load in LOADS:
        with ExitStack() as stack:
            commands = ([python, __file__, *load, shop_file] for python in (sys.executable, other_python))
            pair = [
                stack.enter_context(subprocess.Popen(each, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)) for each in commands
            ]
            turns = [[*map(batch_us, pair)] for _ in range(BATCHES)]
            if len({process.communicate()[0] for process in pair}) != 1:
                sys.exit(f"the outcomes of the {load[0]} with {load[1]} differ")
        ours, theirs = map(min, zip(*turns, strict=True))
        median = statistics.median(here / there for here, there in turns)
        print(f"{', '.join(load):21} {ours:5.1f} µs here, {theirs:5.1f} µs there: {ours / theirs:.2f}; median of the turns {median:.2f}")


if __name__ == "__main__":
    if tuple(sys.argv[1:3]) in LOADS:
        serve(*sys.argv[1:])
    else:
        sys.exit(main(sys.argv[1]) if len(sys.argv) == 2 and os.access(sys.argv[1], os.X_OK) else __doc__)
