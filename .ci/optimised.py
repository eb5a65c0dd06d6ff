"""Print the path of this interpreter, if `make setup` should prefer it: it was built with its optimisations, and can make environments."""

import sys
import sysconfig
from importlib.util import find_spec
from pathlib import Path

sys.path.append(str(Path(__file__).parents[1] / "src/stretto/lab/bench"))
from machine import is_optimised  # this module needs nothing that is not in Python

has_headers = Path(sysconfig.get_paths()["include"], "Python.h").exists()  # for the C extensions
if sys.version_info >= (3, 15) and is_optimised() and has_headers and find_spec("ensurepip"):
    print(sys.executable)
