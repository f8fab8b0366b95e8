"""Detects missing optional dependencies ("extras"), and builds the commands that install packages.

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
BELOW_PYTHON = re.compile(r"""python_version < ['"](\d+)\.(\d+)['"]""")
"""The only marker that ringraft's own requirements use."""
OPENSPIEL_PYTHON_MAX = (3, 14)
"""The newest Python for which the extra ``selfplay`` has OpenSpiel. A joined machine has no metadata that tells."""


def missing_extra(extra: str, *modules: str) -> str | None:
    """Return None if all ``modules`` can be imported. Otherwise return an install hint that names the missing ones."""
    absent = [name for name in modules if importlib.util.find_spec(name) is None]
    return f"{install_hint(extra)} (not found: {', '.join(absent)})" if absent else None


def missing_for_built_in_games() -> str | None:
    """Return None if the built-in games can run. Otherwise return what they need, as ``missing_extra`` does."""
    if sys.version_info[:2] > OPENSPIEL_PYTHON_MAX and importlib.util.find_spec("pyspiel") is None:
        own, newest = (f"{major}.{minor}" for major, minor in (sys.version_info[:2], OPENSPIEL_PYTHON_MAX))
        return (
            f"OpenSpiel, which has no wheels for Python {own} and which your own games do not need; "
            f"use ringraft[selfplay] on Python {newest} or older (in a clone, name it in RINGRAFT_PYTHON)"
        )
    return missing_extra("selfplay", "pyspiel", "numpy", "cmaes")


def install_hint(extra: str) -> str:
    """Return the extra's name and its install command, worded to follow the word "needs" in an error message."""
    needed = requirements(extra)
    if not needed:
        return f"the extra ringraft[{extra}]; run `pip install '.[{extra}]'` in a clone of ringraft"
    return f"the extra ringraft[{extra}]; run `{shlex.join([*_installer(), *needed])}`"


def reinstall_command(package: str) -> str:
    """Return the command that installs a required package anew, in a version that ringraft admits."""
    needed = next((line for line in requirements(None) if re.match(rf"{package}[<>=]", line)), package)
    return shlex.join([*_installer(), "--force-reinstall", needed])


def requirements(extra: str | None) -> list[str]:
    """Return an extra's requirements for this Python. None stands for those that ringraft always has."""
    return [line.partition(";")[0].strip() for line in _declared(extra) if _is_for_this_python(line)]


def _is_for_this_python(requirement: str) -> bool:
    return all(sys.version_info[:2] < (int(major), int(minor)) for major, minor in BELOW_PYTHON.findall(requirement))


def _declared(extra: str | None) -> list[str]:
    """Return the requirements with their markers from the checkout, or else from the installed metadata, if any."""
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
    return [line for line in declared if re.search(rf"extra == ['\"]{extra}['\"]", line)]


def _installer() -> list[str]:
    """Return the command that installs packages for this interpreter. Environments made by uv or pipx have no pip."""
    if importlib.util.find_spec("pip") is not None:
        return [sys.executable, "-m", "pip", "install"]
    if shutil.which("uv") is not None:
        return ["uv", "pip", "install", "--python", sys.executable]
    return ["pip", "--python", sys.executable, "install"]
