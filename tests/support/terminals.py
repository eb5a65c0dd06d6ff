"""An interactive shell on a pseudo-terminal."""

import os
import select
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path


class Terminal:
    def __init__(self, descriptor):
        self._descriptor = descriptor
        self._unread = b""

    def type(self, text, until):
        """Type the text, and return what the terminal shows before the text `until`."""
        os.write(self._descriptor, text.encode())
        while until.encode() not in self._unread:
            assert select.select([self._descriptor], [], [], 60)[0], self._unread
            self._unread += os.read(self._descriptor, 65_536)
        shown, _, self._unread = self._unread.partition(until.encode())
        return shown.decode()


@contextmanager
def shell_in(folder):
    """Bash with job control, whose prompt is `ready>`."""
    ours, theirs = os.openpty()
    path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
    environment = {**os.environ, "PATH": path, "PS1": "ready>", "TERM": "xterm", "HISTFILE": "", "LC_ALL": "C.UTF-8"}
    with subprocess.Popen(["bash", "--norc", "--noediting"], cwd=folder, env=environment, preexec_fn=lambda: os.login_tty(theirs)):
        os.close(theirs)
        try:
            terminal = Terminal(ours)
            terminal.type("", until="ready>")
            yield terminal
        finally:
            os.close(ours)  # the shell and its jobs get SIGHUP
