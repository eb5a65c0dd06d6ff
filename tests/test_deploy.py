"""The files in deploy/ for systemd and for containers: whatever they name exists."""

import json
import re
import shutil
import subprocess
import sys
import tomllib
from pathlib import Path
from typing import Any

import pytest
import yaml  # type: ignore[import-untyped]

from stretto.cli.main import run
from stretto.core.config import load_config
from stretto.runtime.local.cluster import loopback_config

ROOT = Path(__file__).parent.parent
DEPLOY = ROOT / "deploy"


@pytest.mark.processes
def test_systemd_has_no_complaint(tmp_path: Path) -> None:
    analyze = shutil.which("systemd-analyze")
    if analyze is None:
        pytest.skip("systemd-analyze is not installed (Debian: apt install systemd)")
    unit = (DEPLOY / "stretto@.service").read_text(encoding="utf-8")
    installed = unit.replace("ExecStart=/opt/stretto/bin/stretto ", f"ExecStart={sys.executable} ")
    assert installed != unit
    (tmp_path / "stretto@.service").write_text(installed)
    said = subprocess.run([analyze, "verify", tmp_path / "stretto@.service"], capture_output=True, text=True, check=False)
    assert [line for line in said.stderr.splitlines() if "stretto" in line] == []  # other lines are about the machine's own units


def test_unit_and_containers_have_a_memory_limit_and_no_swap():
    """Without a limit, there is no memory alarm."""
    unit = dict(re.findall(r"^(\w+)=(.*)", (DEPLOY / "stretto@.service").read_text(encoding="utf-8"), re.MULTILINE))
    assert 0 < int(unit["MemoryMax"].removesuffix("%")) < 100
    assert unit["MemorySwapMax"] == "0"
    services = yaml.safe_load((DEPLOY / "compose.yaml").read_text(encoding="utf-8"))["services"]
    for member in load_config(DEPLOY / "cluster.toml").replicas:
        assert services[member.host]["mem_limit"] == services[member.host]["memswap_limit"]


def test_unit_outlives_a_probe_that_runs_out_of_memory():
    assert "\nOOMPolicy=continue\n" in (DEPLOY / "stretto@.service").read_text(encoding="utf-8")


def test_unit_starts_after_the_clock_is_set():
    [after] = re.findall(r"^After=(.*)", (DEPLOY / "stretto@.service").read_text(encoding="utf-8"), re.MULTILINE)
    assert "time-sync.target" in after.split()


def test_panels_by_container_also_use_the_label_that_prometheus_renames():
    """The Prometheus Operator gives each target a label `container`, so ours arrives as `exported_container`."""
    panels = json.loads((DEPLOY / "grafana-dashboard.json").read_text(encoding="utf-8"))["panels"]
    targets = [target for panel in panels for target in panel["targets"] if "container" in target["expr"]]
    assert targets
    assert all("exported_container" in target["expr"] and "exported_container" in target["legendFormat"] for target in targets)


def test_the_trial_in_containers(capsys: pytest.CaptureFixture[str]) -> None:
    config = load_config(DEPLOY / "cluster.toml")
    compose = yaml.safe_load((DEPLOY / "compose.yaml").read_text(encoding="utf-8"))
    services: dict[str, dict[str, Any]] = compose["services"]
    assert [member.host for member in config.replicas] == [name for name in services if name.startswith("replica")]
    assert config.durability == "disk"
    assert [services[member.host]["volumes"][-1] for member in config.replicas] == [f"{name}:/data" for name in compose["volumes"]]
    for name, service in services.items():
        mounted = dict(volume.split(":")[:2] for volume in service["volumes"])
        assert all((DEPLOY / file).is_file() for file in mounted if file not in compose["volumes"]), name
        if "build" in service:
            context = DEPLOY / service["build"]["context"]
            assert (context / "pyproject.toml").is_file()
            assert (context / service["build"]["dockerfile"]).is_file()
            command = service["command"].split()
            assert run([*command, "--help"]) == 0, capsys.readouterr()  # each option exists
            assert {word for word in command if word.startswith("/")} <= set(mounted.values())
    assert services["replica1"]["command"].split()[3:5] == ["--at", "replica1:7000"]
    assert config.http is not None
    scraped = yaml.safe_load((DEPLOY / "prometheus.yml").read_text(encoding="utf-8"))
    replicas, calls = (job["static_configs"][0]["targets"] for job in scraped["scrape_configs"])
    assert replicas == [f"{member.host}:{config.http.place(member.port)[1]}" for member in config.replicas]
    assert calls == ["dashboard:7300"]
    assert "--listen 0.0.0.0:7300 " in services["dashboard"]["command"]
    assert all((DEPLOY / rules).is_file() for rules in scraped["rule_files"])
    assert {f"/etc/prometheus/{rules}" for rules in scraped["rule_files"]} <= {
        volume.split(":")[1] for volume in services["prometheus"]["volumes"]
    }


@pytest.mark.parametrize("token", ["", "\n", "two words"])
def test_an_unusable_token_from_a_secret_is_refused(token, start_stretto, tmp_path, monkeypatch):
    monkeypatch.setenv("STRETTO_HTTP_TOKEN", token)
    (tmp_path / "cluster.toml").write_text(loopback_config(1, "adaptive", "stretto.apps.kv:KeyValueStore", http=True).to_toml())
    replica = start_stretto("replica", "--config", str(tmp_path / "cluster.toml"), "--index", "0")
    assert "STRETTO_HTTP_TOKEN" in replica.communicate(timeout=60)[1]
    assert replica.returncode == 2


def test_the_image_has_what_the_package_offers() -> None:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]
    image = (DEPLOY / "Containerfile").read_text(encoding="utf-8")
    ((extras,), (entry,)) = re.findall(r"\.whl\)\[(.+?)\]", image), re.findall(r'^ENTRYPOINT \["(.+)"\]$', image, re.MULTILINE)
    assert set(extras.split(",")) <= project["optional-dependencies"].keys()
    assert entry in project["scripts"]
    ignored = (DEPLOY / "Containerfile.dockerignore").read_text(encoding="utf-8").split()
    assert not {"src", "setup.py", "pyproject.toml", project["readme"], "LICENSE"} & set(ignored)
