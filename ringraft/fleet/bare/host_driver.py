"""Makes programs load the host's ``libcuda`` where an image's own one does not work.

CUDA's images carry a newer *compatibility* library, which goes before the host's and works only on data-centre GPUs.
Vast.ai's images hide it in their entrypoint, and the line replaces the entrypoint. No file of the image is changed.
"""

from __future__ import annotations

import contextlib
import os
import re
import shutil
import socket
import sys
from collections.abc import MutableMapping
from pathlib import Path

from ringraft.fleet.onhost.prefix import Refused, run

LIBRARY = "libcuda.so.1"
WRONG_LIBRARY = ("803", "804")
"""``cuInit`` returns these if the library does not suit the kernel's driver, or does not suit the GPU."""
SHOW_INIT = "import ctypes, sys; print(ctypes.CDLL(sys.argv[1]).cuInit(0))"
VERSIONED_LIBRARY = re.compile(r"libcuda\.so\.(\d+\.[\d.]+)")
CHECK_S = 60


def prefer(directory: Path, environment: MutableMapping[str, str]) -> Path | None:
    """Put the host's driver first in ``LD_LIBRARY_PATH``, if the library that programs would load is the wrong one.

    Return the host's library, or None if nothing was changed. ``directory`` gets the links.
    """
    if _init_code(LIBRARY) not in WRONG_LIBRARY:
        return None
    searched = environment.get("LD_LIBRARY_PATH", "")
    library = next((path for path in _libraries(searched) if _init_code(str(path)) == "0"), None)
    if library is None:
        return None  # The worker withdraws the GPUs, and gives the reason.
    links = directory / f"driver-{socket.gethostname()}"  # Hosts may share a home directory.
    try:
        _link_driver(library, links)
    except OSError:
        return None  # If the directory cannot be written, the installation says so.
    environment["LD_LIBRARY_PATH"] = os.pathsep.join(filter(None, (str(links), searched)))
    return library


def _init_code(library: str) -> str | None:
    """Return what ``cuInit`` of this library returns in a new process; None if it cannot be called."""
    with contextlib.suppress(Refused, OSError):
        exit_code, output = run([sys.executable, "-I", "-S", "-c", SHOW_INIT, library], CHECK_S)
        if exit_code == 0:
            return output.strip().rpartition("\n")[2]
    return None


def _libraries(searched: str) -> list[Path]:
    """Return each version of ``libcuda`` in the directories of ``searched`` and of the loader's cache.

    The cache may not have the host's own file, because a container's runtime may put both versions into one directory.
    """
    directories = [Path(entry) for entry in searched.split(os.pathsep) if os.path.isabs(entry)]
    with contextlib.suppress(Refused, OSError):
        _, cache = run([shutil.which("ldconfig") or "/sbin/ldconfig", "-p"], CHECK_S)
        directories += [Path(path).parent for path in re.findall(r"^\s*libcuda\.so.* => (/.+)$", cache, re.MULTILINE)]
    paths = (path for directory in dict.fromkeys(directories) for path in sorted(directory.glob("libcuda.so.*")))
    return [path for path in paths if VERSIONED_LIBRARY.fullmatch(path.name)]


def _link_driver(library: Path, links: Path) -> None:
    """Link the libraries of one version of the driver, by the names that programs load. Raises OSError.

    ``libcuda`` loads its compilers by such names, and the image has its own versions of those too.
    """
    version = library.name.removeprefix("libcuda.so.")
    targets = {LIBRARY: library, "libcuda.so": library}
    for path in library.parent.glob("lib*.so.[0-9]"):
        target = path.with_suffix(f".{version}")
        if target.exists():
            targets[path.name] = target
    shutil.rmtree(links, ignore_errors=True)
    links.mkdir(parents=True)
    for name, target in targets.items():
        (links / name).symlink_to(target)
