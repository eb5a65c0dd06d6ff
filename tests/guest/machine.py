"""A guest machine under User-mode Linux: a real kernel with one CPU and no network device, which runs as processes of the host."""

import os
import shutil
import signal
import subprocess
from contextlib import closing, suppress
from pathlib import Path

HERE = Path(__file__).parent
IMAGE = HERE.parents[1] / "build" / "guest" / "root.img"

JOB = """
export PATH=/opt/stretto/bin:/usr/sbin:/usr/bin HOME=/root PYTHONUNBUFFERED=1
cd /mnt
{{ python {script}; echo "exit $?"; }} 2>&1 | cat >/dev/ttyS1
sleep 60
"""


class Guest:
    """Only its data disk, /dev/ubdb, keeps changes from one boot to the next. Its /mnt is `directory`/shared, a copy of inside/."""

    def __init__(self, directory):
        assert IMAGE.exists(), f"{IMAGE} is missing: run make test-guest"
        self._directory = directory
        self._shared = shutil.copytree(HERE / "inside", directory / "shared")
        self._kernel = None
        with (directory / "data.img").open("wb") as disk:
            disk.truncate(8 << 30)

    def run(self, script):
        """Run a script of inside/ under systemd, and print its output."""
        with closing(self.boot(script, systemd=True)) as lines:
            for line in lines:
                print(line, flush=True)

    def boot(self, script, *, systemd):
        """Yield the lines that a script of inside/ prints, until it succeeds or the power is cut. Raises AssertionError otherwise."""
        (self._shared / "job").write_text(JOB.format(script=script))
        with self._start_kernel(systemd) as kernel:
            self._kernel = kernel
            try:
                for line in kernel.stdout:
                    if line.startswith("exit "):
                        assert line == "exit 0\n", f"{script} failed; the logs are in {self._directory}"
                        return
                    if line.endswith("\n"):  # a power cut can tear the last line
                        yield line.rstrip()
                assert self._kernel is None, f"the guest has crashed; see {self._directory}/console.log"
            finally:
                self.cut_power()
                (self._directory / "root.cow").unlink(missing_ok=True)

    def cut_power(self):
        """Kill the kernel. Its page cache is lost, but no write that has reached the virtual disk."""
        kernel, self._kernel = self._kernel, None
        if kernel is not None:
            with suppress(ProcessLookupError):
                os.killpg(kernel.pid, signal.SIGKILL)

    def close(self):
        self.cut_power()
        (self._directory / "data.img").unlink()

    def _start_kernel(self, systemd):
        shell = 'init=/bin/sh -- -c "mount -t proc none /proc; mount -t hostfs none /mnt; sh /mnt/job"'
        command = [
            # The kernel and its processes take turns, which is much faster on one core.
            *("taskset", "--cpu-list", str(max(os.sched_getaffinity(0)))),
            *("linux.uml", "mem=3G", "uml_dir=.", "quiet", f"hostfs={self._shared}"),
            # This kernel can lose a timer interrupt. With a one-shot timer, it would then wait for ever.
            *("nohz=off", "highres=off"),
            *(f"ubd0=root.cow,{IMAGE}", "ubd1=data.img", "root=/dev/ubda", "rw"),
            *("con=null", "con0=null,fd:2", "ssl=null", "ssl1=null,fd:1"),
            *("systemd.unit=job.service" if systemd else shell).split(),
        ]
        with (self._directory / "console.log").open("a") as console:
            pipes = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": console}
            return subprocess.Popen(command, cwd=self._directory, start_new_session=True, text=True, errors="replace", **pipes)
