"""A gateway process whose file of users changes, and what it says about its connections."""

import socket
from contextlib import ExitStack

import pytest
from gateways import gateway

import redis
from stretto.cli.main import run
from support.waiting import wait_for

pytestmark = [pytest.mark.processes, pytest.mark.xdist_group("changed users")]


def test_changed_users_apply_to_open_connections(server, tmp_path):
    (file := tmp_path / "users").write_text("ann writer of-ann\nbob writer of-bob\n")
    with gateway(server.cluster, "--users", str(file)) as guarded, ExitStack() as opened:

        def bob(commands, reply_lines):
            connection = opened.enter_context(socket.create_connection(("127.0.0.1", guarded.port), 60))
            stream = opened.enter_context(connection.makefile("rwb", 0))
            stream.write(b"AUTH bob of-bob\r\n" + commands)
            assert not any(stream.readline().startswith(b"-") for _ in range(1 + reply_lines))
            return stream

        ann = opened.enter_context(guarded.client(username="ann", password="of-ann", retry=None))
        queued, blocked, subscriber = bob(b"MULTI\r\nSET a 1\r\n", 2), bob(b"BLPOP jobs 0\r\n", 0), bob(b"SUBSCRIBE news\r\n", 6)
        wait_for(lambda: any(each["flags"] == "b" for each in ann.client_list()))
        monitor = bob(b"MONITOR\r\n", 1)

        file.write_text("ann writer changed\nbob reader of-bob\n")
        assert blocked.readline().startswith(b"-NOPERM")
        assert monitor.read() == b""
        queued.write(b"EXEC\r\nSET a 1\r\nEXISTS a\r\n")
        assert [queued.readline().split()[0] for _ in range(3)] == [b"-EXECABORT", b"-NOPERM", b":0"]
        assert ann.publish("news", "last") == 1

        file.write_text("# nobody\n")
        assert subscriber.read().endswith(b"last\r\n")
        assert queued.read() == b""
        with pytest.raises(redis.AuthenticationError):
            guarded.client(username="bob", password="of-bob", retry=None).ping()


def test_client_info_has_the_fields_that_clients_read(client):
    assert {"idle", "psub", "qbuf", "qbuf-free", "obl", "argv-mem", "oll", "omem", "tot-mem"} <= client.client_info().keys()
    with client.pubsub() as subscriber:
        subscriber.subscribe("a")
        subscriber.psubscribe("b*", "c*")
        assert all(subscriber.get_message(timeout=60) for _ in range(3))
        [line] = client.client_list("pubsub")
    assert (line["sub"], line["psub"], line["ssub"]) == ("1", "2", "0")


def test_import_and_export_take_a_password_from_a_file(server, client, tmp_path, capsys):
    (file := tmp_path / "password").write_text("ses/ame\n")
    options = ["--config", str(server.cluster.folder / "cluster.toml"), "--password-file", str(file)]
    with gateway(server.cluster, "--password-file", str(file)) as other:
        for command in ("import", "export"):
            assert run(["redis", command, f"redis://127.0.0.1:{other.port}", *options]) == 0
        assert run(["redis", "import", f"redis://:other@127.0.0.1:{other.port}", *options]) == 2
    assert "the URL has a password too" in capsys.readouterr().err
