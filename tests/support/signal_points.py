"""Where Python may run a signal handler, as seen by a function for `sys.setprofile`."""


def may_run_handler(event, argument):
    """A `with` statement profiles its call of `__enter__`, but runs no handler between that call and its block."""
    return event == "call" or (event == "c_return" and argument.__name__ != "__enter__")
