"""The bank in PostgreSQL: prepared statements, binary results, and a connection for each concurrent caller.

Blocking callers use psycopg. Tasks use asyncpg, which takes less CPU time than psycopg's asynchronous connections.
"""

from collections.abc import Sequence
from functools import partial
from types import SimpleNamespace
from typing import Any

lazy import asyncpg
lazy import psycopg

from stretto.core.errors import StrettoError
from stretto.lab.bench.writer import Target

# Free space in each page lets an update stay there and leave the index alone. Unlike pgbench, every form locks the hot rows last.
_SCHEMA = """
create table branches (bid int primary key, balance int, filler char(88)) with (fillfactor = 10);
create table tellers (tid int primary key, bid int, balance int, filler char(84)) with (fillfactor = 10);
create table accounts (aid int primary key, bid int, balance int, filler char(84)) with (fillfactor = 90);
create table history (tid int, bid int, aid int, delta int, mtime timestamp, filler char(22));
insert into branches select n, 0 from generate_series(1, {0}) n;
insert into tellers select n, (n - 1) / {1} + 1, 0 from generate_series(1, {0} * {1}) n;
insert into accounts select n, (n - 1) / {2} + 1, 0, '' from generate_series(1, {0} * {2}) n;

create function pay(a int, t int, b int, d int) returns int language plpgsql as $$
declare result int;
begin
  update accounts set balance = balance + d where aid = a returning balance into result;
  insert into history values (t, b, a, d, current_timestamp);
  update tellers set balance = balance + d where tid = t;
  update branches set balance = balance + d where bid = b;
  return result;
end $$;

create procedure pay_early(a int, t int, b int, d int, in out result int default null) language plpgsql as $$
begin
  perform set_config('synchronous_commit', 'off', true);
  result := pay(a, t, b, d);
  commit;
  perform pg_logical_emit_message(true, '', '');  -- the least that makes the second commit wait, and so for the first one too
end $$;
"""
_BOOKS = """
select (select sum(balance) from accounts), (select sum(balance) from tellers), (select sum(balance) from branches), sum(delta), count(*)
from history
"""

Statements = Sequence[tuple[str, Sequence[int]]]
"""Each text, with the positions of its parameters among the arguments of the call."""

_BALANCE: Statements = [("select balance from accounts where aid = $1", [0])]
_PAY: dict[str, Statements] = {
    "statements": [
        ("begin", []),
        ("update accounts set balance = balance + $2 where aid = $1 returning balance", [0, 3]),
        ("insert into history values ($1, $2, $3, $4, current_timestamp)", [1, 2, 0, 3]),
        ("update tellers set balance = balance + $2 where tid = $1", [1, 3]),
        ("update branches set balance = balance + $2 where bid = $1", [2, 3]),
        ("commit", []),
    ],
    "function": [("select pay($1, $2, $3, $4)", [0, 1, 2, 3])],
    "early": [("call pay_early($1, $2, $3, $4)", [0, 1, 2, 3])],
}


def _login(target: Target) -> dict[str, Any]:
    return {"host": target["host"], "port": target["port"], "user": "bench", "password": target["password"]}


def _open(target: Target, **options: Any) -> Any:
    options["options"] = f"-csearch_path={target.get('form', 'public')}"  # each form has a schema of its own
    return psycopg.connect(**_login(target), dbname="postgres", sslmode="disable", gssencmode="disable", autocommit=True, **options)


def connect(target: Target) -> Any:
    idle: list[Any] = []

    def run(statements: Statements, *arguments: int) -> None:
        try:
            cursor = idle.pop()
        except IndexError:
            cursor = _open(target, prepare_threshold=0, cursor_factory=psycopg.RawCursor).cursor(binary=True)
        for text, positions in statements:
            if cursor.execute(text, [arguments[position] for position in positions]).rownumber is not None:
                cursor.fetchone()
        idle.append(cursor)

    return SimpleNamespace(pay=partial(run, _PAY[target["form"]]), balance=partial(run, _BALANCE))


async def connect_async(target: Target) -> Any:
    idle: list[Any] = []
    open_another = partial(
        asyncpg.connect, **_login(target), database="postgres", ssl=False, server_settings={"search_path": target["form"]}
    )

    async def run(statements: Statements, *arguments: int) -> None:
        connection = idle.pop() if idle else await open_another()
        for text, positions in statements:
            await connection.fetchval(text, *[arguments[position] for position in positions])
        idle.append(connection)

    return SimpleNamespace(pay=partial(run, _PAY[target["form"]]), balance=partial(run, _BALANCE))


def execute(target: Target, text: str) -> list[Any]:
    """Run SQL on a connection of its own. Returns the first row, if there is one. Raises StrettoError."""
    try:
        with _open(target) as connection:
            cursor = connection.execute(text)
            return [] if cursor.rownumber is None else list(cursor.fetchone())
    except psycopg.Error as error:
        raise StrettoError(f"PostgreSQL: {error}") from None


def load(target: Target) -> None:
    execute(target, f"create schema {target['form']};" + _SCHEMA.format(*target["sizes"]))
    execute(target, "vacuum (freeze, analyze) branches, tellers, accounts")


def books(target: Target) -> list[int]:
    return execute(target, _BOOKS)
