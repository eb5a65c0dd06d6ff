"""The manual's `follow` runs in Node.js against a server that breaks its streams."""

import json
import re
import shutil
import subprocess
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from urllib.parse import parse_qs, urlsplit

import pytest

from stretto.client.http.wire import Failure
from stretto.client.subscription import Event
from stretto.gateway.json_api import _encode_event, _encode_heartbeat
from stretto.gateway.responses import EVENT_STREAM

PAGE = (Path(__file__).parents[2] / "docs/how-to/call-over-http.md").read_text()
BROWSER = """
const location = process.argv[1];
const setTimeout = (callback, _, ...values) => globalThis.setTimeout(callback, 0, ...values);
console.log = (data) => process.stdout.write(JSON.stringify(data) + "\\n");
"""


def order(position):
    return Event("orders", f"café: {position}", position, 0, b"")


@pytest.mark.processes
@pytest.mark.thorough
@pytest.mark.skipif(shutil.which("node") is None, reason="needs Node.js")
def test_follow_resumes_at_the_last_position_also_before_its_first_event():
    stopping = Failure("ClusterUnavailable", "the gateway is stopping", "not_applied")
    responses = [
        (200, _encode_heartbeat(order(1))),
        (503, b""),
        (200, _encode_event(order(2)) + _encode_event(order(3))[:-5]),
        (200, _encode_event(order(3)) + _encode_heartbeat(order(9)) + _encode_event(stopping)),
        (410, b"the events are gone"),
    ]
    positions = []

    class Gateway(BaseHTTPRequestHandler):
        def do_GET(self):
            status, body = responses[len(positions)]
            positions.append(self.headers["Last-Event-ID"] or parse_qs(urlsplit(self.path).query).get("after", [None])[0])
            self.send_response(status)
            self.send_header("Content-Type", EVENT_STREAM)
            self.end_headers()
            self.wfile.write(body)

    [example] = re.findall(r"```javascript\n(.*?)```", PAGE, re.DOTALL)
    with HTTPServer(("127.0.0.1", 0), Gateway) as server, ThreadPoolExecutor() as threads:
        threads.submit(server.serve_forever, 0.01)
        try:
            command = ["node", "--eval", BROWSER + example, f"http://127.0.0.1:{server.server_port}"]
            node = subprocess.run(command, capture_output=True, encoding="utf-8", timeout=60, check=False)
        finally:
            server.shutdown()
    assert positions == [None, "1-0-", "1-0-", "2-0-", "9-0-"]
    assert [json.loads(line)["value"] for line in node.stdout.splitlines()] == ["café: 2", "café: 3"]
    assert "Error: the events are gone" in node.stderr
