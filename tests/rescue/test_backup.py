"""A backup file is either read completely or refused."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from ringraft.archive.row import ArchiveRow
from ringraft.rescue.backup import BackupDamaged, Head, Writer, archived_rows, check, state_chunks

HEAD = Head(1, "0.1.0", "c-1", "n1", 45, 1200, 1_700_000_000_000, 1_700_000_000_500, 0, 3, "ab" * 32, 2, True)
ROWS = [
    ArchiveRow("a", "COMPLETED", "selfplay", None, "w1", 1_700_000_000_000, b"body"),
    ArchiveRow("b", "FAILED", "x", "g", None, 1, b""),
]


def written(head: Head = HEAD) -> bytes:
    writer = Writer()
    return b"".join(
        [writer.head(head), writer.state(b"first"), writer.state(b"second"), writer.archive(ROWS), writer.end()]
    )


def put(tmp_path: Path, data: bytes) -> Path:
    path = tmp_path / "backup"
    path.write_bytes(data)
    return path


def test_backup_round_trips(tmp_path: Path) -> None:
    path = put(tmp_path, written())
    verified = check(path)
    assert verified.head == HEAD
    assert (verified.chunks, verified.state_bytes, verified.archived) == (2, 11, 2)
    assert verified.file_bytes == path.stat().st_size
    assert list(state_chunks(path)) == [b"first", b"second"]
    assert list(archived_rows(path)) == ROWS


def test_every_truncation_is_detected(tmp_path: Path) -> None:
    data = written()
    for length in range(len(data)):
        with pytest.raises(BackupDamaged):
            check(put(tmp_path, data[:length]))
    with pytest.raises(BackupDamaged, match="after the end"):
        check(put(tmp_path, data + b"x"))


def test_every_flipped_bit_is_detected(tmp_path: Path) -> None:
    data = written()
    for position in range(len(data)):
        for bit in range(8):
            flipped = bytearray(data)
            flipped[position] ^= 1 << bit
            with pytest.raises(BackupDamaged):
                check(put(tmp_path, bytes(flipped)))


def test_frames_of_another_backup_are_refused(tmp_path: Path) -> None:
    ours, other = Writer(), Writer()
    begin = ours.head(HEAD)
    other.head(replace(HEAD, index=46))
    ours.state(b"first")
    with pytest.raises(BackupDamaged, match="checksum"):
        check(put(tmp_path, begin + other.state(b"first") + ours.end()))


def test_other_file_type_or_newer_format_is_refused_with_the_reason(tmp_path: Path) -> None:
    with pytest.raises(BackupDamaged, match="not a ringraft backup"):
        check(put(tmp_path, b"PK\x03\x04 something else"))
    with pytest.raises(BackupDamaged, match="format 3, and this program reads 1 to 2"):
        check(put(tmp_path, written(replace(HEAD, format_version=3))))
