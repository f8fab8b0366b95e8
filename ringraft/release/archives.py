"""Packs the release that this process runs, however it was installed. Everything here blocks; call it in a thread.

The package is packed from an allow-list of file types, and other distributions from their own lists of files. So
nothing else that lies in a checkout or an environment is served.
"""

from __future__ import annotations

import gzip
import hashlib
import importlib.metadata
import io
import os
import re
import shutil
import sys
import sysconfig
import tarfile
import threading
import zipfile
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import BinaryIO, Final

from ringraft import __version__
from ringraft.base.extras import requirements

PACKAGE: Final = Path(__file__).resolve().parents[1]
PACKAGE_FILES: Final = (
    "**/*.py", "py.typed", "games/template/game.yaml", "training/builtin/*.json",
    *(f"web/**/*.{suffix}" for suffix in ("html", "css", "js", "svg", "txt")),
)  # fmt: skip
CARRIED: Final = {
    "defaults.yaml": "config/defaults.yaml",
    "requirements/build.txt": "requirements/build.txt",
    "requirements/run.txt": "requirements/run.txt",
}
"""The files that the wheel carries inside the package, with their places in a checkout."""
INSTALLER_FILES: Final = (
    "access/credentials.py",
    "machines/providers.py",
    "release/stub.py",
    "fleet/onhost/prefix.py",
    "fleet/onhost/packages.py",
    "fleet/bare/*.py",
)
INSTALLER_MAIN: Final = """\
import sys

if sys.version_info < (3, 11):
    from ringraft.fleet.bare.failure import refuse_python as main
else:
    from ringraft.fleet.bare.main import main

main()
"""
WORKER_EXTRAS: Final = ("selfplay", "s3", "otel")
"""The extras that are served if they are installed. PyTorch is the image's own: it must fit the GPU's driver."""
DEFERRED: Final = ("apprise", "cmaes", "numpy", "obstore", "open-spiel")
"""A worker starts without these and what only they need. Its own process must never import one, or it would block."""
REQUIREMENT: Final = re.compile(r"([\w.-]+)\s*(?:\[([^\]]*)\])?")
EXTRA: Final = re.compile(r"""extra\s*==\s*['"]([^'"]+)""")
MODULE: Final = re.compile(r"^([A-Za-z]\w*)(?:/|\.py,|\.(?:[\w-]+\.)?so,)", re.MULTILINE)
COMPRESSION: Final = 1
"""The fastest level, because the first machine waits for it, and the voter has other work."""
FREE_BYTES_MIN: Final = 1024**3
"""Space that an archive must leave free, because a voter stops when its disk is full."""


class CannotPack(Exception):
    """The release cannot be served from this node. The message gives the reason."""


@dataclass(frozen=True, slots=True)
class Distributions:
    """Installed distributions that are served as one archive. ``name`` changes with their versions and the platform."""

    name: str
    found: tuple[importlib.metadata.Distribution, ...]


@dataclass(frozen=True, slots=True)
class Release:
    """The release of this process. Its id depends only on the package's content, so all voters derive it alike."""

    release_id: str
    package: bytes = field(repr=False)
    dependencies: Distributions
    pip: Distributions | None
    start: Distributions
    deferred: Distributions
    """These two are ``dependencies``. A machine keeps its first installer, and one before 0.9 downloads that whole."""
    deferred_modules: tuple[str, ...]

    @property
    def package_name(self) -> str:
        return f"package-{self.release_id}"


def python_version() -> str:
    """Return this interpreter's minor version, such as ``3.11``."""
    return f"{sys.version_info.major}.{sys.version_info.minor}"


def platform_tag() -> str:
    """Return what compiled modules must match, such as ``cpython-311-x86_64-linux-gnu``."""
    return str(sysconfig.get_config_var("SOABI"))


def installer() -> bytes:
    """Return ``ringraft.fleet.bare`` as a zip application. Raises OSError."""
    sources = {f"ringraft/{name}": path.read_bytes() for name, path in _matching(INSTALLER_FILES).items()}
    packages = {f"{parent}/__init__.py": b"" for name in sources for parent in Path(name).parents[:-1]}
    result = io.BytesIO()
    with zipfile.ZipFile(result, "w") as archive:
        for name, content in {"__main__.py": INSTALLER_MAIN.encode(), **packages, **sources}.items():
            archive.writestr(zipfile.ZipInfo(name), content, zipfile.ZIP_DEFLATED)
    return result.getvalue()


def content_id(version: str, files: Mapping[str, bytes]) -> str:
    """Return the id of the release whose package has these files, by their paths inside it."""
    digest = hashlib.sha256()
    for name, content in sorted(files.items()):
        digest.update(name.encode() + b"\0" + hashlib.sha256(content).digest())
    return f"{version}-{digest.hexdigest()[:12]}"


def describe() -> Release:
    """Pack the package, and find the distributions that it needs. Raises CannotPack, OSError."""
    paths = _matching(PACKAGE_FILES)
    for name, in_checkout in CARRIED.items():
        if path := next(filter(Path.is_file, (PACKAGE / name, PACKAGE.parent / in_checkout)), None):
            paths[name] = path
    if "__init__.py" not in paths or f'"{__version__}"' not in paths["__init__.py"].read_text("utf-8"):
        raise CannotPack(f"this voter runs {__version__}, but its files have been replaced; restart it")
    package = io.BytesIO()
    _pack({f"ringraft/{name}": path for name, path in paths.items()}, package, threading.Event())
    extras = [needed for needed in map(requirements, WORKER_EXTRAS) if all(map(_installed, needed))]
    wanted = [*requirements(None), *(one for needed in extras for one in needed)]
    dependencies, start = (
        _closure(wanted),
        _closure(one for one in wanted if REQUIREMENT.findall(one)[0][0] not in DEFERRED),
    )
    deferred = tuple(one for one in dependencies if one.name not in {first.name for first in start})
    pip = _closure(["pip"])
    release_id = content_id(__version__, {name: path.read_bytes() for name, path in paths.items()})
    return Release(
        release_id, package.getvalue(), _named("dependencies", dependencies), _named("pip", pip) if pip else None,
        _named("start", start), _named("deferred", deferred), tuple(sorted(_modules_of(deferred) - _modules_of(start))),
    )  # fmt: skip


def pack(distributions: Distributions, directory: Path, stopped: threading.Event) -> Path:
    """Return the archive in ``directory``. If it is missing, write it and remove older ones.

    Raises CannotPack, OSError.
    """
    target = directory / f"{distributions.name}.tar.gz"
    if target.is_file():
        return target
    directory.mkdir(exist_ok=True)
    for old in directory.glob(f"{distributions.name.partition('-')[0]}-*"):
        old.unlink()
    paths = {name: path for one in distributions.found for name, path in _files_of(one).items()}
    needed = sum(path.stat().st_size for path in paths.values()) + FREE_BYTES_MIN
    if (free := shutil.disk_usage(directory).free) < needed:
        raise CannotPack(f"this voter has {free >> 20} MiB free, and packing its dependencies needs {needed >> 20} MiB")
    partial = target.with_suffix(".partial")
    try:
        with partial.open("wb") as file:
            _pack(paths, file, stopped)
            file.flush()
            os.fsync(file.fileno())
        return partial.replace(target)
    finally:
        partial.unlink(missing_ok=True)


def _matching(patterns: Iterable[str]) -> dict[str, Path]:
    found = {path.relative_to(PACKAGE).as_posix(): path for pattern in patterns for path in PACKAGE.glob(pattern)}
    return {name: path for name, path in sorted(found.items()) if "/." not in f"/{name}" and path.is_file()}


def _installed(requirement: str) -> importlib.metadata.Distribution | None:
    match = REQUIREMENT.match(requirement)
    return next(iter(importlib.metadata.distributions(name=match[1])), None) if match else None


def _closure(wanted: Iterable[str]) -> tuple[importlib.metadata.Distribution, ...]:
    """Return the installed distributions that ``wanted`` needs. One for another platform is simply not installed."""
    by_name: dict[str, importlib.metadata.Distribution] = {}
    waiting, seen = list(wanted), set()
    while waiting:
        match = REQUIREMENT.match(waiting.pop())
        if match is None or match[0] in seen or (distribution := _installed(match[0])) is None:
            continue
        seen.add(match[0])
        by_name[distribution.name] = distribution
        extras = {extra.strip() for extra in (match[2] or "").split(",")}
        for line in distribution.requires or ():
            if not (only_for := EXTRA.findall(line)) or extras.intersection(only_for):
                waiting.append(line)
    return tuple(by_name[name] for name in sorted(by_name))


def _named(kind: str, found: tuple[importlib.metadata.Distribution, ...]) -> Distributions:
    text = " ".join([platform_tag(), *(f"{one.name}=={one.version}" for one in found)])
    return Distributions(f"{kind}-{hashlib.sha256(text.encode()).hexdigest()[:12]}", found)


def _modules_of(found: Iterable[importlib.metadata.Distribution]) -> set[str]:
    """Return the names of the distributions' top-level modules."""
    return {name for one in found for name in MODULE.findall(one.read_text("RECORD") or "")}


def _files_of(distribution: importlib.metadata.Distribution) -> dict[str, Path]:
    """Return a distribution's files without its scripts and bytecode, and without the URL that it came from."""
    if distribution.read_text("RECORD") is None:
        raise CannotPack(f"{distribution.name} was not installed from a wheel on this voter, so its files are unknown")
    paths = {
        file.as_posix(): Path(str(distribution.locate_file(file)))
        for file in distribution.files or ()
        if ".." not in file.parts
        and not file.is_absolute()
        and file.suffix != ".pyc"
        and file.name != "direct_url.json"
    }
    return {name: path for name, path in paths.items() if path.is_file()}


def _pack(paths: Mapping[str, Path], target: BinaryIO, stopped: threading.Event) -> None:
    with (
        gzip.GzipFile("", "wb", COMPRESSION, target, mtime=0) as zipped,
        tarfile.TarFile(fileobj=zipped, mode="w", copybufsize=1 << 20) as archive,
    ):
        for name, path in sorted(paths.items()):
            if stopped.is_set():
                raise CannotPack("this voter is stopping")
            member, found = tarfile.TarInfo(name), path.stat()
            member.size, member.mode = found.st_size, 0o755 if found.st_mode & 0o100 else 0o644
            with path.open("rb") as file:
                archive.addfile(member, file)
