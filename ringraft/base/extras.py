"""Detects missing optional dependencies ("extras"), and builds the command that installs them.

ringraft is not on a package index, so the command lists the extra's own requirements. A command that named ringraft
could download an unrelated package of that name.
"""

from __future__ import annotations

import importlib.metadata
import importlib.util
import re
import shlex
import shutil
import sys
import tomllib
from pathlib import Path

PYPROJECT = Path(__file__).resolve().parents[2] / "pyproject.toml"


def missing_extra(extra: str, *modules: str) -> str | None:
    """Return None if all ``modules`` can be imported. Otherwise return an install hint that names the missing ones."""
    absent = [name for name in modules if importlib.util.find_spec(name) is None]
    return f"{install_hint(extra)} (not found: {', '.join(absent)})" if absent else None


def install_hint(extra: str) -> str:
    """Return the extra's name and its install command, worded to follow the word "needs" in an error message."""
    needed = requirements(extra)
    if not needed:
        return f"the extra ringraft[{extra}]; run `pip install '.[{extra}]'` in a clone of ringraft"
    return f"the extra ringraft[{extra}]; run `{shlex.join([*_installer(), *needed])}`"


def requirements(extra: str | None) -> list[str]:
    """Return an extra's requirements from the checkout, or else from the installed metadata.

    None stands for the requirements that ringraft always has. Empty if neither source exists.
    """
    if PYPROJECT.is_file():
        project = tomllib.loads(PYPROJECT.read_text("utf-8")).get("project", {})
        if project.get("name") == "ringraft":
            return list(project["dependencies"] if extra is None else project["optional-dependencies"][extra])
    try:
        declared = importlib.metadata.requires("ringraft") or []
    except importlib.metadata.PackageNotFoundError:
        return []
    if extra is None:
        return [line for line in declared if "extra ==" not in line]
    found = (re.fullmatch(rf"(.+?)\s*;\s*extra == ['\"]{extra}['\"]", line) for line in declared)
    return [match[1] for match in found if match]


def _installer() -> list[str]:
    """Return the command that installs packages for this interpreter. Environments made by uv or pipx have no pip."""
    if importlib.util.find_spec("pip") is not None:
        return [sys.executable, "-m", "pip", "install"]
    if shutil.which("uv") is not None:
        return ["uv", "pip", "install", "--python", sys.executable]
    return ["pip", "--python", sys.executable, "install"]
