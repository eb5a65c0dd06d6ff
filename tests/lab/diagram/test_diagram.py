"""Space-time diagrams show what the nodes did, and drawing one does not change the run."""

import json
import re
import runpy
from pathlib import Path
from xml.etree import ElementTree

import pytest

from stretto import catalog
from stretto.cli.main import run
from stretto.lab.cli.simulate import simulation_of
from stretto.lab.diagram.layout import rows_of
from stretto.lab.diagram.recorder import Recorder
from stretto.lab.simulation.network import Delay, Links
from stretto.lab.simulation.spec import SimulationSpec

PICTURES = Path(__file__).parents[3] / "docs" / "pictures"
SHORT = ["simulate", "--operations", "2", "--sessions", "2", "--clients", "2"]


def texts(svg):
    return [each.text for each in ElementTree.fromstring(svg).findall(".//{*}text")]


def recorded(protocol, **settings):
    simulation = simulation_of(SimulationSpec(protocol, clients=2, sessions=2, operations=4, seed=1, **settings))
    recorder = Recorder(simulation.world)
    assert simulation.run().violation is None
    assert not recorder.is_truncated
    return simulation, recorder.finish()


@pytest.mark.parametrize("durability", ["memory", "disk"])
@pytest.mark.parametrize("protocol", ["speculative", "adaptive"])
def test_executions_that_are_not_rolled_back_are_the_final_log(protocol, durability):
    simulation, steps = recorded(protocol, durability=durability, links=Links(skew=Delay("uniform", 0, 20_000)))
    assert any(event.kind == "roll back" for step in steps for event in step.events)
    for replica in range(3):
        log = simulation.world.machines[replica].node.state.log
        events = [event for step in steps if step.node == replica for event in step.events]
        kept = [event for event in events if event.kind == "execute" and not event.undone]
        assert [event.hash for event in kept] == [log.hash_at(position) for position in range(1, log.last + 1)]
        committed = [name for event in events if event.kind == "commit" for name in event.subjects]
        assert committed == [name for event in kept for name in event.subjects]


def test_each_copy_of_a_message_is_lost_or_arrives_in_a_later_row():
    _, steps = recorded("adaptive", links=Links(Delay("constant", 20_000), Delay("constant"), loss=0.1))
    row_of = {step: index for index, row in enumerate(rows_of(steps)) for step in row}
    transmissions = [each for step in steps for each in step.sent]
    assert any(each.lost for each in transmissions)
    for each in transmissions:
        for arrival in each.arrivals:
            assert arrival.node not in each.lost
            assert arrival.time_ns == each.sender.time_ns + 20_000
            assert row_of[arrival] > row_of[each.sender]


@pytest.mark.sampled
@pytest.mark.parametrize("protocol", catalog.protocol_names())
def test_diagram_leaves_the_trace_unchanged(protocol, tmp_path):
    command = [*SHORT, "--protocol", protocol, "--trace"]
    assert run([*command, str(tmp_path / "without")]) == 0
    assert run([*command, str(tmp_path / "with"), "--diagram", str(tmp_path / "run.svg")]) == 0
    assert (tmp_path / "with").read_bytes() == (tmp_path / "without").read_bytes()
    assert {"client 1", "replica 0", "call C", "return C"} <= set(texts((tmp_path / "run.svg").read_bytes()))


def test_command_of_the_manual_shows_the_fast_path_and_then_one_reconciliation(tmp_path):
    [command] = re.findall(r"### See a run\s+stretto (.*?) run.svg", (PICTURES.parent / "lab/checking.md").read_text(), re.DOTALL)
    assert run([*command.replace("\\", "").split(), str(tmp_path / "run.svg")]) == 0
    shown = texts((tmp_path / "run.svg").read_bytes())
    [new_view] = {text for text in shown if text.startswith("enter view")}
    assert shown.index("return C") < shown.index("call D") < shown.index(new_view)
    assert not any("open" in text for text in shown)


def test_long_run_completes_and_its_diagram_says_that_it_is_cut(tmp_path, capsys, monkeypatch):
    monkeypatch.setattr("stretto.lab.diagram.recorder.MAX_STEPS", 20)
    assert run([*SHORT, "--json", "--diagram", str(tmp_path / "run.svg")]) == 0
    output = capsys.readouterr()
    assert json.loads(output.out)["operations"] == 2
    assert "only the first" in output.err
    title, *others = texts((tmp_path / "run.svg").read_bytes())
    assert "the first" in title
    assert "return D" not in others


@pytest.mark.parametrize(
    ("file", "options", "complaint"),
    [("run.png", [], "suffix .svg"), ("run.svg", ["--faults", "attacker"], "encrypted"), ("missing/run.svg", [], "cannot be written")],
)
def test_diagram_that_cannot_be_drawn_is_refused(file, options, complaint, tmp_path, capsys):
    assert run([*SHORT, *options, "--diagram", str(tmp_path / file)]) == 2
    assert complaint in capsys.readouterr().err
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("name", ["fast-path.svg", "reconciliation.svg", "slow-path.svg"])
def test_picture_in_the_manual_shows_what_the_protocol_does(name):
    def without_hashes_and_times(svg):
        return [re.sub(r" #\w+", "", text) for text in texts(svg) if not text[0].isdigit()]

    drawn = runpy.run_path(str(PICTURES / "protocols.py"))["PICTURES"][name]()
    remedy = "redraw it: python docs/pictures/protocols.py docs/pictures"
    assert without_hashes_and_times((PICTURES / name).read_bytes()) == without_hashes_and_times(drawn), remedy
