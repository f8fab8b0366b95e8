"""The content store: a stored file is always complete and matches its hash, even after failed transfers."""

from __future__ import annotations

import hashlib
import itertools
import os
import subprocess
import tempfile
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from ringraft.data.store import HashMismatch, NoRoom, NoSuchFile, Store, Stored


def sha256(data: bytes) -> str:
    return hashlib.sha256(data).hexdigest()


@pytest.fixture
def store(tmp_path: Path) -> Store:
    return Store(tmp_path / "files", file_bytes_max=1000, free_bytes_min=0)


def leftovers(tmp_path: Path) -> list[str]:
    return os.listdir(tmp_path / "files" / "partial")


def test_stored_file_is_found_by_its_hash(store: Store, tmp_path: Path) -> None:
    (tmp_path / "game.npz").write_bytes(b"games")
    kept = store.keep(tmp_path / "game.npz")
    assert kept == Stored(sha256(b"games"), 5) == store.keep(tmp_path / "game.npz")
    with store.open(kept.sha256) as file:
        assert file.read() == b"games"
    assert (store.has(kept.sha256), store.size(kept.sha256), list(store.files())) == (True, 5, [kept])
    assert leftovers(tmp_path) == []
    store.remove(kept.sha256)
    store.remove(kept.sha256)
    assert not store.has(kept.sha256)
    with pytest.raises(NoSuchFile):
        store.open(kept.sha256)


@settings(deadline=None)  # The test waits for the disk.
@given(st.lists(st.binary(max_size=50), max_size=8), st.integers(0, 8))
def test_interrupted_transfer_resumes_at_its_offset(pieces: list[bytes], stop: int) -> None:
    with tempfile.TemporaryDirectory() as folder:
        store, data = Store(Path(folder), free_bytes_min=0), b"".join(pieces)
        partial = store.begin(sha256(data), len(data))
        for piece in pieces[:stop]:
            partial.write(piece)
        partial.close()
        assert not store.has(sha256(data))
        again = Store(Path(folder), free_bytes_min=0).begin(sha256(data), len(data))
        assert again.offset == len(b"".join(pieces[:stop]))
        again.write(data[again.offset :])
        assert again.finish() == Stored(sha256(data), len(data))
        with store.open(sha256(data)) as file:
            assert file.read() == data


def test_content_with_a_wrong_hash_is_discarded(store: Store, tmp_path: Path) -> None:
    partial = store.begin(sha256(b"model"), 5)
    partial.write(b"virus")
    with pytest.raises(HashMismatch, match="hash to"):
        partial.finish()
    partial = store.begin(sha256(b"model"), 5)
    with pytest.raises(HashMismatch, match="longer than its declared size"):
        partial.write(b"model and more")
    assert list(store.files()) == [] and leftovers(tmp_path) == []


def test_transfer_fails_if_another_restarted_its_partial_file(store: Store) -> None:
    data = b"whole"
    first = store.begin(sha256(data), len(data))
    first.write(data)
    store.discard(sha256(data))
    second = store.begin(sha256(data), len(data))
    with pytest.raises(HashMismatch, match="another transfer restarted"):
        first.finish()
    assert not store.has(sha256(data))
    second.write(data)
    assert second.finish().size_bytes == len(data)


def test_earlier_wrong_size_does_not_block_a_transfer(store: Store) -> None:
    first = store.begin(sha256(b"model"), 500)
    first.write(b"x" * 400)
    first.close()
    second = store.begin(sha256(b"model"), 5)
    assert second.offset == 0
    second.write(b"model")
    assert second.finish().size_bytes == 5


def test_large_files_and_full_disks_are_refused_before_a_byte_is_written(store: Store, tmp_path: Path) -> None:
    with pytest.raises(NoRoom, match="the limit is 1000"):
        store.begin(sha256(b""), 1001)
    full = Store(tmp_path / "full", free_bytes_min=1 << 60)
    with pytest.raises(NoRoom, match="free disk space"):
        full.begin(sha256(b""), 1)
    (tmp_path / "big").write_bytes(b"x" * 1001)
    with pytest.raises(NoRoom):
        store.keep(tmp_path / "big")
    assert leftovers(tmp_path) == []


@pytest.mark.parametrize(
    "name", ["", "../../etc/passwd", "ab" * 32 + "\n", "AB" * 32, "ab" * 31, "ab" * 31 + "%2", "\u0430b" * 32]
)
def test_only_hashes_are_names(store: Store, name: str) -> None:
    for call in (store.has, store.open, store.size, store.remove):
        with pytest.raises(ValueError, match="is not a SHA-256"):
            call(name)
    with pytest.raises(ValueError, match="is not a SHA-256"):
        store.begin(name, 1)


def test_links_and_devices_are_not_followed(store: Store, tmp_path: Path) -> None:
    (tmp_path / "secret").write_bytes(b"secret")
    (tmp_path / "link").symlink_to(tmp_path / "secret")
    with pytest.raises(NoSuchFile, match="a regular file"):
        store.keep(tmp_path / "link")
    with pytest.raises(NoSuchFile, match="a regular file"):
        store.keep(Path("/dev/zero"))
    name = sha256(b"secret")
    store.path(name).parent.mkdir()
    store.path(name).symlink_to(tmp_path / "secret")
    with pytest.raises(NoSuchFile):
        store.open(name)
    (tmp_path / "files" / "partial" / name).symlink_to(tmp_path / "secret")
    with pytest.raises(OSError, match="symbolic"):
        store.begin(name, 6)


def test_abandoned_partial_files_are_deleted(store: Store, tmp_path: Path) -> None:
    partial = tmp_path / "files" / "partial"
    old, new = sha256(b"old"), sha256(b"new")
    for name in (old, new):
        in_transit = store.begin(name, 3)
        in_transit.write(b"n")
        in_transit.close()
    os.utime(partial / old, (1, 1))
    with subprocess.Popen(["true"]) as ended:
        pass
    (partial / f"own-{ended.pid}-7f").write_bytes(b"killed while it was copied")
    (partial / f"own-{os.getpid()}-7f").write_bytes(b"being copied")
    (tmp_path / "made").write_bytes(b"made")
    store.keep(tmp_path / "made")
    assert sorted(leftovers(tmp_path)) == sorted([new, f"own-{os.getpid()}-7f"])


def test_number_of_partial_files_is_limited(store: Store, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("ringraft.data.store.PARTIALS_MAX", 3)
    names = [sha256(bytes([number])) for number in range(4)]
    for name in names[:3]:
        store.begin(name, 1).close()
    with pytest.raises(NoRoom, match="3 uploads are incomplete"):
        store.begin(names[3], 1)
    resumed = store.begin(names[0], 1)
    resumed.write(bytes([0]))
    resumed.finish()
    store.begin(names[3], 1).close()


def test_file_removed_during_a_listing_is_skipped(store: Store, tmp_path: Path) -> None:
    first, second = itertools.islice(
        (data for data in (str(n).encode() for n in range(10_000)) if sha256(data)[:2] == "ab"), 2
    )
    for data in (first, second):
        (tmp_path / "made").write_bytes(data)
        store.keep(tmp_path / "made")
    names = sorted(sha256(data) for data in (first, second))
    listing = store.files()
    assert next(listing).sha256 == names[0]
    store.remove(names[1])
    assert list(listing) == []
