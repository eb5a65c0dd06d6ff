"""docs/upgrading.md says which versions this code has. `compatibility/` holds the layouts against those of releases."""

from pathlib import Path

from stretto.core import framing
from stretto.core.cluster_version import CLUSTER_VERSION
from stretto.storage import backup, format

PAGE = (Path(__file__).parent.parent / "docs" / "upgrading.md").read_text(encoding="utf-8")


def test_the_page_has_the_versions_of_this_code():
    assert f"| messages | {framing.VERSION} |" in PAGE
    assert f"| data on disk | {format.VERSION} |" in PAGE
    assert f"| cluster | {CLUSTER_VERSION} |" in PAGE
    assert f"| backups | {int(backup.VERSION)} |" in PAGE
