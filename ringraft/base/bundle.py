"""Bundles: a directory of a user's code, packed into one reproducible archive.

The archive is a tar file with sorted members and without times or owners. It is not compressed, because versions of
zlib give different bytes for the same input. All calls block on the disk.
"""

from __future__ import annotations

import codecs
import contextlib
import hashlib
import heapq
import os
import posixpath
import shutil
import stat
import tarfile
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Self

from pathspec import GitIgnoreSpec

BUNDLE_BYTES_MAX: Final = 512 << 20
"""The size is limited because every worker downloads every version. Models and data sets belong in input files."""
BUNDLE_FILES_MAX: Final = 20_000
"""Maximum number of files, links and directories together."""
DEPTH_MAX: Final = 64
PATH_BYTES_MAX: Final = 4096
IGNORE_FILES: Final = (".gitignore", ".ringraftignore")
"""In ascending precedence: ``!name`` in the second file includes a path that the first file excludes."""
IGNORE_FILE_BYTES_MAX: Final = 1 << 20
ALWAYS_LEFT_OUT: Final = frozenset({".git", "__pycache__"})
ENVIRONMENT_MARKERS: Final = ("pyvenv.cfg", "conda-meta")
"""A directory that holds one of these is a virtual environment, whatever its name."""
LARGEST_SHOWN: Final = 5
CHUNK_BYTES: Final = 1 << 20

_Rules = tuple[tuple[str, GitIgnoreSpec], ...]
"""Ignore rules with the directory that they apply to, outermost first."""


class BundleError(Exception):
    """A directory cannot be packed, or an archive is not a valid bundle. The message names the file."""


@dataclass(frozen=True, slots=True)
class Bundle:
    """A packed directory."""

    sha256: str
    size_bytes: int
    """The size of the archive."""
    files: int
    """The number of files and links in it."""


def pack(directory: Path, to: Path, *, left_out: Iterable[str] = ()) -> Bundle:
    """Write the archive of ``directory``, without the relative paths ``left_out``, to ``to``. Raises BundleError."""
    root = Path(os.path.realpath(directory))
    if not root.is_dir():
        raise BundleError(f"{directory} is not a directory")
    try:
        members = _collect(root, {Path(os.path.realpath(to)), *(root / name for name in left_out)})
        with tarfile.open(to, "w", format=tarfile.GNU_FORMAT, encoding="utf-8") as archive:
            for member in members:
                if member.isreg():
                    _add_file(archive, member, root / member.name)
                else:
                    archive.addfile(member)
        with to.open("rb") as file:
            sha256 = hashlib.file_digest(file, "sha256").hexdigest()
        return Bundle(sha256, to.stat().st_size, sum(not member.isdir() for member in members))
    except OSError as error:
        raise BundleError(f"cannot pack {directory}: {error}") from error


def _add_file(archive: tarfile.TarFile, member: tarfile.TarInfo, path: Path) -> None:
    with path.open("rb") as file:
        if os.fstat(file.fileno()).st_size != member.size:
            raise BundleError(f"{member.name} changed while it was packed; try again, or list it in .ringraftignore")
        archive.addfile(member, file)


def _collect(root: Path, left_out: set[Path]) -> list[tarfile.TarInfo]:
    """Return the bundle's members, top-level ones first. Checks limits and links before any content is read."""
    members: list[tarfile.TarInfo] = []
    for member in _walk(root, "", (), left_out):
        members.append(member)
        if len(members) > BUNDLE_FILES_MAX:
            raise BundleError(f"{root} has more than {BUNDLE_FILES_MAX} files, the limit of a bundle. {_hint(members)}")
    size = sum(member.size for member in members)
    if size > BUNDLE_BYTES_MAX:
        raise BundleError(
            f"{root} holds {_size(size)}, and the limit of a bundle is {_size(BUNDLE_BYTES_MAX)}. {_hint(members)}"
        )
    targets = {"."} | {member.name for member in members if not member.issym()}
    for member in members:
        if member.issym() and _link_target(member) not in targets:
            raise BundleError(
                f"{member.name} is a symbolic link to {os.readlink(root / member.name)}, which is not part of the "
                "bundle; replace the link with a copy, or list it in .ringraftignore"
            )
    return sorted(members, key=lambda member: (member.name.count("/"), os.fsencode(member.name)))


def _walk(root: Path, prefix: str, rules: _Rules, left_out: set[Path]) -> Iterator[tarfile.TarInfo]:
    """Yield the members under ``prefix``. A directory that holds only ignored files is skipped too."""
    if prefix.count("/") > DEPTH_MAX:
        raise BundleError(f"{prefix} is more than {DEPTH_MAX} directories deep; list it in .ringraftignore")
    directory = root / prefix
    rules += tuple((prefix, _read_rules(directory / name)) for name in IGNORE_FILES if (directory / name).is_file())
    names = sorted(os.listdir(directory))
    is_kept = not names
    for name in names:
        path, relative = directory / name, prefix + name
        found = path.lstat()
        is_directory = stat.S_ISDIR(found.st_mode)
        if name in ALWAYS_LEFT_OUT or path in left_out or _is_ignored(relative + "/" * is_directory, rules):
            continue
        if any(os.path.exists(path / marker) for marker in ENVIRONMENT_MARKERS):
            continue
        if name in IGNORE_FILES:
            is_kept = True  # The usual way to keep an otherwise empty directory in git.
            continue
        for member in _walk(root, relative + "/", rules, left_out) if is_directory else _leaf(path, relative, found):
            is_kept = True
            yield member
    if prefix and is_kept:
        yield _member(prefix.removesuffix("/"), tarfile.DIRTYPE, 0o755)


def _leaf(path: Path, name: str, found: os.stat_result) -> Iterator[tarfile.TarInfo]:
    """Yield the tar member for a file or a link. Sockets, pipes and devices are skipped, as in git."""
    if stat.S_ISLNK(found.st_mode):
        link = _member(name, tarfile.SYMTYPE, 0o777)
        link.linkname = os.path.relpath(os.path.realpath(path), path.parent)
        yield link
    elif stat.S_ISREG(found.st_mode):
        file = _member(name, tarfile.REGTYPE, _mode(found.st_mode))
        file.size = found.st_size
        yield file


def _member(name: str, kind: bytes, mode: int) -> tarfile.TarInfo:
    member = tarfile.TarInfo(name)
    member.type, member.mode = kind, mode
    return member


def _mode(mode: int) -> int:
    return 0o755 if mode & stat.S_IXUSR else 0o644


def _read_rules(path: Path) -> GitIgnoreSpec:
    with path.open("rb") as file:
        data = file.read(IGNORE_FILE_BYTES_MAX + 1)
    if len(data) > IGNORE_FILE_BYTES_MAX:
        raise BundleError(f"{path} is larger than {_size(IGNORE_FILE_BYTES_MAX)}, the limit of an ignore file")
    if data.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):  # Windows PowerShell's ``>`` writes UTF-16.
        text = data.decode("utf-16", "replace")
    else:
        text = data.decode("utf-8-sig", "surrogateescape")
    return GitIgnoreSpec.from_lines(filter(_is_pattern, text.splitlines()), backend="simple")


def _is_pattern(line: str) -> bool:
    """Return True if the line is a valid ignore pattern. Git skips invalid lines too."""
    try:
        GitIgnoreSpec.from_lines([line], backend="simple")
    except ValueError:
        return False
    return True


def _is_ignored(name: str, rules: _Rules) -> bool:
    """Return True if the path is ignored. The innermost ignore file with a matching pattern decides."""
    for prefix, spec in reversed(rules):
        verdict = spec.check_file(name.removeprefix(prefix)).include
        if verdict is not None:
            return verdict
    return False


def _link_target(link: tarfile.TarInfo) -> str:
    """The name that a link points to, relative to the top of the bundle."""
    return posixpath.normpath(posixpath.join(posixpath.dirname(link.name), link.linkname))


def _hint(members: Sequence[tarfile.TarInfo]) -> str:
    """Return advice for an oversized bundle: its largest files, its fullest directory, and how to exclude them."""
    largest = heapq.nlargest(LARGEST_SHOWN, (m for m in members if m.isreg()), key=lambda member: member.size)
    hint = "The largest files: " + ", ".join(f"{member.name} ({_size(member.size)})" for member in largest) + ". "
    tops = [member.name.partition("/")[0] for member in members if "/" in member.name]
    if len(tops) > BUNDLE_FILES_MAX // 2:
        hint += f"Most files are in {Counter(tops).most_common(1)[0][0]}/. "
    return hint + "To leave files out of the bundle, list them in .ringraftignore."


def _size(size_bytes: int) -> str:
    return f"{size_bytes / (1 << 20):.1f} MiB" if size_bytes >= 1 << 20 else f"{size_bytes} bytes"


def unpack(archive: Path, to: Path) -> None:
    """Unpack into ``to``, which is new or empty. Raises BundleError for an invalid archive, OSError for a disk error.

    Links are created last, so no file is written through a link. Each link must point to a member of the bundle.
    """
    to.mkdir(parents=True, exist_ok=True)
    if any(to.iterdir()):
        raise BundleError(f"cannot unpack into {to}: it is not empty")
    directories, files = {"."}, set[str]()
    links: dict[str, tarfile.TarInfo] = {}
    with _opened(archive) as tar:
        for member in _checked_members(tar):
            name = member.name
            if name in directories or name in files or name in links:
                raise BundleError(f"the bundle holds {name!r} twice")
            if (posixpath.dirname(name) or ".") not in directories:
                raise BundleError(f"the bundle holds {name!r} but no earlier entry for its parent directory")
            if member.issym():
                links[name] = member
            elif member.isdir():
                (to / name).mkdir()
                (to / name).chmod(0o755)
                directories.add(name)
            else:
                _extract(tar, member, to / name)
                files.add(name)
    for name, link in links.items():
        target = _link_target(link)
        if target not in directories and target not in files:
            raise BundleError(f"the link {name!r} points to {link.linkname!r}, which is not part of the bundle")
        (to / name).symlink_to(os.path.relpath(to / target, (to / name).parent))


def _extract(tar: tarfile.TarFile, member: tarfile.TarInfo, path: Path) -> None:
    source = tar.extractfile(member)
    assert source is not None
    with path.open("xb") as file:
        shutil.copyfileobj(source, file, CHUNK_BYTES)
        os.fchmod(file.fileno(), _mode(member.mode))


def read_member(archive: Path, name: str, bytes_max: int) -> bytes:
    """Return the content of one file of a bundle.

    Top-level files are stored first, so they are found quickly. Raises BundleError.
    """
    with _opened(archive) as tar:
        member = _find(tar, name)
        if member is not None and member.issym():
            member = _find(tar, _link_target(member))
        if member is None or not member.isreg():
            raise BundleError(f"the bundle has no file {name}; check that it exists and that no ignore file lists it")
        if member.size > bytes_max:
            raise BundleError(f"{name} has {member.size} bytes, and the limit is {bytes_max}")
        source = tar.extractfile(member)
        assert source is not None
        return source.read()


def _find(tar: tarfile.TarFile, name: str) -> tarfile.TarInfo | None:
    return next((member for member in _checked_members(tar) if member.name == name), None)


class _Header(tarfile.TarInfo):
    """A tar header that refuses the entries which ``tarfile`` would read into memory without a size limit."""

    @classmethod
    def frombuf(cls, buf: bytes | bytearray, encoding: str, errors: str) -> Self:
        header = super().frombuf(buf, encoding, errors)
        is_long_name = header.type in (tarfile.GNUTYPE_LONGNAME, tarfile.GNUTYPE_LONGLINK)
        if header.size < 0 or (is_long_name and header.size > PATH_BYTES_MAX):
            raise tarfile.ReadError(f"{header.name!r} has an invalid size")
        if not is_long_name and header.type not in (tarfile.REGTYPE, tarfile.DIRTYPE, tarfile.SYMTYPE):
            raise tarfile.ReadError(f"{header.name!r} is not a file, a directory or a symbolic link")
        return header


@contextlib.contextmanager
def _opened(archive: Path) -> Iterator[tarfile.TarFile]:
    try:
        with tarfile.open(archive, "r:", encoding="utf-8", tarinfo=_Header) as tar:
            yield tar
    except (tarfile.TarError, RecursionError) as error:  # A chain of long-name headers is read recursively.
        raise BundleError(f"{archive.name} is not a bundle: {error}") from error


def _checked_members(tar: tarfile.TarFile) -> Iterator[tarfile.TarInfo]:
    size = 0
    for count, member in enumerate(tar, 1):
        size += member.size
        if count > BUNDLE_FILES_MAX or size > BUNDLE_BYTES_MAX:
            raise BundleError(f"the bundle is over the limit of {BUNDLE_FILES_MAX} files or {_size(BUNDLE_BYTES_MAX)}")
        parts = member.name.split("/")
        if {"", ".", ".."} & set(parts) or len(parts) > DEPTH_MAX + 1:
            raise BundleError(f"the bundle holds {member.name!r}, which is not a plain relative path")
        yield member
