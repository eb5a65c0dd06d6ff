"""Runs scripts and functions.

A state of Lua takes longer to make than most scripts take to run. So one is kept, with the scripts that it has compiled, and `sandbox.lua`
sees to it that nothing else is left of a run. Only its memory differs between replicas. So it may use little: a script that needs more is
taken back, with all that it has changed, and runs once more in a state of its own, whose memory has the same limit everywhere.
If it reaches that limit, it is taken back too.

A script can tell when garbage is collected: by `#` of a table with holes, by the instructions of a loop over keys, and by reaching the
limit. So from version 5 on, the kept state collects only between runs, and a state of its own only after the script has used more than
the kept one could give. Each collection is done at once, since the steps of a gradual one depend on addresses. What still depends on them
is the size of a table from which keys that are tables or functions are removed.

`version` is everywhere the active one of the store.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import cache, partial
from hashlib import sha1
from pathlib import Path
from random import Random
from typing import Any, Final, NamedTuple, NoReturn

from lupa import lua51

from stretto.redis.lua.c_locale import C_LOCALE, KEEP, use_locale
from stretto.redis.lua.functions import compute
from stretto.redis.lua.libraries import LIBRARY, SINCE_VERSION_3, LibraryError
from stretto.redis.lua.structs import STRUCT
from stretto.redis.replies import (
    NO_LIST,
    BigNumber,
    CommandError,
    Distinct,
    Failure,
    Fields,
    Pairs,
    Reply,
    Scored,
    Status,
    Text,
    number_text,
)

MOST_INSTRUCTIONS: Final = 100_000_000
"""The most instructions of a script."""
INSTRUCTIONS_OF_CALL: Final = 1_000
"""The instructions that a command counts as."""
MOST_BYTES: Final = 256 << 20
"""The memory of a script, in bytes."""
KEPT_BYTES: Final = 3 << 20
"""The memory of the state that is kept, in bytes. Another number needs another version, since it decides when garbage is first collected.

It is small because Lua hashes only 32 bytes of a string, and compares a new one with all the garbage that has the same hash.
"""
_FORMER_KEPT_BYTES = 16 << 20
"""The same before version 5."""
MOST_PARTS: Final = 4 << 20
"""The most parts that the answer of a script has."""
_MOST_COMPILED = 1_000
"""The most scripts that stay compiled."""
_STEP = 10_000
_USUAL_PAUSE, _ENDLESS_PAUSE = 200, 100_000_000
"""The memory at which Lua collects garbage again, in percent of what the last collection has left."""
_SCRIPT, _LIBRARY_OF_FUNCTIONS = 0, 1
_LEAST, _MOST = -(1 << 63), (1 << 63) - 1
_DEEPEST = 100


class Host(NamedTuple):
    """What scripts get from outside.

    `call`: executes a command; `draw()`: the randomness of the operation; `take_back()`: undoes what was done through this host.
    """

    call: Callable[[Sequence[bytes]], Reply]
    draw: Callable[[], Random]
    take_back: Callable[[], None]


def run(version: int, script: bytes, code: bytes, keys: Sequence[bytes], arguments: Sequence[bytes], host: Host) -> Reply:
    """Run the code of a script, and return its answer. Raises CommandError if it fails; what it has done remains."""
    return _run(version, host, _SCRIPT, code, keys, arguments, name=lambda: sha1(script).hexdigest())


def check(version: int, script: bytes) -> None:
    """Raises CommandError unless this can be compiled."""
    _run(version, _NOWHERE, _SCRIPT, script, None, None)


def run_function(version: int, library: bytes, name: bytes, keys: Sequence[bytes], arguments: Sequence[bytes], host: Host) -> Reply:
    """Run a function of a library, and return its answer. Raises CommandError if it fails; what it has done remains."""
    return _run(version, host, _LIBRARY_OF_FUNCTIONS, b"--" + library, name.lower(), keys, arguments, name=lambda: _shown(name))


def functions_of(version: int, library: bytes) -> list[tuple[bytes, bytes, list[bytes]]]:
    """The functions that a library registers: their names, descriptions and flags. Raises CommandError if it cannot be loaded."""
    return _run(version, _NOWHERE, _LIBRARY_OF_FUNCTIONS, b"--" + library, None)  # type: ignore[no-any-return]


class _State:
    """A state of Lua. `host` belongs to the running script. `failure`: an error of ours, which no script may catch."""

    def __init__(self, version: int, is_kept: bool) -> None:
        self._most_bytes = most_bytes = (KEPT_BYTES if version > 4 else _FORMER_KEPT_BYTES) if is_kept else MOST_BYTES
        self.version = version
        self.host = _NOWHERE
        self.failure: BaseException | None = None
        self.lua = lua = lua51.LuaRuntime(
            encoding=None,
            unpack_returned_tuples=True,
            register_eval=False,
            register_builtins=False,
            attribute_handlers=(_hide, _hide),
            max_memory=0,  # it is counted, and `sandbox.lua` says when the limit holds
        )
        self._functions = LIBRARY | STRUCT | (SINCE_VERSION_3 if version > 2 else {})
        self._random: Random | None = None
        self._codes: dict[bytes, Any] = {}
        functions: dict[bytes, Callable[..., Any]] = {
            b"call": self._call,
            b"call_many": self._call_many,
            b"random": self._draw,
            b"seed": self._seed,
            b"library": self._library,
            b"math": compute,
            b"limit": partial(lua.set_max_memory, most_bytes),
            b"unlimit": partial(lua.set_max_memory, 0),
        }
        self.begin = lua.execute(
            _sandbox(), lua.table_from(functions), MOST_INSTRUCTIONS, _STEP, INSTRUCTIONS_OF_CALL, most_bytes, version, is_kept
        )
        self._collector = lua.eval(b"collectgarbage")
        if version > 4:
            self._collector(b"setstepmul", 0)  # a step is a whole collection
            self._collector(b"setpause", _ENDLESS_PAUSE)
            self._collect()
            if not is_kept:  # twice, as the kept state may have compiled the script in an earlier run
                self._collector(b"setpause", 100 + 100 * 2 * KEPT_BYTES // self._live_bytes)
                self._collect()
                self._collector(b"setpause", _USUAL_PAUSE)

    def _collect(self) -> None:
        """Collect all garbage, and let the pause that is set begin."""
        self._collector(b"collect")
        self._live_bytes: int = self.lua.get_memory_used()

    def tidy(self) -> bool:
        """Collect garbage if that is due. Returns whether there is room for another run."""
        used_bytes: int = self.lua.get_memory_used()
        if self.version > 4 and used_bytes > min(2 * self._live_bytes, (self._live_bytes + self._most_bytes) // 2):
            self._collect()
        return used_bytes < self._most_bytes  # compiling has no limit

    def run(self, host: Host, kind: int, code: bytes, *arguments: Any) -> tuple[bytes, Any]:
        """How a script has ended, and with what. Raises LuaError if it takes too long."""
        self.host, self._random = host, None
        try:
            tables = [self.lua.table_from(each) if isinstance(each, list | tuple) else each for each in arguments]
            status, result = self.begin[kind](self._boxed(code), *tables)
        except lua51.LuaMemoryError:
            status = b"memory"
        finally:
            self._raise_shortage()
        if status == b"memory":
            return status, None
        if self.failure is not None:
            raise self.failure
        return status, _from_lua(self.version, result, [0]) if status == b"ok" else _error(result)

    def _raise_shortage(self) -> None:
        """Raise the MemoryError of a call out of Lua, which the script gets as a mere error, and may have caught.

        Lupa may meet it while it copies the arguments. It keeps the last exception, and raises that when Lua next fails with any.
        """
        self.lua.set_max_memory(0)  # a script that was stopped has left its limit on
        try:
            self.lua.globals()[b"error"](Exception())
        except Exception as error:
            if type(error) is MemoryError:
                raise

    def _boxed(self, code: bytes) -> Any:
        """A table of Lua that holds this code and, later, what it is compiled to. Passing the code itself would copy it each time."""
        box = self._codes.get(code)
        if box is None:
            if len(self._codes) == _MOST_COMPILED:
                self._codes.clear()
            box = self._codes[code] = self.lua.table_from((code,))
        return box

    def _call(self, *words: Any) -> Any:
        try:
            return _to_lua(self.lua, _reply_to(self.host.call, words))
        except BaseException as error:
            self.failure = error
            raise

    def _call_many(self, words: Any, count: int) -> Any:
        return self._call(*(words[place + 1] for place in range(count)))

    def _draw(self) -> float:
        if self._random is None:
            self._random = self.host.draw()
        return self._random.random()

    def _seed(self, number: Any) -> None:
        self._random = Random(repr(number))

    def _library(self, name: bytes, null: Any, *arguments: Any) -> Any:
        try:
            result = self._functions[name](self.lua, null, arguments)
            return (True, *result) if isinstance(result, tuple) else (True, result)
        except LibraryError as error:
            return False, str(error).encode("utf-8", "surrogateescape")


_kept: list[_State] = []
"""The state that is kept, if there is one."""


def _run(version: int, host: Host, kind: int, code: bytes, *arguments: Any, name: Callable[[], str] = str) -> Reply:
    """Run one of the functions that `sandbox.lua` returns. `name()`: what errors call the script."""
    former_locale = use_locale(C_LOCALE if version > 4 else KEEP)
    try:
        state = _kept.pop() if _kept else None
        if state is None or state.version != version:
            state = _State(version, is_kept=True)
        status, result = state.run(host, kind, code, *arguments)
        if status == b"memory":
            host.take_back()
            state = _State(version, is_kept=False)
            status, result = state.run(host, kind, code, *arguments)
            if status == b"memory":
                bytes(MOST_BYTES)  # raises MemoryError if the system, and not the script's limit, may have refused the memory
        elif state.tidy():
            _kept.append(state)
    except MemoryError:
        raise
    except lua51.LuaError:  # all others are caught in Lua, where this one stops everything
        raise CommandError("ERR the script takes too long; what it has changed remains") from None
    finally:
        use_locale(former_locale)
    if status == b"ok":
        return result
    if status == b"memory" and version > 3:
        host.take_back()
        raise CommandError("ERR the script needs too much memory; it has changed nothing")
    if status == b"memory":
        raise CommandError("ERR the script needs too much memory; what it has changed remains")
    text, where = result
    if status == b"compile":
        about = "Error compiling script (new function): " if kind == _SCRIPT else "Error compiling function: "
        raise CommandError(f"ERR {about}{text}")
    if host is _NOWHERE:
        raise CommandError(f"ERR Error registering functions: {text}")
    raise CommandError(f"{text} script: {name()}, on {where}." if where else text)


def _refuse(*_: Any) -> NoReturn:
    raise AssertionError("a library does this while it is loaded")


_NOWHERE: Final = Host(_refuse, _refuse, lambda: None)

_SANDBOX: Final = Path(__file__).with_name("sandbox.lua").read_bytes()
"""The source of the sandbox. It is read now: within an operation, a failure would give this replica another result than the others."""


@cache
def _sandbox() -> bytes:
    """The program of the sandbox, compiled, since reading it takes longer than most scripts do."""
    compiled: bytes = lua51.LuaRuntime(encoding=None).execute(b"return string.dump(assert(loadstring(..., '=sandbox')))", _SANDBOX)
    return compiled


def _hide(*_: Any) -> Any:
    raise AttributeError("objects of the host have no attributes")


def _is_table(value: Any) -> bool:
    return bool(lua51.lua_type(value) == "table")


def _shown(value: Any) -> str:
    return value.decode("utf-8", "surrogateescape") if isinstance(value, bytes) else str(value)


def _error(result: Any) -> tuple[str, str]:
    """The text of an error, and where it has happened, or ""."""
    if not _is_table(result):
        return _shown(result), ""
    text, source, line = (result[name] for name in (b"err", b"source", b"line"))
    return _shown(text) if isinstance(text, bytes) else "ERR unknown error", f"{_shown(source)}:{line}" if line else ""


def _reply_to(call: Callable[[Sequence[bytes]], Reply], words: Sequence[Any]) -> Reply:
    if not words:
        return Failure(b"ERR Please specify at least one argument for this redis lib call")
    command = []
    for word in words:
        kind = type(word)
        if kind is bytes:
            command.append(word)
        elif kind is int or kind is float:
            command.append(number_text(word))
        else:
            return Failure(b"ERR Lua redis lib command arguments must be strings or integers")
    return call(command)


def _to_lua(lua: Any, reply: Reply) -> Any:
    """An answer as scripts get it: as it is in RESP2, with false for null, and tables for a status or an error."""
    kind = type(reply)
    if kind is bytes or kind is int:
        return reply
    if reply is None or reply is NO_LIST:
        return False
    if kind is Status:
        return lua.table_from({b"ok": bytes(reply)})
    if kind is Failure:
        return lua.table_from({b"err": bytes(reply)})
    if kind is float:
        return number_text(reply)
    if isinstance(reply, bytes):
        return bytes(reply)
    if kind is Fields:
        return lua.table_from(list(reply.texts))
    if kind is dict or kind is Scored:
        reply = [part for pair in (reply.items() if kind is dict else reply) for part in pair]
    return lua.table_from([part if type(part) is bytes else _to_lua(lua, part) for part in reply])


def _from_lua(version: int, value: Any, count: list[int], depth: int = 0) -> Reply:
    """What a script returns as an answer. A table is an array up to its first nil, or says what it is. `count`: of the parts so far."""
    if value is None or value is False or isinstance(value, bytes):
        return None if value is False else value
    if isinstance(value, int | float):
        return int(value) if _LEAST <= value <= _MOST else _LEAST
    if not _is_table(value):
        return None
    count[0] += 1
    if depth > _DEEPEST or count[0] > MOST_PARTS:
        raise CommandError("ERR reached lua stack limit")
    for name, kind in ((b"err", Failure), (b"ok", Status)):
        if isinstance(text := value[name], bytes):
            return kind(text.replace(b"\r", b" ").replace(b"\n", b" "))
    if isinstance(number := value[b"double"], int | float):
        return float(number)
    if version > 2 and isinstance(text := value[b"big_number"], bytes):
        return BigNumber(text.replace(b"\r", b" ").replace(b"\n", b" "))
    if version > 2 and _is_table(verbatim := value[b"verbatim_string"]) and isinstance(text := verbatim[b"string"], bytes):
        return Text(text)
    if _is_table(pairs := value[b"map"]):
        if version > 2:
            ordered = sorted((pair for pair in pairs.items() if isinstance(pair[0], bytes | int | float)), key=lambda pair: repr(pair[0]))
            return Pairs([_from_lua(version, part, count, depth + 1) for part in pair] for pair in ordered)
        found_pairs = [(key, _from_lua(version, item, count, depth + 1)) for key, item in pairs.items() if type(key) in (bytes, int)]
        return dict(sorted(found_pairs, key=repr))
    if _is_table(members := value[b"set"]):
        return Distinct(sorted((_from_lua(version, member, count, depth + 1) for member in members), key=repr))
    found: list[Reply] = []
    while (item := value[len(found) + 1]) is not None:
        if isinstance(item, bytes):
            found.append(item)
        else:
            found.append(_from_lua(version, item, count, depth + 1))
    count[0] += len(found)
    return found
