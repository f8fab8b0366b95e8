"""The directory of a backup's files: damage is found, and never restored."""

import os

import pytest

from ringraft.base.filenames import FileName
from ringraft.data.store import CHECKPOINT_MAGIC, Store
from ringraft.rescue.file_copies import FileCopies
from ringraft.rescue.generation import RescueRefused


def quiet(done, total):
    pass


@pytest.fixture
def stored(tmp_path):
    with FileCopies.for_writing(tmp_path / "copies") as copies:
        contents = (b"model", CHECKPOINT_MAGIC + b"a 1 1\n", b"games")
        files = [copies.store.put([data], 1, "file", FileName.of("net.pt")).sha256 for data in contents]
        copies.finish()
    return files


def damage(path):
    path.chmod(0o600)
    path.write_bytes(b"other")


@pytest.mark.parametrize("may_link", [False, True])
def test_a_restore_copies_intact_files_with_their_names_and_leaves_out_damaged_ones(tmp_path, stored, may_link):
    copies = FileCopies(tmp_path / "copies")
    damage(copies.store.path(stored[2]))
    assert copies.copy_to(tmp_path / "files", [*stored, "0" * 64], quiet, may_link=may_link) == set(stored[:2])
    store = Store(tmp_path / "files")
    assert {one.sha256 for one in store.files()} == set(stored[:2])
    assert (store.name(stored[0]).text, store.checkpoint_files()) == ("net.pt", [stored[1]])
    assert store.path(stored[0]).samefile(copies.store.path(stored[0])) == may_link


def test_the_next_backup_notices_a_changed_file_and_only_a_full_read_finds_silent_damage(tmp_path, stored):
    copies = FileCopies(tmp_path / "copies")
    for sha256 in stored[:2]:
        damage(copies.store.path(sha256))
    os.utime(copies.store.path(stored[1]), (1, 1))
    assert [copies.has(sha256) for sha256 in stored] == [False, True, True]
    assert copies.intact(stored, quiet) == {stored[2]}
    assert copies.prune({stored[2]}) == 2


def test_a_wrong_or_busy_directory_is_refused(tmp_path, stored):
    Store(tmp_path / "node")
    for name, message in (("none", "is missing"), ("node", "was not written by")):
        with pytest.raises(RescueRefused, match=message):
            FileCopies(tmp_path / name)
    with pytest.raises(RescueRefused, match="store of a node"), FileCopies.for_writing(tmp_path / "node"):
        pass
    with FileCopies.for_writing(tmp_path / "copies"), pytest.raises(RescueRefused, match="another backup"):
        FileCopies.for_writing(tmp_path / "copies").__enter__()
