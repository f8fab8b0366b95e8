"""Installs a voter's release beside the machine's own packages, without changing them.

The dependencies are the voter's own files if they run here. Otherwise pip installs the release's hash-pinned locks from
the machine's package index. Of the voter's files, only those that a worker needs to start are downloaded at first
(``deferred``).
"""

from __future__ import annotations

import contextlib
import fcntl
import gzip
import http.client
import importlib.resources
import importlib.util
import json
import os
import shutil
import sys
import sysconfig
import tarfile
import tempfile
import zipfile
import zlib
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import IO, Any

from ringraft.fleet.bare.deferred import LINK, PACKAGES, STUBS, WANTED
from ringraft.fleet.bare.voters import ReleaseOffer, Unavailable, Voters
from ringraft.fleet.onhost.packages import LOCKS, install_lock, link_or_copy
from ringraft.fleet.onhost.prefix import OUTPUT_CHARS, Prefix, Refused, link, run, write
from ringraft.release.stub import pause, say

PLATFORM = str(sysconfig.get_config_var("SOABI"))
RESUME_PAUSES_S = (1, 2, 4, 8, 15)
"""The pauses before a download that has broken off is resumed, as long as nothing more arrives."""
CHECK_S = 600
CHECK_START = "import ringraft.cli.worker, ringraft.node.run"
CHECK = f"""
{CHECK_START}, importlib.util, numpy
for name in ("pyspiel", "obstore"):
    importlib.util.find_spec(name) and importlib.import_module(name)
"""
"""Loads the compiled modules, which fails if they need newer system libraries."""
COMMAND = '#!/bin/sh\nexec "$(dirname "$0")/python" -I -m ringraft "$@"\n'
STUB = importlib.resources.files("ringraft.fleet.bare").joinpath("deferred.py").read_text("utf-8")
"""Read at the start, because this program's archive is deleted before an upgrade needs it."""
PIECE_BYTES = 1 << 20
PROGRESS_BYTES = 16 << 20


@dataclass(frozen=True, slots=True)
class Installed:
    """An installed release. It is not removed while ``hold`` is open."""

    release: str
    python: Path
    hold: IO[bytes]

    def is_awaited(self) -> bool:
        """Whether a program waits for the deferred packages."""
        try:
            return (self.python.parents[1] / WANTED).stat().st_size > 0
        except OSError:
            return False


class Releases:
    """The releases in one directory."""

    def __init__(self, directory: Path, voters: Voters) -> None:
        self._here = Prefix(str(directory))
        self._voters = voters

    def install(self, offer: ReleaseOffer) -> Installed:
        """Install the offered release unless it is there. Raises Unavailable, Refused."""
        name = f"{offer.release}-{PLATFORM}"
        directory = self._here.releases / name
        try:
            with self._lock():
                if not (self._here.is_finished(name) and _python(directory).exists()):
                    shutil.rmtree(directory, ignore_errors=True)
                    try:
                        self._build(offer, directory)
                    except BaseException:
                        shutil.rmtree(directory, ignore_errors=True)
                        raise
                return _held(directory)
        except OSError as error:
            raise Refused("install", f"cannot install into {self._here.releases}: {error}") from None

    def complete(self, installed: Installed) -> None:
        """Install the deferred packages if that is possible, and end the programs' wait for them."""
        environment = installed.python.parents[1]
        try:
            with self._lock():
                if (environment / LINK).resolve().name != PACKAGES:
                    self._add_deferred(environment)
        except (Unavailable, Refused, OSError) as error:
            say(f"the deferred packages of {installed.release} are not installed: {error}")
        with contextlib.suppress(OSError):
            os.truncate(environment / WANTED, 0)

    def _add_deferred(self, environment: Path) -> None:
        packages, name = environment / PACKAGES, _note(environment.parent)["deferred"]
        shutil.rmtree(packages, ignore_errors=True)
        others = ((one / "venv" / LINK).resolve() for one in self._having("deferred", name))
        if same := [one for one in others if one.name == PACKAGES]:
            shutil.copytree(same[0], packages, copy_function=link_or_copy)
        else:
            offer = next((one for one in self._voters.offers() if one.manifest.get("deferred") == name), None)
            if offer is None:
                raise Unavailable("no voter that answers has them; after an upgrade, drain this worker to move it on")
            packages.mkdir()
            self._unpack(offer, "deferred", packages)
        link(environment / LINK, PACKAGES)

    def _having(self, field: str, archive: str) -> list[Path]:
        """Return the installed releases that have the files of this archive."""
        notes = self._here.releases.glob(f"*-{PLATFORM}/release.json")
        return [note.parent for note in notes if _note(note.parent).get(field) == archive]

    def newest(self, *, but: str = "") -> Installed | None:
        """Return the release that was installed last for this Python, other than ``but``."""
        with self._lock():
            notes = sorted(self._here.releases.glob(f"*-{PLATFORM}/release.json"), key=os.path.getmtime)
            notes = [note for note in notes if note.parent.name != f"{but}-{PLATFORM}"]
            return _held(notes[-1].parent) if notes and _python(notes[-1].parent).exists() else None

    def remove_unused(self) -> None:
        """Remove the releases for this Python that no worker runs."""
        with self._lock():
            for note in self._here.releases.glob(f"*-{PLATFORM}/release.json"):
                with note.open("r+b") as file:
                    try:
                        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
                    except BlockingIOError:
                        continue
                note.unlink()
                shutil.rmtree(note.parent, ignore_errors=True)

    def _lock(self) -> IO[bytes]:
        self._here.releases.mkdir(parents=True, exist_ok=True)
        file = (self._here.releases / "lock").open("ab")
        fcntl.flock(file, fcntl.LOCK_EX)
        return file

    def _build(self, offer: ReleaseOffer, directory: Path) -> None:
        say(f"installing {offer.release} from {offer.address} into {directory}")
        part, platform = "start", offer.manifest["platform"]
        needs = {"needs": offer.manifest[part], "deferred": offer.manifest.get("deferred")}
        try:
            if platform != PLATFORM:
                raise Refused("platform", f"the voter has {platform}, and this machine {PLATFORM}")
            self._from_voter(offer, part, directory)
        except Refused as refusal:
            if refusal.code == "token":
                raise
            say(f"{refusal.detail}; installing the dependencies from the package index")
            shutil.rmtree(directory, ignore_errors=True)
            self._from_index(offer, directory)
            needs = {"needs": ""}
        write(directory / "release.json", json.dumps({"release": offer.release, **needs}), 0o644)

    def _from_voter(self, offer: ReleaseOffer, part: str, directory: Path) -> None:
        site = _create_environment(directory)
        if same := self._having("needs", offer.manifest[part]):
            shutil.copytree(_site(same[0]), site, copy_function=link_or_copy, dirs_exist_ok=True)
            shutil.rmtree(site / "ringraft")
        else:
            self._unpack(offer, part, site)
        self._unpack(offer, "package", site)
        if part == "start":
            _defer(directory, offer.manifest["deferred_modules"])
        _finish(directory, CHECK_START if part == "start" else CHECK)

    def _from_index(self, offer: ReleaseOffer, directory: Path) -> None:
        site = _create_environment(directory)
        self._unpack(offer, "package", site)
        with tempfile.TemporaryDirectory(dir=directory) as tools:
            if not _copy_own_pip(Path(tools)):
                if offer.manifest["pip"] is None:
                    raise Refused("install", f"neither {sys.executable} nor the voter has pip; install it on either")
                self._unpack(offer, "pip", Path(tools))
            remedy = f"give it one, or Python {offer.manifest['python']} on the voters' platform"
            for lock, options in LOCKS.items():
                # The first lock installs the pinned pip.
                pip = site / "pip" if (site / "pip").is_dir() else Path(tools, "pip")
                install_lock(_python(directory), pip, site / "ringraft" / "requirements" / lock, options, remedy=remedy)
        _finish(directory, CHECK)

    def _unpack(self, offer: ReleaseOffer, part: str, site: Path) -> None:
        with tempfile.TemporaryFile(dir=site) as file:
            download(partial(self._voters.archive, offer.address, offer.manifest[part]), file, part)
            file.seek(0)
            try:
                with gzip.open(file) as unzipped, tarfile.open(fileobj=unzipped, mode="r|") as archive:
                    for member in archive:
                        _extract(archive, member, site)
                    unzipped.read()  # The checksum is verified at the end.
            except (gzip.BadGzipFile, tarfile.TarError, zlib.error, EOFError) as error:
                raise Refused("copy", f"the {part} archive of {offer.address} is damaged: {error}") from None


def download(request: Callable[[int], http.client.HTTPResponse], file: IO[bytes], part: str) -> None:
    """Write an archive to ``file``. ``request`` takes the offset. Raises Unavailable, Refused, and OSError."""
    pauses_s: list[int] = []
    while True:
        offset = file.tell()
        try:
            with request(offset) as answer:
                return _append(answer, file, part)
        except Refused as refusal:
            if offset:
                raise Unavailable(f"the download broke off, and cannot be resumed: {refusal}") from None
            raise
        except Unavailable:
            pauses_s = list(RESUME_PAUSES_S) if file.tell() > offset else pauses_s
            if not pauses_s:
                raise
            pause(pauses_s.pop(0))


def _append(answer: http.client.HTTPResponse, file: IO[bytes], part: str) -> None:
    size = file.tell() + (answer.length or 0)
    while (before := file.tell()) < size:
        try:
            piece = answer.read1(PIECE_BYTES)
        except (OSError, http.client.HTTPException) as error:
            raise Unavailable(f"the download broke off: {error}") from None
        if not piece:
            raise Unavailable("the download broke off")
        file.write(piece)
        if file.tell() // PROGRESS_BYTES > before // PROGRESS_BYTES:
            say(f"downloading the {part} archive: {file.tell() >> 20} of {size >> 20} MiB")


def _extract(archive: tarfile.TarFile, member: tarfile.TarInfo, site: Path) -> None:
    name = Path(member.name)
    if not member.isreg() or name.is_absolute() or ".." in name.parts:
        raise tarfile.TarError(f"{member.name} is not a file of a package")
    content = archive.extractfile(member)
    assert content is not None
    (site / name).parent.mkdir(parents=True, exist_ok=True)
    with (site / name).open("wb") as target:
        shutil.copyfileobj(content, target, PIECE_BYTES)
    (site / name).chmod(member.mode & 0o755)


def _python(directory: Path) -> Path:
    return directory / "venv" / "bin" / "python"


def _site(directory: Path) -> Path:
    return directory / "venv" / "lib" / Path(sysconfig.get_path("stdlib")).name / "site-packages"


def _create_environment(directory: Path) -> Path:
    """Create an empty virtual environment, and return its ``site-packages``. Many images lack the module venv."""
    base = Path(sys.executable if sys.prefix == sys.base_prefix else vars(sys)["_base_executable"]).resolve()
    _site(directory).mkdir(parents=True)
    (directory / "venv" / "lib64").symlink_to("lib")
    write(directory / "venv" / "pyvenv.cfg", f"home = {base.parent}\ninclude-system-site-packages = false\n", 0o644)
    write(_python(directory).with_name("ringraft"), COMMAND, 0o755)
    _python(directory).symlink_to(base)
    return _site(directory)


def _defer(directory: Path, modules: list[str]) -> None:
    """Put a stub for each module on the path, before the image's packages."""
    environment = directory / "venv"
    (environment / STUBS).mkdir()
    for name in filter(str.isidentifier, modules):
        write(environment / STUBS / f"{name}.py", STUB, 0o644)
    write(environment / WANTED, "", 0o666)  # Programs may run as another user.
    link(environment / LINK, STUBS)
    write(_site(directory) / "deferred.pth", f"{os.path.relpath(environment / LINK, _site(directory))}\n", 0o644)


def _note(directory: Path) -> dict[str, Any]:
    note: dict[str, Any] = json.loads((directory / "release.json").read_text("utf-8"))
    return note


def torch_directory() -> Path | None:
    """Return the directory in which this Python finds PyTorch."""
    found = importlib.util.find_spec("torch")
    return Path(found.origin).parents[1] if found is not None and found.origin else None


def _finish(directory: Path, check: str) -> None:
    """Let the built-in trainer find the image's PyTorch, and check that the release starts. Raises Refused."""
    torch, path = torch_directory(), _site(directory) / "image.pth"
    path.unlink(missing_ok=True)
    if torch is not None:
        write(path, f"{torch}\n", 0o644)
    code, output = run([str(_python(directory)), "-I", "-c", check], CHECK_S)
    if code:
        last_line = output.strip().rpartition("\n")[2][-OUTPUT_CHARS:]
        raise Refused("install", f"the installed release does not start: {last_line or f'exit code {code}'}")


def _copy_own_pip(tools: Path) -> bool:
    """Copy this Python's pip, which in its own place would take the image's packages for installed ones."""
    pip, ensurepip = map(importlib.util.find_spec, ("pip", "ensurepip"))
    if pip is not None and pip.origin:
        shutil.copytree(Path(pip.origin).parent, tools / "pip")
        return True
    for wheel in Path(ensurepip.origin).parent.glob("_bundled/pip-*.whl") if ensurepip and ensurepip.origin else ():
        with zipfile.ZipFile(wheel) as archive:
            archive.extractall(tools)
        return True
    return False


def _held(directory: Path) -> Installed:
    hold = (directory / "release.json").open("rb")
    fcntl.flock(hold, fcntl.LOCK_SH)
    return Installed(json.load(hold)["release"], _python(directory), hold)
