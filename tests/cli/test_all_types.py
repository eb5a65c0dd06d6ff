"""For random types of every kind, the data tools show the values that the service's own queries return, and no secret."""

import dataclasses
import json
import sys
from base64 import b64decode
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from importlib import import_module
from itertools import groupby

import attrs
import msgspec
import pytest
from pydantic import BaseModel, SecretStr

import stretto
from stretto.cli.main import run
from stretto.runtime.local.cluster import LocalCluster
from stretto.services.values.json import to_json
from stretto.services.values.models import all_fields_hook
from support.described_backups import StateInProcess
from support.forks import outcome
from support.random_types import SECRET, RandomService

pytestmark = [pytest.mark.thorough, pytest.mark.processes]


def install(seed, directory, monkeypatch):
    service, name = RandomService(seed), f"typed_{directory.name}"
    (directory / f"{name}.py").write_text(service.source, "utf-8")
    monkeypatch.syspath_prepend(directory)
    return service.stores, import_module(name)


def fill(stores, module, call):
    """Make the calls. Returns the keys and values of each container, as its query gives them."""
    contents = {}
    for store in stores:
        items = [eval(each, vars(module)) for each in store.items]
        for item in items:
            call(f"put_{store.name}", *item)
        contents[store.name] = call(f"all_{store.name}", sorted({key for key, _ in items}))
    return contents


def lines(capsys, *arguments):
    status, (output, errors) = run([*map(str, arguments)]), capsys.readouterr()
    assert status == 0, errors
    assert SECRET not in output + errors
    return [*map(json.loads, output.splitlines())]


def as_json(value):
    """The JSON that msgspec makes of a typed value."""
    return json.loads(to_json(msgspec.to_builtins(value, enc_hook=all_fields_hook)))


def dump_of(stores, contents):
    return [
        {"container": store.name} | ({"key": as_json(key)} if store.sort.endswith("Map") else {})
        | {"value": as_json(key if store.sort == "SortedSet" else value)}
        for store in stores
        for key, value in contents[store.name]
    ]  # fmt: skip


def fields_of(value):
    """The fields of a record by name; None for any other value."""
    if isinstance(value, BaseModel):
        return vars(value) | ({} if value.model_extra is None else {"_extra": value.model_extra})
    if isinstance(value, msgspec.Struct):
        config = value.__struct_config__
        return ({config.tag_field: config.tag} if config.tag else {}) | msgspec.structs.asdict(value)
    if dataclasses.is_dataclass(value):
        return {field.name: getattr(value, field.name) for field in dataclasses.fields(value)}
    if attrs.has(type(value)):
        return attrs.asdict(value, recurse=False)
    return value._asdict() if hasattr(value, "_asdict") else None


def is_shown(value, cell):
    """Whether the JSON of an SQL value is exactly this value."""
    if value is None or cell is None or isinstance(value, bool):
        return value is cell
    if (fields := fields_of(value)) is not None:
        return are_fields(fields, cell)
    match value:
        case SecretStr():
            return cell == "**********"
        case Enum():
            return is_shown(value.value, cell)
        case int() | float() | Decimal():
            return Decimal(str(cell)) == Decimal(str(value))
        case bytes() | bytearray():
            return b64decode(cell) == value
        case datetime() | date() | time():
            return type(value).fromisoformat(cell) == value
        case timedelta():
            return (msgspec.convert(cell, timedelta) if "P" in cell else timedelta(microseconds=int(Decimal(cell) * 10**6))) == value
        case dict() | frozendict():
            keys = [next(iter(as_json({key: 0}))) for key in value]
            return are_fields(dict(zip(keys, value.values(), strict=True)), cell)
        case list() | tuple():
            items = [*cell.values()] if isinstance(cell, dict) else cell
            return len(items) == len(value) and all(map(is_shown, value, items, strict=True))
    return cell == str(value)


def are_fields(fields, cells):
    """A column may have a suffix. Any other one belongs to another member of a union, and is NULL."""
    left = dict(cells)
    for name, value in fields.items():
        suffixes = [number + text for number in ("", "_1", "_2", "_3") for text in ("", "_text")]
        found = [name + each for each in suffixes if name + each in left and is_shown(value, left[name + each])]
        if not found:
            return False
        del left[found[0]]
    return all(cell is None for cell in left.values())


def is_row(store, key, value, row):
    cells, names = [*row.values()], [*row]
    if store.sort != "Cell":
        width = len(key) if isinstance(key, tuple) and names[0] == "key_1" else 0
        if not is_shown(key, cells[:width] if width else cells[0]):
            return False
        cells, names = cells[width or 1 :], names[width or 1 :]
    if store.sort == "SortedSet" or value is None:
        return all(cell is None for cell in cells)
    if names in (["value"], ["value_text"]):
        return is_shown(value, cells[0])
    return is_shown(value, dict(zip(names, cells, strict=True)))


def check_sql(stores, contents, capsys, *source):
    query = "; ".join(f"SELECT '{store.name}' AS container, * FROM {store.name}" for store in stores)
    rows = lines(capsys, "data", "sql", query, "--json", *source)
    tables = {name: [*group] for name, group in groupby(rows, lambda row: row.pop("container"))}
    for store in stores:
        for (key, value), row in zip(contents[store.name], tables[store.name], strict=True):
            assert is_row(store, key, value, row), (store.name, key, value, row)


@pytest.mark.parametrize("seed", range(40))
@pytest.mark.grid(in_ci=4)
def test_dump_and_sql_show_the_values_of_queries(seed, tmp_path, monkeypatch, capsys):
    stores, module = install(seed, tmp_path, monkeypatch)
    state = StateInProcess(module.Typed)
    contents = fill(stores, module, state.call)
    backup = state.back_up(tmp_path / "backup")
    assert lines(capsys, "backup", "dump", backup) == dump_of(stores, contents)
    check_sql(stores, contents, capsys, "--from", backup)


def items_after(stores, calls):
    """The lines of a dump, in any order, that the listed changes lead to."""
    sorts, items = {store.name: store.sort for store in stores}, {}
    for change in (change for call in calls for change in call["changes"]):
        name = change["container"]
        if sorts[name] == "List":
            items |= {(name, index): {"container": name, "value": value} for index, value in enumerate(change["values"], change["start"])}
        else:
            item = {"container": name, "value": change["key"]} if sorts[name] == "SortedSet" else change
            items[name, json.dumps(change.get("key"))] = item
    return [*items.values()]


@pytest.mark.parametrize("seed", range(100, 106))
def test_all_tools_show_the_values_of_a_running_cluster(seed, tmp_path, monkeypatch, capsys):
    stores, module = install(seed, tmp_path, monkeypatch)
    monkeypatch.chdir(tmp_path)
    assert outcome(["cluster", "init", "--service", f"{module.__name__}:Typed", "--replicas", "1", "--no-multicast"], tmp_path)[0] == 0
    with LocalCluster(tmp_path):
        assert outcome(["cluster", "up"], tmp_path)[0] == 0
        with stretto.connect("cluster.toml") as cluster:
            contents = fill(stores, module, lambda method, *arguments: cluster.call(getattr(module.Typed, method), *arguments))
        dump = dump_of(stores, contents)
        listed = [line for store in stores for line in lines(capsys, "data", "list", store.name, "--json")]
        assert [line["value"] for line in listed] == [line["value"] for line in dump]
        check_sql(stores, contents, capsys)
        assert outcome(["backup", "make", "backup"], tmp_path)[0] == 0
    (tmp_path / f"{module.__name__}.py").unlink()
    monkeypatch.delitem(sys.modules, module.__name__)
    assert lines(capsys, "backup", "dump", "backup") == dump
    calls = [line for line in lines(capsys, "log", "calls", "replica-0.data", "*") if "method" in line]
    assert all(call["arguments"].keys() == {"key", "value"} for call in calls)
    told = items_after(stores, calls)
    assert (len(told), [item for item in dump if item not in told]) == (len(dump), [])
