"""Some runs of a plain `stretto fuzz` have queries that read the time, or have large results."""

import json

import pytest
from click.testing import CliRunner

from stretto.lab.cli import fuzz

SHORT = ("--seed", "29", "--workers", "1", "--replicas", "3", "--durability", "memory", "--operations-per-run", "100", "--json")


@pytest.mark.release
@pytest.mark.thorough
@pytest.mark.processes
@pytest.mark.parametrize(("options", "has_expiry"), [((), True), (("--service", "stretto.apps.kv:KeyValueStore"), False)])
def test_fuzz_mixes_in_records_that_expire_unless_a_service_is_named(options, has_expiry):
    totals = json.loads(CliRunner().invoke(fuzz.command, [*SHORT, "--runs", "8", *options], catch_exceptions=False).stdout)
    assert totals["violations"] == []
    assert bool(totals["reads_with_time"]) == has_expiry
    assert totals["reads_by_reference"] or not has_expiry
