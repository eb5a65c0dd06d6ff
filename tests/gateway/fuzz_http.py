"""`make fuzz-http`: schemathesis sends valid and invalid calls to a gateway of the example shop, for SECONDS from SEED.

It fails at a status of 5xx, or at a response that differs from the OpenAPI document.
"""

import os
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory

SHOP = Path(__file__).resolve().parents[2] / "examples/shop"
BIN = Path(sys.executable).parent
CHECKS = "not_a_server_error,status_code_conformance,content_type_conformance,response_schema_conformance,unsupported_method"


def main(seconds, seed):
    with TemporaryDirectory() as folder, ExitStack() as stack:
        options = {"cwd": folder, "env": {**os.environ, "PYTHONPATH": str(SHOP), "no_proxy": "*"}}
        subprocess.run([BIN / "stretto", "cluster", "init", "--service", "shop_service:Shop", "--no-multicast"], check=True, **options)
        stack.callback(subprocess.run, [BIN / "stretto", "cluster", "down"], **options)
        subprocess.run([BIN / "stretto", "cluster", "up"], check=True, **options)
        serve = [BIN / "stretto", "gateway", "--config", "cluster.toml", "--listen", "127.0.0.1:0"]
        gateway = stack.enter_context(subprocess.Popen(serve, stdout=subprocess.PIPE, text=True, **options))
        stack.callback(gateway.terminate)
        url = gateway.stdout.readline().split()[-1]
        # A short timeout is a valid way to get a 504, and a stream never ends.
        Path(folder, "schemathesis.toml").write_text('[parameters]\n"query.timeout_ms" = 60000\n')
        search = ["--exclude-path", "/events", "--checks", CHECKS, "--max-time", seconds, "--seed", seed, "--suppress-health-check", "all"]
        status = subprocess.run([BIN / "schemathesis", "run", f"{url}/openapi.json", *search], **options).returncode
    if status:
        print(f"replay with: make fuzz-http SECONDS={seconds} SEED={seed}")
    return status


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
