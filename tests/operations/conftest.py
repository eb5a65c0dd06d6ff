import sys

import pytest
from edited_project import Project

from stretto.runtime.local.cluster import LocalCluster


@pytest.fixture
def project(tmp_path, monkeypatch):
    monkeypatch.setattr(sys, "dont_write_bytecode", True)  # Python would overlook an edit of equal size within a second
    monkeypatch.setenv("PYTHONDONTWRITEBYTECODE", "1")
    yield Project(tmp_path)
    LocalCluster(tmp_path).stop()
