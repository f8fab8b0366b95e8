"""Makes a program's Python print the stacks of its threads on SIGURG, and go on (``process/stacks.py``).

It then replaces itself with the ``sitecustomize`` that it hides. Any Python may import this at its start. So it leaves
``sys.path`` alone, and loads only built-in modules: ``importlib.util`` would load others in place of a program's own.
"""

import os
import sys

_directory = os.path.dirname(__file__)
# One that is earlier on the path has run already, and may have imported this one.
_start = sys.path.index(_directory) if _directory in sys.path else 0
_later = [entry for entry in sys.path[_start:] if entry != _directory]

if sys.version_info < (3, 5):  # noqa: UP036
    import imp

    imp.load_module(__name__, *imp.find_module(__name__, _later))
elif __name__ == "sitecustomize":  # not when a tool imports this file by its full name
    import _frozen_importlib
    import _signal  # type: ignore[import-not-found]
    import faulthandler

    def _print_stacks(number, frame):  # type: ignore[no-untyped-def]  # Python 2 must be able to parse this file.
        if _signal.getsignal(_signal.SIGWINCH) == _signal.SIG_DFL:  # The program has no handler of its own.
            faulthandler.unregister(_signal.SIGWINCH)
        # Only the GIL keeps the other threads from changing their frames meanwhile.
        faulthandler.dump_traceback(2, all_threads=getattr(sys, "_is_gil_enabled", lambda: True)())

    try:
        _signal.signal(_signal.SIGURG, _print_stacks)
        if not os.isatty(2):  # A terminal sends SIGWINCH when it is resized.
            faulthandler.register(_signal.SIGWINCH, file=2, all_threads=False)
    except (OSError, RuntimeError, ValueError):
        pass  # The hidden module must run all the same.

    _specs = (finder.find_spec(__name__, _later) for finder in sys.meta_path if hasattr(finder, "find_spec"))
    _spec = next((spec for spec in _specs if spec is not None and spec.origin != __file__), None)
    if _spec is None or _spec.loader is None:
        raise ImportError("No module named 'sitecustomize'", name=__name__)  # ``site`` ignores it.
    sys.modules[__name__] = _frozen_importlib.module_from_spec(_spec)
    _spec.loader.exec_module(sys.modules[__name__])
