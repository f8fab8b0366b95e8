"""A stub for the packages that a bare machine downloads only when a program first imports one, such as NumPy.

The installer copies this file under the name of each. It asks the supervisor for the packages, waits, and then
replaces itself with the real module. So it may import only the standard library.
"""

from __future__ import annotations

import importlib
import sys
import threading
import time
from pathlib import Path

LINK, STUBS, PACKAGES = "deferred", "stand-ins", "packages"
"""In the virtual environment. The link is on ``sys.path``, and moves from the one directory to the other."""
WANTED = "wanted"
"""A file beside them. It is not empty while a program waits."""
LOOK_S = 0.1
WAIT_S_MAX = 3600.0


def wait_for_packages(environment: Path, name: str) -> None:
    """Raises ImportError."""
    ends_s, wanted = time.monotonic() + WAIT_S_MAX, environment / WANTED
    print(f"ringraft: waiting while this machine downloads {name}", file=sys.stderr, flush=True)
    with wanted.open("a", encoding="utf-8") as file:
        file.write(name)
    while wanted.stat().st_size and time.monotonic() < ends_s:
        threading.Event().wait(LOOK_S)
    if (environment / LINK).resolve().name != PACKAGES:
        raise ImportError(f"this machine could not download {name} from a voter; its log says why", name=name)


if Path(__file__).parent.name == LINK:
    wait_for_packages(Path(__file__).parents[1], __name__)
    importlib.invalidate_caches()
    importlib.import_module(sys.modules.pop(__name__).__name__)
