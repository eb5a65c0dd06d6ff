"""Prints how the parts of a replica hang together: what they are built with, who holds whom, and what a commit calls.

python tests/replication/wiring.py                         of this tree
python tests/replication/wiring.py SRC                     of the tree whose folder src this is
python tests/replication/wiring.py --time BEFORE [AFTER]   processor time of a request in AFTER, or here, as a ratio to that in BEFORE
"""

import ast
import os
import subprocess
import sys
from pathlib import Path
from statistics import median

HERE = Path(__file__).parent.parent.parent / "src"
STARTS = 15
"""The number of starts of both servers. The layout of memory differs each time, and changes the time by a few percent."""
PAIRS = 60
"""The number of times that they take turns after a start, each with 500 requests."""

SERVER = """
import sys
from pathlib import Path
from stretto.core.config import ClusterConfig, Member
from stretto.core.protocol import BOOTSTRAP
from stretto.core.state_machine import NullMachine
from stretto.protocols.unreplicated.replica import Server
files = [Path(module.__file__) for name, module in sys.modules.items() if name.split(".")[0] == "stretto" and module.__file__]
from stretto.testing import RecordingPort
config = ClusterConfig((Member("127.0.0.1", 7000),), protocol="unreplicated")
server = Server(RecordingPort(replicas=1), config, 0, NullMachine(), BOOTSTRAP)
"""

SIZES = SERVER + "print(len(server.parts), len(files), sum(len(file.read_text('utf-8').splitlines()) for file in files))"

TIME = (
    SERVER
    + """
from time import process_time_ns
from stretto.replication.messages import OPEN_SESSION, Request
server.on_message(1 << 20, Request(1 << 20, OPEN_SESSION, 7, 0, 0, ()))
session = next(iter(server.state.sessions.records))
first = 1
while sys.stdin.readline():
    requests = [Request(1 << 20, session, number, 0, 0, (b"x",)) for number in range(first, first + 500)]
    began = process_time_ns()
    for request in requests:
        server.on_message(1 << 20, request)
    print(process_time_ns() - began, flush=True)
    first += len(requests)
    server.port.sent.clear()
"""
)


def run(program: str, src: Path) -> list[int]:
    """What a program prints that imports the package from there."""
    result = subprocess.run([sys.executable, "-c", program], env={"PYTHONPATH": str(src)}, capture_output=True, text=True, check=True)
    return list(map(int, result.stdout.split()))


def time_ratio(before: Path, after: Path) -> float:
    """The time of a request with the code of `after`, as a ratio: the median over the turns of two servers that share a processor."""
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}

    def turn(server: subprocess.Popen[str]) -> int:
        print(file=server.stdin, flush=True)
        return int(server.stdout.readline())

    with (
        subprocess.Popen([sys.executable, "-c", TIME], env={"PYTHONPATH": str(before)}, **pipes) as previous,
        subprocess.Popen([sys.executable, "-c", TIME], env={"PYTHONPATH": str(after)}, **pipes) as latter,
    ):
        return median(turn(latter) / turn(previous) for _ in range(PAIRS))


def classes(src: Path) -> dict[str, ast.ClassDef]:
    """The classes of all protocols."""
    folders = (src / "stretto" / name for name in ("replication", "protocols"))
    trees = [ast.parse(file.read_text("utf-8")) for folder in folders for file in sorted(folder.rglob("*.py"))]
    return {node.name: node for tree in trees for node in tree.body if isinstance(node, ast.ClassDef)}


def method(node: ast.ClassDef, name: str) -> ast.FunctionDef | None:
    return next((each for each in node.body if isinstance(each, ast.FunctionDef) and each.name == name), None)


def own(node: ast.expr | None) -> str:
    """The name x of an expression self.x, or an empty one."""
    return node.attr if isinstance(node, ast.Attribute) and isinstance(node.value, ast.Name) and node.value.id == "self" else ""


def called_by(state: ast.ClassDef, name: str, functions: set[str]) -> set[str]:
    """Those of the functions that a method calls, itself or by other methods of its class."""
    seen, waiting = set[str](), [name]
    while waiting:
        found = method(state, waiting.pop())
        names = {own(call.func) for call in ast.walk(found) if isinstance(call, ast.Call)} if found else set()
        waiting += names - seen
        seen |= names
    return seen & functions


def figures(src: Path) -> dict[str, object]:
    """By what is counted, how many there are."""
    found = classes(src)
    parts = [method(node, "__init__") for node in found.values() if any(ast.unparse(base) == "Part" for base in node.bases)]
    built = [part for part in parts if part is not None]
    parameters = [[each.arg for each in (*part.args.args[1:], *part.args.kwonlyargs)] for part in built]
    stored = [f"self.{name} = {name}" for names in parameters for name in names]
    lines = [ast.unparse(line) for part in built for line in part.body]
    state = found["ReplicatedState"]
    begin = method(state, "__init__")
    assert begin is not None
    assigned = [line for line in begin.body if isinstance(line, ast.AnnAssign) and "Callable" in ast.unparse(line.annotation)]
    functions = {own(line.target) for line in assigned} - {"clock"}
    count, files, loaded = run(SIZES, src)
    return {
        "functions that others assign on the state, besides persist and clock": len(functions - {"persist"}),
        "parameters of the parts' constructors": f"{sum(map(len, parameters))} of {len(built)} parts",
        "lines that only say self.x = x": sum(line in stored for line in lines),
        "parts that hold the view change": sum("view_change" in names for names in parameters),
        "parts of the unreplicated server": count,
        "files and lines that it loads": f"{files}; {loaded:,}",
        "functions of others that a commit calls": ", ".join(sorted(called_by(state, "commit_up_to", functions))),
    }


if __name__ == "__main__":
    if sys.argv[1:2] == ["--time"]:
        os.sched_setaffinity(0, {min(os.sched_getaffinity(0))})
        before, after, *_ = [*(Path(src).resolve() for src in sys.argv[2:]), HERE]
        ratios = [time_ratio(before, after) for _ in range(STARTS)]
        print(f"time for a request: {median(ratios):.3f}, from {min(ratios):.3f} to {max(ratios):.3f} in {STARTS} starts")
    else:
        for name, value in figures(Path(sys.argv[1]).resolve() if sys.argv[1:] else HERE).items():
            print(f"{name}: {value}")
