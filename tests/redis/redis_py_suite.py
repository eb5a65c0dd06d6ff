"""Runs the tests of redis-py on a gateway of three replicas. Exit status 1 if one fails for a reason that the manual does not give.

    python tests/redis/redis_py_suite.py [--protocol 2] [--real] [options of pytest, such as -k pubsub]

pip fetches the source of the installed redis-py, and what its tests need. They connect to fixed ports such as 6379 and delete all keys
there. So they run in a network of their own, where only this gateway is.
"""

import argparse
import os
import re
import subprocess
import sys
import tarfile
from contextlib import ExitStack
from importlib.metadata import version
from pathlib import Path
from tempfile import TemporaryDirectory
from xml.etree import ElementTree

NEEDED = ("pytest-asyncio", "pytest-timeout", "pybreaker")
FILES = (
    *("cache", "client", "command_parser", "commands", "connection", "connection_pool", "encoding", "function", "hash"),
    *("keyspace_notifications", "lock", "monitor", "multiprocessing", "pipeline", "pubsub", "retry", "scripting"),
)
"""The tests that use one server, in `tests` and `tests/test_asyncio`. The others need modules, more servers or none."""
MARKS = "not (onlycluster or redismod or ssl or replica or cp_integration or multidb_integration)"
PORT = 6379

KNOWN = {
    "ACL": r"test_acl_|kill_filter_by_user|failed_entry_releases_connection|redacts_credentials",
    "COMMAND": r"test_command_parser\.|test_command_list|test_command_getkeysandflags",
    "CONFIG": r"\.test_auth$|test_config_[gs]et",
    "DEBUG": r"test_connection_pool\.TestConnection\.test_(busy_loading|read_only_error|oom_error|connect_(no|invalid)_)",
    "INFO": r"errorstat",
    "LATENCY": r"test_latency_",
    "MEMORY": r"test_memory_(malloc_)?stats",
    "MODULE": r"test_module_list",
    "MONITOR": r"TestMonitor\.test_lua_script",
    "REPLICAOF": r"test_replicaof",
    "SLOWLOG": r"test_slowlog_get\b",
    "XTRIM": r"test_xtrim",
    "ZRANGE": r"test_zrangestore",
    "CLUSTER": r"rejects_regular_command_after_ssubscribe",
}
"""Why tests fail: the command of which the manual says that it differs or is unknown, and the names of these tests as a pattern."""


def fetch(folder):
    """Put the tests of redis-py into a folder, with what they import."""
    pip = [sys.executable, "-m", "pip", "--quiet"]
    subprocess.run([*pip, "download", "--no-deps", "--no-binary", "redis", "--dest", folder, f"redis=={version('redis')}"], check=True)
    subprocess.run([*pip, "install", "--no-deps", "--target", folder / "packages", *NEEDED], check=True)
    with tarfile.open(next(folder.glob("redis-*.tar.gz"))) as archive:
        archive.extractall(folder)


def run(folder, protocol, is_real, options):
    """Run them, and return the name and the message of each test that has failed."""
    sys.path.insert(0, str(Path(__file__).parents[1]))
    from gateways import config_of, serving
    from oracle import Server

    from support.hosting import patient

    assert [line.split(":")[0].strip() for line in Path("/proc/net/route").read_text().splitlines()[1:]] == [], "this network has routes"
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    [source] = (path for path in folder.glob("redis-*") if path.is_dir())
    files = [file for part in ("tests", "tests/test_asyncio") for name in FILES if (file := source / part / f"test_{name}.py").exists()]
    with ExitStack() as stack:
        data = Path(stack.enter_context(TemporaryDirectory()))
        if is_real:
            stack.callback(Server(data, port=PORT).close)
        else:
            stack.enter_context(serving(patient(config_of(3)), data, "--listen", f"127.0.0.1:{PORT}"))
        report = data / "report.xml"
        command = [sys.executable, "-m", "pytest", *files, "-m", MARKS, "-q", "--tb=no", "-rN", "--disable-warnings", "--capture=fd"]
        command += [f"--protocol={protocol}", f"--junitxml={report}", *options]
        status = subprocess.run(command, cwd=source, env=os.environ | {"PYTHONPATH": str(folder / "packages")}).returncode
        assert status in (0, 1), "pytest has not run the tests"
        cases = ElementTree.parse(report).iter("testcase")
        return [
            (f"{case.get('classname')}.{case.get('name')}", problem.get("message").partition("\n")[0])
            for case in cases
            for problem in case
            if problem.tag in ("failure", "error")
        ]


def main():
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0], allow_abbrev=False)
    parser.add_argument("--protocol", choices=("2", "3"), default="3")
    parser.add_argument("--real", action="store_true", help="use the redis-server on the PATH, to compare")
    parser.add_argument("--fetched", type=Path, help=argparse.SUPPRESS)
    arguments, options = parser.parse_known_args()
    if arguments.fetched is None:
        with TemporaryDirectory(prefix="stretto-redis-py-") as folder:
            fetch(Path(folder))
            return subprocess.run(["unshare", "--map-root-user", "--net", sys.executable, *sys.argv, "--fetched", folder]).returncode
    failed = run(arguments.fetched, arguments.protocol, arguments.real, options)
    for reason, pattern in KNOWN.items():
        others = [(name, message) for name, message in failed if not re.search(pattern, name)]
        print(f"{len(failed) - len(others):4} known: {reason}")
        failed = others
    for name, message in failed:
        print(f"FAILED {name}: {message[:200]}")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
