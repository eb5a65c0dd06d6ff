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
