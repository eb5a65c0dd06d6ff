"""Makes the import of a service run the text that its fingerprint names.

Python trusts a file in `__pycache__` if its source has the same time and length, and one of the kind `unchecked-hash` always. Reproducible
archives give all releases one time, so after an edit of equal length a replica would run the earlier code under the new fingerprint.

So a compiled file of the project counts only if it holds the hash of the source; see PEP 552. Any other is replaced. Installed packages
other than the service's own keep Python's rule: their installer compiles them, and a read-only image would compile them at every start.
"""

import marshal
import sys
from collections.abc import Sequence
from contextlib import suppress
from importlib.machinery import ModuleSpec, SourceFileLoader
from importlib.util import MAGIC_NUMBER, cache_from_source, source_hash
from types import CodeType, ModuleType

from stretto.services.edits.project import INSTALLED, NOT_USERS

_CHECKED_HASH = 0b11.to_bytes(4, "little")
"""The flags in the header of a compiled file."""


def check_caches(module: str) -> None:
    """From now on, check the compiled files of this module's package, and of all modules that are not installed."""
    if (package := module.partition(".")[0]) not in NOT_USERS:
        _finder.packages.add(package)
        if _finder not in sys.meta_path:
            sys.meta_path.insert(0, _finder)


class _Finder:
    def __init__(self) -> None:
        self.packages: set[str] = set()

    def find_spec(self, name: str, path: Sequence[str] | None = None, target: ModuleType | None = None) -> ModuleSpec | None:
        if (package := name.partition(".")[0]) in NOT_USERS:
            return None
        others = sys.meta_path[sys.meta_path.index(self) + 1 :]  # an editable installation has a finder of its own
        spec = next(filter(None, (each.find_spec(name, path, target) for each in others if hasattr(each, "find_spec"))), None)
        if spec and type(spec.loader) is SourceFileLoader and (package in self.packages or not INSTALLED.search(spec.loader.path)):
            spec.loader = _Loader(name, spec.loader.path)
        return spec


class _Loader(SourceFileLoader):
    def get_code(self, fullname: str) -> CodeType:
        source, cache = self.get_data(self.path), cache_from_source(self.path)
        header = MAGIC_NUMBER + _CHECKED_HASH + source_hash(source)
        with suppress(OSError, EOFError, ValueError):
            if (compiled := self.get_data(cache)).startswith(header):
                code = marshal.loads(compiled.removeprefix(header))
                if isinstance(code, CodeType) and code.co_filename == self.path:  # the project may have been moved
                    return code
        code = self.source_to_code(source, self.path)
        if not sys.dont_write_bytecode:
            self.set_data(cache, header + marshal.dumps(code))  # atomically, and not at all in a read-only directory
        return code


_finder = _Finder()
