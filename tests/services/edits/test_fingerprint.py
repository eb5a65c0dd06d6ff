"""The fingerprint of a service's files."""

import importlib
import py_compile
import shutil

import pytest

from stretto import combine
from stretto.apps.kv import KeyValueStore
from stretto.batteries import Locks
from stretto.services.edits.project import Project
from stretto.services.service import ServiceMachine
from support.edited_services import BOOKINGS, WITH_FEE


def fingerprint(service):
    return Project(service).fingerprint()


@pytest.mark.parametrize(
    "statement",
    [
        "from edited_rules.fees import FEE",
        "import os as system, edited_rules.fees as fees",
        "from edited_rules import (\n    empty,  # (unused)\n    fees,\n)",
        "import edited_rules.relative",
        "def later():\n    from edited_rules import fees",
        "import importlib; importlib.import_module('edited_rules.' + 'fees')",
    ],
)
def test_an_edit_of_an_imported_file_changes_the_fingerprint(sources, statement):
    others = {"edited_rules/empty.py": "", "edited_rules/relative.py": "from . import fees"}
    first, moved, edited = (
        fingerprint(sources.load(BOOKINGS + statement, {**others, "edited_rules/fees.py": f"FEE = {fee}"})) for fee in (1, 1, 2)
    )
    assert first == moved != edited


def test_other_modules_of_the_process_do_not_count(sources):
    service = sources.load(BOOKINGS, {"edited_client.py": "import edited_app"})
    before = fingerprint(service)
    importlib.import_module("edited_client")
    assert fingerprint(service) == before


def test_libraries_below_the_project_do_not_count(sources, monkeypatch):
    found = set()
    for version in (1, 2):
        root = sources.write(BOOKINGS + "def later():\n    import edited_lib", {"site-packages/edited_lib.py": f"VERSION = {version}"})
        service = sources.load_from(root)
        with monkeypatch.context() as patch:
            patch.syspath_prepend(root / "site-packages")
            found.add(fingerprint(service))
    assert len(found) == 1


def zipped(root):
    return shutil.make_archive(str(root), "zip", root)


def compiled(root):
    py_compile.compile(root / "edited_app.py", root / "edited_app.pyc", "edited_app.py")
    (root / "edited_app.py").unlink()
    return root


def installed(root):
    (root / "site-packages").mkdir()
    return (root / "edited_app.py").rename(root / "site-packages" / "edited_app.py").parent


@pytest.mark.parametrize("pack", [zipped, compiled, installed])
def test_a_packed_service_has_a_fingerprint(sources, pack):
    first, again, edited = (fingerprint(sources.load_from(pack(sources.write(source)))) for source in (BOOKINGS, BOOKINGS, WITH_FEE))
    assert first == again != edited


def test_only_a_service_with_a_users_class_has_user_code(sources):
    assert ServiceMachine(combine(KeyValueStore, Locks)).user_code is None
    assert ServiceMachine(combine(sources.load(BOOKINGS), Locks)).user_code is not None
