"""The HTTP endpoints of the dashboard: its files, and the data that the page fetches each second."""

from __future__ import annotations

import logging
from collections import defaultdict
from importlib.resources import files

import msgspec

from stretto.dashboard.history import MAX_ROWS, History, Members, Row
from stretto.runtime.admin.health import completes_calls, warned
from stretto.runtime.admin.member_status import MethodStats
from stretto.runtime.admin.prometheus import CONTENT_TYPE, Exposition
from stretto.runtime.admin.status import described, orders_by_placement, statuses_of, timers_of
from stretto.runtime.net.http_server import JSON, NOT_FOUND, Response, WebServer

_FILES = {
    "/": ("page.html", "text/html; charset=utf-8"),
    "/page.css": ("page.css", "text/css; charset=utf-8"),
    "/page.js": ("page.js", "text/javascript; charset=utf-8"),
    "/uPlot.min.css": ("uPlot.min.css", "text/css; charset=utf-8"),
    "/uPlot.iife.min.js": ("uPlot.iife.min.js", "text/javascript; charset=utf-8"),
}


def serving_dashboard(host_port: tuple[str, int], history: History, *, insecure: bool = False) -> WebServer:
    """The server of the page at (host, port); if `insecure`, under any host name. Raises ConfigurationError if it cannot listen there."""
    folder = files("stretto.dashboard")
    pages = {page: Response(folder.joinpath(name).read_bytes(), kind) for page, (name, kind) in _FILES.items()}

    def respond(path: str) -> Response:
        page, _, query = path.partition("?")
        if page == "/data":
            return Response(data(history, _number(query.removeprefix("after="))), JSON)
        if page == "/metrics":
            return Response(_exposed(history), CONTENT_TYPE)
        return pages.get(page, NOT_FOUND)

    return WebServer(host_port, respond, logging.getLogger("stretto.dashboard"), key="--listen", checks_host=not insecure)


def _number(text: str) -> float:
    try:
        return float(text)
    except ValueError:
        return 0.0


def _exposed(history: History) -> bytes:
    """The dashboard's own metrics, in Prometheus format."""
    last = history.rows[-1] if history.rows else None
    calls = {} if last is None else {"call_ms": {"p50": last.median_ms, "p99": last.p99_ms}}
    return Exposition().text(calls, warned(*history.state)).encode()


def _methods(members: Members) -> dict[str, MethodStats]:
    """The highest counters of each method that has any. A sum would count an operation once per replica."""
    reported = defaultdict(list)
    for status in statuses_of(members):
        for name, stats in status.methods.items():
            if any(counters := msgspec.structs.astuple(stats)):
                reported[name].append(counters)
    return {name: MethodStats(*map(max, zip(*rows, strict=True))) for name, rows in reported.items()}


def data(history: History, after_s: float) -> bytes:
    """The page's data as JSON: the rows after `after_s`, and the current value of everything else."""
    config, members = history.state
    found = warned(config, members)
    return msgspec.json.encode(
        {
            **{key: getattr(config, key) for key in ("name", "protocol", "service", "durability")},
            "columns": Row._fields,
            "most": MAX_ROWS,
            "rows": [row for row in tuple(history.rows) if row.time_s > after_s],
            "events": [event._asdict() for event in tuple(history.events)],
            "members": [{key: value for key, value in member.items() if key != "metrics"} for member in described(config, members)],
            "methods": _methods(members),
            "timers": timers_of(config, members),
            "replicas": config.n,
            "orders_by_placement": orders_by_placement(config, members),
            "calls_complete": completes_calls(found),
            "warnings": [text for _, text in found],
        }
    )
