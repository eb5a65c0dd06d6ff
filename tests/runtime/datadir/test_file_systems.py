"""File systems that report a full volume late, cannot sync a directory, grant no locks, or have made the ballast sparse."""

import errno
import fcntl
import os
import stat
from contextlib import closing

import pytest

from stretto.core.atomic_write import replace_file
from stretto.core.errors import ConfigurationError
from stretto.core.mounts import file_system_of
from stretto.runtime.datadir.ballast import BALLAST
from stretto.runtime.datadir.files import DirectoryFiles
from stretto.runtime.system.file_lock import locked_file
from stretto.storage.files import NoSpace, StorageFailure

CHUNKS = [bytes([number]) * 100 for number in (1, 2, 3)]


def failing(number):
    def fail(*_):
        raise OSError(number, os.strerror(number))

    return fail


@pytest.fixture
def files(tmp_path):
    with closing(DirectoryFiles(tmp_path)) as files:
        files.ballast.hold(0)
        yield files


@pytest.fixture
def loses_second_chunk(monkeypatch):
    """As NFS does when its server is full: the write succeeds and leaves a hole, and the next write gets the error, once."""
    write, pwrite, faults = os.write, os.pwrite, ["hole", "error"]

    def report(call):
        def reporting(descriptor, data, *offset):
            if faults == ["error"]:
                faults.clear()
                failing(errno.ENOSPC)()
            if faults and data == CHUNKS[1]:
                del faults[0]
                data = bytes(len(data))
            return call(descriptor, data, *offset)

        return reporting

    monkeypatch.setattr(os, "write", report(write))
    monkeypatch.setattr(os, "pwrite", report(pwrite))
    yield
    assert not faults


def test_a_checkpoint_with_a_failed_write_is_abandoned(files, tmp_path, loses_second_chunk):
    files.replace("checkpoint", [b"previous"])
    with pytest.raises(NoSpace):
        files.replace("checkpoint", iter(CHUNKS))
    assert (files.read("checkpoint"), sorted(os.listdir(tmp_path))) == (b"previous", [BALLAST, "checkpoint"])


def test_a_checkpoint_whose_sync_finds_the_volume_full_is_abandoned(files, monkeypatch):
    monkeypatch.setattr(os, "fsync", failing(errno.EDQUOT))
    with pytest.raises(NoSpace):
        files.replace("checkpoint", iter(CHUNKS))
    assert files.names() == [BALLAST]


def test_a_small_file_is_written_again_from_its_start(files, loses_second_chunk):
    files.replace("epoch", CHUNKS)
    assert files.read("epoch") == b"".join(CHUNKS)


@pytest.mark.parametrize("count", [2, 3], ids=["the preallocation gets the error", "an append gets the error"])
def test_the_log_is_written_again_from_its_last_sync(files, loses_second_chunk, count):
    files.replace("segment", [CHUNKS[0]])
    for chunk in CHUNKS[1:count]:
        files.append("segment", chunk)
    files.sync("segment")
    files.append("segment", b"next")
    assert files.read("segment").rstrip(b"\0") == b"".join(CHUNKS[:count]) + b"next"


def test_a_sparse_ballast_is_replaced(tmp_path):
    with (tmp_path / BALLAST).open("wb") as copy:
        copy.truncate(100 << 20)
    with closing(DirectoryFiles(tmp_path)) as files:
        files.ballast.hold(0)
    found = (tmp_path / BALLAST).stat()
    assert found.st_blocks * 512 >= found.st_size > 0


def fail_for_directories(monkeypatch, number):
    def fsync(descriptor, real=os.fsync):
        (failing(number) if stat.S_ISDIR(os.fstat(descriptor).st_mode) else real)(descriptor)

    monkeypatch.setattr(os, "fsync", fsync)


@pytest.mark.parametrize("number", [errno.EINVAL, errno.EBADF])
def test_directories_need_no_sync(tmp_path, monkeypatch, number):
    fail_for_directories(monkeypatch, number)
    replace_file(tmp_path / "cluster.toml", b"text")
    with closing(DirectoryFiles(tmp_path / "data")) as files:
        files.replace("epoch", [b"content"])
        files.sync_removals()
        assert files.read("epoch") == b"content"


def test_a_failed_sync_of_a_directory_is_an_error(files, monkeypatch):
    fail_for_directories(monkeypatch, errno.EIO)
    with pytest.raises(StorageFailure, match="cannot be synced"):
        files.replace("epoch", [b"content"])


def test_a_file_is_locked_while_it_is_open_for_writing(tmp_path, monkeypatch):
    """NFS refuses an exclusive lock otherwise."""
    modes = []
    monkeypatch.setattr(fcntl, "flock", lambda descriptor, _: modes.append(fcntl.fcntl(descriptor, fcntl.F_GETFL) & os.O_ACCMODE))
    (file := tmp_path / "cluster.toml").write_text("text")
    with locked_file(file, waits=False):
        assert (modes, file.read_text()) == ([os.O_RDWR], "text")


def test_an_error_of_a_lock_names_the_file_system(tmp_path, monkeypatch):
    monkeypatch.setattr(fcntl, "flock", failing(errno.ENOLCK))
    (file := tmp_path / "cluster.toml").touch()
    expected = f"cannot be locked on its file system, {file_system_of(tmp_path)}: No locks"
    with pytest.raises(ConfigurationError, match=expected), locked_file(file, waits=True):
        pass
    with pytest.raises(ConfigurationError, match=expected):
        DirectoryFiles(tmp_path)


def test_the_file_system_is_that_of_the_innermost_mount(tmp_path):
    (link := tmp_path / "link").symlink_to("/proc")
    assert file_system_of(link / "not" / "made") == "proc" != file_system_of(tmp_path)
