"""A cluster of real processes, whose service a test edits."""

import signal
import subprocess
import sys
from contextlib import closing
from http.client import HTTPConnection

from stretto.runtime.local.cluster import LocalCluster
from support import forks
from support.edited_services import BOOKINGS
from support.hosting import patient
from support.waiting import wait_for


class Project:
    """A directory with a service and its cluster."""

    def __init__(self, directory):
        self.directory = directory

    @property
    def cluster(self):
        return LocalCluster(self.directory)

    def start(self, options="", source=BOOKINGS, first_call="charge 1 100"):
        self.edit(source)
        self.run(f"cluster init --service edited_app:App --durability memory {options}")
        self.cluster.file.write_text(patient(self.cluster.config).to_toml())
        self.run("cluster up")
        self.run(f"call {first_call}")

    def edit(self, source):
        (self.directory / "edited_app.py").write_text(source)

    def run(self, command, status=0):
        """The output and the errors of a command, as one line."""
        found, *texts = forks.outcome(command.split(), self.directory)
        assert found == status, texts
        return " ".join(" ".join(texts).split())

    def fingerprint(self):
        program = "from stretto.catalog import user_code; print(user_code('edited_app:App').fingerprint)"
        return subprocess.check_output([sys.executable, "-c", program], cwd=self.directory, text=True, timeout=60).strip()

    def restart(self, index):
        self.cluster.pid_files[index].signal(signal.SIGTERM)
        assert self.cluster.pid_files[index].wait(60)
        self.run("cluster up")

    def await_status(self, status, text=""):
        def is_shown():
            found, *texts = forks.outcome(["status"], self.directory)
            return found == status and text in " ".join(" ".join(texts).split())

        wait_for(is_shown, f"status exits with {status} and shows {text!r}")

    def crash(self):
        for pid_file in self.cluster.pid_files:
            pid_file.signal(signal.SIGKILL)
        assert all(pid_file.wait(60) for pid_file in self.cluster.pid_files)

    def await_unready(self, index, text):
        config = self.cluster.config
        with closing(HTTPConnection(*config.http.place(config.members[index].port), timeout=60)) as connection:
            wait_for(lambda: connection.request("GET", "/readyz") or text in connection.getresponse().read(), "it is unready")

    def start_alone(self, index, data=None):
        """The exit status and the errors of a replica that does not start."""
        command = [sys.executable, "-m", "stretto", "replica", "--index", str(index), "--data", data or self.cluster.data[index]]
        ended = subprocess.run(command, cwd=self.directory, capture_output=True, text=True, timeout=60, check=False)
        return ended.returncode, ended.stderr

    def data_files(self, replica="*"):
        return {file: file.read_bytes() for file in self.directory.glob(f"{replica}.data/**/*") if file.is_file()}
