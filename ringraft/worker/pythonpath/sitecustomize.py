"""Makes a program's Python print the stacks of its threads on SIGURG, and go on (``process/stacks.py``).

Any Python 3 may import this at its start, so it loads only built-in modules. It then imports the ``sitecustomize``
that it hides, if there is one.
"""

import os
import sys


def _import_hidden() -> None:
    directory, this = os.path.dirname(__file__), sys.modules.pop(__name__)
    place = sys.path.index(directory)
    sys.path[:] = [entry for entry in sys.path if entry != directory]
    try:
        # ``site`` ignores the error if there is none.
        import sitecustomize  # type: ignore[import-not-found,unused-ignore]  # noqa: F401
    finally:
        sys.path.insert(place, directory)
        sys.modules.setdefault(__name__, this)


if __name__ == "sitecustomize":  # not when a tool imports this file by its full name
    import _signal  # type: ignore[import-not-found]
    import faulthandler

    faulthandler.register(_signal.SIGURG, file=2, all_threads=True)
    _import_hidden()
