"""Builds a release bundle: the wheel, the hash-pinned locks, pip, and for offline hosts all wheels.

A release is named by its content. So it is never installed twice, and two builds of one version are distinct.
"""

from __future__ import annotations

import asyncio
import hashlib
import platform
import re
import sys
import tarfile
import venv
import zipfile
from dataclasses import dataclass
from pathlib import Path

from ringraft.base import mac_files
from ringraft.base.extras import missing_extra
from ringraft.fleet.onhost.prefix import VERSION_FILES, command_version_in
from ringraft.release.archives import content_id

BUILD_S = 300.0
DOWNLOAD_S = 1800.0
OUTPUT_CHARS = 2000
QUIETLY = ("--quiet", "--disable-pip-version-check", "--no-input")
NOT_RUN = ("/", ".md")
"""The endings of a wheel's entries that are no part of a release: directories and documents."""
LOCK_FILES = ("build.txt", "run.txt")
WHEEL_LOCKS = "ringraft/requirements"
BUNDLE_BYTES_MAX = 4 * 1024**3
USUAL_MACHINE = "x86_64"
GLIBC_MINORS = range(17, 29)
"""Another system than Linux downloads wheels for the usual machine, with glibc 2.28 or newer."""


class CannotBuild(Exception):
    """The release could not be built. The message gives the reason."""


@dataclass(frozen=True, slots=True)
class Release:
    """A built release, ready for upload."""

    release_id: str
    version: str
    wheel: str
    bundle: Path
    sha256: str
    is_online: bool
    """True if the host downloads the locked packages. Otherwise the bundle has them."""
    python: str | None
    """The Python version and architecture of the bundled wheels. None if the operator supplied the wheels."""
    signature: str | None = None
    """The builder's signature. See ``signing``."""
    key: str | None = None
    """The public key that verified the signature. Hosts store it."""


@dataclass(frozen=True, slots=True)
class Source:
    """The source of a release: a checkout with its locks, or a prebuilt wheel."""

    checkout: Path
    commit: str | None = None
    wheel: Path | None = None
    locks: Path | None = None
    wheels: Path | None = None
    ships_wheels: bool = False


async def make_release(source: Source, workspace: Path) -> Release:
    """Build a release under ``workspace``. Raises CannotBuild."""
    locks = _locks_of(source, workspace)
    for name in LOCK_FILES:
        if not (locks / name).is_file():
            raise CannotBuild(
                f"{locks / name} is missing; run in a clone of ringraft, name one with --source, or pass --wheel"
            )
    bundled = workspace / "bundle"
    bundled.mkdir()
    wheel = source.wheel or await _build(source, workspace)
    version = wheel_version(wheel)
    (bundled / wheel.name).write_bytes(wheel.read_bytes())
    digest = hashlib.sha256(wheel.read_bytes()).hexdigest()
    run = (locks / "run.txt").read_text("utf-8").rstrip("\n")
    (bundled / "run.txt").write_text(f"{run}\nringraft=={version} --hash=sha256:{digest}\n", "utf-8")
    (bundled / "build.txt").write_bytes((locks / "build.txt").read_bytes())
    release_id = _release_id(wheel, version, locks, bundled)
    if source.wheels is not None:
        _copy_wheels(source.wheels, bundled)
    else:
        await _download([sys.executable, "-m", "pip"], locks / "build.txt", bundled)
        if source.ships_wheels:
            await _download(await _locked_pip(bundled, workspace), locks / "run.txt", bundled)
    if not list(bundled.glob("pip-*.whl")):
        raise CannotBuild(f"there is no wheel of pip in {source.wheels}; add the version that build.txt pins")
    bundle = workspace / f"{release_id}.tar"
    await asyncio.to_thread(_pack, bundled, bundle)
    return Release(
        release_id=release_id,
        version=version,
        wheel=wheel.name,
        bundle=bundle,
        sha256=await asyncio.to_thread(sha256_of, bundle),
        is_online=source.wheels is None and not source.ships_wheels,
        python=this_python() if source.wheels is None and source.ships_wheels else None,
    )


def _locks_of(source: Source, workspace: Path) -> Path:
    """Return the directory of the locks. Outside a checkout, a prebuilt wheel gives those that it carries."""
    locks = source.locks or source.checkout / "requirements"
    if source.locks or source.wheel is None or all((locks / name).is_file() for name in LOCK_FILES):
        return locks
    wheel_version(source.wheel)
    with zipfile.ZipFile(source.wheel) as archive:
        for name in {f"{WHEEL_LOCKS}/{name}" for name in LOCK_FILES} & set(archive.namelist()):
            locks = Path(archive.extract(name, workspace / "locks")).parent
    return locks


def _release_id(wheel: Path, version: str, locks: Path, bundled: Path) -> str:
    """Return the id under which a voter serves this release to bare machines, if the wheel carries these locks.

    With other locks the package does not say all that is installed, and the bundle's pins do.
    """
    with zipfile.ZipFile(wheel) as archive:
        names = [name for name in archive.namelist() if name.startswith("ringraft/") and not name.endswith(NOT_RUN)]
        files = {name.removeprefix("ringraft/"): archive.read(name) for name in names}
    if all(files.get(f"requirements/{name}") == (locks / name).read_bytes() for name in LOCK_FILES):
        return content_id(version, files)
    pins = (bundled / "run.txt").read_bytes() + (bundled / "build.txt").read_bytes()
    return f"{version}-{hashlib.sha256(pins).hexdigest()[:12]}"


def this_python() -> str:
    """Return the Python version and the architecture of the wheels that are downloaded here, as ``3.11 x86_64``."""
    machine = platform.machine() if sys.platform == "linux" else USUAL_MACHINE
    return f"{sys.version_info.major}.{sys.version_info.minor} {machine}"


def _platform_options() -> list[str]:
    """Return the options with which pip chooses wheels for Linux, whichever system it runs on."""
    tags = [f"manylinux_2_{minor}" for minor in reversed(GLIBC_MINORS)] + ["manylinux2014"]
    return [] if sys.platform == "linux" else [f"--platform={tag}_{USUAL_MACHINE}" for tag in tags]


def wheel_version(wheel: Path) -> str:
    """Return the version in a ringraft wheel. Raises CannotBuild for any other file."""
    try:
        with zipfile.ZipFile(wheel) as archive:
            text = archive.read("ringraft/__init__.py").decode()
    except (OSError, KeyError, zipfile.BadZipFile) as error:
        raise CannotBuild(f"{wheel} is not a ringraft wheel: {error}") from None
    found = re.search(r'^__version__ = "([^"]+)"$', text, re.MULTILINE)
    if found is None:
        raise CannotBuild(f"{wheel} has no __version__ in ringraft/__init__.py")
    return found.group(1)


def command_version(release: Release) -> int | None:
    """Return the newest command version that a release supports, or None if its bundle does not say."""
    try:
        with tarfile.open(release.bundle) as bundle, zipfile.ZipFile(bundle.extractfile(release.wheel) or "") as wheel:
            names = {f"ringraft/state/{name}" for name in VERSION_FILES} & set(wheel.namelist())
            return command_version_in(wheel.read(name).decode() for name in sorted(names))
    except (OSError, KeyError, tarfile.TarError, zipfile.BadZipFile):
        return None


async def _build(source: Source, workspace: Path) -> Path:
    if hint := missing_extra("fleet", "hatchling"):
        raise CannotBuild(f"building a wheel needs {hint}")
    tree = source.checkout
    if source.commit is not None:
        tree = workspace / "tree"
        tree.mkdir()
        archive = workspace / "tree.tar"
        command = [
            "git",
            "-C",
            str(source.checkout),
            "archive",
            f"--output={archive}",
            "--end-of-options",
            source.commit,
        ]
        await _run(command, BUILD_S)
        with tarfile.open(archive) as opened:
            # Extraction filters exist since Python 3.11.4. Before that, this locally made archive is trusted.
            opened.extraction_filter = getattr(tarfile, "data_filter", lambda member, _: member)
            opened.extractall(tree)
    dist = workspace / "dist"
    await _run([sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", str(dist)], BUILD_S, cwd=tree)
    (wheel,) = dist.glob("ringraft-*.whl")
    return wheel


async def _download(pip: list[str], lock: Path, target: Path) -> None:
    """Download the packages of a lock file for this Python on Linux, verifying their hashes."""
    command = [*pip, "download", *QUIETLY, "--require-hashes", "--no-deps", "--no-build-isolation"]
    command += ["--no-binary", "pysyncobj", "--dest", str(target), "--requirement", str(lock)]
    command += _platform_options()
    try:
        await _run(command, DOWNLOAD_S)
    except CannotBuild as error:
        raise CannotBuild(f"{error}\nIf this machine has no package index, name the wheels with --wheels DIR") from None


async def _locked_pip(bundled: Path, workspace: Path) -> list[str]:
    """Return a pip command that uses the pip and setuptools versions pinned in ``build.txt``, as the hosts do.

    pip prepares the source package pysyncobj while downloading it, which this environment's tools may be unable to do.
    """
    directory = workspace / "tools"
    await asyncio.to_thread(_make_tools, bundled, directory)
    pip = [str(directory / "bin" / "python"), "-I", str(directory / "pip" / "pip")]
    install = [*pip, "install", *QUIETLY, "--no-index", "--require-hashes", "--find-links", str(bundled)]
    await _run([*install, "--requirement", str(bundled / "build.txt")], BUILD_S)
    return pip


def _make_tools(bundled: Path, directory: Path) -> None:
    venv.create(directory, with_pip=False, symlinks=True)
    (wheel,) = bundled.glob("pip-*.whl")
    with zipfile.ZipFile(wheel) as archive:
        archive.extractall(directory / "pip")


def _copy_wheels(directory: Path, target: Path) -> None:
    found = [directory / name for name in mac_files.user_files(directory) if name.endswith((".whl", ".tar.gz"))]
    if not found:
        raise CannotBuild(f"{directory} contains no wheels")
    for path in found:
        (target / path.name).write_bytes(path.read_bytes())


def _pack(directory: Path, bundle: Path) -> None:
    with tarfile.open(bundle, "w") as archive:
        for path in sorted(directory.iterdir()):
            archive.add(path, path.name)
    if bundle.stat().st_size > BUNDLE_BYTES_MAX:
        raise CannotBuild(f"the release has {bundle.stat().st_size} bytes; the limit is {BUNDLE_BYTES_MAX}")


def sha256_of(path: Path) -> str:
    """Return a file's SHA-256 in hex."""
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


async def _run(command: list[str], timeout_s: float, cwd: Path | None = None) -> None:
    try:
        process = await asyncio.create_subprocess_exec(
            *command, cwd=cwd, stdin=asyncio.subprocess.DEVNULL, stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT,
        )  # fmt: skip
    except FileNotFoundError:
        raise CannotBuild(f"the command {command[0]} was not found on this machine") from None
    try:
        async with asyncio.timeout(timeout_s):
            output, _ = await process.communicate()
    except TimeoutError:
        raise CannotBuild(f"{' '.join(command[:4])} took longer than {timeout_s:.0f} s") from None
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()
    if process.returncode:
        # pip repeats its warning for each retry. The last one has the reason.
        text = re.sub(r"(?:WARNING: Retrying .*\n)+(?=WARNING: Retrying )", "", output.decode("utf-8", "replace"))
        text = text.strip()[-OUTPUT_CHARS:]
        raise CannotBuild(f"{' '.join(command[:4])} exited with {process.returncode}: {text}")
