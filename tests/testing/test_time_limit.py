"""The time limit of `check_service` signals the process that is tested."""

import signal
import threading
import time

from stretto.testing import time_limit


def test_no_signal_comes_after_the_handler_is_gone(monkeypatch):
    """The default action of the signal ends the process."""
    about_to_send, sent, handlers = threading.Event(), threading.Event(), []

    def send_late(thread, number):
        about_to_send.set()
        time.sleep(0.2)
        handlers.append(signal.getsignal(number))
        sent.set()

    monkeypatch.setattr(time_limit, "_CHECK_SECONDS", 0.001)
    monkeypatch.setattr(signal, "pthread_kill", send_late)
    with time_limit.TimeLimit(1):
        assert about_to_send.wait(60)
    assert sent.wait(60)
    assert signal.SIG_DFL not in handlers
    assert signal.getsignal(signal.SIGVTALRM) == signal.SIG_DFL
