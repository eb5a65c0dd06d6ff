"""docs/how-to/change-a-service.md and docs/reference/versions.md, with their files and on real processes."""

import re
import shutil
import subprocess
import sys
from pathlib import Path
from textwrap import dedent

import pytest

from stretto.runtime.local.cluster import LocalCluster, in_service
from stretto.testing import local
from support.waiting import wait_for

DOCS = Path(__file__).parent.parent / "docs"
PAGE = (DOCS / "how-to" / "change-a-service.md").read_text(encoding="utf-8")
VERSIONS = (DOCS / "reference" / "versions.md").read_text(encoding="utf-8")
CONVERTED, SINCE, OLD, NEW, REHEARSAL = (dedent(source) for source in re.findall(r"```python\n(.*?) *```", PAGE + VERSIONS, re.DOTALL))
UNCONVERTED = """
from stretto import Map, Service, operation

class Shop(Service):
    def __init__(self) -> None:
        self.euros = Map[str, float]()

    @operation
    def reprice(self, item: str, euros: float) -> None:
        self.euros[item] = euros
"""
INDEXED = """
from stretto import Service, SortedMap, SortedSet, operation, query


class Shop(Service):
    version = 2  # new

    def __init__(self) -> None:
        self.orders = SortedMap[int, str]()
        self.by_customer = SortedSet[tuple[str, int]]()  # new

    def upgrade(self, old: int) -> None:  # new
        self.by_customer.update((customer, number) for number, customer in self.orders.items())

    @operation
    def place(self, customer: str) -> None:
        number = len(self.orders) + 1
        self.orders[number] = customer
        self.by_customer.add((customer, number))  # new

    @query
    def latest_orders(self, customer: str) -> list[int]:  # new
        return [number for _, number in self.by_customer.prefix((customer,), reverse=True, limit=10)]
"""


def test_page_has_at_most_650_words():
    assert len(PAGE.split()) <= 650


def test_class_with_since_counts_sales():
    exec(SINCE, names := {"__name__": __name__})
    stock = local(names["Stock"])
    stock.sell("tea")
    assert stock.sales("tea") == 1


@pytest.mark.thorough
@pytest.mark.own_python
def test_conversion_is_deployed_and_then_deleted(tmp_path, start_stretto):
    def stretto(*arguments):
        process = start_stretto(*arguments, cwd=tmp_path)
        output, errors = process.communicate(timeout=120)
        assert process.returncode == 0, (output, errors)
        return output

    (tmp_path / "shop.py").write_text(UNCONVERTED)
    stretto("cluster", "init", "--service", "shop:Shop", "--replicas", "1")
    with LocalCluster(tmp_path):
        stretto("cluster", "up")
        stretto("call", "reprice", "tea", "2.5")
        for source in (CONVERTED, re.sub(r".*until=2.*|def upgrade.*\n.*\n.*", "", CONVERTED)):
            (tmp_path / "shop.py").write_text(source)
            stretto("deploy")
            assert "250" in stretto("data", "get", "cents", "tea")


@pytest.mark.thorough
def test_failed_upgrade_fix_removal_of_old_class_and_old_backup(tmp_path, start_stretto):
    def stretto(*arguments):
        process = start_stretto(*arguments, cwd=tmp_path)
        output, errors = process.communicate(timeout=120)
        assert process.returncode == 0, (output, errors)
        return output

    def deploy(source):
        (tmp_path / "shop.py").write_text(source)
        shutil.rmtree(tmp_path / "__pycache__", ignore_errors=True)

    def wait_until(name, value):
        wait_for(lambda: all(in_service(each["metrics"]) and each["metrics"][name] == value for each in cluster.status()), name)

    def restart_all(source):
        stretto("cluster", "down")
        deploy(source)
        stretto("cluster", "up")

    fixed = NEW.replace("version = 2", "version = 3")
    deploy(OLD)
    (tmp_path / "shop_v1.py").write_text(OLD)
    stretto("cluster", "init", "--service", "shop:Shop", "--durability", "disk")
    cluster = LocalCluster(tmp_path)
    try:
        stretto("cluster", "up")
        stretto("call", "place", "1", "tea")
        stretto("backup", "make", "shop.backup")
        deploy(NEW)
        assert stretto("backup", "dump", "shop.backup") == '{"container":"orders","key":1,"value":{"item":"tea"}}\n'
        subprocess.run([sys.executable, "-c", REHEARSAL], cwd=tmp_path, check=True, timeout=120)

        restart_all(NEW.replace("old.euros", "old.dollars"))
        wait_until("attempted_version", 2)
        assert "Order(item='milk', note='')" in stretto("call", "place", "2", "milk")

        deploy(fixed)
        for index in range(3):
            cluster.end(index)
            stretto("cluster", "up")
        wait_until("version", 3)
        assert "note='brown'" in stretto("call", "place", "3", "rice", "brown")
        wait_for(lambda: "stored" not in start_stretto("status", cwd=tmp_path).communicate(timeout=120)[0], "the upgrade is stored")

        restart_all(re.sub(r"import shop_v1|previous = .*|def upgrade.*\n.*\n.*", "", fixed))
        assert "Order(item='milk', note='')" in stretto("call", "place", "2", "other")

        stretto("cluster", "down")
        for data in tmp_path.glob("replica-*.data"):
            shutil.rmtree(data)
        deploy(fixed)
        stretto("cluster", "up", "--restore", "shop.backup")
        assert "Order(item='tea', note='')" in stretto("call", "place", "1", "other")
    finally:
        cluster.stop()


@pytest.mark.thorough
def test_index_is_named_while_empty_and_filled_by_version_2(tmp_path, start_stretto):
    def stretto(*arguments):
        process = start_stretto(*arguments, cwd=tmp_path)
        output = "".join(process.communicate(timeout=120))
        assert process.returncode == 0, output
        return output

    def restart(source):
        cluster.stop()
        (tmp_path / "shop.py").write_text(source)
        return stretto("cluster", "up")

    (tmp_path / "shop.py").write_text(re.sub(r"(    @query\n)?    def .*# new\n.*|.*# new", "", INDEXED))
    stretto("cluster", "init", "--service", "shop:Shop", "--durability", "disk", "--replicas", "1")
    with LocalCluster(tmp_path) as cluster:
        stretto("cluster", "up")
        stretto("call", "place", "ada")

        with pytest.raises(AssertionError, match="statements of `upgrade` would never run"):
            restart(INDEXED.replace("version = 2", ""))
        assert "no upgrade runs: by_customer." in restart(re.sub(r"version = 2|def upgrade.*\n.*", "", INDEXED))
        stretto("call", "place", "ada")

        assert "upgrade" not in restart(INDEXED)
        wait_for(lambda: cluster.status()[0]["metrics"]["version"] == 2, "the activation")
        assert "[2, 1]" in stretto("call", "latest_orders", "ada")
    assert cluster.logs[0].read_text().count("containers were added") == 1
