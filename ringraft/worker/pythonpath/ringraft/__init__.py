"""Replaces itself with the worker's ``ringraft`` package when a user's interpreter imports it.

The directory above this one is on every program's ``PYTHONPATH``. The real package's parent cannot be: it is a
site-packages directory, whose NumPy would hide the user's own and may be built for another Python.
"""

import importlib.util
import sys
from pathlib import Path

if __name__ == "ringraft":  # not when a tool imports this file by its full name
    _spec = importlib.util.spec_from_file_location("ringraft", Path(__file__).parents[3] / "__init__.py")
    assert _spec is not None and _spec.loader is not None
    sys.modules["ringraft"] = importlib.util.module_from_spec(_spec)
    _spec.loader.exec_module(sys.modules["ringraft"])
