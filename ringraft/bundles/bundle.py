"""Bundles: a directory of a user's code, packed into one reproducible archive.

The archive is a tar file with sorted members and without times or owners. It is not compressed, because versions of
zlib give different bytes for the same input. All calls block on the disk.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import posixpath
import shutil
import stat
import tarfile
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final, Self

from ringraft.base import mac_files
from ringraft.base.as_typed import NotTextError, decode_text
from ringraft.bundles import credential_files, git_lfs, gitignore

BUNDLE_BYTES_MAX: Final = 512 << 20
"""The size is limited because every worker downloads every version. Models and data sets belong in input files."""
BUNDLE_FILES_MAX: Final = 20_000
"""Maximum number of files, links and directories together."""
DEPTH_MAX: Final = 64
PATH_BYTES_MAX: Final = 4096
OWN_IGNORE_FILE: Final = ".ringraftignore"
IGNORE_FILES: Final = (".gitignore", OWN_IGNORE_FILE)
"""In ascending precedence: ``!name`` in the second file includes a path that the first file excludes."""
IGNORE_FILE_BYTES_MAX: Final = 1 << 20
ALWAYS_LEFT_OUT: Final = frozenset({".git", "__pycache__"})
ENVIRONMENT_MARKERS: Final = ("pyvenv.cfg", "conda-meta")
"""A directory that holds one of these is a virtual environment, whatever its name."""
LARGEST_SHOWN: Final = 5
NEARLY_ALL: Final = 0.9
"""A refusal names the part of a directory, in place of the directory, that has this share of it."""
IGNORED_SHOWN: Final = 20
CHUNK_BYTES: Final = 1 << 20

_Rules = tuple[tuple[str, str, list[gitignore.Rule]], ...]
"""The directory, name and rules of each ignore file that applies, in ascending precedence."""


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
    warnings: tuple[str, ...] = ()


def pack(
    directory: Path,
    to: Path,
    *,
    left_out: Iterable[str] = (),
    setup_files: Iterable[str] = (),
) -> Bundle:
    """Write the archive of ``directory``, without credentials and the relative paths ``left_out``, to ``to``.

    ``setup_files`` must be in it. Raises BundleError.
    """
    root = Path(os.path.realpath(directory))
    if not root.is_dir():
        raise BundleError(f"{directory} is not a directory")
    try:
        tracked, outer_files, git_notes = _ask_git(root)
        above = {name[:end] for name in tracked for end, letter in enumerate(name) if letter == "/"}
        walk = _Walk(root, {Path(os.path.realpath(to)), *(root / name for name in left_out)}, tracked | above)
        members = _collect(walk)
        notes = credential_files.left_out(walk.credentials, "to upload one, write !PATH in .ringraftignore")
        if missing := set(map(posixpath.normpath, setup_files)) - {member.name for member in members}:
            fix = f"give a path relative to {directory} that no ignore file lists"
            fix = notes[0] if min(missing) in walk.credentials else fix
            raise BundleError(f"the setup file {min(missing)} is not in the bundle; {fix}")
        sha256 = _write_archive(root, members, to)
        files = sum(not member.isdir() for member in members)
        notes += [*git_notes, *_empty_submodules(root, members, tracked), *_warnings(walk, members, outer_files)]
        return Bundle(sha256, to.stat().st_size, files, tuple(notes))
    except git_lfs.PointerError as error:
        raise BundleError(
            f"{error.filename} {error.strerror}. If it is not needed, list it in .ringraftignore"
        ) from None
    except OSError as error:
        raise BundleError(f"cannot pack {directory}: {error}") from error


def _ask_git(root: Path) -> tuple[set[str], list[tuple[Path, str]], list[str]]:
    """Return the tracked files, the ignore files outside ``root``, and a warning if git does not answer.

    A failure of git is no refusal, because a copied checkout often has no usable repository, and needs none.
    """
    try:
        return gitignore.tracked(root), gitignore.outer_files(root), []
    except gitignore.GitError as error:
        lost = "no commit is recorded, and the files that .gitignore lists are left out even if git tracks them"
        return set(), [], [f"{lost}, because {error}"]


def _empty_submodules(root: Path, members: Sequence[tarfile.TarInfo], tracked: set[str]) -> list[str]:
    return [
        f"the submodule {member.name} is empty; fetch it with: git submodule update --init --recursive"
        for member in members
        if member.isdir() and member.name in tracked and not any((root / member.name).iterdir())
    ]


def _write_archive(root: Path, members: Iterable[tarfile.TarInfo], to: Path) -> str:
    """Write the bytes that ``tarfile.TarFile`` would, in a part of its time, and return their SHA-256."""
    digest = hashlib.sha256()
    with to.open("wb", buffering=CHUNK_BYTES) as archive:

        def write(data: bytes) -> None:
            digest.update(data)
            archive.write(data)

        for member in members:
            write(member.tobuf(tarfile.GNU_FORMAT, "utf-8", "surrogateescape"))
            for chunk in _content(root, member) if member.isreg() else ():
                write(chunk)
        write(bytes(2 * tarfile.BLOCKSIZE))
        write(bytes(-archive.tell() % tarfile.RECORDSIZE))
    return digest.hexdigest()


def _content(root: Path, member: tarfile.TarInfo) -> Iterator[bytes]:
    """Yield a file's bytes, and the padding of its last block."""
    if member.size <= git_lfs.POINTER_BYTES_MAX:
        git_lfs.refuse_pointer(root / member.name)
    left = member.size
    with open(f"{root}/{member.name}", "rb", buffering=0) as file:
        while left and (chunk := file.read(min(left, CHUNK_BYTES))):
            left -= len(chunk)
            yield chunk
        if left or file.read(1):
            raise BundleError(f"{member.name} changed while it was packed; try again, or list it in .ringraftignore")
    yield bytes(-member.size % tarfile.BLOCKSIZE)


@dataclass(frozen=True, slots=True)
class _Walk:
    root: Path
    left_out: set[Path]
    tracked: set[str]
    """The files that git tracks, and their directories."""
    wanted: set[str] = field(default_factory=set)
    """Filled with the paths that a ``!`` pattern includes."""
    credentials: list[str] = field(default_factory=list)
    """Filled with the files that are left out as credentials."""


def _collect(walk: _Walk) -> list[tarfile.TarInfo]:
    """Return the bundle's members, top-level ones first. Checks limits and links before any content is read."""
    members: list[tarfile.TarInfo] = []
    root = walk.root
    for member in _walk(walk, "", (), is_ignored=False):
        members.append(member)
        if len(members) > BUNDLE_FILES_MAX:
            hint = _hint(members, lambda member: member.isreg(), lambda count: f"at least {count}")
            raise BundleError(f"{root} has more than {BUNDLE_FILES_MAX} files, the limit of a bundle. {hint}")
    size = sum(member.size for member in members)
    if size > BUNDLE_BYTES_MAX:
        hint = _hint(members, lambda member: member.size, _size)
        raise BundleError(f"{root} holds {_size(size)}, and the limit of a bundle is {_size(BUNDLE_BYTES_MAX)}. {hint}")
    targets = {"."} | {member.name for member in members if not member.issym()}
    for member in members:
        if member.issym() and _link_target(member) not in targets:
            raise BundleError(
                f"{member.name} is a symbolic link to {os.readlink(root / member.name)}, which is not part of the "
                "bundle; replace the link with a copy, or list it in .ringraftignore"
            )
    return sorted(members, key=lambda member: (member.name.count("/"), os.fsencode(member.name)))


def _walk(walk: _Walk, prefix: str, rules: _Rules, *, is_ignored: bool) -> Iterator[tarfile.TarInfo]:
    """Yield the members under ``prefix``. A directory that holds only ignored files is skipped too.

    In a directory that ``is_ignored`` only tracked files are kept.
    """
    if prefix.count("/") > DEPTH_MAX:
        raise BundleError(f"{prefix} is more than {DEPTH_MAX} directories deep; list it in .ringraftignore")
    directory = walk.root / prefix
    rules += tuple((prefix, name, _read_rules(path)) for name in IGNORE_FILES if (path := directory / name).is_file())
    names = mac_files.user_files(directory)
    is_kept = not names
    for name in names:
        path, relative = directory / name, prefix + name
        info = path.lstat()
        is_directory = stat.S_ISDIR(info.st_mode)
        verdict = _verdict(relative, rules, is_directory=is_directory)
        is_excluded = is_ignored or verdict is True
        is_tracked = relative in walk.tracked and not _verdict(relative, _own(rules), is_directory=is_directory)
        if name in ALWAYS_LEFT_OUT or path in walk.left_out or (is_excluded and not is_tracked):
            continue
        if verdict is False:
            walk.wanted.add(relative)
        if not stat.S_ISREG(info.st_mode) and any(os.path.exists(path / marker) for marker in ENVIRONMENT_MARKERS):
            continue
        if name in IGNORE_FILES:
            is_kept = True  # The usual way to keep an otherwise empty directory in git.
            continue
        if credential_files.is_credential(walk.root, relative) and not _is_named(relative, rules):
            walk.credentials.append(relative)
            continue
        below = _walk(walk, f"{relative}/", rules, is_ignored=is_excluded)
        for member in below if is_directory else _leaf(path, relative, info):
            is_kept = True
            yield member
    if prefix and is_kept:
        yield _member(prefix.removesuffix("/"), tarfile.DIRTYPE, 0o755)


def _leaf(path: Path, name: str, info: os.stat_result) -> Iterator[tarfile.TarInfo]:
    """Yield the tar member for a file or a link. Sockets, pipes and devices are skipped, as in git."""
    if stat.S_ISLNK(info.st_mode):
        link = _member(name, tarfile.SYMTYPE, 0o777)
        link.linkname = mac_files.name_on_linux(path.parent, os.path.relpath(os.path.realpath(path), path.parent))
        yield link
    elif stat.S_ISREG(info.st_mode):
        file = _member(name, tarfile.REGTYPE, _mode(info.st_mode))
        file.size = info.st_size
        yield file


def _member(name: str, kind: bytes, mode: int) -> tarfile.TarInfo:
    member = tarfile.TarInfo(name)
    member.type, member.mode = kind, mode
    return member


def _mode(mode: int) -> int:
    return 0o755 if mode & stat.S_IXUSR else 0o644


def _read_rules(path: Path) -> list[gitignore.Rule]:
    """Read an ignore file. Raises BundleError, OSError."""
    with path.open("rb") as file:
        data = file.read(IGNORE_FILE_BYTES_MAX + 1)
    if len(data) > IGNORE_FILE_BYTES_MAX:
        raise BundleError(f"{path} is larger than {_size(IGNORE_FILE_BYTES_MAX)}, the limit of an ignore file")
    try:
        return gitignore.parse(decode_text(data))
    except NotTextError as error:
        raise BundleError(f"{path} {error}") from None


def _own(rules: _Rules) -> _Rules:
    """The rules of ``.ringraftignore`` files, which also hold for tracked files."""
    return tuple(one for one in rules if one[1] == OWN_IGNORE_FILE)


def _is_named(name: str, rules: _Rules) -> bool:
    """Whether a ``.ringraftignore`` includes this very file. ``!*.json`` must not bring a credential back."""
    plain = tuple(
        (prefix, file, [rule for rule in some if not rule.has_wildcards]) for prefix, file, some in _own(rules)
    )
    return _verdict(name, plain, is_directory=False) is False


def _verdict(name: str, rules: _Rules, *, is_directory: bool) -> bool | None:
    """Whether the path is ignored, or None if no pattern matches. The innermost ignore file with a match decides."""
    for prefix, _, some in reversed(rules):
        if (verdict := gitignore.verdict(some, name.removeprefix(prefix), is_directory=is_directory)) is not None:
            return verdict
    return None


def _warnings(walk: _Walk, members: Sequence[tarfile.TarInfo], outer_files: list[tuple[Path, str]]) -> tuple[str, ...]:
    """Name the members that git would leave out because of an ignore file outside the directory."""
    outer = [(path, prefix, _read_rules(path)) for path, prefix in reversed(outer_files)]
    ignored: dict[str, Path] = {}
    shown: dict[Path, list[str]] = {}
    for member in members if outer else ():
        if (above := ignored.get(posixpath.dirname(member.name))) is not None:
            ignored[member.name] = above
        elif member.name not in walk.tracked and member.name not in walk.wanted:
            for path, prefix, rules in outer:
                if (verdict := gitignore.verdict(rules, prefix + member.name, is_directory=member.isdir())) is None:
                    continue
                if verdict:
                    ignored[member.name] = path
                    shown.setdefault(path, []).append(member.name + "/" * member.isdir())
                break
    warnings = []
    for path, names in shown.items():
        names.sort(key=lambda name: not posixpath.basename(name).startswith("."))  # Credentials are often hidden files.
        more = f" and {len(names) - IGNORED_SHOWN} more" if len(names) > IGNORED_SHOWN else ""
        warnings.append(
            f"uploaded although {path} ignores them: {', '.join(names[:IGNORED_SHOWN])}{more}. To leave one out, "
            f"list it in {walk.root / OWN_IGNORE_FILE}; write !NAME there to upload it without this warning"
        )
    return tuple(warnings)


def _link_target(link: tarfile.TarInfo) -> str:
    """The name that a link points to, relative to the top of the bundle."""
    return posixpath.normpath(posixpath.join(posixpath.dirname(link.name), link.linkname))


def _hint(
    members: Sequence[tarfile.TarInfo], weigh: Callable[[tarfile.TarInfo], int], show: Callable[[int], str]
) -> str:
    """Return advice for an oversized bundle: the directories and files that weigh most, and how to exclude them."""
    weights: Counter[str] = Counter()
    for member in members:
        weights[member.name] += weigh(member)
        for directory in Path(member.name).parents[:-1]:
            weights[f"{directory}/"] += weigh(member)
    tops = Counter({name: weight for name, weight in weights.items() if weight and "/" not in name.removesuffix("/")})
    parts = []
    for top, weight in tops.most_common(LARGEST_SHOWN):
        inside = (name for name in weights if top.endswith("/") and name.startswith(top))
        part = max((name for name in inside if weights[name] >= NEARLY_ALL * weight), key=len, default=top)
        parts.append(f"{part} ({show(weights[part])})")
    return (
        f"The largest parts: {', '.join(parts)}. To leave one out of the bundle, list it in .gitignore, or in "
        ".ringraftignore if git tracks it."
    )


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


def hash_paths(archive: Path, paths: Iterable[str]) -> dict[str, str]:
    """Return, by name, a hash of each entry at or below these paths, or behind a link there. Raises BundleError."""
    hashes: dict[str, str] = {}
    with _opened(archive) as tar:
        members = list(_checked_members(tar))
        wanted = set(map(posixpath.normpath, paths))
        while wanted:
            targets = set()
            for member in members:
                if member.name in hashes or not _is_reached(member, wanted):
                    continue
                content = member.linkname
                if member.issym():
                    targets.add(_link_target(member))
                elif (source := tar.extractfile(member)) is not None:
                    content = hashlib.file_digest(source, "sha256").hexdigest()  # type: ignore[call-overload]
                hashes[member.name] = f"{member.mode:o} {content}"
            wanted = targets
    return hashes


def _is_reached(member: tarfile.TarInfo, paths: set[str]) -> bool:
    """Return whether an entry is at or below one of the paths, or is a link on the way to one."""
    if member.name in paths or not paths.isdisjoint(map(str, Path(member.name).parents)):
        return True
    return member.issym() and any(path.startswith(f"{member.name}/") for path in paths)


def _find(tar: tarfile.TarFile, name: str) -> tarfile.TarInfo | None:
    return next((member for member in _checked_members(tar) if member.name == name), None)


class _Header(tarfile.TarInfo):
    """A tar header that refuses the entries which ``tarfile`` would read into memory without a size limit."""

    def _proc_member(self, archive: tarfile.TarFile) -> Self:
        """This is ``tarfile``'s hook for subclasses. Newer releases of Python read a header without ``frombuf``."""
        is_long_name = self.type in (tarfile.GNUTYPE_LONGNAME, tarfile.GNUTYPE_LONGLINK)
        if self.size < 0 or (is_long_name and self.size > PATH_BYTES_MAX):
            raise tarfile.ReadError(f"{self.name!r} has an invalid size")
        if not is_long_name and self.type not in (tarfile.REGTYPE, tarfile.DIRTYPE, tarfile.SYMTYPE):
            raise tarfile.ReadError(f"{self.name!r} is not a file, a directory or a symbolic link")
        member: Self = super()._proc_member(archive)  # type: ignore[misc]
        return member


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
