"""`stretto deploy` on real processes. The command runs in the test's own process, so that a test can act between its steps."""

import json
import os
import shutil
import signal
import sys
from concurrent.futures import ThreadPoolExecutor
from importlib import import_module
from pathlib import Path

import msgspec
import pytest

import stretto
from stretto.cli import deploy
from stretto.cli.main import run
from stretto.client.connection import BaseConnection
from stretto.core.errors import ClusterUnavailable
from stretto.maintenance.backup import make_backup
from stretto.maintenance.rollout import Rollout
from stretto.runtime.admin.deployment import OrderedRestart, RestartOrder, inspect_replica
from stretto.runtime.admin.metrics import status_or_silent
from stretto.runtime.local.cluster import LocalCluster
from stretto.runtime.net.ports import free_ports
from support import forks
from support.full_disks import fill
from support.hosting import patient
from support.waiting import wait_for

pytestmark = [pytest.mark.processes, pytest.mark.own_python]

SHOP = """\
import dataclasses, os, stretto
from stretto.batteries import Locks

FEE = int(os.environ.setdefault("SHOP_FEE", "1"))

@dataclasses.dataclass
class Order:
    item: str
    fee: int = 0

class App(Locks):
    def __init__(self) -> None:
        super().__init__()
        self.orders = stretto.SortedMap[int, Order]()
        self.reminders = stretto.Timers[str](self._remind)

    def _remind(self, item: str) -> None:
        self.orders[len(self.orders)] = Order(item, FEE)

    @stretto.operation
    def place(self, item: str) -> int:
        self._remind(item)
        return FEE

    @stretto.operation
    def place_later(self, item: str, delay_s: float) -> None:
        self.reminders.start(item, delay_s)

    @stretto.operation
    def save(self, key: int, order: Order) -> None:
        self.orders[key] = order

    @stretto.query
    def fees(self) -> list[int]:
        return [order.fee for order in self.orders.values()]
"""
DEARER = SHOP.replace('"1"', '"20"')
DEFECTIVE = SHOP.replace("import dataclasses,", "import time, dataclasses,").replace("return FEE", "return FEE + (time.time() < 0)")
NOTED = SHOP.replace("fee: int = 0", "fee: int = 0\n    note: str = ''")
BULKY = SHOP.replace("Order(item, FEE)", "Order(item * 500_000, FEE)")
CONVERTED = f"""{NOTED}
    version = 2

    def upgrade(self, old: int) -> None:
        for key, order in self.orders.items():
            self.orders[key] = Order(order.item, 100 // len(order.item))
"""


class Project:
    """The current directory, with a service and its cluster."""

    def __init__(self, capsys, monkeypatch):
        self._capsys, self._monkeypatch = capsys, monkeypatch

    @property
    def cluster(self):
        return LocalCluster(Path.cwd())

    def start(self, options="--replicas 1", service="edited_app:App", source=SHOP):
        self.edit(source)
        self.run(f"cluster init --service {service} {options}")
        self.cluster.file.write_text(patient(self.cluster.config).to_toml())
        self.run("cluster up")

    def edit(self, source):
        Path("edited_app.py").write_text(source)

    def run(self, command, status=0):
        """The output and the errors of a command in another process, as one line."""
        found, *texts = forks.outcome(command.split(), Path.cwd())
        assert found == status, texts
        return " ".join(" ".join(texts).split())

    def deploy(self, source, options="", status=0, after_probe=lambda: None):
        def probe(*arguments, probe=deploy._probe):
            probed = probe(*arguments)
            after_probe()
            return probed

        self.edit(source)
        with self._monkeypatch.context() as patch:
            patch.setattr(deploy, "_probe", probe)
            found = run(["deploy", *options.split()])
        sys.modules.pop("edited_app", None)
        os.environ.pop("SHOP_FEE", None)
        said = "".join(self._capsys.readouterr())
        assert found == status, said
        return said

    def starts(self):
        return sum(log.read_text().count("replica started") for log in Path().glob("replica-*.log"))

    def kill(self, index):
        self.cluster.pid_files[index].signal(signal.SIGKILL)
        assert self.cluster.pid_files[index].wait(60)


@pytest.fixture
def project(tmp_path, capsys, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setattr(sys, "dont_write_bytecode", True)  # Python would overlook an edit of equal size within a second
    monkeypatch.setenv("PYTHONDONTWRITEBYTECODE", "1")
    yield Project(capsys, monkeypatch)
    LocalCluster(tmp_path).stop()


def test_processes_keep_their_ids_leases_and_timers_and_an_observer_exits(project, start_stretto):
    project.start("")
    (port,) = free_ports("127.0.0.1", 1)
    observer = start_stretto("replica", "--at", f"127.0.0.1:{port}", "--data", "observer.data")
    observed = project.cluster.config.observed_at(("127.0.0.1", port))
    wait_for(lambda: observer.poll() or status_or_silent(observed, 0).in_service, "the observer catches up")
    project.run("call place tea")
    project.run("call acquire_lock door 600000")
    holder, pids = project.run("call lock_holder door"), [each.path.read_text() for each in project.cluster.pid_files]
    said = project.deploy(DEARER, after_probe=lambda: project.run("call place_later rum 0.2"))
    assert "to 3 replicas" in said
    assert "restarting replicas" not in said
    assert project.run("call place gin") == "20"  # the old code's default for the variable is gone
    wait_for(lambda: project.run("call fees").count(",") == 2, "the timer fires")
    assert project.run("call lock_holder door") == holder != "null"
    assert [each.path.read_text() for each in project.cluster.pid_files] == pids
    assert all(log.read_text().count("taken from the clocks") <= (log.stem == "replica-0") for log in Path().glob("replica-*.log"))
    observer.communicate(timeout=60)
    assert observer.returncode == 1


def test_a_watcher_outlasts_a_deployment_and_sees_what_the_new_code_returns(project, monkeypatch):
    monkeypatch.setattr(BaseConnection, "reread_s", 3_600)  # only a wakeup ends its wait
    project.start()
    project.run("call place tea")
    with ThreadPoolExecutor() as threads, stretto.connect("cluster.toml") as cluster:
        fees = cluster.watch(import_module("edited_app").App.fees)
        assert next(fees) == [1]
        del sys.modules["edited_app"]
        changed = threads.submit(next, fees)
        project.deploy(SHOP.replace("[order.fee for", "[order.fee * 100 for"))
        assert changed.result(60) == [100]


def test_an_import_that_forks_and_starts_a_thread_leaves_nothing_behind(project, start_python):
    busy = """
import signal, sys, threading
if {"deploy", "replica"} & {*sys.argv}:
    if (child := os.fork()) == 0:
        os.closerange(0, 1024)
        signal.pause()
    with open("forks", "a") as file:
        print(child, file=file)
if "deploy" in sys.argv:
    threading.Thread(target=threading.Event().wait).start()
"""

    def alive():
        stats = (Path(f"/proc/{pid}/stat") for pid in Path("forks").read_text().split())
        return [int(stat.parent.name) for stat in stats if stat.exists() and ") Z " not in stat.read_text()]

    project.start()
    try:
        for source in (SHOP, DEARER):
            project.edit(source + busy)
            command = start_python("-m", "stretto", "deploy")
            assert "deployed code" in command.communicate(timeout=120)[0]
            assert command.returncode == 0
        assert alive() == [int(Path("forks").read_text().split()[-1])]  # that of the serving code
    finally:
        for pid in alive():
            os.kill(pid, signal.SIGKILL)


def test_a_second_command_finishes_an_interrupted_one_and_an_exit_is_reported(project, monkeypatch):
    def restart_one(self, indices, restart=Rollout._restart):
        restart(self, indices)
        raise KeyboardInterrupt

    project.start("")
    assert "that replica runs" in project.deploy(DEARER, "--without 2", status=2)
    with monkeypatch.context() as patch:
        patch.setattr(Rollout, "_restart", restart_one)
        assert "interrupted. The old code is still active" in project.deploy(DEARER, status=130)
    assert project.run("call place tea") == "1"
    said = project.deploy(DEARER, status=1, after_probe=lambda: project.edit(DEFECTIVE))
    assert "has exited or cannot be reached; see its log. The old code is still active" in said
    assert project.run("call place rum") == "1"
    project.edit(DEARER)
    project.run("cluster up")
    project.deploy(DEARER)
    assert (project.run("call place gin"), project.run("call fees")) == ("20", "[1, 1, 20]")


def test_a_leaving_leader_restarts_although_it_cannot_hold_the_converted_data(project):
    project.start("--replicas 3")
    project.run("cluster down")
    config = project.cluster.config
    timeouts = msgspec.structs.replace(config.timeouts, sync_interval_ms=170, sync_timeout_ms=500)  # it stays for three intervals
    project.cluster.file.write_text(msgspec.structs.replace(config, timeouts=timeouts).to_toml())
    project.run("cluster up")
    project.run("call place tea")
    assert "deployed code" in project.deploy(NOTED, "--break-clients")


def test_another_protocol_restarts_all_replicas_at_once(project):
    project.start("--protocol multipaxos")
    project.run("call place tea")
    assert "restarting replicas 0, 1, 2" in project.deploy(DEARER)
    assert (project.run("call place rum"), project.run("call fees")) == ("20", "[1, 20]")


def without_spare_memory(*arguments):
    status, inspection = inspect_replica(*arguments)
    return status, msgspec.structs.replace(inspection, spare_bytes=0)


def test_bad_edits_are_refused_while_the_old_code_serves(project, monkeypatch):
    project.start()
    project.run("call place tea")
    project.run('call place ""')
    for source, reason in [
        (SHOP + "def (", "SyntaxError"),
        (SHOP.replace("    fee: int = 0\n", ""), "Order.fee is gone"),
        (SHOP.replace("def fees", "def charges"), "the method fees is gone"),
        (DEFECTIVE, "the edited code has a defect"),
        (SHOP.replace("query\n", "operation\n"), "the query fees becomes an operation"),
    ]:
        assert reason in project.deploy(source, status=1)
        assert reason in project.deploy(source, "--check", status=1)
    assert "`upgrade` fails on the present data: ZeroDivisionError" in project.deploy(CONVERTED, status=1)
    unable = DEARER + "import sys; assert 'replica' not in sys.argv, 'no such library'"
    assert "replica 0 cannot start with its files" in project.deploy(unable, status=1)
    assert "fits the data" in project.deploy(unable, "--check")
    logs_json = DEARER + """import sys; 'replica' in sys.argv and sys.exit('{"event": "no database"}')"""
    assert 'cannot start with its files: {"event": "no database"}' in project.deploy(logs_json, status=1)
    Path("elsewhere").mkdir()
    Path("elsewhere/edited_app.py").write_text(DEARER + "# only on this machine")
    with monkeypatch.context() as patch:
        patch.syspath_prepend("elsewhere")
        assert f"in {Path('edited_app.py').resolve()}, and this machine has code" in project.deploy(DEARER, status=1)
        assert "fits the data" in project.deploy(SHOP, "--check")
    with monkeypatch.context() as patch:
        patch.setattr(deploy, "inspect_replica", without_spare_memory)
        bulky = SHOP.replace("fee: int = 0", "fee: int = 0\n    terms: str = 'x' * 500_000")
        assert "MB more memory, and replica 0 has 0 MB to spare" in project.deploy(bulky, status=1)
        assert "the imports would need 5" in project.deploy(SHOP + "TABLE = b'x' * 55_000_000", status=1)
    with monkeypatch.context() as patch:
        patch.setattr("stretto.maintenance.rehearsal._LOADS_IN_RESTART", 1e9)
        assert "warning: calls time out after" in project.deploy(DEARER, "--check")
    assert "no majority" in project.deploy(DEARER, "--without 0", status=2)
    project.run("keys client app")
    process = inspect_replica(project.cluster.config, 0)[1].process
    with monkeypatch.context() as patch:
        patch.setenv("STRETTO_KEYS", "app.keys")
        assert "only an admin" in project.run("deploy", status=1)
        assert status_or_silent(project.cluster.config, 0).is_normal
        with pytest.raises(ClusterUnavailable, match="refused the request"):
            inspect_replica(project.cluster.config, 0, b"nonce")
        restart = OrderedRestart(project.cluster.config, 0, RestartOrder(process))
        wait_for(lambda: not restart.is_under_way(), "the order is refused")
    assert (project.run("call place tea"), project.starts()) == ("1", 1)


def test_an_edit_of_a_replicas_own_configuration_that_would_keep_it_down_is_refused(project):
    project.start()
    shutil.copy("cluster.toml", "operator.toml")
    text = Path("operator.toml").read_text()
    peers = "".join(f'\n[[replicas]]\nhost = "127.0.0.1"\nport = {port}' for port in free_ports("127.0.0.1", 2))
    for edited, reason in [
        (text.replace("edited_app:App", "edited_app:Alias"), "its configuration now has service = edited_app:Alias"),
        (text + peers, "its configuration now has another number of replicas"),
        (text.replace("cluster.keys", "missing.keys"), "missing.keys: cannot be read"),
    ]:
        Path("cluster.toml").write_text(edited)
        said = project.deploy(f"{DEARER}\nAlias = App", "--config operator.toml", status=1)
        assert "replica 0 cannot start with its files" in said
        assert reason in said
    shutil.copy("operator.toml", "cluster.toml")
    assert (project.run("call place tea"), project.starts()) == ("1", 1)


def test_a_loss_needs_consent_and_files_that_change_after_the_probe_are_reported(project, monkeypatch):
    project.start()
    project.run("call place tea")
    assert "note: stored records, and those that old clients send, get a default: Order.note is new" in project.deploy(NOTED)
    assert project.deploy(SHOP, status=1).endswith("or add --accept-loss --break-clients\n")
    assert project.deploy(SHOP, "--accept-loss", status=1).endswith("or add --break-clients\n")
    old, new = project.deploy(SHOP, "--check", status=1).split("STRETTO_ACCEPT=")[1].strip().split("_")
    for consent, status in [(f"{old}_{new}", 0), (f"{new}_{old}", 1)]:
        with monkeypatch.context() as patch:
            patch.setenv("STRETTO_ACCEPT", consent)
            project.deploy(SHOP, "--check", status=status)
    said = project.deploy(SHOP, "--accept-loss --break-clients")
    assert "accepted by --accept-loss: stored values would be lost or misread: Order.note is gone (in orders)" in said
    assert "changed after the check" in project.deploy(DEARER, status=1, after_probe=lambda: project.edit(DEARER + "# later"))
    assert project.run("call place tea") == "20"


def test_consent_to_a_loss_covers_no_upgrade(project):
    """After a late failure of `upgrade`, the old code would find the field gone."""
    project.start()
    said = project.deploy(CONVERTED.replace("fee", "charge"), "--accept-loss --break-clients", status=1)
    assert "error: stored values would be lost before `upgrade` runs" in said


def test_consent_to_a_loss_covers_no_default_that_differs_between_replicas(project):
    project.start()
    project.run("call place tea")
    varying = "import uuid\n" + NOTED.replace("str = ''", "uuid.UUID = dataclasses.field(default_factory=uuid.uuid4)")
    said = project.deploy(varying.replace("(item, FEE)", "(item, FEE, uuid.NIL)"), "--accept-loss --break-clients", status=1)
    assert "error: replicas would differ" in said


def test_a_version_that_a_library_raises_is_rehearsed_and_active_before_the_first_call(project, monkeypatch, tmp_path):
    """The fingerprint leaves the library out."""
    (library := tmp_path / "site-packages" / "shop_library.py").parent.mkdir()
    monkeypatch.syspath_prepend(library.parent)
    monkeypatch.setenv("PYTHONPATH", str(library.parent), prepend=os.pathsep)
    source = "import shop_library\n" + SHOP + "\n    version = shop_library.VERSION\n" + CONVERTED.partition("version = 2")[2]
    library.write_text("VERSION = 1")
    project.start(source=source)
    project.run("call place tea")
    library.write_text("VERSION = 2")
    try:
        said = project.deploy(source, status=1, after_probe=lambda: project.run('call place ""'))
    finally:
        sys.modules.pop("shop_library", None)
    assert "replica 0 cannot run the new code" in said


def test_going_back_to_code_with_a_defect_needs_the_consent_that_a_start_needs(project, monkeypatch):
    project.start()
    monkeypatch.setenv(*project.deploy(DEFECTIVE, "--accept-loss", status=1).split()[-1].split("="))
    assert "deployed code" in project.deploy(DEFECTIVE)


def test_an_updated_library_is_deployed_with_unchanged_code(project, tmp_path_factory, monkeypatch):
    library = tmp_path_factory.mktemp("site-packages") / "tariff.py"
    library.write_text("FEE = 2")
    monkeypatch.syspath_prepend(library.parent)
    monkeypatch.setenv("PYTHONPATH", str(library.parent), prepend=os.pathsep)
    project.start(source=SHOP + "from tariff import FEE")
    project.run("call place tea")
    library.unlink()
    assert "No module named 'tariff'" in project.run("deploy", status=1)
    library.write_text("FEE = 30")
    project.run("deploy")
    assert (project.run("call place rum"), project.run("call fees")) == ("30", "[2, 30]")
    assert "+2 to 1 replica" in project.run("deploy")


def test_a_label_that_the_start_gives_is_kept(project, monkeypatch):
    monkeypatch.setenv("STRETTO_LABEL", "shop:7")
    project.start()
    assert "restart the replicas one at a time with another label" in project.deploy(SHOP, status=1)
    assert "+shop:7 to 1 replica" in project.deploy(DEARER)


def test_a_version_that_replaces_a_previous_class_is_activated_only_with_consent(project):
    second = SHOP.replace("class App(", "class First(") + SHOP[SHOP.index("class App(") :].replace("def fees", "def charges")
    second += "\n    version, previous = 2, First\n"
    project.start()
    assert "version 2 waits for stretto upgrade" in project.deploy(second, "--check")
    assert "add --break-clients" in project.deploy(second, status=1)
    project.deploy(second, "--break-clients")
    assert project.run("call charges") == "[]"


def test_a_disk_without_space_for_the_final_checkpoint_refuses_the_deployment(project, monkeypatch):
    monkeypatch.setattr("stretto.maintenance.deploy_checks.make_backup", lambda *arguments: (1 << 60, make_backup(*arguments)[1]))
    project.start()
    project.run("call place tea")
    assert "fits the data" in project.deploy(SHOP, "--check")
    for options in ("--check", ""):
        assert "the disk of replica 0 has space for a final checkpoint of" in project.deploy(DEARER, options, status=1)
    assert project.run("call place rum") == "1"


def test_the_ballast_has_space_for_a_deployment_after_short_calls_that_store_much(small_disks, project):
    disk = small_disks("replica-0.data", 20)
    project.start()
    project.deploy(BULKY)
    project.run("call place tea")
    fill(disk)
    project.deploy(BULKY.replace('"1"', '"20"'))
    (disk / "filler").unlink()
    assert (project.run("call place gin"), project.run("call fees")) == ("20", "[1, 20]")


def test_the_check_passes_for_a_built_in_service(project):
    project.start(service="stretto.apps.kv:KeyValueStore")
    assert "built in" in project.deploy("def (", "--check")
    assert "built in" in project.deploy(DEARER, status=1)
    project.run("cluster down")
    assert "built in" in project.deploy(DEARER, "--check")


def test_in_memory_the_check_refuses_what_a_start_would(project):
    project.start("--replicas 1 --durability memory")
    assert "fits the data" in project.deploy(DEARER, "--check")
    assert "which no option accepts" in project.deploy(NOTED, "--check", status=1)
    assert "in memory" in project.deploy(DEARER, status=1)
    project.run("cluster down")
    assert "nothing to check" in project.deploy(NOTED, "--check")


def test_below_cluster_version_9_only_the_check_of_unchanged_source_passes(project, monkeypatch):
    project.start()
    earlier = [msgspec.structs.replace(status_or_silent(project.cluster.config, 0), cluster_version=8)]
    monkeypatch.setattr(deploy, "statuses_of", lambda members: earlier)
    monkeypatch.setenv("STRETTO_LABEL", "shop:8")
    assert "source is unchanged" in project.deploy(SHOP, "--check")
    for source, options in [(SHOP, ""), (DEARER, "--check --accept-loss --break-clients")]:
        assert "stretto upgrade --cluster" in project.deploy(source, options, status=1)


def test_a_loss_that_only_the_data_shows_is_printed_and_needs_consent(project):
    source = SHOP.replace("fee: int = 0", "fee: int = 0\n    def __post_init__(self): self.item = self.item[:longest]") + "longest = 9"
    project.start(source=source)
    project.run("call place coffee")
    shorter = source.replace("longest = 9", "longest = 3")
    assert "needs --accept-loss: on the present data" in project.deploy(shorter, status=1)
    assert "accepted by --accept-loss: on the present data" in project.deploy(shorter, "--accept-loss")
    assert '"cof"' in project.run("data get orders 0")


def test_after_a_late_failure_of_upgrade_the_old_files_bring_the_cluster_back(project):
    project.start()
    project.run("call place tea")
    added = "super().__init__()\n        self.index, self.total = stretto.Map[str, int](), stretto.Cell[int](7)"
    said = project.deploy(CONVERTED.replace("super().__init__()", added), status=1, after_probe=lambda: project.run('call place ""'))
    assert "put the old files back" in said
    assert "the data cannot be copied" in project.deploy(SHOP)
    assert project.run("call fees") == "[1, 1]"
    corrected = CONVERTED.replace("len(order.item)", "(1 + len(order.item))")
    counted = f"{corrected}        self.orders.update((key, Order('')) for key in (7, 8, 9))\n        del self.orders[1]\n"
    assert "upgrade of orders: 3 added, 1 changed, 1 removed, of 2\n" in project.deploy(counted, "--check")
    project.deploy(corrected)
    again = corrected.replace("version = 2", "version = 3")
    assert "may run a second time" in project.deploy(again, "--accept-loss --break-clients", status=1)
    assert project.run("call fees") == "[25, 100]"
    assert "a version never falls" in project.deploy(SHOP, status=1)


def test_a_replica_that_was_down_keeps_its_data(project):
    project.start("")
    project.run("call place tea")
    project.kill(2)
    assert "--without 2" in project.deploy(DEARER, status=1)
    assert "restarting replicas 0, 1" in project.deploy(DEARER, "--without 2")
    project.run("cluster up")
    assert "damaged data set aside" not in Path("replica-2.log").read_text()
    project.kill(0)
    assert (project.run("call place rum"), project.run("call fees")) == ("20", "[1, 20]")


def test_a_backup_and_a_rewind_from_either_side_of_a_deployment_are_restored(project):
    project.start()
    project.run("call place tea")
    project.run("backup make before.backup")
    project.deploy(DEARER)
    project.run("call place rum")
    project.run("call place gin")
    project.run("cluster down")
    lines = [json.loads(line) for line in forks.outcome(["log", "calls", "replica-0.data"], Path())[1].splitlines()]
    assert [line.get("method") or line["event"] for line in lines][-4:] == ["place", "deployment", "place", "place"]
    project.run(f"backup rewind replica-0.data rewound.backup --before {lines[-1]['position']}")
    for backup, fees in [("before", "[1]"), ("rewound", "[1, 20]")]:
        project.run("cluster down")
        Path("replica-0.data").rename(f"replaced-by-{backup}")
        project.run(f"cluster up --restore {backup}.backup")
        assert project.run("call fees") == fees
    project.deploy(SHOP)
    assert project.run("call place tea") == "1"
