"""A service's logging set-up neither silences nor doubles a server's log, and makes no caller write to a stream that can block."""

import json
import subprocess
import sys

import pytest

PROGRAM = """
import logging, logging.config, sys
from stretto.runtime.system.logs import JsonLine, logging_to

ours, theirs = logging.getLogger("stretto.replica"), logging.getLogger("shop")
exec(sys.argv[1])
with logging_to("server.log", JsonLine()):
    ours.warning("early")
    exec(sys.argv[1])
    ours.warning("late")
    ours.debug("detail")
    theirs.warning("sold")
"""

SET_UPS = {
    "logging.config.dictConfig({'version': 1, 'root': {'level': 'CRITICAL'}})": [],
    "logging.disable(); ours.propagate = False; ours.addFilter(lambda record: False)": [],
    "logging.basicConfig(force=True)": ["sold"],
    "logging.basicConfig(); theirs.addHandler(logging.StreamHandler(sys.stdout))": ["sold"],
}

pytestmark = pytest.mark.processes


def events_with(set_up, directory):
    done = subprocess.run([sys.executable, "-c", PROGRAM, set_up], cwd=directory, capture_output=True, text=True, timeout=120, check=False)
    assert (done.returncode, done.stdout, done.stderr) == (0, "", "")
    return [json.loads(line)["event"] for line in (directory / "server.log").read_text().splitlines()]


@pytest.mark.parametrize("set_up", SET_UPS)
def test_log_has_each_line_once_after_an_early_and_a_late_set_up(tmp_path, set_up):
    assert events_with(set_up, tmp_path) == ["early", "late", *SET_UPS[set_up]]


def test_file_handler_of_a_service_keeps_its_lines(tmp_path):
    events = events_with("logging.basicConfig(filename='shop.log', format='%(message)s')", tmp_path)
    assert (tmp_path / "shop.log").read_text().split() == events == ["early", "late", "sold"]


MASKING = """
class Masking(logging.Formatter):
    def format(self, record):
        return super().format(record).replace("sold", "****")

def mask(record):
    record.msg = "****"
    return True

console = logging.StreamHandler()
"""
FAILING = "if logging.root.handlers: theirs.addHandler(console); theirs.error('sold', exc_info=ValueError('sold'))"


@pytest.mark.parametrize("logger", ["theirs", "logging.root"])
@pytest.mark.parametrize(
    ("set_up", "expected"),
    [
        ("console.setFormatter(Masking())", ["****"]),
        ("console.setFormatter(logging.Formatter('%(name)s has %(message)s'))", ["shop has sold"]),
        ("console.addFilter(mask)", ["****"]),
        ("console.addFilter(lambda record: False)", []),
    ],
)
def test_console_handler_of_a_service_decides_what_its_lines_say(tmp_path, logger, set_up, expected):
    """The handler is added last, so that the log's own handler sees the record first."""
    late_set_up = f"{MASKING}{set_up}\nif logging.root.handlers: {logger}.addHandler(console)"
    assert events_with(late_set_up, tmp_path) == ["early", "late", *expected]


def test_formatter_given_to_the_handlers_of_the_root_applies_to_the_service_alone(tmp_path):
    set_up = f"{MASKING}for handler in logging.root.handlers: handler.setFormatter(Masking('shop: %(message)s'))"
    assert events_with(set_up, tmp_path) == ["early", "late", "shop: ****"]


def test_traceback_passes_only_through_the_formatter(tmp_path):
    events_with(f"{MASKING}console.setFormatter(Masking())\n{FAILING}", tmp_path)
    log = (tmp_path / "server.log").read_text()
    assert ("ValueError: ****" in log, "sold" in log) == (True, False)


def test_failing_formatter_reveals_nothing(tmp_path):
    events_with(f"{MASKING}console.format = lambda record: int(record.msg)\n{FAILING}", tmp_path)
    log = (tmp_path / "server.log").read_text()
    assert ("could not be formatted: ValueError" in log, "sold" in log) == (True, False)
