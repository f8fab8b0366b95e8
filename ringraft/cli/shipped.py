"""Finds the examples and the manual, in a checkout or where the wheel has put them.

The wheel has them beside the package and not inside it. So they are no part of a release's id, nor of what a joining
machine downloads.
"""

from __future__ import annotations

from pathlib import Path
from typing import Final

from ringraft.base import mac_files

ROOT: Final = Path(__file__).resolve().parents[2]
IN_WHEEL: Final = "ringraft_share"
"""The directory to which ``pyproject.toml`` maps them. Inside it, each file has its path in a checkout."""


class NotShipped(Exception):
    """This installation has only the package, as on a machine that installed it from a voter."""


def directory() -> Path:
    """Return the directory that has ``docs`` and ``examples``. Raises NotShipped."""
    if (ROOT / IN_WHEEL).is_dir():
        return ROOT / IN_WHEEL
    if (ROOT / "pyproject.toml").is_file() and (ROOT / "examples").is_dir():
        return ROOT
    raise NotShipped(
        f"the ringraft in {ROOT} has no manual and no examples, as on a machine that has joined a cluster; "
        "run this command where ringraft was cloned, or installed with pip"
    )


def examples() -> dict[str, Path]:
    """Return each example's directory by its name. Raises NotShipped."""
    return {path.name: path for path in sorted((directory() / "examples").iterdir()) if _is_source_directory(path)}


def files_of(example: Path) -> list[Path]:
    """Return an example's files, without the bytecode and environments that installing or running it has left."""
    files: list[Path] = []
    for path in sorted(example.iterdir()):
        if path.is_file() and not mac_files.is_metadata(path):
            files.append(path)
        elif _is_source_directory(path):
            files += files_of(path)
    return files


def _is_source_directory(path: Path) -> bool:
    return path.is_dir() and path.name != "__pycache__" and not path.name.startswith(".")
