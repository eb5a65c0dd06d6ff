"""`stretto bench --values` reports every type. Speed is not asserted."""

from pathlib import Path

import pytest

from stretto.cli.main import run


@pytest.mark.thorough
@pytest.mark.release
def test_checkout_compared_with_itself_stores_identical_bytes(capsys, monkeypatch):
    monkeypatch.setattr("stretto.lab.bench.activation.RECORDS", 100)
    assert run(["bench", "--values", "--pairs", "1", "--against", str(Path(__file__).parents[3])]) == 0
    output = capsys.readouterr().out
    assert output.count("identical") == 5
    assert "100 records" in output
    assert "write digest of one" in output
    assert output.count("15 of 15") == 2
