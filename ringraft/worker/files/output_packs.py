"""Packs what is new in a job's output directory, in the format of ``items/saved_output.py``. It blocks on the disk.

A save stores the files that have changed, and only the new end of a file that has grown. It also copies what is still
needed out of packs that are small or mostly unused, so that both their number and their waste stay bounded.
"""

from __future__ import annotations

import hashlib
import os
import re
import threading
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import BinaryIO, Final, NamedTuple

from ringraft.bounds import CHECKPOINT_FILES_MAX
from ringraft.data.checkpoints import HEADER_BYTES_MAX, Origin
from ringraft.data.store import NoSuchFile, Store, open_plain
from ringraft.items.checkpoint_archive import BadCheckpoint
from ringraft.items.saved_output import UNFINISHED, Listing, Piece, SavedFile, read_chunks, read_piece
from ringraft.worker.files.artifacts import Sources, collected_files
from ringraft.worker.files.checkpoint_files import TEMPORARY_SUFFIXES, Changed, Entry

FILES_MAX: Final = 500_000
"""The most files of all attempts together."""
PACK_BYTES: Final = 64 << 20
NEW_PACKS_MAX: Final = 32
"""Packs are larger than ``PACK_BYTES`` if the whole output would otherwise need more than these."""
SMALL_PACK_BYTES: Final = 256 << 10
"""A smaller pack is joined with the next save's."""
KEPT_PACKS_MAX: Final = 128
JOINED_AT_ONCE: Final = 8
"""Beyond ``KEPT_PACKS_MAX``, the smallest packs are joined until there are so many fewer."""
STREAM: Final = re.compile(r"\.(log|txt|out|err|csv|tsv|jsonl|ndjson|pgn|sgfs)$|(^|/)(log|stdout|stderr)$")
"""Files of lines. Each attempt writes its own part of one, which is of use however short it is."""
PENDING: Final = ""
"""The pack of a piece that is not stored yet. Its offset counts all the bytes that this save stores."""
LABEL: Final = "a part of the output"


class Source(NamedTuple):
    """A file of the output directory. If that is a link, ``path`` is its target."""

    name: str
    path: Path


MayBeCut = Callable[[str, Entry], bool]
"""Says whether the program may be in the middle of writing the file with this name."""


@dataclass(frozen=True, slots=True)
class PackedOutput:
    """One save of the output of all attempts."""

    listing: Listing
    listing_hash: str | None = None
    """None until a listing is stored."""
    entries: Mapping[Source, Entry] = field(default_factory=dict)
    """The files of this attempt that the listing has whole, as they were when they were read."""
    positions: Mapping[Source, int] = field(default_factory=dict)
    """The place of each file of this attempt in the listing."""


def scan(sources: Sources) -> tuple[dict[Source, Entry], list[str]]:
    """Return the files of the output directory, and a note for each one that cannot be stored."""
    files, entries = collected_files(sources), {}
    for artifact in files.artifacts:
        name = artifact.name
        if artifact.path is not None and not any(part.endswith(TEMPORARY_SUFFIXES) for part in name.split("/")):
            with files.excusing():
                entries[Source(name, artifact.path)] = _entry(artifact.path.lstat())
    return entries, files.notes


def _entry(status: os.stat_result) -> Entry:
    return Entry(status.st_mode, status.st_size, status.st_ino, status.st_mtime_ns, status.st_ctime_ns)


def packs_to_replace(listing: Listing) -> list[str]:
    """Return the packs that the next save should do without."""
    used_bytes = Counter[str]()
    for file in listing.files:
        for piece in file.pieces:
            used_bytes[piece.pack] += piece.size_bytes
    kept = [pack for pack, used in used_bytes.most_common() if used >= max(SMALL_PACK_BYTES, listing.packs[pack] / 2)]
    if len(kept) > KEPT_PACKS_MAX:
        del kept[KEPT_PACKS_MAX - JOINED_AT_ONCE :]
    return [pack for pack in used_bytes if pack not in kept]


@dataclass(slots=True)
class OutputPacker:
    """Makes one save. All its new bytes form one stream, which is cut into packs of equal size."""

    store: Store
    origin: Origin
    uid: int | None
    """The program's user, if that is not the worker's. Files of other users are refused."""
    before: PackedOutput
    replaced_packs: Collection[str]
    """Packs of ``before`` that this save does without. They are in ``store``."""
    may_be_cut: MayBeCut
    cancelled: threading.Event
    notes: list[str] = field(default_factory=list)
    _files: list[SavedFile] = field(default_factory=list)
    _entries: dict[Source, Entry] = field(default_factory=dict)
    _positions: dict[Source, int] = field(default_factory=dict)
    _streamed_bytes: int = 0

    def pack(self, entries: Mapping[Source, Entry]) -> PackedOutput:
        """Store the files that ``scan`` has found. Raises BadCheckpoint, Changed, StoreError, OSError."""
        earlier = [file for file in self.before.listing.files if file.token != self.origin.token]
        total_bytes = sum(file.size_bytes for file in earlier) + sum(entry.size for entry in entries.values())
        pack_bytes = min(max(PACK_BYTES, total_bytes // NEW_PACKS_MAX), self.store.file_bytes_max - HEADER_BYTES_MAX)
        if len(earlier) + len(entries) > FILES_MAX:
            raise BadCheckpoint(f"the attempts have written more than {FILES_MAX} files to {{out}}; write fewer")
        header, stream = self.origin.header(), _Stream(self._new_bytes(earlier, entries))
        new_packs, sizes = [], dict(self.before.listing.packs)
        try:
            while stream.has_more():
                chunks = stream.take(header, pack_bytes)
                stored = self.store.put(chunks, min(pack_bytes, total_bytes), LABEL, may_use_reserve=True)
                new_packs.append(stored.sha256)
                sizes[stored.sha256] = stored.size_bytes
            files = tuple(_resolve_pieces(file, new_packs, pack_bytes, len(header)) for file in self._files)
            listing = Listing(files, {piece.pack: sizes[piece.pack] for file in files for piece in file.pieces})
            if len(listing.packs) >= CHECKPOINT_FILES_MAX:
                raise BadCheckpoint(f"{{out}} has {total_bytes} bytes in all attempts; raise data.file_bytes_max")
            encoded = listing.encode()
            listing_hash = self.store.put((header, encoded), len(encoded), LABEL, may_use_reserve=True).sha256
        except BaseException:
            for sha256 in new_packs:
                self.store.remove(sha256)
            raise
        return PackedOutput(listing, listing_hash, self._entries, self._positions)

    def _new_bytes(self, earlier: Sequence[SavedFile], entries: Mapping[Source, Entry]) -> Iterator[bytes]:
        """Yield the stream, and list each file once its bytes are in it."""
        for file in earlier:
            yield from self._keep(file)
        earlier_by_name = {file.name: file for file in earlier if not STREAM.search(file.name)}
        for source, entry in entries.items():
            position = self.before.positions.get(source)
            saved = None if position is None else self.before.listing.files[position]
            count = len(self._files)
            if saved is not None and self.before.entries.get(source) == entry:
                self._entries[source] = entry
                yield from self._keep(saved)
            else:
                yield from self._read(source, saved, earlier_by_name.get(source.name))
            if len(self._files) > count:
                self._positions[source] = count

    def _keep(self, saved: SavedFile) -> Iterator[bytes]:
        pieces: list[Piece] = []
        yield from self._reuse(saved, pieces)
        self._files.append(saved._replace(pieces=tuple(pieces)))

    def _reuse(self, saved: SavedFile, pieces: list[Piece]) -> Iterator[bytes]:
        for piece in saved.pieces:
            if piece.pack in self.replaced_packs:
                with self.store.open(piece.pack) as pack:
                    yield from self._append(read_piece(pack, piece), pieces)
            else:
                pieces.append(piece)

    def _read(self, source: Source, saved: SavedFile | None, earlier: SavedFile | None) -> Iterator[bytes]:
        """Store a new or changed file.

        One that may be cut off leaves the name to the version that this attempt has ``saved``, or an ``earlier`` one.
        """
        try:
            file = open_plain(source.path, self.uid)
        except NoSuchFile as error:
            self.notes.append(f"{source.name} is not stored: {error}")
            if saved is not None:
                yield from self._keep(saved)
            return
        with file:
            entry, pieces = _entry(os.fstat(file.fileno())), list[Piece]()
            digest = self._hash_start(file, 0 if saved is None else saved.size_bytes)
            if saved is not None and digest.hexdigest() == saved.sha256:
                yield from self._reuse(saved, pieces)
            else:
                digest = self._hash_start(file, 0)
            for chunk in self._append(read_chunks(file, entry.size - file.tell()), pieces):
                digest.update(chunk)
                yield chunk
            copy = SavedFile(source.name, self.origin.token, digest.hexdigest(), tuple(pieces))
            has_changed = _entry(os.fstat(file.fileno())) != entry
            is_mixed = has_changed and self._hash_start(file, copy.size_bytes).hexdigest() != copy.sha256
        may_be_cut = has_changed or self.may_be_cut(source.name, entry)
        whole = saved if saved is not None and saved.name == source.name else earlier
        if whole is not None and (is_mixed or (may_be_cut and copy.size_bytes < whole.size_bytes)):
            if whole is saved:
                yield from self._keep(whole)
            self._files.append(copy._replace(name=copy.name + UNFINISHED))
        else:
            self._entries[source] = entry
            self._files.append(copy)

    def _hash_start(self, file: BinaryIO, size_bytes: int) -> hashlib._Hash:
        digest = hashlib.sha256()
        file.seek(0)
        for chunk in read_chunks(file, size_bytes):
            self._check_cancelled()
            digest.update(chunk)
        return digest

    def _append(self, chunks: Iterable[bytes], pieces: list[Piece]) -> Iterator[bytes]:
        """Pass the chunks on to the stream, and add their place to the pieces of their file."""
        start = pieces.pop().offset if pieces and pieces[-1].pack == PENDING else self._streamed_bytes
        for chunk in chunks:
            self._check_cancelled()
            self._streamed_bytes += len(chunk)
            yield chunk
        pieces.append(Piece(PENDING, start, self._streamed_bytes - start))

    def _check_cancelled(self) -> None:
        if self.cancelled.is_set():
            raise Changed


class _Stream:
    """Cuts chunks into packs. No chunk is empty."""

    def __init__(self, chunks: Iterator[bytes]) -> None:
        self._chunks = chunks
        self._next = b""

    def has_more(self) -> bool:
        self._next = self._next or next(self._chunks, b"")
        return bool(self._next)

    def take(self, header: bytes, size_bytes: int) -> Iterator[bytes]:
        yield header
        while size_bytes and self.has_more():
            chunk, self._next = self._next[:size_bytes], self._next[size_bytes:]
            size_bytes -= len(chunk)
            yield chunk


def _resolve_pieces(file: SavedFile, new_packs: Sequence[str], pack_bytes: int, header_bytes: int) -> SavedFile:
    """Return the file with its ``PENDING`` pieces in the packs that the stream was cut into."""
    pieces = []
    for piece in file.pieces:
        if piece.pack != PENDING:
            pieces.append(piece)
            continue
        position, end = piece.offset, piece.offset + piece.size_bytes
        while position < end:
            number, offset = divmod(position, pack_bytes)
            size_bytes = min(end - position, pack_bytes - offset)
            pieces.append(Piece(new_packs[number], header_bytes + offset, size_bytes))
            position += size_bytes
    return file._replace(pieces=tuple(pieces))
