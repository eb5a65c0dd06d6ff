"""A new cluster has keys: `stretto cluster init` makes them and hides them from git, and `stretto begin` demands them."""

import os
import subprocess
from pathlib import Path

import pytest
from msgspec.structs import replace

from stretto.cli import cluster_secrets
from stretto.cli.main import run
from stretto.core.config import load_config
from stretto.core.errors import ConfigurationError, StrettoError
from stretto.runtime.local.cluster import LocalCluster, loopback_config
from stretto.security.keys import read_keyring, write_keys
from support.bootstrap import begin

INIT = ["cluster", "init", "--replicas", "1"]


@pytest.fixture(autouse=True)
def in_empty_directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


@pytest.mark.parametrize("options", [[], ["--redis"]])
def test_init_makes_keys(options):
    assert run([*INIT, *options, "new"]) == 0
    assert load_config("new/cluster.toml").keys == "new/cluster.keys"
    assert "security" not in Path("new/cluster.toml").read_text()
    read_keyring(Path("new/cluster.keys"))


def test_init_reuses_the_keyring_of_a_deleted_configuration():
    assert run(INIT) == 0
    files = [Path("cluster.keys"), Path(".gitignore")]
    before = [file.read_bytes() for file in files]
    Path("cluster.toml").unlink()
    assert run(INIT) == 0
    assert load_config("cluster.toml").keys == "cluster.keys"
    assert [file.read_bytes() for file in files] == before


def test_init_keeps_the_keyring_of_the_environment(monkeypatch):
    assert run(["keys", "new", "shared.keys"]) == 0
    monkeypatch.setenv("STRETTO_KEYS", "shared.keys")
    assert run([*INIT, "new"]) == 0
    assert os.path.abspath("shared.keys") in Path("new/cluster.toml").read_text()
    assert not Path("new/cluster.keys").exists()


@pytest.mark.parametrize("name", ["cluster.toml", "cluster.keys"])
def test_init_over_a_foreign_file_writes_nothing(name):
    Path(name).write_text("mine")
    assert run(INIT) == 2
    assert {file.name: file.read_text() for file in Path().iterdir()} == {name: "mine"}


def test_init_makes_no_keys_where_files_cannot_be_private(monkeypatch, capsys):
    def write_without_modes(file, keys):
        write_keys(file, keys)
        file.chmod(0o777)

    monkeypatch.setattr(cluster_secrets, "write_keys", write_without_modes)
    assert run(INIT) == 0
    assert "no keys were made" in capsys.readouterr().err
    config = load_config("cluster.toml")
    assert (config.keys, config.security) == ("", "none")
    assert not Path("cluster.keys").exists()


@pytest.mark.processes
def test_git_adds_no_key_data_backup_listing_or_log():
    Path(".gitignore").write_text("*.tmp")  # without a final newline
    own = ["notes.log", "replica-plan.data", "tests/cases.jsonl"]
    private = ["orders.backup.gz", "saved/orders.backup", "calls.jsonl", "old/replica-0.data/1.seg", "observer.data.damaged-1/1.seg"]
    for file in map(Path, ("scratch.tmp", *own, *private)):
        file.parent.mkdir(parents=True, exist_ok=True)
        file.touch()
    assert run([*INIT, "--protocol", "nopaxos"]) == run(["keys", "client", "shop"]) == 0
    with LocalCluster(Path()) as cluster:
        cluster.start()
        for words in (["init"], ["add", "."], ["ls-files"]):
            added = subprocess.run(["git", *words], check=True, capture_output=True, text=True, env={"PATH": os.environ["PATH"]}).stdout
    assert added.split() == [".gitignore", "cluster.toml", *own]


def test_init_leaves_the_target_of_a_linked_gitignore(capsys):
    Path("shared").write_text("*.tmp\n")
    Path(".gitignore").symlink_to("shared")
    assert run(INIT) == 0
    assert "out of version control" in capsys.readouterr().err
    assert Path("shared").read_text() == "*.tmp\n"


@pytest.mark.processes
def test_cluster_begins_without_keys_only_if_it_says_so(tmp_path, capsys):
    config = replace(loopback_config(1, "adaptive", "stretto.apps.kv:KeyValueStore", durability="disk"), security="auto")
    with LocalCluster.create(tmp_path, config) as cluster:
        with pytest.raises(ConfigurationError, match=r'stretto keys new.*security = "none"'):
            cluster.start()
        assert run(["begin"]) == 2
        assert "stretto keys new" in capsys.readouterr().err

        cluster.file.write_text(replace(config, security="none").to_toml())
        LocalCluster(tmp_path).start()
        cluster.stop()

        cluster.file.write_text(config.to_toml())  # as an earlier release has left it
        cluster.start()
        assert run(["begin"]) == 0
        with pytest.raises(StrettoError, match="replica 0 has state"):  # and no advice to restart it
            begin(config)
