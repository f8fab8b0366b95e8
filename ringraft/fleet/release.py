"""What is copied to a host: the wheel, the locks with every hash, pip, and for hosts without network all wheels.

A release is named by its content, so the same one is never installed twice and two of one version are
told apart.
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

from ringraft.base.extras import missing_extra

BUILD_S = 300.0
DOWNLOAD_S = 1800.0
OUTPUT_CHARS = 2000
QUIETLY = ("--quiet", "--disable-pip-version-check", "--no-input")
BUNDLE_BYTES_MAX = 4 * 1024**3


class CannotBuild(Exception):
    """No release was made; the sentence says why."""


@dataclass(frozen=True, slots=True)
class Release:
    """One version, ready to be copied."""

    release_id: str
    version: str
    wheel: str
    bundle: Path
    sha256: str
    is_online: bool
    """The host fetches what the lock names; else the bundle holds it."""
    python: str | None
    """The Python and machine that the bundled wheels were fetched for; None when it holds whatever it was given."""
    signature: str | None = None
    """Of whoever built it (``signing``)."""
    key: str | None = None
    """The public key that it was found signed with; machines keep it."""


@dataclass(frozen=True, slots=True)
class Source:
    """Where a release comes from: a checkout with its locks, or a wheel that was made before."""

    checkout: Path
    commit: str | None = None
    wheel: Path | None = None
    locks: Path | None = None
    wheels: Path | None = None
    ships_wheels: bool = False


async def make_release(source: Source, workspace: Path) -> Release:
    """Build and bundle; everything is made below ``workspace``. Raises CannotBuild."""
    locks = source.locks or source.checkout / "requirements"
    for name in ("build.txt", "run.txt"):
        if not (locks / name).is_file():
            raise CannotBuild(f"{locks / name} is missing; run in a checkout, or name one with --source")
    bundled = workspace / "bundle"
    bundled.mkdir()
    wheel = source.wheel or await _build(source, workspace)
    version = wheel_version(wheel)
    (bundled / wheel.name).write_bytes(wheel.read_bytes())
    digest = hashlib.sha256(wheel.read_bytes()).hexdigest()
    run = (locks / "run.txt").read_text("utf-8").rstrip("\n")
    (bundled / "run.txt").write_text(f"{run}\nringraft=={version} --hash=sha256:{digest}\n", "utf-8")
    (bundled / "build.txt").write_bytes((locks / "build.txt").read_bytes())
    content = hashlib.sha256((bundled / "run.txt").read_bytes() + (bundled / "build.txt").read_bytes()).hexdigest()
    if source.wheels is not None:
        _take_wheels(source.wheels, bundled)
    else:
        await _download([sys.executable, "-m", "pip"], locks / "build.txt", bundled)
        if source.ships_wheels:
            await _download(await _locked_pip(bundled, workspace), locks / "run.txt", bundled)
    if not list(bundled.glob("pip-*.whl")):
        raise CannotBuild(f"there is no wheel of pip among {source.wheels}; add the one that build.txt names")
    bundle = workspace / f"{version}-{content[:12]}.tar"
    await asyncio.to_thread(_pack, bundled, bundle)
    return Release(
        release_id=bundle.stem,
        version=version,
        wheel=wheel.name,
        bundle=bundle,
        sha256=await asyncio.to_thread(sha256_of, bundle),
        is_online=source.wheels is None and not source.ships_wheels,
        python=this_python() if source.wheels is None and source.ships_wheels else None,
    )


def this_python() -> str:
    """What wheels fetched by this process fit: ``3.11 x86_64``."""
    return f"{sys.version_info.major}.{sys.version_info.minor} {platform.machine()}"


def wheel_version(wheel: Path) -> str:
    """The version that the running node will say. CannotBuild for what is no wheel of ringraft."""
    try:
        with zipfile.ZipFile(wheel) as archive:
            text = archive.read("ringraft/__init__.py").decode()
    except (OSError, KeyError, zipfile.BadZipFile) as error:
        raise CannotBuild(f"{wheel} is no wheel of ringraft: {error}") from None
    found = re.search(r'^__version__ = "([^"]+)"$', text, re.MULTILINE)
    if found is None:
        raise CannotBuild(f"{wheel} does not say its version")
    return found.group(1)


async def _build(source: Source, workspace: Path) -> Path:
    if hint := missing_extra("fleet", "hatchling"):
        raise CannotBuild(f"building a wheel needs {hint}")
    tree = source.checkout
    if source.commit is not None:
        tree = workspace / "tree"
        tree.mkdir()
        archive = workspace / "tree.tar"
        word = ["git", "-C", str(source.checkout), "archive", f"--output={archive}", "--end-of-options", source.commit]
        await _run(word, BUILD_S)
        with tarfile.open(archive) as opened:
            # Python 3.11 has filters since 3.11.4; before, the archive that git made here is taken as it is.
            opened.extraction_filter = getattr(tarfile, "data_filter", lambda member, _: member)
            opened.extractall(tree)
    made = workspace / "dist"
    await _run([sys.executable, "-m", "hatchling", "build", "-t", "wheel", "-d", str(made)], BUILD_S, cwd=tree)
    (wheel,) = made.glob("ringraft-*.whl")
    return wheel


async def _download(pip: list[str], lock: Path, target: Path) -> None:
    """Fetch what a lock names, hashes checked, for this Python."""
    command = [*pip, "download", *QUIETLY, "--require-hashes", "--no-deps", "--no-build-isolation"]
    command += ["--no-binary", "pysyncobj", "--dest", str(target), "--requirement", str(lock)]
    await _run(command, DOWNLOAD_S)


async def _locked_pip(bundled: Path, workspace: Path) -> list[str]:
    """The pip and the setuptools of the build lock, as on a host.

    The one package without a wheel is prepared while it is fetched; what this environment has may not be able to.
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


def _take_wheels(directory: Path, target: Path) -> None:
    found = [path for path in directory.iterdir() if path.name.endswith((".whl", ".tar.gz"))]
    if not found:
        raise CannotBuild(f"{directory} holds no wheels")
    for path in found:
        (target / path.name).write_bytes(path.read_bytes())


def _pack(directory: Path, bundle: Path) -> None:
    with tarfile.open(bundle, "w") as archive:
        for path in sorted(directory.iterdir()):
            archive.add(path, path.name)
    if bundle.stat().st_size > BUNDLE_BYTES_MAX:
        raise CannotBuild(f"the release has {bundle.stat().st_size} bytes, at most {BUNDLE_BYTES_MAX}")


def sha256_of(path: Path) -> str:
    """Of what a file holds, in hex."""
    with path.open("rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


async def _run(command: list[str], timeout_s: float, cwd: Path | None = None) -> None:
    try:
        process = await asyncio.create_subprocess_exec(
            *command, cwd=cwd, stdin=asyncio.subprocess.DEVNULL, stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT,
        )  # fmt: skip
    except FileNotFoundError:
        raise CannotBuild(f"there is no {command[0]} on this machine") from None
    try:
        async with asyncio.timeout(timeout_s):
            said, _ = await process.communicate()
    except TimeoutError:
        raise CannotBuild(f"{' '.join(command[:4])} took longer than {timeout_s:.0f} s") from None
    finally:
        if process.returncode is None:
            process.kill()
            await process.wait()
    if process.returncode:
        text = said.decode("utf-8", "replace").strip()[-OUTPUT_CHARS:]
        raise CannotBuild(f"{' '.join(command[:4])} ended with {process.returncode}: {text}")
