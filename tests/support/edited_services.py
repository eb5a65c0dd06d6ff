"""Services whose source a test writes and edits."""

import importlib
import sys
from textwrap import dedent

BOOKINGS = """\
import dataclasses, logging, time, stretto

@dataclasses.dataclass
class Booking:
    total: int
    receipt: str = "none"

class App(stretto.Service):
    def __init__(self) -> None:
        self.bookings = stretto.Map[int, Booking]()

    @stretto.operation
    def charge(self, key: int, price: int) -> None:
        self.bookings[key] = Booking(price + 0, "R-17")

    @stretto.query
    def total(self, key: int) -> int:
        return self.bookings[key].total
"""
WITH_FEE = BOOKINGS.replace("price + 0", "price + 5")
RENAMED = BOOKINGS.replace("receipt", "invoice")


class Sources:
    """Imports each edition of the module `edited_app` from a new directory, as a new process would. Use it as a context manager."""

    def __init__(self, directory):
        self._directory = directory
        self._editions = 0

    def write(self, source, others=None):
        """Write the module and other files, and return their directory."""
        self._editions += 1
        root = self._directory / f"edition-{self._editions}"
        for name, text in {"edited_app.py": source, **(others or {})}.items():
            (root / name).parent.mkdir(parents=True, exist_ok=True)
            (root / name).write_text(dedent(text))
        return root

    def load(self, source, others=None):
        """Write the files, and return the class `App`."""
        return self.load_from(self.write(source, others))

    def load_from(self, root):
        self.__exit__()
        sys.path.insert(0, str(root))
        return importlib.import_module("edited_app").App

    def __enter__(self):
        return self

    def __exit__(self, *_):
        sys.path[:] = [path for path in sys.path if not path.startswith(str(self._directory))]
        for name in [name for name in sys.modules if name.startswith("edited_")]:
            del sys.modules[name]
