"""`stretto redis import` and `export`: everything that a real Redis holds comes into a cluster and back, and errors are reported."""

import asyncio
import re
import shutil
import signal
import subprocess
import time
from collections.abc import Iterator
from contextlib import closing
from itertools import count
from pathlib import Path
from typing import Any

import hiredis
import msgspec
import pytest
from gateways import Server, config_of, serving
from oracle import Store, running_server

import redis
from stretto.core.errors import ConfigurationError
from stretto.core.state_machine import encode
from stretto.redis.migrate import Connection, Copying, connect
from stretto.redis.store import Answer
from support.forks import forked

pytestmark = [
    pytest.mark.xdist_group("redis copying"),
    pytest.mark.skipif(shutil.which("redis-server") is None, reason="redis-server is not installed: apt-get install redis-server"),
]


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    with serving(config_of(1, protocol="unreplicated"), tmp_path_factory.mktemp("redis")) as made:
        yield made


@pytest.fixture
def real(cluster: Server) -> Iterator[redis.Redis]:
    """A real Redis; the cluster is empty."""
    cluster.client().flushall()
    with running_server() as server, redis.Redis("127.0.0.1", server.port) as client:
        yield client


FUNCTION = "#!lua name=lib\nredis.register_function('seven', function() return 7 end)"


def begin(folder: Path, direction: str, url: str, *options: str) -> subprocess.Popen[str]:
    command = ["redis", direction, url, "--config", str(folder / "cluster.toml"), *options]
    return forked(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)


def stretto(folder: Path, direction: str, url: str, *options: str) -> tuple[int, str, str]:
    """Exit status, output and errors of a command."""
    process = begin(folder, direction, url, *options)
    output, errors = process.communicate(timeout=120)
    return process.returncode, output.strip(), errors.strip()


def url_of(client: redis.Redis) -> str:
    return f"redis://127.0.0.1:{client.connection_pool.connection_kwargs['port']}"


def fill(client: redis.Redis) -> None:
    """Values of all types, some of which need several pages."""
    pipeline = client.pipeline(transaction=False)
    for number in range(250):
        pipeline.set(f"string {number}", bytes([number]) * number, px=10_000_000 if number % 2 else None)
    numbers = range(1_300)
    pipeline.rpush("list", *numbers)
    pipeline.sadd("set", *numbers, b"\0\xff")
    pipeline.hset("hash", mapping={f"field {number}": number for number in numbers})
    pipeline.zadd("sorted", {f"member {number}": number / 7 for number in numbers})
    pipeline.zadd("ends", {"low": float("-inf"), "high": float("inf")})
    pipeline.geoadd("places", (13.361389, 38.115556, "Palermo"))
    pipeline.pfadd("count", *numbers)
    for number in numbers:
        pipeline.xadd("stream", {"n": number}, id=f"{number // 3 + 1}-{number % 3}")
    pipeline.xadd("empty", {"a": "b"}, id="5-5")
    pipeline.xdel("empty", "5-5")
    pipeline.xgroup_create("stream", "readers", "100-0", entries_read=300)
    pipeline.xgroup_createconsumer("stream", "readers", "idle")
    pipeline.execute()
    client.function_load(FUNCTION, replace=True)
    with redis.Redis.from_url(f"{url_of(client)}/3") as other:
        other.set("elsewhere", 1)


def contents(client: redis.Redis) -> dict[bytes, object]:
    """All values, and whether they expire."""
    found: dict[bytes, object] = {}
    for key in sorted(client.scan_iter()):
        kind = client.type(key)
        value: object
        match kind:
            case b"string":
                value = client.get(key) if key != b"count" else client.pfcount(key)
            case b"list":
                value = client.lrange(key, 0, -1)
            case b"set":
                value = client.smembers(key)
            case b"hash":
                value = client.hgetall(key)
            case b"zset":
                value = client.zrange(key, 0, -1, withscores=True)
            case _:
                facts = client.xinfo_stream(key)
                names = ("last-generated-id", "entries-added", "max-deleted-entry-id", "groups")
                groups = [(group["name"], group["last-delivered-id"], group["entries-read"]) for group in client.xinfo_groups(key)]
                consumers = [each["name"] for name, *_ in groups for each in client.xinfo_consumers(key, name)]
                value = client.xrange(key), [facts[name] for name in names], groups, consumers
        found[key] = (kind, value, 9_000_000 < client.pttl(key) <= 10_000_000)
    return found


@pytest.mark.release
@pytest.mark.processes
@pytest.mark.thorough
def test_everything_comes_into_the_cluster_and_back(cluster: Server, real: redis.Redis) -> None:
    fill(real)
    expected = contents(real)
    done = stretto(cluster.cluster.folder, "import", url_of(real))
    assert done == (0, "260 keys copied", "")
    assert contents(cluster.client()) == expected
    assert cluster.client(db=3).get("elsewhere") == b"1"
    assert cluster.client().fcall("seven", 0) == 7
    real.flushall()
    real.function_flush()
    done = stretto(cluster.cluster.folder, "export", url_of(real))
    assert done == (0, "260 keys copied", "")
    assert contents(real) == expected
    assert real.fcall("seven", 0) == 7
    done = stretto(cluster.cluster.folder, "export", url_of(real) + "/1")
    assert done == (2, "0 keys copied", "functions refused: ERR Library 'lib' already exists: lib")


@pytest.mark.processes
def test_keys_that_are_there_are_only_replaced_if_asked(cluster: Server, real: redis.Redis) -> None:
    real.rpush("a", 1, 2)
    real.set("b", "new")
    cluster.client().rpush("a", 3)
    done = stretto(cluster.cluster.folder, "import", url_of(real) + "/0")
    assert done == (2, "1 key copied", "already there, and only replaced with --replace: a")
    assert cluster.client().lrange("a", 0, -1) == [b"3"]
    done = stretto(cluster.cluster.folder, "import", url_of(real), "--replace")
    assert done == (0, "2 keys copied", "")
    assert cluster.client().lrange("a", 0, -1) == [b"1", b"2"]


@pytest.mark.processes
def test_keys_that_only_the_target_has_are_counted(cluster, real):
    real.mset({"kept": "old", "deleted since": "old"})
    cluster.client().set("kept", "new")
    done = stretto(cluster.cluster.folder, "export", url_of(real), "--replace")
    assert done == (0, "1 key copied", "the target has 1 key more than the source: a copy deletes nothing")


@pytest.mark.processes
def test_keys_that_cannot_be_copied_are_reported(cluster: Server, real: redis.Redis) -> None:
    real.config_set("proto-max-bulk-len", 64 << 20)
    real.setrange("large", 17 << 20, "x")
    status, _, errors = stretto(cluster.cluster.folder, "import", url_of(real))
    assert status == 2
    assert errors.startswith("refused: ERR a command of")
    assert errors.endswith(": large")


@pytest.mark.processes
def test_a_consumer_group_goes_on_where_it_was(cluster: Server, real: redis.Redis) -> None:
    """What a consumer has not acknowledged is its own still, and the next read gives what nobody has got."""
    ids = [real.xadd("jobs", {"number": number}) for number in range(1_200)]
    real.xgroup_create("jobs", "workers", 0)
    real.xreadgroup("workers", "ada", {"jobs": ">"}, count=1_100)
    real.xack("jobs", "workers", *ids[:50])
    assert stretto(cluster.cluster.folder, "import", url_of(real)) == (0, "1 key copied", "")
    ours = cluster.client()
    pending = ours.xpending_range("jobs", "workers", "-", "+", 2_000)
    assert [(one["message_id"], one["consumer"], one["times_delivered"]) for one in pending] == [(one, b"ada", 1) for one in ids[50:1_100]]
    answer: Any = ours.xreadgroup("workers", "bob", {"jobs": ">"})
    assert [entry_id for entry_id, _ in answer[0][1]] == ids[1_100:]


@pytest.mark.processes
def test_a_stream_that_never_had_an_entry_is_copied_and_lost_pending_entries_are_named(cluster, real):
    real.xgroup_create("empty", "workers", "$", mkstream=True)
    real.xgroup_create("trimmed", "workers", "$", mkstream=True)
    ids = [real.xadd("trimmed", {"number": number}) for number in range(2)]
    real.xreadgroup("workers", "ada", {"trimmed": ">"})
    real.xdel("trimmed", ids[0])
    status, _, errors = stretto(cluster.cluster.folder, "import", url_of(real))
    assert (status, errors) == (2, "copied, but without the pending entries whose messages are deleted: trimmed")
    ours = cluster.client()
    assert [group["name"] for group in ours.xinfo_groups("empty")] == [b"workers"]
    assert ours.xadd("empty", {"first": 1}, "0-1") == b"0-1"


@pytest.mark.processes
@pytest.mark.thorough
@pytest.mark.parametrize("slow", ["PTTL", "PEXPIRE"])
def test_a_slow_copy_changes_no_expiry(cluster, real, slow):
    real.set("session", "x", ex=1_000)

    def delaying(attempt):
        async def delayed(commands):
            is_slow = any(command[0].startswith(slow) for command in commands)
            await asyncio.sleep(1.5 * is_slow)
            answers = await attempt(commands)
            await asyncio.sleep(1.5 * is_slow)
            return answers

        return delayed

    async def copy():
        (source, _), (target, _) = [await connect(url_of(end)) for end in (real, cluster.client())]
        source.attempt, target.attempt = delaying(source.attempt), delaying(target.attempt)
        with closing(source), closing(target):
            await Copying(source, target, False, lambda: None).copy(0)

    asyncio.run(copy())
    assert cluster.client().pexpiretime("session") == pytest.approx(real.pexpiretime("session"), abs=1_200)


@pytest.mark.processes
@pytest.mark.parametrize("direction", ["import", "export"])
def test_a_copy_keeps_the_millisecond_of_expiry(cluster, real, direction):
    source, target = (real, cluster.client()) if direction == "import" else (cluster.client(), real)
    ends = {f"key {number}": 4_000_000_000_000 + number for number in range(300)} | {"last": 2**63 - 1}
    filling, asking = source.pipeline(), target.pipeline()
    for key, end_ms in ends.items():
        filling.set(key, 1, pxat=end_ms)
        asking.pexpiretime(key)
    filling.execute()
    assert stretto(cluster.cluster.folder, direction, url_of(real))[0] == 0
    assert asking.execute() == list(ends.values())


@pytest.mark.processes
@pytest.mark.thorough
@pytest.mark.parametrize(("there_s", "back_s"), [(0.15, 0.15), (0.3, 0), (0, 0.3)])
def test_a_distant_server_changes_no_expiry(cluster, real, there_s, back_s):
    real.set("session", "x", ex=1_000)

    async def copy():
        (source, _), (target, _) = [await connect(url_of(end)) for end in (real, cluster.client())]
        attempt = source.attempt

        async def delayed(commands):
            await asyncio.sleep(there_s * (commands == [("TIME",)]))
            return await asyncio.sleep(back_s * (commands == [("TIME",)]), await attempt(commands))

        source.attempt = delayed
        with closing(source), closing(target):
            await Copying(source, target, False, lambda: None).copy(0)

    asyncio.run(copy())
    assert cluster.client().pexpiretime("session") == real.pexpiretime("session")


@pytest.mark.processes
def test_keys_that_the_target_evicts_after_they_were_copied_are_counted(cluster, real):
    cluster.client().mset({f"key {number}": "x" * 2_000 for number in range(1_000)})
    real.config_set("maxmemory-policy", "allkeys-lru")
    real.config_set("maxmemory", real.info("memory")["used_memory"] + 1_500_000)
    status, _, errors = stretto(cluster.cluster.folder, "export", url_of(real))
    assert status == 2
    assert f"raise its maxmemory: {real.info('stats')['evicted_keys']} keys" in errors


@pytest.mark.processes
def test_a_value_that_is_refused_leaves_the_one_that_is_there(cluster: Server, real: redis.Redis) -> None:
    real.config_set("proto-max-bulk-len", 64 << 20)
    real.setrange("large", 17 << 20, "x")
    cluster.client().set("large", "former")
    assert stretto(cluster.cluster.folder, "import", url_of(real), "--replace")[0] == 2
    assert cluster.client().get("large") == b"former"
    assert cluster.client().keys() == [b"large"]


@pytest.mark.processes
@pytest.mark.thorough
def test_a_database_that_the_target_lacks_is_found_before_anything_is_copied(cluster):
    cluster.client().flushall()
    with running_server("--databases", "18") as server, redis.Redis("127.0.0.1", server.port) as real:
        real.mset({"stays": 1, "moves": 2})
        real.move("moves", 17)
        status, _, errors = stretto(cluster.cluster.folder, "import", url_of(real))
    assert (status, cluster.client().keys()) == (2, [])
    assert "has no database 17" in errors


@pytest.mark.processes
@pytest.mark.thorough
def test_usage_errors_are_reported_in_one_line(cluster: Server, real: redis.Redis) -> None:
    def reason(url: str) -> str:
        status, output, errors = stretto(cluster.cluster.folder, "import", url)
        assert (status, output, errors.count("\n")) == (2, "", 0)
        return errors

    assert "is not an address like redis://HOST:PORT" in reason("localhost:6379")
    assert "127.0.0.1:1 cannot be reached: Connection refused" in reason("redis://127.0.0.1:1")
    assert "has no database 99" in reason(url_of(real) + "/99")
    real.config_set("requirepass", "secret")
    assert "give the password as redis://:PASSWORD@HOST:PORT" in reason(url_of(real))
    assert "does not accept the password" in reason(url_of(real).replace("//", "//:wrong@"))


@pytest.mark.processes
@pytest.mark.thorough
def test_ctrl_c_ends_it_and_says_how_far_it_came(cluster: Server, real: redis.Redis) -> None:
    real.mset({f"key {number}": "x" * 1_000 for number in range(50_000)})
    process = begin(cluster.cluster.folder, "import", url_of(real))
    target = cluster.client()
    while not target.dbsize():
        assert process.poll() is None
        time.sleep(0.01)
    process.send_signal(signal.SIGINT)
    output, errors = process.communicate(timeout=60)
    assert (process.returncode, output) == (130, "")
    assert re.search(r"^interrupted after [\d,]+ keys?; run it again with --replace$", errors, re.MULTILINE)
    assert "Traceback" not in errors
    assert 0 < target.dbsize() < 50_000


@pytest.mark.processes
@pytest.mark.thorough
def test_leftovers_of_an_interrupted_copy_are_not_part_of_the_next(cluster: Server, real: redis.Redis) -> None:
    real.rpush("jobs", "a", "b")
    cluster.client().rpush("stretto draft: jobs 0123456789abcdef", "a")
    assert stretto(cluster.cluster.folder, "import", url_of(real), "--replace")[0] == 0
    assert cluster.client().lrange("jobs", 0, -1) == [b"a", b"b"]


@pytest.mark.processes
@pytest.mark.parametrize("stop", ["RPUSH", "RENAME"])
def test_a_copy_removes_the_drafts_of_its_keys_that_another_has_left(cluster, real, stop):
    cluster.client().rpush("jobs", *range(1_200))
    real.set("stretto draft: of another source 0123456789abcdef", 1)

    async def interrupt(commands):
        if commands[0][0] == stop and real.dbsize() == 2:
            raise ConnectionResetError

    with pytest.raises(ConnectionResetError):
        asyncio.run(exported(cluster, real, interrupt))
    assert asyncio.run(exported(cluster, real, lambda _: asyncio.sleep(0))).left_out == {}
    assert sorted(real.keys()) == [b"jobs", b"stretto draft: of another source 0123456789abcdef"]


async def exported(cluster, real, before):
    """A copy that awaits `before(commands)` whenever it is about to send some to the target."""
    (source, _), (target, _) = [await connect(url_of(end)) for end in (cluster.client(), real)]
    attempt = target.attempt

    async def held(commands):
        if commands:
            await before(commands)
        return await attempt(commands)

    target.attempt = held
    with closing(source), closing(target):
        copying = Copying(source, target, True, lambda: None)
        await copying.copy(0)
    return copying


@pytest.mark.processes
def test_a_copy_does_not_give_a_key_the_draft_of_another(cluster, real):
    cluster.client().rpush("jobs", *range(1_200))
    first_is_complete, second_has_begun, first_has_ended = asyncio.Event(), asyncio.Event(), asyncio.Event()

    async def hold_first(commands):
        if commands[0][0] == "RENAME":
            first_is_complete.set()
            await second_has_begun.wait()

    async def hold_second(commands):
        if b"700" in commands[0]:
            second_has_begun.set()
            await first_has_ended.wait()

    async def both():
        first = asyncio.create_task(exported(cluster, real, hold_first))
        await first_is_complete.wait()
        second = asyncio.create_task(exported(cluster, real, hold_second))
        assert (await first).copied * 1_200 == real.llen("jobs")
        first_has_ended.set()
        assert (await second).copied == 1

    asyncio.run(both())
    assert (real.keys(), real.llen("jobs"), real.ttl("jobs")) == ([b"jobs"], 1_200, -1)


@pytest.mark.processes
def test_data_that_the_source_withholds_is_reported(cluster, real):
    real.function_load(FUNCTION)
    real.xgroup_create("jobs", "workers", "$", mkstream=True)
    real.set("plain", 1)
    for hidden in ("xinfo|groups", "xinfo|stream", "xinfo|consumers", "xpending"):
        real.execute_command("ACL", "SETUSER", "ada", "on", ">secret", "~*", "+@all", "-function", f"-{hidden}")
        status, output, errors = stretto(cluster.cluster.folder, "import", url_of(real).replace("//", "//ada:secret@"), "--replace")
        assert (status, output) == (2, "1 key copied"), hidden
        assert re.fullmatch(r"functions refused: NOPERM .*: all\nrefused: NOPERM .*: jobs", errors)
        assert cluster.client().keys() == [b"plain"]


@pytest.mark.processes
@pytest.mark.parametrize("kind", ["RPUSH", "SADD"])
@pytest.mark.parametrize("pages", [1, 2])
def test_a_value_that_the_target_loses_meanwhile_is_named(cluster, real, kind, pages):
    """Drafts expire, so a Redis that is full evicts them first."""
    cluster.client().execute_command(kind, "jobs", *range(600))
    real.set("jobs", "former")
    written = count(1)

    async def copy():
        (source, _), (target, _) = [await connect(url_of(end)) for end in (cluster.client(), real)]
        attempt = target.attempt

        async def evicting(commands):
            answers = await attempt(commands)
            if commands and commands[0][0] == kind and next(written) == pages:
                real.delete(commands[0][1])
            return answers

        target.attempt = evicting
        with closing(source), closing(target):
            copying = Copying(source, target, True, lambda: None)
            await copying.copy(0)
        return copying

    copying = asyncio.run(copy())
    assert (copying.copied, list(copying.left_out.values())) == (0, [[b"jobs"]])
    assert (real.keys(), real.get("jobs")) == ([b"jobs"], b"former")


@pytest.mark.processes
def test_values_whose_pages_are_too_large_for_a_reply_are_exported(real, monkeypatch):
    monkeypatch.setattr("stretto.redis.store.LARGEST_REPLY_BYTES", 10_000)
    store, texts = Store(), [b"%01000d" % number for number in range(100)]
    for text in texts:
        for command in ([b"RPUSH", b"l"], [b"SADD", b"s"], [b"ZADD", b"z", b"1"], [b"HSET", b"h", text[-3:]], [b"XADD", b"x", b"*", b"f"]):
            store.call([*command, text], 2)

    async def serve(reader, writer):
        commands = hiredis.Reader()
        with closing(writer):
            while data := await reader.read(1 << 16):
                commands.feed(data)
                while command := commands.gets():
                    result, _ = store.machine.execute(encode(("run", [(0, 2, [command])])), time.time_ns(), 1)
                    writer.write(msgspec.msgpack.decode(result, type=list[Answer])[0].reply)

    async def copy():
        async with await asyncio.start_server(serve, "127.0.0.1", 0) as server:
            source = Connection("the store", *await asyncio.open_connection(*server.sockets[0].getsockname()))
            target, _ = await connect(url_of(real))
            with closing(source), closing(target):
                copying = Copying(source, target, False, lambda: None)
                await copying.copy(0)
        return copying.left_out

    assert asyncio.run(copy()) == {}
    found = [real.lrange("l", 0, -1), real.smembers("s"), real.zrange("z", 0, -1), real.hvals("h")]
    assert [*map(sorted, found), [fields[b"f"] for _, fields in real.xrange("x")]] == [texts] * 5


@pytest.mark.processes
@pytest.mark.thorough
def test_a_draft_in_the_source_replaces_no_value(cluster: Server, real: redis.Redis) -> None:
    names = [f"jobs {number}" for number in range(20)]
    for name in names:
        real.rpush(name, "a", "b")
        real.rpush(f"stretto draft: {name} 0123456789abcdef", "a")
    assert stretto(cluster.cluster.folder, "import", url_of(real), "--replace")[0] == 0
    assert [cluster.client().llen(name) for name in names] == [2] * 20


@pytest.mark.processes
def test_a_key_that_expires_at_the_end_of_time_is_copied(cluster, real):
    real.set("far", "away", pxat=2**63 - 1)
    status, _, errors = stretto(cluster.cluster.folder, "import", url_of(real))
    assert status == 0, errors
    assert cluster.client().pttl("far") > 2**61


@pytest.mark.processes
def test_a_key_that_the_target_does_not_let_be_renamed_is_named(cluster, real):
    cluster.client().set("plain", 1)
    real.execute_command("ACL", "SETUSER", "bob", "on", ">secret", "~*", "+@all", "-rename", "-renamenx")
    status, output, errors = stretto(cluster.cluster.folder, "export", url_of(real).replace("//", "//bob:secret@"))
    assert (status, output) == (2, "0 keys copied")
    assert re.fullmatch(r"refused: NOPERM .*: plain", errors)


def test_a_database_in_the_query_is_not_ignored():
    with pytest.raises(ConfigurationError, match="name the database as in"):
        asyncio.run(connect("redis://127.0.0.1:1?db=7"))


@pytest.mark.processes
@pytest.mark.parametrize("rest", ["?ssl=true", "?password=secret", "?db=", "#3"])
def test_no_option_of_an_address_is_ignored(real, rest):
    with pytest.raises(ConfigurationError, match="takes no options"):
        asyncio.run(connect(url_of(real) + rest))


@pytest.mark.processes
def test_a_user_without_a_password_is_not_ignored(real):
    with pytest.raises(ConfigurationError, match="does not accept the password"):
        asyncio.run(connect(url_of(real).replace("//", "//nobody@")))


def left_out(source_client, target_client, refused, error):
    """What a copy names if commands with the word `refused` get this error."""

    def refusing(attempt):
        async def changed(commands):
            answers = iter(await attempt([command for command in commands if refused not in command]))
            return [hiredis.ReplyError(error) if refused in command else next(answers) for command in commands]

        return changed

    async def copy():
        (source, _), (target, _) = [await connect(url_of(end)) for end in (source_client, target_client)]
        source.attempt, target.attempt = refusing(source.attempt), refusing(target.attempt)
        with closing(source), closing(target):
            copying = Copying(source, target, False, lambda: None)
            await copying.copy(0)
        return list(copying.left_out.values())

    return asyncio.run(copy())


@pytest.mark.processes
@pytest.mark.parametrize("refused", ["CREATECONSUMER", "ENTRIESREAD", "ENTRIESADDED"])
def test_a_part_of_a_stream_that_the_target_refuses_is_named(cluster, real, refused):
    real.xadd("jobs", {"a": 1})
    real.xgroup_create("jobs", "workers", "$", entries_read=1)
    real.xgroup_createconsumer("jobs", "workers", "idle")
    assert left_out(real, cluster.client(), refused, "ERR syntax error") == [[b"jobs"]]


@pytest.mark.processes
def test_a_hash_whose_expiry_is_not_shown_is_named(cluster, real):
    real.hset("session", "a", 1)
    assert left_out(real, cluster.client(), "HPTTL", "NOPERM no") == [[b"session"]]


@pytest.mark.processes
@pytest.mark.parametrize("ttl_s", [None, 1_000])
def test_a_draft_that_is_evicted_at_the_last_moment_is_named(cluster, real, ttl_s):
    real.set("plain", 1, ex=ttl_s)
    assert left_out(real, cluster.client(), "RENAMENX", "ERR no such key") == [[b"plain"]]


@pytest.mark.processes
@pytest.mark.parametrize("change", [("DEL", "jobs"), ("LPOP", "jobs"), ("LMOVE", "jobs", "jobs", "LEFT", "RIGHT")])
def test_a_long_value_that_changes_meanwhile_is_named_and_not_cut_short(cluster, real, change):
    real.rpush("jobs", *range(2_000))
    pages = count(1)

    async def copy():
        (source, _), (target, _) = [await connect(url_of(end)) for end in (real, cluster.client())]
        attempt = source.attempt

        async def changing(commands):
            if commands and commands[0][0] == "LRANGE" and next(pages) == 2:
                real.execute_command(*change)
            return await attempt(commands)

        source.attempt = changing
        with closing(source), closing(target):
            copying = Copying(source, target, False, lambda: None)
            await copying.copy(0)
        return copying.left_out

    assert asyncio.run(copy()) == {"changed during the copy": [b"jobs"]}
    assert cluster.client().keys() == []


@pytest.mark.processes
@pytest.mark.parametrize("last", [f"7-{2**64 - 1}", f"{2**64 - 1}-{2**64 - 1}"])
def test_a_stream_may_end_in_the_greatest_id(cluster: Server, real: redis.Redis, last: str) -> None:
    real.xadd("s", {"a": "b"}, id=last)
    real.xgroup_create("s", "g", "0")
    real.xreadgroup("g", "c", {"s": ">"})
    assert stretto(cluster.cluster.folder, "import", url_of(real))[0] == 0
    real.flushall()
    assert stretto(cluster.cluster.folder, "export", url_of(real))[0] == 0
    assert real.xrange("s") == [(last.encode(), {b"a": b"b"})]
    assert real.xpending("s", "g")["max"] == last.encode()
