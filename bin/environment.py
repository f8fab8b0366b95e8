"""Creates the scripts' virtual environment if needed, and prints its interpreter. Uses only the standard library.

The environment is ``.venv`` in this checkout, or RINGRAFT_VENV. It is installed from ``requirements/NAME.txt`` with
hash checking. A marker file records the installed locks, so later starts skip the installation. A file lock serialises
builds, and an interrupted one starts over. An interpreter that already has every locked package, as in a container, is
used directly.

Nodes may be running from the environment, so one that works is never deleted. A changed lock is installed into it, and
another version of Python gets its own beside it, such as ``.venv-3.15``.
"""

from __future__ import annotations

import fcntl
import hashlib
import importlib.metadata
import json
import os
import re
import shutil
import subprocess
import sys
import venv
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
LOCKS = {"run": ("run",), "test": ("run", "test"), "docs": ("run", "docs")}
"""The lock files that each environment satisfies. The test and docs locks include the run lock."""
MARKER = "ringraft-environment.json"
FROM_SOURCE = "pysyncobj"
"""The locked packages without a wheel, as in ``ringraft/fleet/onhost/packages.py``."""


def main() -> int:
    """Print the interpreter and return 0, or print an error and return 1."""
    name = sys.argv[1]
    if name == "--version":
        print(version())
        return 0
    if has_all(name):
        print(sys.executable)
        return 0
    directory = Path(os.environ.get("RINGRAFT_VENV") or ROOT / ".venv").absolute()
    if read_marker(directory).get("python") != version() and is_working(directory):
        directory = directory.with_name(f"{directory.name}-{sys.version_info.major}.{sys.version_info.minor}")
    python = directory / "bin" / "python"
    if not is_ready(directory, name):
        directory.parent.mkdir(parents=True, exist_ok=True)
        with directory.with_name(directory.name + ".lock").open("w") as lock:
            # Another process may have built the environment while this one waited for the lock.
            fcntl.flock(lock, fcntl.LOCK_EX)
            if not is_ready(directory, name):
                fault = build(directory, name)
                if fault:
                    print(fault, file=sys.stderr)
                    return 1
    print(python)
    return 0


def has_all(name: str) -> bool:
    """Return True if this interpreter has the lock's packages at their versions, ignoring those for other Pythons."""
    lock = (ROOT / "requirements" / f"{name}.txt").read_text()
    lines = re.findall(r"^([A-Za-z0-9_.-]+)==(\S+) (?:; (.+) )?\\$", lock, re.MULTILINE)
    pinned = [(package, wanted) for package, wanted, marker in lines if is_for_this_python(marker)]
    try:
        return all(importlib.metadata.version(package) == wanted for package, wanted in pinned)
    except importlib.metadata.PackageNotFoundError:
        return False


def is_for_this_python(marker: str) -> bool:
    """Return True if a lock's marker is empty, or only has bounds on Python's version that this one meets."""
    bounds = [re.fullmatch(r"python_full_version (<|>=) '3\.(\d+)'", part) for part in marker.split(" and ") if part]
    return all(bound and (sys.version_info[1] < int(bound[2])) == (bound[1] == "<") for bound in bounds)


def is_ready(directory: Path, name: str) -> bool:
    """Return True if the environment was built from the current lock with the current Python."""
    marker = read_marker(directory)
    return (
        marker.get(name) == lock_hash(name)
        and marker.get("python") == version()
        and (directory / "bin/python").exists()
    )


def is_working(directory: Path) -> bool:
    """Return True if the environment was once finished, and its Python still starts and has that version."""
    try:
        answer = subprocess.run([directory / "bin/python", __file__, "--version"], capture_output=True, text=True)
    except OSError:
        return False
    return answer.stdout.strip() == read_marker(directory).get("python")


def read_marker(directory: Path) -> dict[str, str]:
    """Read the marker file. It is empty if the environment is missing or unfinished."""
    try:
        marker: dict[str, str] = json.loads((directory / MARKER).read_text())
        return marker
    except (FileNotFoundError, ValueError):
        return {}


def version() -> str:
    """Return the Python minor version and architecture, which determine the packages."""
    return f"{sys.version_info.major}.{sys.version_info.minor} {os.uname().machine}"


def lock_hash(name: str) -> str:
    """Return a hash of the lock and of the build lock."""
    locks = [(ROOT / "requirements" / f"{lock}.txt").read_bytes() for lock in ("build", name)]
    return hashlib.sha256(b"\0".join(locks)).hexdigest()


def build(directory: Path, name: str) -> str | None:
    """Install a lock into the environment, which is created unless it works. Return an error message on failure."""
    if directory.exists() and not (directory / MARKER).exists():
        return f"{directory} exists and was not made by this script; move it away, or set RINGRAFT_VENV"
    try:
        if is_working(directory):
            print_progress(f"installing requirements/{name}.txt into {directory}")
            # An installation that fails halfway leaves no outdated lock whole.
            current = {lock: lock_hash(lock) for lock in LOCKS if is_ready(directory, lock)}
            write_marker(directory, {"python": version(), **current})
        else:
            print_progress(
                f"creating {directory} for Python {version()}; this takes about a minute, the first time only"
            )
            if directory.exists():
                shutil.rmtree(directory)
            directory.mkdir()
            (directory / MARKER).write_text("{}")
            venv.create(directory, with_pip=True, symlinks=True)
        install(directory, name)
    except subprocess.CalledProcessError as error:
        if "ensurepip" in str(error.cmd):
            return f"{sys.executable} cannot create a venv; install its venv package (apt install python3-venv)"
        return f"installing failed with exit code {error.returncode}; see pip's output above"
    except OSError as error:
        return f"{directory} cannot be created: {error}"
    write_marker(directory, {"python": version(), **{lock: lock_hash(lock) for lock in LOCKS[name]}})
    return None


def install(directory: Path, name: str) -> None:
    """Install the lock file's packages with hash checking. Raises CalledProcessError if pip fails."""
    pip = [str(directory / "bin" / "python"), "-m", "pip", "install", "--quiet", "--disable-pip-version-check"]
    pip += ["--no-input", "--require-hashes", "--only-binary", ":all:"]
    # Packages without a wheel are built with the setuptools of the build lock, without build isolation, so that every
    # download is checked against a hash.
    for lock, more in (("build", []), (name, ["--no-binary", FROM_SOURCE, "--no-build-isolation"])):
        requirement = ["--requirement", str(ROOT / "requirements" / f"{lock}.txt")]
        subprocess.run([*pip, *more, *requirement], check=True, stdin=subprocess.DEVNULL, stdout=sys.stderr)


def write_marker(directory: Path, marker: dict[str, str]) -> None:
    """Write the marker file, which marks the environment as finished."""
    temporary = directory / f"{MARKER}.tmp"
    temporary.write_text(json.dumps(marker, indent=2))
    temporary.replace(directory / MARKER)


def print_progress(sentence: str) -> None:
    """Print a progress message to stderr. Stdout carries only the interpreter's path."""
    print(sentence, file=sys.stderr, flush=True)


if __name__ == "__main__":
    sys.exit(main())
