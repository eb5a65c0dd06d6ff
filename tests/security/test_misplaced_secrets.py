"""No error or `repr` shows a secret, even one that stands in the wrong place."""

import asyncio
from base64 import b64encode
from pathlib import Path

import pytest

import stretto
from stretto.cli.main import run
from stretto.core.config import load_config
from stretto.core.config_http import Http
from stretto.core.errors import ConfigurationError
from stretto.core.redaction import redact
from stretto.core.roles import Role
from stretto.redis.migrate import connect
from stretto.runtime.net.users import User
from stretto.security.keys import client_key, new_keyring, read_keys, write_keys
from support.hosting import local_config


@pytest.mark.parametrize("mangle", [str, repr, lambda text: text.replace('"', ""), lambda text: b64encode(text.encode()).decode()])
def test_key_file_in_place_of_its_path_is_not_shown(tmp_path, mangle):
    for keys in (new_keyring(), client_key(new_keyring(), Role.READER, "shop")):
        write_keys(tmp_path / "keys", keys)
        with pytest.raises(ConfigurationError) as raised:
            read_keys(Path(mangle((tmp_path / "keys").read_text())))
        assert raised.value.file.lstrip("'") == "(the content of a key file, not its path)"


@pytest.mark.parametrize(
    "url", ['"http://ann:sesame@localhost"', "ann:sesame@localhost", "redis://:sesame/x@localhost", "valkey://:a@sesame@localhost"]
)
def test_password_of_a_malformed_url_is_not_shown(url):
    for use in (stretto.connect, lambda url: asyncio.run(connect(url))):
        with pytest.raises(ConfigurationError) as raised:
            use(url)
        assert "sesame" not in f"{raised.value!r} {vars(raised.value)}"


@pytest.mark.parametrize(
    "line",
    [
        "redis --password-file sesame",
        "gateway --users sesame",
        "dashboard --listen ann:sesame@localhost",
        "status http://ann:sesame@localhost",
    ],
)
def test_password_in_the_wrong_argument_is_not_shown(line, capsys, monkeypatch):
    monkeypatch.setenv("STRETTO_CLUSTER", "cluster.toml")
    assert run(line.split()) == 2
    assert "sesame" not in capsys.readouterr().err


def test_configuration_does_not_keep_a_key_file_as_its_path(tmp_path, monkeypatch):
    write_keys(tmp_path / "keys", new_keyring())
    monkeypatch.setenv("STRETTO_KEYS", (tmp_path / "keys").read_text())
    (tmp_path / "cluster.toml").write_text(local_config(1).to_toml())
    with pytest.raises(ConfigurationError, match="has the content of a key file"):
        load_config(tmp_path / "cluster.toml")


def test_reprs_show_no_secret():
    assert "sesame" not in repr([User(b"ann", "writer", b"sesame"), Http("localhost:1", token="sesame")])


@pytest.mark.parametrize("text", ["/run/secrets/ann@shop.keys: cannot be read", "write http(s)://[[USER]:PASSWORD@]HOST[:PORT]"])
def test_text_without_a_secret_stays(text):
    assert redact(text) == text
