"""The artifacts of an attempt: the files that its result lists, and those collected from its output directory."""

from __future__ import annotations

import contextlib
import hashlib
import json
import os
import secrets
import stat
import tarfile
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, BinaryIO, Final

import msgspec

from ringraft.base.filenames import OVERFLOW_NAME, safe_name
from ringraft.data.store import NoSuchFile, StoreError, open_plain
from ringraft.games.manifest import data_matcher
from ringraft.items import large_folders
from ringraft.items.large_folders import LargeFolder
from ringraft.items.saved_output import result_names
from ringraft.state.training.results import PLAYED_BY, VIEWER_FILE
from ringraft.worker.files.artifact_packs import Pack, plan_packs, read_member
from ringraft.worker.task import PAYLOAD_BYTES_MAX

FILES_MAX: Final = 100_000
"""The maximum number of files in one attempt's output."""
OVERFLOW_ENTRY_BYTES: Final = 256
DATA_FILE: Final = "data-patterns.txt"
"""If the run directory has this file, only the artifacts that match its patterns are training data."""
MARKS_FILE: Final = "marks.json"
"""If the run directory has this file, it has further fields for the entries of some artifacts, by their names."""
MARKS_BYTES_MAX: Final = 64 << 20
MARKS: Final = ("data", PLAYED_BY)
"""The fields that say what a file is to the dataset. An archive has only files that agree in them."""
MODEL_FILE: Final = "model-name.txt"
"""If the run directory has this file, the artifact that it names is never packed."""
JOB_FILE: Final = "job-files.msgpack"
"""If the run directory has this file, the attempt is a job's. It holds ``JobFiles``."""
JOB_FILE_BYTES_MAX: Final = 1 << 30
RARE_FILES_MAX: Final = 10
"""Files whose extension is as rare as this are listed first, so that a small model is not packed with many samples."""
CLASH_PREFIX: Final = "workdir/"
"""For a job's file whose name its output directory or its result has, with other content."""
LISTED_SHARE: Final = 0.5
PACKS_SHARE: Final = 0.25
"""A job with too many files fills these shares of its list. The rest is for the files of earlier attempts."""


class JobFiles(msgspec.Struct):
    """What a job keeps besides the plain files of its output directory (``left_files.py``)."""

    files: list[tuple[str, bytes]] = []
    """Each file's name in the result, and its path."""
    large_folders: list[LargeFolder] = []


class BadArtifacts(StoreError):
    """The program's files cannot be stored, and a retry would produce the same files."""


@dataclass(frozen=True, slots=True)
class Sources:
    """The directories that may contain an attempt's artifacts."""

    run: Path
    """The attempt's directory."""
    workdir: Path
    output: Path
    collect: bool
    uid: int | None = None
    """The program's user, when that is not the worker's. Files of other users are refused."""
    checkpoint: Path | None = None

    def is_disposable(self, path: Path) -> bool:
        """Whether a file is deleted with the attempt. That of a shared or a warm directory is not."""
        own = [self.run] if self.checkpoint is None else [self.run, self.checkpoint]
        return any(Path(os.path.realpath(path)).is_relative_to(os.path.realpath(directory)) for directory in own)


@dataclass(frozen=True, slots=True)
class Artifact:
    """An entry of the item's artifact list, and the file to store for it."""

    entry: Any
    path: Path | None = None
    size_bytes: int = 0
    is_listed: bool = True

    @property
    def name(self) -> str:
        """Only an entry with a ``path`` is sure to have one."""
        return str(self.entry["name"])


@dataclass(slots=True)
class Found:
    """The artifacts of an attempt, in the order of the item's list."""

    artifacts: list[Artifact] = field(default_factory=list)
    notes: list[str] = field(default_factory=list)
    """Messages for the item's log."""
    is_partial: bool = False
    is_job: bool = False

    @contextlib.contextmanager
    def excusing(self) -> Iterator[None]:
        """In a partial list, turn a fault into a note."""
        try:
            yield
        except (StoreError, OSError) as error:
            if not self.is_partial:
                raise
            self.notes.append(f"not stored: {error}")


def find_artifacts(
    listed: list[Any], sources: Sources, earlier: Sequence[Artifact] = (), *, is_partial: bool = False
) -> Found:
    """Find the artifacts that the result lists, and the files collected from the output directory.

    ``earlier`` are the files of the attempts that this one has resumed, oldest first and with their hashes.
    If the list ``is_partial``, a file that cannot be stored is left out. Blocks on the disk. Raises StoreError.
    """
    files, job = Found(is_partial=is_partial, is_job=has_job_files(sources)), JobFiles()
    try:
        for entry in listed:
            with files.excusing():
                files.artifacts += _listed(entry, sources, files)
        if is_partial:
            files.artifacts = [replace(one, is_listed=False) for one in files.artifacts if one.path]
        if sources.collect:
            listed_paths = {one.name: one.path for one in files.artifacts if one.path}
            named = {one.name for one in files.artifacts if one.path and "path" not in one.entry}
            with files.excusing():
                for one in _walk(sources.output, "", sources, files):
                    files.artifacts += [] if one.name in named else [one]
            with files.excusing():
                job = _add_job_files(sources, files, listed_paths)
        if sources.collect and not is_partial and os.path.lexists(sources.run / DATA_FILE):
            files.artifacts = _with_data_marked(files.artifacts, sources)
        if sources.collect and not is_partial and os.path.lexists(sources.run / MARKS_FILE):
            files.artifacts = _with_marks(files.artifacts, sources)
        if earlier:
            files.artifacts += _rename_earlier(files.artifacts, earlier, sources.uid)
        if files.is_job:
            _fit_into_list(files, sources, job.large_folders)
        elif sum(map(_entry_bytes, files.artifacts)) >= PAYLOAD_BYTES_MAX:
            _pack_overflow(files, sources)
    except OSError as error:
        raise NoSuchFile(str(error)) from error
    return files


def collected_files(sources: Sources) -> Found:
    """Find those of a job's files that can be stored, and pack none of them. Blocks on the disk."""
    found = Found(is_partial=True, is_job=True)
    with found.excusing():
        found.artifacts.extend(_walk(sources.output, "", sources, found))
    with found.excusing():
        _add_job_files(sources, found, {})
    return found


def has_job_files(sources: Sources) -> bool:
    return os.path.lexists(sources.run / JOB_FILE)


def _add_job_files(sources: Sources, files: Found, listed_paths: Mapping[str, Path]) -> JobFiles:
    if not has_job_files(sources):
        return JobFiles()
    with open_plain(sources.run / JOB_FILE, sources.uid) as file:
        try:
            size_bytes = min(os.fstat(file.fileno()).st_size, JOB_FILE_BYTES_MAX)
            job = msgspec.msgpack.decode(file.read(size_bytes), type=JobFiles)
        except msgspec.DecodeError as error:
            raise BadArtifacts(f"{JOB_FILE} is invalid ({error}); do not write to it") from None
    for name, encoded_path in job.files:
        with files.excusing():
            path = Path(os.fsdecode(encoded_path))
            if name not in listed_paths or not path.samefile(listed_paths[name]):
                entry = {"name": CLASH_PREFIX + name if name in listed_paths else name}
                files.artifacts.append(Artifact(entry, path, path.lstat().st_size, is_listed=False))
    return job


def _rename_earlier(newest: Sequence[Artifact], earlier: Sequence[Artifact], uid: int | None) -> list[Artifact]:
    """Return the earlier files under their names in the result, without those that were written again unchanged."""
    by_version = {(artifact.name, artifact.entry["sha256"]): artifact for artifact in earlier}
    versions, earlier_names = list(by_version), {name for name, _ in by_version}
    for artifact in newest:
        if artifact.path is not None and artifact.name in earlier_names:
            with open_plain(artifact.path, uid) as file:
                version = artifact.name, hashlib.file_digest(file, "sha256").hexdigest()  # type: ignore[call-overload]
            versions.append(version)
            by_version.pop(version, None)
    names = result_names(versions, (artifact.name for artifact in newest if artifact.path is not None))
    return [replace(artifact, entry={"name": names[version]}) for version, artifact in by_version.items()]


def _with_data_marked(artifacts: list[Artifact], sources: Sources) -> list[Artifact]:
    """Mark the files that are not training data with ``"data": false``."""
    with open_plain(sources.run / DATA_FILE, sources.uid) as file:
        try:
            is_data = data_matcher(file.read(PAYLOAD_BYTES_MAX).decode().split("\n"))
        except ValueError as error:
            raise BadArtifacts(f"{DATA_FILE} has an invalid pattern ({error}); do not write to it") from None
    return [
        one if one.path is None or is_data(one.name) else replace(one, entry=one.entry | {"data": False})
        for one in artifacts
    ]


def _with_marks(artifacts: list[Artifact], sources: Sources) -> list[Artifact]:
    with open_plain(sources.run / MARKS_FILE, sources.uid) as file:
        try:
            marks = msgspec.json.decode(file.read(MARKS_BYTES_MAX), type=dict[str, dict[str, bool | int]])
        except msgspec.DecodeError as error:
            raise BadArtifacts(f"{MARKS_FILE} is invalid ({error}); do not write to it") from None
    return [
        replace(one, entry=one.entry | marks[one.name]) if one.path and one.name in marks else one for one in artifacts
    ]


def _marks_of(artifact: Artifact) -> tuple[tuple[str, int], ...]:
    fields = ((name, artifact.entry.get(name)) for name in MARKS)
    return tuple((name, value) for name, value in fields if value is False or (name != "data" and type(value) is int))


def _listed(entry: Any, sources: Sources, files: Found) -> list[Artifact]:
    """Resolve one listed entry. An entry that names no file, such as a URL, is returned unchanged."""
    if isinstance(entry, str) and entry and os.path.exists(sources.workdir / entry):
        entry = {"path": entry}
    given = entry.get("path") if isinstance(entry, dict) else None
    if not isinstance(given, str) or "://" in given:
        return [Artifact(entry)]
    path = sources.workdir / given
    if not given or not os.path.exists(path):
        hint = "" if os.path.isabs(given) else "; a relative path starts at the program's working directory"
        raise NoSuchFile(f"the listed file {given[:500]!r} does not exist{hint}")
    place = Path(os.path.realpath(path.parent), path.name)
    inside = [root for root in (sources.output, sources.workdir) if place.is_relative_to(os.path.realpath(root))]
    is_collected = sources.collect and inside[:1] == [sources.output]
    name = path.name
    if is_collected or (inside and not os.path.isabs(given)):
        name = str(place.relative_to(os.path.realpath(inside[0])))
    if isinstance(entry.get("name"), str) and entry["name"]:
        name = entry["name"]
    target = _target(path, name, sources)
    if target.is_dir():
        return [] if is_collected else list(_walk(target, f"{name}/".removeprefix("./"), sources, files))
    kept = {key: value for key, value in entry.items() if key != "path" or not is_collected}
    return [Artifact(kept | {"name": name}, target, target.stat().st_size)]


def _walk(top: Path, top_name: str, sources: Sources, files: Found) -> Iterator[Artifact]:
    pending, count = [(_target(top, top_name or "the output directory", sources), top_name)], 0
    while pending:
        directory, prefix = pending.pop()
        paths = []
        with files.excusing():
            paths = sorted(directory.iterdir())
        for path in paths:
            name = prefix + safe_name(path.name)
            if (count := count + 1) > FILES_MAX:
                raise BadArtifacts(
                    f"{top_name or 'the output'} has more than {FILES_MAX} files; pack them into one tar or zip file"
                )
            with files.excusing():
                if not os.path.exists(path):
                    files.notes.append(f"{name} is not stored: it is a broken symbolic link")
                    continue
                target = _target(path, name, sources)
                status = target.stat()
                if stat.S_ISREG(status.st_mode):
                    yield Artifact({"name": name}, target, status.st_size, is_listed=False)
                elif not stat.S_ISDIR(status.st_mode):
                    files.notes.append(f"{name} is not stored: it is a socket, a pipe or a device")
                elif not path.is_symlink():
                    pending.append((path, f"{name}/"))
                elif files.is_job and top == sources.output:
                    continue  # ``JobFiles`` has what the link leads to.
                elif target.is_relative_to(os.path.realpath(top)):
                    files.notes.append(
                        f"{name} is not stored: it is a symbolic link to a directory that is already stored"
                    )
                else:
                    raise BadArtifacts(f"{name} is a symbolic link to a directory; copy the directory instead")


def _target(path: Path, name: str, sources: Sources) -> Path:
    """Resolve a symbolic link. Its target must be one of the attempt's own files."""
    if not path.is_symlink():
        return path
    target = Path(os.path.realpath(path))
    output = Path(os.path.realpath(sources.output.parent), sources.output.name)
    own = [os.path.realpath(sources.run), str(output)]
    if sources.checkpoint is not None:
        own.append(os.path.realpath(sources.checkpoint.parent))
    if not any(map(target.is_relative_to, own)):
        raise BadArtifacts(f"{name} is a symbolic link to {target}, outside the item's directories; copy the file")
    return target


def _entry_bytes(artifact: Artifact) -> int:
    """An upper bound on the stored (MessagePack) size of an artifact list entry: its size as JSON."""
    entry = artifact.entry
    if artifact.path is not None:
        entry = entry | {"sha256": "0" * 64, "bytes": artifact.size_bytes}
    return len(json.dumps(entry, separators=(",", ":"), ensure_ascii=False).encode(errors="replace")) + 1


def _fit_into_list(files: Found, sources: Sources, folders: Sequence[LargeFolder]) -> None:
    """Pack a job's smaller files if its list cannot name them all, and add its large folders to the list."""
    extra = {large_folders.FIELD: [folder.as_json() for folder in folders]} if folders else {}
    room = PAYLOAD_BYTES_MAX - _entry_bytes(Artifact(extra))
    if sum(map(_entry_bytes, files.artifacts)) >= room:
        _pack_smaller_files(files, sources, room)
    for position, artifact in enumerate(files.artifacts):
        if artifact.path is not None:
            files.artifacts[position] = replace(artifact, entry=artifact.entry | extra)
            break


def _pack_smaller_files(files: Found, sources: Sources, room: int) -> None:
    kept = [artifact for artifact in files.artifacts if artifact.is_listed]
    used = sum(map(_entry_bytes, kept))
    if used + OVERFLOW_ENTRY_BYTES > room:
        raise BadArtifacts(f"the list of artifacts is over {PAYLOAD_BYTES_MAX} bytes; list their directory instead")
    # By the order of magnitude only, so that the files which one job lists and another packs are neighbours.
    others = [artifact for artifact in files.artifacts if not artifact.is_listed]
    extensions = Counter(os.path.splitext(artifact.name)[1] for artifact in others)

    def rank(artifact: Artifact) -> tuple[bool, int, str]:
        is_common = extensions[os.path.splitext(artifact.name)[1]] > RARE_FILES_MAX
        return is_common, -artifact.size_bytes.bit_length(), str(artifact.path)

    others.sort(key=rank)
    members, is_full = [], False
    for artifact in others:
        assert artifact.path is not None
        is_full = is_full or used + _entry_bytes(artifact) > LISTED_SHARE * PAYLOAD_BYTES_MAX
        if is_full:
            with files.excusing():
                members.append(read_member(artifact.name, artifact.path, sources.uid))
        else:
            kept.append(artifact)
            used += _entry_bytes(artifact)

    def fits(packs: Sequence[Pack]) -> bool:
        entries = ({"name": pack.name(), "packed": pack.files} for pack in packs)
        needed = sum(_entry_bytes(Artifact(entry, sources.run, 1 << 40)) for entry in entries)
        return needed <= min(PACKS_SHARE * PAYLOAD_BYTES_MAX, room - used)

    for pack in plan_packs(members, fits):
        with files.excusing(), _new_archive(sources) as (path, file):
            entry = {"name": pack.write(file, sources.uid), "packed": pack.files}
            kept.append(Artifact(entry, path, file.tell()))
    files.artifacts = kept
    files.notes.append(f"the {len(members)} smaller files are stored in tar archives, which 'work download' unpacks")


def _pack_overflow(files: Found, sources: Sources) -> None:
    """Keep the files that the result or the cluster reads by name, and the largest others.

    The rest go into a tar archive. Files with other ``MARKS``, such as those that are not data, get their own.
    """
    kinds = sorted({(), *(_marks_of(one) for one in files.artifacts if one.path is not None)})
    room = PAYLOAD_BYTES_MAX - OVERFLOW_ENTRY_BYTES * len(kinds)
    packed: list[Artifact] = []
    model = _model_name(sources)

    def rank(one: Artifact) -> tuple[bool, bool, bool, int]:
        name = "" if one.is_listed else one.name
        return not one.is_listed, name != model, name != VIEWER_FILE, -one.size_bytes

    for artifact in sorted(files.artifacts, key=rank):
        room -= _entry_bytes(artifact)
        if room < 0 and artifact.is_listed:
            raise BadArtifacts(f"the list of artifacts is over {PAYLOAD_BYTES_MAX} bytes; list their directory instead")
        if room < 0:
            packed.append(artifact)
    gone = set(map(id, packed))
    files.artifacts = [artifact for artifact in files.artifacts if id(artifact) not in gone]
    for marks in kinds:
        if some := [one for one in packed if _marks_of(one) == marks]:
            entry = {"name": OVERFLOW_NAME, "packed": len(some), **dict(marks)}
            files.artifacts.append(Artifact(entry, _archive(some, sources)))
    files.notes.append(f"the {len(packed)} smallest files are stored in {OVERFLOW_NAME}, which 'work download' unpacks")


def _model_name(sources: Sources) -> str | None:
    if not os.path.lexists(sources.run / MODEL_FILE):
        return None
    with open_plain(sources.run / MODEL_FILE, sources.uid) as file:
        return os.fsdecode(file.read(PAYLOAD_BYTES_MAX))


def _archive(packed: list[Artifact], sources: Sources) -> Path:
    with _new_archive(sources) as (path, file), tarfile.open(fileobj=file, mode="w") as archive:
        for artifact in packed:
            assert artifact.path is not None
            with open_plain(artifact.path, sources.uid) as content:
                member = tarfile.TarInfo(artifact.name)
                member.size = os.fstat(content.fileno()).st_size
                archive.addfile(member, content)
    return path


@contextlib.contextmanager
def _new_archive(sources: Sources) -> Iterator[tuple[Path, BinaryIO]]:
    path = sources.run / f"overflow-{secrets.token_hex(8)}.tar"  # ``FileName`` makes that OVERFLOW_NAME in the store.
    try:
        with path.open("xb") as file:
            if sources.uid is not None:
                os.fchown(file.fileno(), sources.uid, -1)
            yield path, file
    except BaseException:
        path.unlink(missing_ok=True)  # A full disk needs the room for the other files.
        raise
