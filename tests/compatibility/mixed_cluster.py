"""The processes of a cluster, each of which runs the source tree that it is given as `release`."""

import subprocess
import sys

from former import running

from support.waiting import wait_for


class MixedCluster:
    """Replicas by index, and further processes by name. `prefixes`: by name, the words that run a process on its host."""

    def __init__(self, directory, config, prefixes=None):
        self.directory, self.config, self.processes = directory, config, {}
        self._prefixes = prefixes or {}
        (directory / "cluster.toml").write_text(config.to_toml(), "utf-8")

    def _python(self, name):
        return [*self._prefixes.get(name, ()), sys.executable]

    def run(self, release, *arguments):
        """Run a command of `stretto` on the host of replica 0."""
        command = [*self._python(0), "-m", "stretto", *arguments]
        return subprocess.run(command, cwd=self.directory, env=running(release), capture_output=True, text=True, timeout=120)

    def spawn(self, name, release, *arguments):
        with (self.directory / f"{name}.log").open("w") as log:
            options = {"cwd": self.directory, "env": running(release), "stdin": subprocess.PIPE, "stderr": log}
            self.processes[name] = subprocess.Popen([*self._python(name), *arguments], **options)

    def start(self, index, release, *options):
        self.spawn(index, release, "-m", "stretto", "replica", "--index", str(index), "--data", f"{index}.data", *options)

    def bootstrap(self, release, *options):
        """Start all replicas, and begin a new cluster."""
        for index in range(self.config.n):
            self.start(index, release, *options)
        wait_for(lambda: self.run(release, "begin").returncode == 0, "the cluster has begun")

    def log(self, name):
        return (self.directory / f"{name}.log").read_text("utf-8")

    def assert_running(self, names):
        for name in names:
            assert self.processes[name].poll() is None, self.log(name)

    def exit_status(self, name):
        """Close the input of a process, and wait until it has exited."""
        self.processes[name].communicate(timeout=120)
        return self.processes.pop(name).returncode

    def stop(self, index):
        self.processes[index].terminate()
        assert self.exit_status(index) == 0, self.log(index)
        assert "differ" not in self.log(index)

    def kill(self, *names):
        for name in names:
            self.processes[name].kill()
        for name in names:
            self.exit_status(name)

    def close(self):
        self.kill(*self.processes)
