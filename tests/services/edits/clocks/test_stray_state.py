"""The scan for globals and plain attributes that calls both change and read."""

from textwrap import dedent, indent

import pytest

from stretto.services.edits.clocks.stray_state import _Scanner
from stretto.services.instance import ServiceInstance
from stretto.testing import local

SOURCE = """\
import collections, dataclasses, functools, heapq, itertools, logging, re, types
import prometheus_client, stretto, edited_shared
from edited_shared import SHARED

number, last, item, NUMBERS = 0, None, "tea", itertools.count()
SEEN, RECENT, CACHE, GROUPS, CALLS = set(), [], {{}}, {{"a": []}}, collections.Counter()
FLAGS = types.SimpleNamespace(is_open=False)
GAUGES = {{"run": prometheus_client.Gauge("runs", "", registry=None)}}

@dataclasses.dataclass(slots=True)
class Till:
    cents: int = 0
    notes: list[str] = dataclasses.field(default_factory=list)
    def add(self, cents): self.cents += cents
    def renumber(self): self.cents = next(NUMBERS)
RULES = {{"a": Till()}}

@dataclasses.dataclass
class Ticket:
    number: int = dataclasses.field(default_factory=lambda: next(NUMBERS))

class View:
    def __init__(self, cell): self.cell = cell
    @property
    def total(self): return self.cell.value
    @total.setter
    def total(self, value): self.cell.value = value

{helper}

class App(stretto.Service):
    count, table = 0, {{}}
    def __init__(self):
        self.cell, self.tills, self.till = stretto.Cell[int](0), stretto.Map[int, Till](), Till()
        self.view, self.by_kind, self.till.cents = View(self.cell), types.SimpleNamespace(all={{"a": self.tills}}), 1
    @stretto.query
    def read(self) -> int:
        return self.till.cents + len(self.till.notes) + self.view.total + len(item) + self.count + len(GROUPS["a"]) + len(RULES)
    @stretto.operation
    def run(self, key: int) -> None:
{body}
"""
SHARED = {"edited_shared.py": "SHARED, level = [], 0\ndef size():\n    return len(SHARED) + level"}


def load(sources, body, helper=""):
    return sources.load(SOURCE.format(body=indent(body, " " * 8), helper=dedent(helper)), SHARED)


def scan(sources, body, helper=""):
    """Unlike `stray_state`, this raises the scan's own failures."""
    return [*_Scanner(ServiceInstance(load(sources, body, helper))).findings()]


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("body", "named"),
    [
        ("global number\nnumber += 1\nself.cell.value = number", "number"),
        ("global last\nself.cell.value = last or 0\nlast = key", "last"),
        ("global last\nif last is None:\n    last = key\nself.cell.value = last", "last"),
        ("global last\nif not last:\n    last = True\n    self.cell.value += 1", "last"),
        ("global last\nif last is None:\n    last = self.cell.value\nself.cell.value = last", "last"),
        ("self.cell.value = next(NUMBERS)", "NUMBERS"),
        ("self.cell.value = Ticket().number", "NUMBERS"),
        ("self.tills[key].renumber()", "NUMBERS"),
        ("if key in SEEN:\n    raise ValueError\nSEEN.add(key)", "SEEN"),
        ("seen = SEEN\nseen.add(key)\nself.cell.value = len(SEEN)", "seen"),
        ("heapq.heappush(RECENT, key)\nself.cell.value = RECENT[0]", "RECENT"),
        ("GROUPS['a'].append(key)", "GROUPS"),
        ("del GROUPS['a']", "GROUPS"),
        ("RULES['a'].cents = key", "RULES"),
        ("self.cell.value = self.table.setdefault(key, self.cell.value)", "self.table"),
        ("if FLAGS.is_open:\n    raise ValueError\nFLAGS.is_open = True", "FLAGS.is_open"),
        ("FLAGS.is_open = True\nreturn FLAGS", "FLAGS.is_open"),
        ("global last\nif not last:\n    last = True\nself.cell.value = int(last)", "last"),
        ("if key not in CACHE:\n    CACHE[key] = key * key\nself.cell.value = len(CACHE)", "CACHE"),
        ("is_new = False\nif key not in SEEN:\n    SEEN.add(key)\n    is_new = True\nself.cell.value = is_new", "SEEN"),
        ("if key not in SEEN:\n    SEEN.add(key)\n    self.cell.value += 1", "SEEN"),
        ("counts = CACHE.setdefault(key, [0])\ncounts[0] += 1\nself.cell.value = counts[0]", "CACHE"),
        ("counts = GROUPS.setdefault('a', [])\ncounts.append(key)", "GROUPS"),
        ("SEEN.add(key)\nif len(SEEN) > 1:\n    try:\n        pass\n    finally:\n        self.cell.value = 1", "SEEN"),
        ("App.count += 1", "App.count"),
        ("type(self).count += 1", "type(self).count"),
        ("self.till.cents += 1", "self.till.cents"),
        ("self.till.add(1)", "self.cents"),
        ("self.till.notes.append('a')", "self.till.notes"),
        ("SHARED.append(key)\nself.cell.value = edited_shared.size()", "SHARED"),
        ("edited_shared.level = key\nself.cell.value = edited_shared.size()", "edited_shared.level"),
    ],
)
def test_a_variable_that_calls_change_and_read_is_named(sources, body, named):
    [defect] = scan(sources, body)
    assert defect.startswith(f"{named} is changed at edited_app.py:")


@pytest.mark.sampled
@pytest.mark.parametrize(
    "body",
    [
        "global number\nnumber += 1\nCALLS['run'] += 1\nlogging.info('%d %d', number, CALLS['run'])",
        "global last\nlast = max(last or 0, key)",
        "global last\nif not last:\n    last = True\n    logging.warning('once')",
        "self.table[key] = self.table.get(key, 0) + 1",
        "RECENT.append(key)\nwhile len(RECENT) > 100:\n    RECENT.pop(0)",
        "CALLS[key] += 1\nfor name, count in CALLS.items():\n    logging.info('%s %d', name, count)",
        "if key not in GAUGES:\n    GAUGES[key] = prometheus_client.Gauge(f'g{key}', '')\nGAUGES[key].inc()",
        "logging.info('call %d', next(NUMBERS))",
        "self.view.total += 1",
        "self.by_kind.all['a'][key] = Till()\nself.cell.value = len(self.by_kind.all['a'])",
        "self.tills[key].add(1)\nself.tills[key].notes.append('a')\ntill = self.tills[key]\ntill.cents = 2",
        "self.cell.value = Ticket(key).number",
        "RULES['a'].update(self.tills[key])",
        "groups = GROUPS.copy()\ngroups['a'] = 2\nGROUPS.copy().update(groups)",
        "self.cell.value = sum(item for item in (1, 2))",
        "global last\nif last is None:\n    import decimal\n    last = decimal\nself.cell.value = int(last.Decimal(key))",
        "if not CACHE:\n    for each in range(9):\n        CACHE[each] = each * each\nself.cell.value = CACHE[key]",
        "global last, number\nif not number:\n    last = dict(a=1)\n    number = 1\nself.cell.value = last['a']",
        "if key not in CACHE:\n    CACHE[key] = key * key\nself.cell.value = CACHE[key]",
        "RECENT.append(key)\nGAUGES['run'].set(len(RECENT))",
        "timing = CACHE.setdefault(key, [0, 0])\ntiming[0] += 1",
        "GROUPS['a'] = []  # not stored",
    ],
)
def test_metrics_copies_constants_and_stored_records_are_no_state(sources, body):
    assert scan(sources, body) == []


@pytest.mark.parametrize(
    "helper",
    [
        "@functools.cache\ndef compute(n):\n    return n * n",
        "def compute(n):\n    if n not in CACHE:\n        CACHE[n] = n * n\n    return CACHE[n]",
        """
        def compute(n):
            if n < 2:
                return n
            if n in CACHE:
                CALLS["hit"] += 1
                return CACHE[n]
            result = compute(n - 1) + compute(n - 2)
            CACHE[n] = result
            return result
        """,
        """
        def compute(n, power=2):
            key = n, power
            if (found := CACHE.get(key)) is None:
                if len(CACHE) > 100:
                    CACHE.clear()
                found = CACHE[key] = n**power
            return found
        """,
        """
        def memoized(function):
            results = {}
            def wrapper(*arguments):
                try:
                    return results[arguments]
                except KeyError:
                    results[arguments] = function(*arguments)
                    return results[arguments]
            return wrapper
        compute = memoized(lambda n: n * n)
        """,
        """
        def sample():
            global number
            number += 1
            if number % 100:
                return
            logging.info("%d calls", number)
        def compute(n):
            sample()
            return n
        """,
        """
        class Rates:
            shared, percent = None, 20
            @classmethod
            def get(cls):
                if cls.shared is None:
                    cls.shared = cls()
                return cls.shared
        compute = lambda n: n * Rates.get().percent
        """,
    ],
)
def test_a_helper_may_keep_a_pure_result_or_a_metric(sources, helper):
    assert scan(sources, "self.cell.value = compute(key)", helper) == []


@pytest.mark.parametrize(
    "flush",
    [
        "STATSD.sendto(str(RECENT).encode(), ('localhost', 8125))",
        "try:\n    STATSD.sendall(str(RECENT).encode())\nexcept OSError:\n    logging.exception('lost')",
        "with open('metrics', 'a') as file:\n    file.write(str(RECENT))",
        "pathlib.Path('metrics').write_text(str(RECENT))",
    ],
)
def test_a_buffer_of_metrics_may_go_to_a_socket_or_a_file(sources, flush):
    body = f"RECENT.append(key)\nif len(RECENT) >= 100:\n{indent(flush, '    ')}\n    RECENT.clear()"
    assert scan(sources, body, "import pathlib\nSTATSD = None") == []


@pytest.mark.parametrize(
    "helper",
    [
        "def compute(n, cell):\n    if n not in CACHE:\n        CACHE[n] = cell.value\n    return CACHE[n]",
        "def compute(n, cell):\n    if n in CACHE:\n        return 0\n    CACHE[n] = 1\n    return 1",
        "def compute(n, cell):\n    if n in CACHE:\n        raise ValueError\n    CACHE[n] = 1\n    return CACHE[n]",
        "def compute(n, cell):\n    CACHE[n] = CACHE.get(n, 0) + 1\n    return CACHE[n]",
        "def compute(n, cell):\n    count = CACHE.get(n, 0)\n    count += 1\n    CACHE[n] = count\n    return count",
        "till = Till()\nadd = till.add\ncompute = lambda n, cell: add(n) or till.cents",
        "def compute(n, cell):\n    global number\n    number = number + 1\n    return number",
        """
        def counter():
            count = 0
            def compute(n, cell):
                nonlocal count
                count += 1
                return count
            return compute
        compute = counter()
        """,
        """
        class Numbers:
            last = 0
            @classmethod
            def draw(cls):
                cls.last += 1
                return cls.last
        compute = lambda n, cell: Numbers.draw()
        """,
    ],
)
def test_a_helper_whose_result_depends_on_earlier_calls_is_named(sources, helper):
    assert len(scan(sources, "self.cell.value = compute(key, self.cell)", helper)) == 1


@pytest.mark.parametrize(
    "helper",
    [
        """
        OUTBOX = queue.Queue()
        def measure(n):
            RECENT.append(n)  # not stored
            if len(RECENT) > 100:
                OUTBOX.put(list(RECENT))
                RECENT.clear()  # not stored
        """,
        """
        def measure(n):
            if n not in CACHE:
                CACHE[n] = [0, 0]  # not stored
            CACHE[n][0] += 1  # not stored
            sums = CACHE[n]
            sums[1] += n
        """,
        """
        def measure(n):
            CALLS[n] += 1  # not stored
            lines = []
            for name, count in CALLS.items():
                lines.append(f"{name} {count}")
            logging.info(", ".join(lines))
        """,
        """
        def counter(name):
            return CACHE.setdefault(name, Till())  # not stored
        def measure(n):
            counter("calls").cents += 1
        """,
        """
        class Timer:
            began = total = 0
            def start(self):
                self.began = time.monotonic()  # not stored
            def stop(self):
                return time.monotonic() - self.began  # not stored
        TIMER = Timer()
        def measure(n):
            TIMER.start()
            logging.info("%f", TIMER.stop())
        """,
        """
        def measure(n):
            now = time.monotonic()  # not stored
            RECENT.append(now)  # not stored
            while RECENT[0] < now - 60:
                RECENT.pop(0)  # not stored
            logging.info("%d calls a minute", len(RECENT))
        """,
    ],
    ids=["queue", "alias", "report", "registry", "timer", "window"],
)
def test_a_metric_that_the_scans_cannot_follow_is_told_its_exemption(sources, helper):
    helper = "import queue, time\n" + dedent(helper)
    with pytest.raises(TypeError, match=r"only a metric, .* `# not stored`"):
        local(load(sources, "measure(key)", helper.replace("# not stored", "")))
    local(load(sources, "measure(key)", helper))


def test_a_test_refuses_state_in_a_global_and_names_the_remedies(sources):
    with pytest.raises(TypeError, match=r"NUMBERS is changed at edited_app\.py:\d+ and read at .* a Cell or Map, .* functools\.cache"):
        local(load(sources, "self.cell.value = next(NUMBERS)"))
