"""The wrapper in which an older client gets its backup. ``tests/compat`` gives it to the real ones."""

import pytest

from bench.archive import store
from ringraft.cli.admin.backup_files import ReferencedFiles
from ringraft.rescue import wrapping
from ringraft.rescue.backup import BackupDamaged, check
from ringraft.rescue.generation import RescueRefused
from ringraft.rescue.live import Backups
from ringraft.rescue.restore import machine_of
from ringraft.rescue.wrapping import Files, wrapped
from ringraft.state.model import COMMAND_VERSION
from tests.archive.kit import opened
from tests.state.newest import newest

REPLACED, NEW, CHECKPOINT = ("a" * 64, "b" * 64, "c" * 64)


async def write_wrapper(directory, version):
    """Returns the paths of a backup and of its wrapper."""
    listings, frames = [Files([REPLACED], []), Files([NEW], [CHECKPOINT])], []

    async def list_files():
        return listings.pop(0)

    async def noted(archive):
        async for frame in Backups(newest, archive, "c", "n1").frames():
            frames.append(frame)
            yield frame

    async with opened(directory / "state.db") as archive:
        await store(archive, range(60))
        wrapper = b"".join([frame async for frame in wrapped(noted(archive), version, list_files)])
    (directory / "plain").write_bytes(b"".join(frames))
    (directory / "wrapper").write_bytes(wrapper)
    return directory / "plain", directory / "wrapper"


async def test_a_wrapper_reads_as_the_backup_in_it_and_a_cut_is_noticed(tmp_path, monkeypatch):
    monkeypatch.setattr(wrapping, "PIECE_BYTES", 100)
    plain, wrapper = await write_wrapper(tmp_path, COMMAND_VERSION)
    assert (check(wrapper).head, check(wrapper).sha256) == (check(plain).head, check(plain).sha256)
    whole = wrapper.read_bytes()
    for size in range(len(whole) - 1, 0, -len(whole) // 50):
        wrapper.write_bytes(whole[:size])
        with pytest.raises(BackupDamaged):
            check(wrapper)


async def test_a_later_releases_backup_can_be_saved_with_its_files_but_not_restored(tmp_path):
    plain, wrapper = await write_wrapper(tmp_path, COMMAND_VERSION + 1)
    assert check(wrapper).archived == check(plain).archived == 60
    wanted = await ReferencedFiles.of(wrapper)
    assert (wanted.files, wanted.certain.total()) == ([NEW, REPLACED, CHECKPOINT], 2)
    with pytest.raises(RescueRefused, match=f"command version {COMMAND_VERSION + 1}"):
        machine_of(wrapper)
