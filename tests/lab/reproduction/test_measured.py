"""The experiment `measured`: from the rows of real processes to verdicts."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from stretto.lab.bench.sites import emulated
from stretto.lab.reproduction import runner, steps
from stretto.lab.reproduction.claims import Outcome, Verdict, judge
from stretto.lab.reproduction.experiment import Scope
from stretto.lab.reproduction.experiments import argument
from stretto.lab.reproduction.experiments.measured import EXPERIMENT
from stretto.lab.reproduction.report import Chapter
from stretto.lab.reproduction.rows import Rows, flat

SCOPE = Scope(True, 1, steps.UNCALIBRATED[0], ())


def row(speed_up=1.0, reordered=0.0, **factors):
    ours = {"calls": 2_000, "calls_s": 1_000, "reconciliations": 250, "reordered_share": reordered, "leader_cpu_us": 40}
    paxos = {"ratio.ratio": speed_up, "latency_ratio.ratio": 0.6, "latency_us.p50": 4_000, "leader_cpu_us": 120}
    return flat({"speculative": ours | {"latency_us.p50": 2_400}, "multipaxos-unbatched": paxos, **factors})


ROWS = Rows(
    [
        *(
            row(part="order", design=name, reordered=share)
            for name, share in {"plain": 0.2, "topology_aware": 1e-3, "serialised": 0}.items()
        ),
        row(part="latency"),
        *(row(speed_up, part="load", rate=rate) for rate, speed_up in {0.0: 1.6, 1e-3: 1.25, 1e-2: 0.8}.items()),
    ]
)


def verdicts(rows):
    return [judge(claim, rows) for claim in EXPERIMENT.claims]


def test_verdicts_follow_from_the_rows():
    """Throughput is judged as it was measured, not by what the leader's CPU time would allow."""
    assert [(verdict.ours, verdict.outcome) for verdict in verdicts(ROWS)] == [
        ("from 20% to 0.10%", Outcome.EXPLAINED),
        ("1.6 times; 3.0 times by the leader's CPU time", Outcome.PARTLY),
        ("40% lower", Outcome.REPRODUCED),
        ("below Paxos from 0.32% on", Outcome.PARTLY),
    ]
    assert "costs 4.0 ms" in verdicts(ROWS)[-1].reason


def test_the_report_shows_the_simulated_figures_beside_the_measured_ones():
    chapter = Chapter(EXPERIMENT, ROWS, [], verdicts(ROWS))
    simulated = {claim.name: Verdict(claim, Outcome.EXPLAINED, f"result of {claim.name}", "") for claim in argument.EXPERIMENT.claims}
    [table] = steps._beside_simulation(chapter, simulated).shown
    assert ("40% lower latency", "result of argument-latency", "40% lower") in table.rows
    assert steps._beside_simulation(chapter, {}).shown == []


def test_nothing_is_examined_without_namespaces(monkeypatch):
    monkeypatch.setattr(emulated, "missing", lambda: "not permitted")
    assert list(EXPERIMENT.points(SCOPE)) == []
    assert {verdict.outcome for verdict in verdicts(Rows([]))} == {Outcome.OPEN}
    assert not any(EXPERIMENT.show(Rows([])))


@pytest.mark.processes
def test_copies_that_are_held_back_cause_reconciliations():
    if reason := emulated.missing():
        pytest.skip(reason)
    *_, point = EXPERIMENT.points(SCOPE)
    point = replace(point, network=point.network._replace(late_share=0.3), workers=3, rounds=2)
    measured = runner.perform(runner.Job("measured", "", point))
    assert row().keys() <= measured.keys(), measured
    assert measured["speculative.reordered_share"] > 0
    assert measured["speculative.reconciliations"] > 0
