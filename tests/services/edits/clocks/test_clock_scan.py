"""The scan for clocks and randomness."""

import re
from pathlib import Path
from textwrap import indent

import pytest

import stretto
from stretto.services.edits.clocks import clock_scan
from stretto.services.instance import ServiceInstance
from stretto.testing import check_service, local
from support.edited_services import BOOKINGS

SOURCE = """\
import dataclasses, functools, logging, os, random, secrets, sys, time, uuid
from datetime import date, datetime
from time import time as seconds
import msgspec, pydantic, stretto, edited_helpers

@dataclasses.dataclass
class Note:
    at: float = dataclasses.field(default_factory=time.time)
class Row(msgspec.Struct):
    id: str = msgspec.field(default_factory=lambda: uuid.uuid4().hex)
class Model(pydantic.BaseModel):
    at: datetime = pydantic.Field(default_factory=datetime.now)

class Lazy:
    def __getattribute__(self, name):
        raise SystemExit("the scan has run code of the service")
settings = Lazy()

def timed(method):
    @functools.wraps(method)
    def wrapper(self):
        start = time.time()
        result = method(self)
        logging.info("took %f", time.time() - start)
        return result
    return wrapper

class Base(stretto.Service):
    def touch(self):
        self.items.append(str(date.today()))

class App(Base):
    def __init__(self):
        self.items = stretto.List[str]()
    @property
    def stamp(self):
        return time.time_ns()
    def __now(self):
        return time.time()
    def log(self, text):
        self.items.append(text)
    def trace(self, text):
        print(text)
    @stretto.query
    def age(self) -> float:
        return time.time()
    @stretto.operation
    @timed
    def run(self) -> None:
"""
HELPERS = {"edited_helpers.py": "import time\ndef now(again=False):\n    return now() if again else time.time()"}
STORES_SECONDS = BOOKINGS.replace("price + 0", "int(time.time())")


def clock_warnings(service):
    return clock_scan.clock_warnings(ServiceInstance(service))


def scan(sources, body):
    return clock_warnings(sources.load(SOURCE + indent(body, " " * 8), HELPERS))


def test_a_clock_in_a_query_is_a_defect_that_excuses_no_different_writes(sources):
    instance = ServiceInstance(sources.load(SOURCE + "        pass", HELPERS))
    [defect] = clock_scan.source_defects(instance)
    assert defect.startswith("App.age: time.time()")
    assert clock_scan.clock_warnings(instance) == ()


@pytest.mark.sampled
@pytest.mark.parametrize(
    ("body", "named"),
    [
        ("self.log(seconds())", "seconds()"),
        ("self.log(datetime.now())", "datetime.now()"),
        ("self.log(time.strftime('%X'))", "time.strftime()"),
        ("self.log(random.random())", "random.random()"),
        ("self.log(time.monotonic())", "time.monotonic()"),
        ("start = time.perf_counter_ns()\nself.log(start)", "time.perf_counter_ns()"),
        ("self.log(random.Random().random())", "random.Random()"),
        ("dice = random.Random(None)\nself.log(dice.random())", "random.Random()"),
        ("self.log(random.SystemRandom(1).random())", "random.SystemRandom()"),
        ("self.log(secrets.choice('ab'))", "secrets.choice()"),
        ("self.log([os.urandom(1) for _ in 'ab'])", "os.urandom()"),
        ("self.log(edited_helpers.now())", "time.time() at edited_helpers.py:3"),
        ("self.log(self.stamp)", "time.time_ns()"),
        ("self.log(self.__now())", "time.time()"),
        ("self.log(Note())", "the default_factory of Note.at"),
        ("self.log(Row())", "uuid.uuid4()"),
        ("self.log(Model())", "the default_factory of Model.at"),
        ("from uuid import uuid4\nself.log(uuid4())", "uuid4()"),
        ("now = seconds()\nlater = now + 1\nprint(now)\nself.log(later)", "seconds()"),
        ("if seconds() > settings.deadline:\n    raise ValueError", "seconds()"),
        ("unused = self.items.append(seconds())", "seconds()"),
        ("unused = self.touch()", "date.today()"),
        ("self.log(datetime.fromtimestamp(self.now_ns / 1e9))", "datetime.fromtimestamp() at edited_app.py:50 uses the machine's time"),
        ("self.log(datetime.fromtimestamp(0, tz=None))", "datetime.fromtimestamp()"),
        ("self.log(date.fromtimestamp(0))", "date.fromtimestamp()"),
        ("self.log(time.localtime(0))", "time.localtime()"),
        ("self.log(time.mktime(settings.parts))", "time.mktime()"),
        ("self.log([at.astimezone() for at in self.items])", "at.astimezone()"),
        ("self.log(datetime(2030, 1, 1).timestamp())", "datetime(2030, 1, 1).timestamp()"),
        ("super().touch()", "date.today()"),
        ("self.log(uuid.uuid8(1))", "uuid.uuid8()"),
        ("self.log(secrets.token_hex())", "secrets.token_hex() at edited_app.py:50 differs"),
    ],
)
def test_a_clock_that_affects_the_state_is_named(sources, body, named):
    [warning] = scan(sources, body)
    assert warning.startswith(f"App.run: {named}")


@pytest.mark.parametrize(
    "body",
    [
        "self.log(self.now_ns + self.random.random() + random.Random(1).random())",
        "logging.getLogger().critical('at %s', time.time())",
        "sys.stderr.write(f'{datetime.now()}')",
        "start: float = seconds()\nself.log('x')\nif seconds() - start > 1:\n    print('slow')",
        "print(edited_helpers.now(), self.stamp, Row())",
        "self.trace(time.time())",
        "start = time.perf_counter()\nself.log('x')\nlogging.info('took %f', time.perf_counter() - start)",
        "print(time.monotonic(), random.Random().random())",
        "dice = random.Random()\ndice.seed(self.now_ns)\nself.log(dice.random())",
        "self.log(datetime.fromtimestamp(0, settings.zone).astimezone(tz=settings.zone).timestamp())",
        "self.log([datetime(2030, 1, 1, tzinfo=settings.zone).timestamp(), datetime.fromtimestamp(*settings.both)])",
        "print(datetime.fromtimestamp(0).astimezone())",
        "self.log(time.strftime('%X', time.gmtime(0)))",
        "self.log([Note(1.0), Row(id='a'), Model(**settings.fields)])",
        "seconds = int\nself.log(seconds())",
        "self.log(uuid.uuid8(1, 2, 3))",
        "self.log(seconds())  # not stored",
        "self.log(\n    edited_helpers.now(),\n)  # not stored",
    ],
)
def test_deterministic_and_only_logged_values_are_ignored(sources, body):
    assert scan(sources, body) == ()


def test_a_global_generator_that_the_operation_seeds_is_ignored(sources):
    assert clock_warnings(sources.load(OBSERVED + indent("DICE.seed(self.now_ns)\nself.times.append(DICE.random())", " " * 8))) == ()


def test_a_comment_on_a_block_exempts_only_its_own_line(sources):
    [warning] = scan(sources, "if seconds():  # not stored\n    self.log(date.today())")
    assert warning.startswith("App.run: date.today()")


OBSERVED = """\
import collections, contextlib, dataclasses, heapq, random, time
import prometheus_client, stretto
from opentelemetry import trace

tracer, GAUGE = trace.get_tracer("app"), prometheus_client.Gauge("lag", "", ["method"], registry=None)
TOTALS, RECENT = collections.Counter(), collections.deque()

class Metrics:
    def __init__(self):
        self.timings = []
    def timing(self, seconds):
        self.timings.append(seconds)
        GAUGE.labels("run").set(seconds)
    def stamp(self, row, at):
        row.at = at
metrics = Metrics()
DICE, SECURE = random.Random(), random.SystemRandom()
HANDLERS, STRATEGIES = {'paid': metrics.stamp}, {'paid': metrics}

class Journal:
    def __init__(self, times):
        self.times = times
    def note(self):
        self.times.append(time.time())

@dataclasses.dataclass
class Row:
    at: float = 0.0
@dataclasses.dataclass
class Stamped(Row):
    at: float = 0.0
    def __post_init__(self):
        self.at = time.time()

@contextlib.contextmanager
def stopwatch():
    start = time.monotonic()
    yield
    metrics.timing(time.monotonic() - start)

class App(stretto.Service):
    def __init__(self):
        self.times, self.rows = stretto.List[float](), stretto.List[Row]()
        self.gauge, self.journal = GAUGE, Journal(self.times)
        self.started = time.monotonic()
    def _latest(self):
        return RECENT[-1]
    @stretto.operation
    def run(self) -> None:
"""


@pytest.mark.parametrize(
    "body",
    [
        "GAUGE.labels('run').set(time.time())",
        "self.gauge.labels('run').inc(time.time())",
        "metrics.timing(time.time())",
        "with stopwatch():\n    self.times.append(1)",
        "with tracer.start_as_current_span('run', start_time=time.time_ns()) as span:\n    span.set_attribute('at', time.time())",
        "span = tracer.start_span('run')\nself.times.append(1)\nspan.end(time.time_ns())",
        "span = trace.get_current_span()\nif span.is_recording():\n    span.add_event('run', {'at': time.time()})",
        "trace.get_current_span().set_attribute('at', time.time())",
        "TOTALS['run'] += time.time()",
        "RECENT.append(time.time())",
        "row = self.rows[0]\nGAUGE.labels(row.at, len(self.rows)).set(time.time())",
        "at = self.times[0]\nwith tracer.start_span('run') as span:\n    span.set_attribute('at', at)\n    span.end(time.time())",
        "print('up for', time.monotonic() - self.started)",
    ],
)
def test_spans_metrics_and_unread_variables_are_ignored(sources, body):
    assert clock_warnings(sources.load(OBSERVED + indent(body, " " * 8))) == ()


@pytest.mark.sampled
@pytest.mark.parametrize(
    "body",
    [
        "self.times.append(self.started)",
        "RECENT.append(time.time())\nself.times.append(self._latest())",
        "metrics.timing(time.time())\nself.times.extend(metrics.timings)",
        "metrics.stamp(self.rows[0], time.time())",
        "HANDLERS['paid'](self.rows[0], time.time())",
        "now = time.time()\nSTRATEGIES.get('paid').stamp(self.rows[0], now)",
        "DICE.shuffle(self.rows[0].cards)",
        "self.times.append(DICE.random())",
        "self.times.append(SECURE.randrange(6))",
        "tracer.send(self, at=time.time())",
        "for row in self.rows:\n    tracer.merge(row, {'at': time.time()})",
        "row = Row()\ntracer.load({'at': time.time()}, instance=row)\nself.rows.append(row)",
        "row = tracer.validate(self.rows[0])\nrow.at = time.time()",
        "row = TOTALS.setdefault('last', self.rows[0])\nrow.at = time.time()",
        "self.journal.note()",
        "self.rows.append(Stamped())",
        "heapq.heappush(self.rows[0].heap, time.time())",
        "span = tracer.start_span('run')\nspan = self.rows[0]\nspan.at = time.time()",
        "span = tracer.start_span('run', start_time=time.time_ns())\nself.times.append(span.start_time)",
        "with tracer.start_as_current_span('run'):\n    self.times.append(time.time())",
    ],
)
def test_a_clock_that_reaches_data_by_way_of_other_objects_is_named(sources, body):
    assert len(clock_warnings(sources.load(OBSERVED + indent(body, " " * 8)))) == 1


@pytest.mark.parametrize(
    ("head", "body"),
    [
        ("lazy import uuid", "str(uuid.uuid4())"),
        ("lazy from edited_helpers import now", "now()"),
        ("lazy import edited_rules.clock", "edited_rules.clock.now()"),
        ("import edited_exports", "edited_exports.now()"),
        ("def now():\n    import edited_rules.clock\n    return edited_rules.clock.now()", "now()"),
    ],
)
def test_a_late_import_does_not_hide_a_clock(sources, head, body):
    others = {**HELPERS, "edited_rules/clock.py": HELPERS["edited_helpers.py"], "edited_exports.py": "lazy from edited_helpers import now"}
    assert len(clock_warnings(sources.load(f"{head}\n{BOOKINGS.replace('price + 0', body)}", others))) == 1


def test_a_lazy_import_that_no_operation_names_is_not_executed(sources):
    source = "lazy import edited_web\n" + BOOKINGS.replace("price + 0", "price.edited_web") + "    def serve(self): edited_web.run()"
    local(sources.load(source, {"edited_web.py": "raise SystemExit"}))


RECORDS = """\
import dataclasses, functools, logging, time, stretto

@functools.lru_cache(maxsize=1)
def first_seen():
    return time.time()

@dataclasses.dataclass
class Order:
    at: float = 0.0
    def touch(self):
        self.at = time.time()
    @property
    def age(self):
        return time.time() - self.at
    @functools.cached_property
    def read_at(self):
        return time.time()
    @property
    def expiry(self):
        return time.time() + 60

@dataclasses.dataclass
class Offer:
    expiry: float
    def is_open(self):
        return time.time() < self.expiry

class App(stretto.Service):
    def __init__(self):
        self.orders = stretto.Map[int, Order]()
    @stretto.operation
    def run(self, offer: Offer) -> float:
        order = self.orders[1]
        """


@pytest.mark.parametrize(
    "body", ["return first_seen()", "self.orders[1].touch()", "return order.age", "return order.read_at", "return offer.is_open()"]
)
def test_a_clock_in_a_cached_function_or_a_records_method_is_named(sources, body):
    [warning] = clock_warnings(sources.load(RECORDS + body))
    assert warning.startswith("App.run: time.time()")


@pytest.mark.parametrize("body", ["return order.at", "return offer.expiry", "logging.info('%f %f', order.age, first_seen())"])
def test_a_records_clock_that_only_clients_or_logs_use_is_ignored(sources, body):
    assert clock_warnings(sources.load(RECORDS + body)) == ()


def with_field(sources, field):
    head = "import datetime, pydantic, typing, edited_helpers\nfrom edited_times import LOADED as AT\nSTARTED = edited_helpers.now()\n"
    others = {**HELPERS, "edited_times.py": "import time\nLOADED = time.time()"}
    return sources.load(head + BOOKINGS.replace('"none"', f'"none"\n    {field}'), others)


@pytest.mark.parametrize("default", ["time.time()", "dataclasses.field(default=int(time.time()))", "STARTED + 1", "AT"])
def test_a_stored_default_from_a_clock_is_named(sources, default):
    [warning] = clock_warnings(with_field(sources, f"at: float = {default}"))
    assert warning.startswith("the default of Booking.at: ")


@pytest.mark.parametrize(
    "field",
    [
        "at: typing.ClassVar[float] = time.time()",
        "at: float = time.time() * 0  # not stored",
        "at: float = dataclasses.field(default=0.0, metadata={'example': time.time()})",
        "at: float = pydantic.Field(0.0, examples=[STARTED], le=time.time())",
        "at: datetime.datetime = datetime.datetime.fromtimestamp(0, datetime.UTC)",
    ],
)
def test_other_defaults_are_ignored(sources, field):
    assert clock_warnings(with_field(sources, field)) == ()


def test_a_default_within_an_annotation_is_named(sources):
    model = "class Note(pydantic.BaseModel):\n    at: typing.Annotated[float, pydantic.Field(default=time.time())]\n"
    source = f"import pydantic, time, typing\n{model}" + BOOKINGS.replace('"none"', '"none"\n    memo: Note | None = None')
    [warning] = clock_warnings(sources.load(source))
    assert warning.startswith("the default of Note.at: ")


def test_a_counter_as_a_default_factory_is_named(sources):
    source = BOOKINGS.replace('"none"', '"none"\n    number: int = dataclasses.field(default_factory=itertools.count().__next__)')
    [warning] = clock_warnings(sources.load("import itertools\n" + source))
    assert warning.startswith("App.charge: the default_factory of Booking.number")


def test_a_factory_that_no_operation_lets_run_is_ignored(sources):
    source = BOOKINGS.replace('= "none"', "= dataclasses.field(default_factory=lambda: time.ctime())")
    assert clock_warnings(sources.load(source)) == ()


@pytest.mark.parametrize("start", [local, check_service, lambda service: stretto.connect(service).close()])
def test_a_test_refuses_a_service_with_a_clock(sources, start):
    with pytest.raises(TypeError, match=r"^App has a defect:\nApp\.charge: time\.time\(\) at edited_app\.py:14 "):
        start(sources.load(STORES_SECONDS))


def test_a_failure_of_the_scan_is_ignored(sources, monkeypatch):
    monkeypatch.setattr(clock_scan, "Project", None)
    service = local(sources.load(STORES_SECONDS))
    service.charge(1, 100)
    assert service.total(1) > 100


def test_a_service_without_its_source_file_has_no_warning(sources):
    service = sources.load_from(root := sources.write(STORES_SECONDS))
    (root / "edited_app.py").unlink()
    assert clock_warnings(service) == ()


def test_the_examples_get_no_warning(sources):
    examples = Path(__file__).parents[4] / "examples"
    texts = {file: file.read_text(encoding="utf-8") for file in examples.rglob("*.py")}
    services = [(text, name) for text in texts.values() for name in re.findall(r"^class (\w+)\(.*Service\)", text, re.MULTILINE)]
    assert services
    for text, name in services:
        assert clock_scan.source_defects(ServiceInstance(sources.load(f"{text}\nApp = {name}"))) == ()
