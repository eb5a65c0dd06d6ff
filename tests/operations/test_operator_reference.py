"""The messages, warnings and metrics that the pages for operators name exist."""

import ast
import re
from runpy import run_path

import pytest
from manual_machines import ROOT, commands, section

from stretto.runtime.admin.health import KINDS

PACKAGE = ROOT / "src" / "stretto"


def first_column(text):
    """The quoted terms in the first column of the tables in a text."""
    cells = re.findall(r"^\| (.*?) \|", text, re.MULTILINE)
    assert cells
    return re.findall(r"`([^`]+)`", " ".join(cells))


def string_literals(path):
    """The strings of a module, without its docstrings."""
    nodes = list(ast.walk(ast.parse(path.read_text(encoding="utf-8"))))
    docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
    return {node.value for node in nodes if isinstance(node, ast.Constant) and isinstance(node.value, str) and node not in docstrings}


@pytest.mark.thorough
def test_quoted_messages_and_log_events_are_in_the_source():
    modules = [path for package in ("core", "replication", "runtime", "services", "storage") for path in (PACKAGE / package).rglob("*.py")]
    strings = set().union(*map(string_literals, modules))
    messages = set(first_column(section("troubleshoot#Messages"))) - {"Connection refused"}  # that one is the system's
    assert {message for message in messages if not any(message in string for string in strings)} == set()
    events = re.findall(r"^- `([^`]+)`(?: and `([^`]+)`)?", section("monitor#The log"), re.MULTILINE)
    assert events
    assert {event for pair in events for event in pair if event} - strings == set()


def test_every_warning_is_listed_under_its_severity():
    page = run_path(str(ROOT / "docs" / "reference.py"))["expand"](section("monitor#Warnings"))
    assert re.findall(r"^`(\w+)` \((\w+)\)\n: \S", page, re.MULTILINE) == [(kind.name, kind.severity) for kind in KINDS]


def test_named_metrics_exist():
    exporter = (PACKAGE / "runtime" / "admin" / "prometheus.py").read_text(encoding="utf-8")
    named = re.findall(r"`(stretto_\w+)`", section("overload") + section("monitor"))
    assert named
    assert [name for name in named if f'"{name}"' not in exporter] == []


def test_the_command_without_systemd_is_that_of_the_unit():
    unit = (ROOT / "deploy" / "stretto@.service").read_text(encoding="utf-8")
    [command] = commands("deploy#Without systemd")
    assert f"/{command}\n" in unit.replace("%i", "10.0.0.1:7000").replace(" --config /etc/stretto/cluster.toml", "")
