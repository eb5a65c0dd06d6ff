"""Parsing stretto:// URLs."""

from pathlib import Path

import pytest

from stretto.core.cluster_url import ClusterUrl, parse_source
from stretto.core.errors import ConfigurationError


@pytest.mark.parametrize(
    ("text", "source"),
    [
        ("stretto://a:7000,10.0.0.2:7001,a:7000/orders", ClusterUrl((("a", 7000), ("10.0.0.2", 7001)), "orders")),
        ("STRETTO://db.shop.svc.:1/eu%2F%20west/\n", ClusterUrl((("db.shop.svc.", 1),), "eu/ west")),
        ("stretto://a:7000", ClusterUrl((("a", 7000),), "")),
        ("before-a:7000.toml", Path("before-a:7000.toml")),
    ],
)
def test_source_round_trips(text, source):
    assert parse_source(text) == source == parse_source(str(source))


@pytest.mark.parametrize(
    ("text", "fault"),
    [
        ("redis://a:1/x", "does not begin with"),
        ("stretto:/a:1/x", "does not begin with"),
        ("stretto:///x", "'' is not HOST:PORT"),
        ("stretto://a,b:1/x", "'a' is not HOST:PORT"),
        ("stretto://a:65536/x", "not a port"),
        ("stretto://::1:1/x", "needs brackets"),
        ("stretto://[fe80::1]:1/x", "link-local"),
        ("stretto://[1:2]:1/x", "nor an IP address"),
        ("stretto://a:1/x/y", "more than a cluster name"),
        ("stretto://me:secret@a:1/x", "STRETTO_KEYS"),
        ("stretto://a:1/x?key=secret", "query"),
    ],
)
def test_malformed_url_shows_the_form_and_no_secret(text, fault):
    with pytest.raises(ConfigurationError, match=f"{fault}.*the form is stretto://HOST:PORT") as raised:
        parse_source(text)
    assert "secret" not in str(raised.value)
