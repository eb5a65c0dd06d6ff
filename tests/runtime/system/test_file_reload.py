"""Files that are renewed while a process runs."""

import logging
import socket
import ssl
import subprocess
import threading
from contextlib import suppress
from pathlib import Path

import pytest

from stretto.core.errors import ConfigurationError
from stretto.runtime.net.tls import tls_context
from stretto.runtime.system.file_reload import Renewed


def test_a_file_that_cannot_be_used_changes_nothing(tmp_path, caplog):
    file = tmp_path / "users"

    def read():
        text = file.read_text()
        if not text:
            raise ConfigurationError("is empty", file=file)
        return text

    file.write_text("one")
    renewed = Renewed([file], read, logging.getLogger("stretto.doors"))
    assert renewed.value == "one"
    file.write_text("")
    assert renewed.value == "one"
    assert "is empty; keeping the previous contents" in caplog.text
    file.unlink()
    assert renewed.value == "one"
    file.write_text("three")
    assert renewed.value == "three"


@pytest.mark.processes
def test_the_next_connection_uses_a_renewed_certificate(keys, request):
    """Also of a client that names no host."""
    certificate, key = map(Path, keys)
    context = tls_context("127.0.0.1", certificate, key, has_secret=True, insecure=False)
    shown = []
    with socket.create_server(("127.0.0.1", 0)) as listener:

        def serve():
            for _ in range(3):
                with suppress(OSError), listener.accept()[0] as connection, context.wrap_socket(connection, server_side=True):
                    pass

        thread = threading.Thread(target=serve)
        thread.start()
        for number in range(3):
            shown.append(ssl.get_server_certificate(listener.getsockname()).strip())
            if number == 0:
                previous = certificate.read_text(), key.read_text()
                request.getfixturevalue("renew")()
                assert previous != (certificate.read_text(), key.read_text())
            elif number == 1:
                key.write_text("half written")
        thread.join()
    assert shown[0] == previous[0].strip()
    assert shown[1] == shown[2] == certificate.read_text().strip()


@pytest.mark.processes
def test_key_with_a_passphrase_is_refused_without_a_prompt(keys, tmp_path):
    locked = tmp_path / "locked.pem"
    subprocess.run(["openssl", "pkey", "-in", keys[1], "-aes128", "-passout", "pass:secret", "-out", locked], check=True)
    with pytest.raises(ConfigurationError, match=r"locked\.pem: has a passphrase"):
        tls_context("127.0.0.1", Path(keys[0]), locked, has_secret=True, insecure=False)
