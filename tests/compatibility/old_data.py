"""Makes what `test_old_data.py` opens: small clusters, filled and stopped by the code of another commit.

    PYTHONPATH=CHECKOUT/src:$PWD/tests/compatibility .venv/bin/python tests/compatibility/old_data.py COMMIT [NAME ...]

writes data/COMMIT-NAME.tar.xz beside this file. A name is that of a protocol, or one in OTHERS. Each cluster has an address of its own in
127/8 and ports that no kernel gives to others, since data of the first format belongs to the addresses of its replicas.
"""

import os
import re
import resource
import shutil
import signal
import subprocess
import sys
import tarfile
import tempfile
import time
from contextlib import ExitStack, chdir, contextmanager, suppress
from functools import partial
from itertools import count
from pathlib import Path
from threading import Thread
from unittest.mock import patch

import msgspec

import stretto
from stretto.apps.kv import KeyValueStore

DATA = Path(__file__).with_name("data")
PROTOCOLS = ("adaptive", "speculative", "multipaxos", "multipaxos-batched", "fastpaxos", "nopaxos", "unreplicated")
COMMITS = ("e079fa5", "a670420", "4cfde485", "a03af3d6", "feadf7aa", "862ba259", "af12ce3b", "2ecfb0f4", "ec8c54a0", "2ffcaeb6", "9fe7b87b")
CHECKPOINT_OPERATIONS = 64
FIRST_PORT = 17_301
RECEIPTS = 20


def since(first, last=COMMITS[-1]):
    return COMMITS[COMMITS.index(first) : COMMITS.index(last) + 1]


def protocols_of(commit):
    """The protocols that a commit has recorded. Each archive lengthens CI, so later releases record only what may differ."""
    return PROTOCOLS if commit in since("e079fa5", "ec8c54a0") else ("adaptive", "speculative")


def unpacked(archive, folder):
    with tarfile.open(DATA / archive) as files:
        files.extractall(folder)
    return folder


def contents():
    """What the store has in the end: all keys with their values."""
    values = {b"key-%03d" % number: b"value %d " % number * 3 for number in range(100) if number != 50}
    return values | {b"key-007": b"value 7 " * 3 + b"and more", b"counter": b"30", b"swapped": b"new"}


def fill(file):
    """Fill the store of a running cluster. The last client begins after the last checkpoint, so its session is in the log alone."""
    with stretto.connect(file) as cluster:
        store = cluster.service(KeyValueStore)
        for number in range(100):
            store.put(b"key-%03d" % number, b"value %d " % number * 3)
    with stretto.connect(file) as cluster:
        store = cluster.service(KeyValueStore)
        for _ in range(30):
            store.increment(b"counter")
    with stretto.connect(file) as cluster:
        store = cluster.service(KeyValueStore)
        store.append(b"key-007", b"and more")
        store.delete(b"key-050")
        store.put(b"swapped", b"old")
        store.compare_and_set(b"swapped", b"old", b"new")
        assert dict(store.scan(b"", 1000)) == contents()


REDIS_WRITES = """
SET text value|SET number 41|INCR number|SET short-lived value EX 4000000000|HSET hash a 1 b 2 c 3|HDEL hash b|RPUSH list x y z|LPOP list
SADD set one two three|ZADD sorted 1 one 2.5 two -inf least|XADD stream 5-1 field value|XGROUP CREATE stream group 0|PFADD visitors a b c
SETBIT bits 7 1|GEOADD places 13.36 38.11 Palermo
"""
REDIS_READS = """
GET text|GET number|EXPIRETIME short-lived|HGETALL hash|LRANGE list 0 -1|SMEMBERS set|ZRANGE sorted 0 -1 WITHSCORES|XRANGE stream - +
XINFO GROUPS stream|PFCOUNT visitors|GET bits|GEOPOS places Palermo|DBSIZE
"""


def commands(lines):
    """The commands of such a text, as a turn of one client."""
    return [(0, 2, [command.encode().split() for command in lines.strip().replace("\n", "|").split("|")])]


def run(*words):
    """Run a command of the code that is on PYTHONPATH, and return its output."""
    return subprocess.check_output([sys.executable, "-m", "stretto", *map(str, words)], text=True)


def new_cluster(commit, folder, number, *options):
    """Write the configuration of a cluster whose address is unique for this commit and number. Returns the file."""
    run("cluster", "init", folder, "--durability", "disk", "--no-multicast", *options)
    file = Path(folder, "cluster.toml")
    ports = count(FIRST_PORT)
    text = re.sub(r"^port = \d+", lambda _: f"port = {next(ports)}", file.read_text(), flags=re.MULTILINE)
    text = text.replace('"127.0.0.1"', f'"127.83.{number}.{COMMITS.index(commit) + 1}"')
    file.write_text(text.replace("[limits]\n", f"[limits]\ncheckpoint_operations = {CHECKPOINT_OPERATIONS}\n"))
    return file


@contextmanager
def running(folder):
    """Run the cluster in a folder."""
    run("cluster", "up", folder)
    try:
        yield
    finally:
        run("cluster", "down", folder)


def pids(folder):
    """The process IDs of the replicas that run in a folder."""
    return [int(file.read_text().split()[0]) for file in sorted(Path(folder).glob("replica-*.pid"))]


def kill(folder):
    """Kill all replicas. They write no final checkpoint, so the next start replays their logs."""
    for pid in pids(folder):
        os.kill(pid, signal.SIGKILL)


def back_up(commit, folder):
    """Write the file `backup` beside the configuration of a running cluster, if that commit has backups."""
    if commit != "e079fa5":
        run("backup", "make", Path(folder, "backup"), "--config", Path(folder, "cluster.toml"))


@contextmanager
def imported_first():
    """An empty directory, from which the processes that start meanwhile import before any other."""
    with tempfile.TemporaryDirectory() as code, patch.dict(os.environ, PYTHONPATH=code + os.pathsep + os.environ["PYTHONPATH"]):
        yield Path(code)


def prepare_history(file, *names):
    """Let the cluster of this file keep its history, which a test's replicas would delete otherwise, and make keys with these names."""
    file.write_text(f"{file.read_text()}\n[history]\ndays = 36_500\n")
    with chdir(file.parent):
        for name in names:
            run("keys", "client", name)


@contextmanager
def service_as(service, file, name):
    """The service of the cluster in a file, called with the key of this name."""
    with stretto.connect(msgspec.structs.replace(stretto.load_config(file), keys=str(file.with_name(f"{name}.keys")))) as cluster:
        yield cluster.service(service)


def keep_listing(file):
    """Write the file `calls` beside the configuration of a stopped cluster, with the calls in the history of its first replica."""
    file.with_name("calls").write_text(run("log", "calls", file.with_name("replica-0.data"), "--results", "--config", file))


def keep(folder, name):
    """Put what clusters in a folder have on disk, except for their logs and ballast, into the archive of this name."""
    DATA.mkdir(exist_ok=True)
    with tarfile.open(DATA / f"{name}.tar.xz", "w:xz") as archive:
        for kept in sorted(Path(folder).rglob("*")):
            if kept.is_file() and kept.suffix != ".log" and kept.name != "ballast":
                archive.add(kept, kept.relative_to(folder))


def make(commit, protocol, folder, number=None):
    """A key-value store."""
    if number is None:
        number = PROTOCOLS.index(protocol)
    file = new_cluster(commit, folder, number, "--protocol", protocol, "--replicas", 1 if protocol == "unreplicated" else 3)
    with running(folder):
        fill(file)
        back_up(commit, folder)


def make_behind(commit, folder):
    """A key-value store, of which one replica has missed the last operations, and so the last checkpoint."""
    make(commit, "adaptive", folder, 24)
    replica, copy = Path(folder, "replica-2.data"), Path(folder, "copy")
    shutil.copytree(replica, copy)
    with running(folder), stretto.connect(Path(folder, "cluster.toml")) as cluster:
        for number in range(CHECKPOINT_OPERATIONS):
            cluster.service(KeyValueStore).put(b"later-%03d" % number, b"value")
    shutil.rmtree(replica)
    copy.rename(replica)


def make_killed(commit, folder):
    """A key-value store whose replicas are killed at once while four clients write, and the keys that these had written."""
    file, written = new_cluster(commit, folder, 27), []

    def write(client):
        with suppress(stretto.StrettoError), stretto.connect(file) as cluster:
            for number in range(1_000):
                cluster.service(KeyValueStore).put(f"{client}-{number}".encode(), b"value")
                written.append(f"{client}-{number}")

    with running(folder):
        clients = [Thread(target=write, args=(client,), daemon=True) for client in range(4)]
        for client in clients:
            client.start()
        while len(written) < 2 * CHECKPOINT_OPERATIONS:
            time.sleep(0.001)
        kill(folder)
        Path(folder, "written").write_text("\n".join(written))


def make_service(commit, folder):
    """A service with all containers, and what it answers."""
    from old_service import Everything

    file = new_cluster(commit, folder, 25, "--service", "old_service:Everything")
    with running(folder), stretto.connect(file) as cluster:
        service = cluster.service(Everything)
        for number in range(CHECKPOINT_OPERATIONS + 10):
            service.note(number)
        Path(folder, "answers").write_bytes(msgspec.msgpack.encode(service.all()))
        back_up(commit, folder)


def make_shop(commit, folder):
    """A service that was upgraded, and what it answers. The logs hold calls of both versions, and the activation between them."""
    import old_shop

    def order(shop, calls):
        for number in range(calls):
            shop.add(number % 7, {"tea": number, f"item {99 - number}": 1, "bread": 2})

    file = new_cluster(commit, folder, 30, "--service", "old_shop:Shop")
    with tempfile.TemporaryDirectory() as code, chdir(code):  # replicas import from their working directory first
        shutil.copy(old_shop.old_shop_v1.__file__, "old_shop.py")
        with running(folder), stretto.connect(file) as cluster:
            order(cluster.service(old_shop.Shop.previous), CHECKPOINT_OPERATIONS + 10)
            kill(folder)
    with running(folder), stretto.connect(file) as cluster:
        run("upgrade", "--config", file)
        shop = cluster.service(old_shop.Shop)
        order(shop, 5)
        Path(folder, "answers").write_text(repr(shop.all()))
        back_up(commit, folder)
        kill(folder)


def make_timers(commit, folder):
    """A service with pending, recurring and failing timers, and what it answers. The logs hold fired timers and normalized records."""
    import old_timers

    def reserve(seats, numbers):
        for number in numbers:
            seats.reserve(number, f"guest {number}", old_timers.CENTURY_S if number % 2 else 0.0, every=60.0 * (number % 4 == 1))
        while seats.progress()[0] < numbers.stop // 2:
            time.sleep(0.05)

    file = new_cluster(commit, folder, 33, "--service", "old_timers:Seats")
    with tempfile.TemporaryDirectory() as code, chdir(code):  # replicas import from their working directory first
        Path("old_timers.py").write_text(Path(old_timers.__file__).read_text().replace(old_timers.ADDED_FIELD, ""))
        with running(folder), stretto.connect(file) as cluster:
            reserve(cluster.service(old_timers.Seats), range(CHECKPOINT_OPERATIONS))
    with running(folder), stretto.connect(file) as cluster:
        seats = cluster.service(old_timers.Seats)
        reserve(seats, range(CHECKPOINT_OPERATIONS, CHECKPOINT_OPERATIONS + 8))
        seats.reserve(1_000, "fails", 0.0)
        while not seats.progress()[1]:
            time.sleep(0.05)
        Path(folder, "answers").write_text(repr(seats.all()))
        back_up(commit, folder)
        kill(folder)


def make_workshop(commit, folder, is_killed):
    """A service with timers, queues and write digests, and what it answers. After a kill, the logs hold the calls since an orderly stop."""
    import old_workshop

    def write(workshop, numbers):
        old_workshop.write(workshop, numbers)
        while any(number % 2 == 0 for number, _ in workshop.all_notes()[0]):
            time.sleep(0.05)

    file = new_cluster(commit, folder, 34 + is_killed, "--service", "old_workshop:Workshop")
    for numbers in (range(CHECKPOINT_OPERATIONS), range(CHECKPOINT_OPERATIONS, CHECKPOINT_OPERATIONS + 8)):
        with running(folder), stretto.connect(file) as cluster:
            workshop = cluster.service(old_workshop.Workshop)
            write(workshop, numbers)
            if numbers.start:
                Path(folder, "answers").write_text(repr(old_workshop.read(workshop)))
                back_up(commit, folder)
                if is_killed:
                    kill(folder)


def make_tickets(commit, folder, is_killed):
    """A service with stamped calls and random numbers, and what it answers. After a kill, the logs hold the calls since an orderly stop."""
    import old_tickets

    file = new_cluster(commit, folder, 36 + is_killed, "--service", "old_tickets:Tickets")
    with running(folder), stretto.connect(file) as cluster:
        old_tickets.write(cluster.service(old_tickets.Tickets), range(CHECKPOINT_OPERATIONS))
    with running(folder), stretto.connect(file) as cluster:
        tickets = cluster.service(old_tickets.Tickets)
        old_tickets.write(tickets, range(CHECKPOINT_OPERATIONS, CHECKPOINT_OPERATIONS + 8))
        Path(folder, "answers").write_text(repr(tickets.all()))
        back_up(commit, folder)
        if is_killed:
            kill(folder)


def make_history(commit, folder, is_killed):
    """A history of three keys' calls, and its listing. The last key, `cron`, makes a mistake: `before` has the state until then."""
    import old_tickets

    file = new_cluster(commit, folder, 38 + is_killed, "--service", "old_tickets:Tickets")
    prepare_history(file, "shop", "office", "cron")
    tickets_as = partial(service_as, old_tickets.Tickets, file)
    with running(folder), tickets_as("shop") as tickets:
        old_tickets.write(tickets, range(CHECKPOINT_OPERATIONS // 2))
    with running(folder):
        with tickets_as("office") as tickets:
            old_tickets.write(tickets, range(CHECKPOINT_OPERATIONS, CHECKPOINT_OPERATIONS + 4))
            guests, labels = tickets.all()
            Path(folder, "before").write_text(repr((guests, labels)))
        with tickets_as("cron") as tickets:
            tickets.label(guests[0][0], {"mistake": 0})
            tickets.sell(old_tickets.Guest("after the mistake"))
            Path(folder, "answers").write_text(repr(tickets.all()))
        back_up(commit, folder)
        if is_killed:
            kill(folder)
    keep_listing(file)


DIE_AT_RESTART = """
import os, pathlib, signal
if "STRETTO_HANDOVER" in os.environ:
    pathlib.Path(__file__).with_name(f"{os.getpid()}.died").touch()
    os.kill(os.getpid(), signal.SIGKILL)
"""
"""A `sitecustomize` that kills a replica between its old and its new code."""


def make_deployed(commit, folder):
    """A history with a deployment that has converted the data. The replicas are killed after more calls."""
    from old_prices import Prices

    file = new_cluster(commit, folder, 42, "--service", "old_prices:Prices")
    with ready_to_deploy(file):
        run("deploy", "--config", file)
        with service_as(Prices, file, "office") as prices:
            prices.reprice("item 1", 0.99)
            prices.reprice("after the deployment", 12.5)
            Path(folder, "answers").write_text(repr(prices.all()))
        back_up(commit, folder)
        kill(folder)
    keep_listing(file)


def make_deploying(commit, folder):
    """A committed deployment whose code has never run. Replica 2 was stopped before it, and the others die at their restart."""
    from stretto.runtime.local.cluster import LocalCluster

    file = new_cluster(commit, folder, 43, "--service", "old_prices:Prices")
    with imported_first() as site:
        (site / "sitecustomize.py").write_text(DIE_AT_RESTART)
        with ready_to_deploy(file):
            shutil.copy(Path(folder, "before"), Path(folder, "answers"))
            back_up(commit, folder)
            LocalCluster(Path(folder)).end(2)
            with subprocess.Popen([sys.executable, "-m", "stretto", "deploy", "--without", "2", "--config", file]) as deploy:
                while len(list(site.glob("*.died"))) < 2:
                    assert deploy.poll() is None
                    time.sleep(0.05)
                deploy.kill()
    keep_listing(file)


@contextmanager
def ready_to_deploy(file):
    """Run and fill a cluster with the first version of `old_prices`, and install the second. `before` has what the first one answers."""
    import old_prices
    import old_prices_v1

    prepare_history(file, "shop", "office", "reports")
    with imported_first() as code:
        shutil.copy(old_prices_v1.__file__, code / "old_prices.py")
        with running(file.parent):
            with service_as(old_prices_v1.Prices, file, "shop") as prices:
                for number in range(CHECKPOINT_OPERATIONS + 10):
                    prices.reprice(f"item {number % 20}", number / 4)
                file.with_name("before").write_text(repr(prices.all()))
            shutil.copy(old_prices.__file__, code / "old_prices.py")
            yield


def make_receipts(commit, folder, is_killed):
    """A service that stores the clock. After a kill, the logs hold the calls since an orderly stop, whose values no replay repeats."""
    from old_receipts import Receipts

    file = new_cluster(commit, folder, 40 + is_killed, "--service", "old_receipts:Receipts")
    for numbers in (range(RECEIPTS // 2), range(RECEIPTS // 2, RECEIPTS)):
        with running(folder), stretto.connect(file) as cluster:
            for number in numbers:
                cluster.call(Receipts.pay, number)
            if numbers.start:
                back_up(commit, folder)
                if is_killed:
                    kill(folder)


def make_alarm(commit, folder):
    """A key-value store whose memory alarm is raised. The logs end with writes that it has refused."""
    file = new_cluster(commit, folder, 31)
    with running(folder), stretto.connect(file) as cluster:
        fill(file)
        store, pid = cluster.service(KeyValueStore), pids(folder)[-1]
        limit = int(Path(f"/proc/{pid}/statm").read_text().split()[0]) * resource.getpagesize() + (12 << 20)
        resource.prlimit(pid, resource.RLIMIT_AS, (limit, limit))
        with suppress(stretto.OutOfMemory):
            while True:
                store.put(b"refused", b"value")
                store.delete(b"refused")
                time.sleep(0.5)
        back_up(commit, folder)
        with suppress(stretto.OutOfMemory):
            store.put(b"refused after the backup", b"value")
        assert dict(store.scan(b"", 1000)) == contents()
        kill(folder)


def make_payments(commit, folder):
    """A payment that failed, and its retry."""
    from old_payments import Payments

    file = new_cluster(commit, folder, 32, "--service", "old_payments:Payments")
    with running(folder), stretto.connect(file) as cluster:
        with suppress(stretto.OperationFailed):
            cluster.call(Payments.pay, 100, True)
        assert cluster.call(Payments.pay, 100, False) == 100
        back_up(commit, folder)


def make_batteries(commit, folder):
    """All batteries, and what they answer."""
    import old_batteries

    file = new_cluster(commit, folder, 28, "--service", "old_batteries:Batteries")
    with running(folder), stretto.connect(file) as cluster:
        service = cluster.service(old_batteries.Batteries)
        old_batteries.write(service)
        Path(folder, "answers").write_bytes(msgspec.msgpack.encode(old_batteries.read(service)))
        back_up(commit, folder)


def make_replaced(commit, folder):
    """A key-value store whose last member was replaced. `first.toml` is its configuration before that change."""
    file = new_cluster(commit, folder, 29)
    shutil.copy(file, Path(folder, "first.toml"))
    host, port = stretto.load_config(file).places[-1]
    removed, added = f"{host}:{port}", f"{host}:{port + 1}"
    start = ["replica", "--config", file, "--at", added, "--data", Path(folder, "replica-3.data"), "--log", Path(folder, "replica-3.log")]
    with running(folder), subprocess.Popen([sys.executable, "-m", "stretto", *start]) as new_member:
        try:
            fill(file)
            run("member", "replace", removed, added, "--config", file)
            with stretto.connect(file) as cluster:
                cluster.service(KeyValueStore).put(b"after the change", b"value")
            back_up(commit, folder)
        finally:
            new_member.terminate()


def make_keys(commit, folder):
    """A key-value store with keys, and a backup of it."""
    file = new_cluster(commit, folder, 20, "--keys")
    with running(folder):
        fill(file)
        back_up(commit, folder)


def make_redis(commit, folder):
    """A Redis, and what it answers."""
    from stretto.redis.store import RedisStore

    file = new_cluster(commit, folder, 21, "--redis")
    with running(folder), stretto.connect(file) as cluster:
        store = cluster.service(RedisStore)
        store.run(commands(REDIS_WRITES))
        for number in range(CHECKPOINT_OPERATIONS):  # so that a checkpoint holds the values above
            store.run(commands(f"RPUSH list {number}"))
        Path(folder, "answers").write_bytes(store.run(commands(REDIS_READS))[0].reply)
        back_up(commit, folder)


def make_groups(commit, folder):
    """A store over two groups."""
    for number, name in enumerate(GROUPS):
        new_cluster(commit, Path(folder, name), 22 + number, "--service", "stretto.transactions:TransactionalStore")
    with running(Path(folder, "north")), running(Path(folder, "south")), connected(folder) as store:
        for number in range(20):
            with store.transaction() as items:
                items[f"item {number}"] = number
                items["sum"] = items.get("sum", 0) + number
        for name in GROUPS:
            back_up(commit, Path(folder, name))


@contextmanager
def connected(folder):
    """The store over the groups in a folder."""
    from stretto.transactions import Store

    with ExitStack() as stack:
        clusters = {name: stack.enter_context(stretto.connect(Path(folder, name, "cluster.toml"))) for name in GROUPS}
        yield stack.enter_context(Store(clusters))


GROUPS = ("north", "south")
OTHERS = {
    "behind": (["e079fa5"], make_behind),
    "killed": (["e079fa5", *since("4cfde485")], make_killed),
    "service": (["e079fa5", *since("4cfde485")], make_service),
    "keys": (since("a670420", "2ecfb0f4"), make_keys),  # later, all clusters have keys
    "redis": (since("a670420"), make_redis),
    "groups": (since("a670420", "ec8c54a0"), make_groups),
    "batteries": (since("4cfde485"), make_batteries),
    "replaced": (since("4cfde485", "ec8c54a0"), make_replaced),
    "payments": (["4cfde485"], make_payments),
    "shop": (since("a03af3d6", "ec8c54a0"), make_shop),
    "alarm": (since("a03af3d6", "ec8c54a0"), make_alarm),
    "timers": (since("af12ce3b", "ec8c54a0"), make_timers),
    "workshop-stopped": (since("2ecfb0f4", "ec8c54a0"), partial(make_workshop, is_killed=False)),
    "workshop-killed": (since("2ecfb0f4"), partial(make_workshop, is_killed=True)),
    "tickets-stopped": (["ec8c54a0"], partial(make_tickets, is_killed=False)),
    "tickets-killed": (["ec8c54a0"], partial(make_tickets, is_killed=True)),
    "history-stopped": (since("2ffcaeb6"), partial(make_history, is_killed=False)),
    "history-killed": (since("2ffcaeb6"), partial(make_history, is_killed=True)),
    "receipts-stopped": (["2ffcaeb6"], partial(make_receipts, is_killed=False)),
    "receipts-killed": (["2ffcaeb6"], partial(make_receipts, is_killed=True)),
    "deployed": (since("9fe7b87b"), make_deployed),
    "deploying": (since("9fe7b87b"), make_deploying),
}

if __name__ == "__main__":
    commit, *names = sys.argv[1:]
    for name in names or [*protocols_of(commit), *(name for name, (commits, _) in OTHERS.items() if commit in commits)]:
        with tempfile.TemporaryDirectory() as folder:
            OTHERS[name][1](commit, folder) if name in OTHERS else make(commit, name, folder)
            keep(folder, f"{commit}-{name}")
        print(commit, name)
