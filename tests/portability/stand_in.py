"""`python stand_in.py darwin|win32 MODULE ARGUMENT...` runs a module on Linux, without the names that the other system lacks.

That finds uses of those names. It says nothing about that system's kernel, and child processes see the real Linux.
"""

import ctypes
import runpy
import sys
import sysconfig
import threading
from importlib import import_module
from types import SimpleNamespace

LIBRARIES = "asyncio click.testing http.server hypothesis multiprocessing.connection rich.console unittest urllib.request uuid"
"""These choose their code by the system, so they are imported before the change."""

ONLY_LINUX = {
    "os": "CLONE_NEWNET O_DIRECT O_NOATIME eventfd fdatasync pidfd_open posix_fadvise posix_fallocate sched_getaffinity sched_setaffinity"
    " setns timerfd_create unshare",
    "select": "EPOLLIN POLLRDHUP epoll",
    "selectors": "EpollSelector",
    "socket": "TCP_INFO TCP_KEEPIDLE TCP_QUICKACK TCP_USER_TIMEOUT",
    "time": "CLOCK_BOOTTIME",
}
ONLY_UNIX = {
    "os": "O_CLOEXEC O_DIRECTORY O_NONBLOCK fchmod fchown fork geteuid getuid killpg pread register_at_fork uname",
    "select": "poll",
    "signal": "SIGALRM SIGHUP SIGPROF SIGUSR1 SIGUSR2 SIGVTALRM pthread_kill pthread_sigmask setitimer",
    "socket": "MSG_DONTWAIT",
    "time": "CLOCK_MONOTONIC clock_gettime clock_gettime_ns tzset",
}
LINUX_SYMBOLS = {"adjtimex", "fallocate", "malloc_trim", "mallopt", "prctl", "statx", "unshare"}


def remove(names_by_module):
    for module, names in names_by_module.items():
        for name in names.split():
            vars(import_module(module)).pop(name, None)


def find_symbol(library, name, find=ctypes.CDLL.__getitem__):
    return find(library, f"missing_{name}" if name in LINUX_SYMBOLS else name)


def stack_size(size=0, set_size=threading.stack_size):
    if size >= 256 << 20:
        raise ValueError(f"size not valid: {size} bytes")
    return set_size(size)


def become(system):
    sysconfig.get_config_vars()
    for name in LIBRARIES.split():
        import_module(name)
    import_module("platform").uname()  # it keeps the result
    import_module("asyncio").new_event_loop().close()  # from Python 3.14 on, the first loop decides the kind of all
    import_module("selectors").select = SimpleNamespace(**vars(import_module("select")))  # asyncio still needs epoll
    import_module("shutil").os = SimpleNamespace(**vars(import_module("os")))  # the rmtree of Linux needs O_NONBLOCK
    sys.platform = system
    sys.modules.update(dict.fromkeys(["stretto.runtime.net._mmsg", "stretto.runtime.system._loop"]))
    ctypes.CDLL.__getitem__ = find_symbol
    remove(ONLY_LINUX)
    if system == "win32":
        remove(ONLY_UNIX)
        sys.modules.update(dict.fromkeys(["fcntl", "resource", "termios"]))
        threading.stack_size = stack_size


if __name__ == "__main__":
    _, system, *sys.argv = sys.argv
    become(system)
    runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)
