"""`stretto gateway` as a process, and plain HTTP requests to it."""

import json
import subprocess
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from importlib import import_module
from pathlib import Path
from typing import NamedTuple

import stretto.gateway.server  # noqa: F401 (once, instead of in each fork)
from support import forks


class Gateway(NamedTuple):
    url: str
    process: subprocess.Popen

    @property
    def port(self):
        return int(self.url.rpartition(":")[2])

    @contextmanager
    def open(self, verb, path, body=None, headers=None):
        with closing(HTTPConnection("127.0.0.1", self.port, timeout=60)) as connection:
            connection.request(verb, path, body, {"Content-Type": "application/json", **(headers or {})})
            yield connection.getresponse()

    def call(self, method, body, headers=None):
        """The status and the decoded body. A dict is sent as JSON, and anything else as it is."""
        with self.open("POST", f"/call/{method}", json.dumps(body) if isinstance(body, dict) else body, headers) as response:
            return response.status, json.load(response)

    def status(self, path, headers=None):
        with self.open("GET", path, headers=headers) as response:
            return response.status


@contextmanager
def running_gateway(config, folder, *options, port=0):
    """Also checks that the gateway logs no traceback."""
    file = folder / "gateway.toml"
    file.write_text(config.to_toml())
    arguments = ["gateway", "--config", str(file), "--listen", f"127.0.0.1:{port}", *map(str, options)]
    module = config.service.partition(":")[0]
    home = Path(import_module(module).__file__).parents[module.count(".")]
    with forks.forked(arguments, cwd=home, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        try:
            line = process.stdout.readline()
            assert line, process.stderr.read()
            yield Gateway(line.split()[-1], process)
        finally:
            process.terminate()
        assert "Traceback" not in process.communicate(timeout=60)[1]
