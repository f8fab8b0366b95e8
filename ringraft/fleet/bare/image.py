"""Finds the Python that a provider's image means for its users, where that is not ``python3``.

Vast.ai's images keep it in ``/venv/main``, which their entrypoint activates, and the line replaces the entrypoint.
RunPod's images link it only as ``python``. PyTorch's own images put ``/opt/conda`` on ``PATH``, and need nothing.
"""

from __future__ import annotations

import contextlib
import os
import shutil
from collections.abc import MutableMapping
from pathlib import Path

from ringraft.fleet.onhost.prefix import Refused, run

VAST_ENVIRONMENTS = Path("/venv")
HAS_TORCH = "import importlib.util, sys; sys.exit(not importlib.util.find_spec('torch'))"
CAN_RUN_WORKER = "import ssl, sys, zlib; sys.exit(sys.version_info < (3, 11))"
CHECK_S = 60


def activate(directory: Path, environment: MutableMapping[str, str]) -> str | None:
    """Make the image's Python the ``python3`` of this process's children, and return it if it can run a worker.

    An active environment is the user's choice, and so is a ``python3`` with PyTorch. ``directory`` may get a link.
    """
    if environment.get("VIRTUAL_ENV") or environment.get("CONDA_PREFIX"):
        return None
    vast = VAST_ENVIRONMENTS / (environment.get("ACTIVE_VENV") or "main")
    is_vast = (vast / "conda-meta").is_dir()
    runpod = shutil.which("python") if "RUNPOD_POD_ID" in environment else None
    if not (is_vast or runpod) or _passes("python3", HAS_TORCH):
        return None
    if is_vast:
        environment["CONDA_PREFIX"] = str(vast)
        python = vast / "bin" / "python3"
    elif runpod and _passes(runpod, HAS_TORCH):
        python = directory / "image-bin" / "python3"
        # If the directory cannot be written, the installation says so.
        with contextlib.suppress(OSError):
            python.parent.mkdir(parents=True, exist_ok=True)
            python.unlink(missing_ok=True)
            python.symlink_to(os.path.abspath(runpod))
    else:
        return None
    environment["PATH"] = os.pathsep.join((str(python.parent), environment.get("PATH") or os.defpath))
    return str(python) if _passes(str(python), CAN_RUN_WORKER) else None


def _passes(python: str, check: str) -> bool:
    with contextlib.suppress(Refused, OSError):
        return run([python, "-c", check], CHECK_S)[0] == 0
    return False
