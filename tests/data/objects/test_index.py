"""The leader's index of a bucket, compared with a dictionary."""

import hashlib
import random
import shutil

import numpy as np
import pytest

from ringraft.data.objects import index as module
from ringraft.data.objects.bucket import Object, StoreFault
from ringraft.data.objects.index import SHARDS, Entry, Index
from ringraft.data.objects.layout import file_key

PART = 512 << 20


class Listed:
    """The listing of a bucket. ``meanwhile`` runs in the middle of each shard's."""

    def __init__(self):
        self.objects, self.asked, self.meanwhile = {}, [], lambda: None

    def put(self, sha256, entry):
        for suffix in (0, 1, 2, "used", "checkpoint"):
            self.objects.pop(file_key("f", sha256, suffix), None)
        if entry is not None:
            sizes = dict(enumerate([PART] * (entry.size_bytes // PART) + [entry.size_bytes % PART]))
            for suffix, size in sizes.items():
                self.objects[file_key("f", sha256, suffix)] = size, entry.used_wall_s - entry.has_note
            for suffix in ["used"] * entry.has_note + ["checkpoint"] * entry.is_checkpoint:
                self.objects[file_key("f", sha256, suffix)] = 7, entry.used_wall_s

    async def folders(self, folder):
        return {key.split("/")[2] for key in self.objects}

    async def pages(self, folder):
        self.asked.append(folder)
        found = [Object(key, *rest, "") for key, rest in self.objects.items() if key.startswith(folder)]
        yield found[::2]
        self.meanwhile()
        yield found[1::2]


def name_of(number):
    return f"{number % 3:02x}" + hashlib.sha256(b"%d" % number).hexdigest()[2:]


async def found_in(index, now_s, lifetime_s):
    searches = (index.search(one, now_s, lambda keys: np.full(len(keys), lifetime_s)) for one in range(SHARDS))
    return {sha256: entry for search in searches async for some in search for sha256, entry in some}


@pytest.mark.parametrize("seed", range(3))
async def test_the_index_follows_the_store_through_changes_during_and_between_listings(tmp_path, seed):
    chance, bucket, index, known = random.Random(seed), Listed(), Index("f", tmp_path / "i/f"), {}

    def change(tells=True):
        for sha256 in map(name_of, chance.sample(range(200), 20)):
            size = chance.choice([0, 5, PART - 1, PART, 2 * PART + 9])
            entry = Entry(size, chance.randrange(1, 1000), chance.random() < 0.3, chance.random() < 0.1)
            known[sha256] = entry = entry if chance.random() < 0.7 else None
            bucket.put(sha256, entry)
            if tells:
                index.set(sha256, entry)

    bucket.meanwhile = change
    bucket.objects[file_key("f", name_of(999), "used")] = 0, 1
    for _ in range(5):
        change(tells=False)
        index.outdate()
        await index.list(bucket)
        change()
        present = {sha256: entry for sha256, entry in known.items() if entry}
        assert {sha256: index.get(sha256) for sha256 in known} == known and index.get(name_of(999)) is None
        assert (len(index), index.size_bytes) == (len(present), sum(one.size_bytes for one in present.values()))
        due = {sha256: one for sha256, one in present.items() if one.used_wall_s < 500 or one.is_checkpoint}
        assert due.items() <= (await found_in(index, 1000, 500)).items() <= present.items()
    assert len(list((tmp_path / "i/f").iterdir())) == 3


async def test_a_listing_goes_on_where_it_stopped_and_a_search_reads_only_old_files(tmp_path, monkeypatch):
    monkeypatch.setattr(module, "LISTS_AT_ONCE", 1)
    bucket, index = Listed(), Index("f", tmp_path / "i/f")
    for number in range(30):
        bucket.put(name_of(number), Entry(1, number))
    for is_listed in (False, False, True):
        await index.list(bucket, for_s=0)
        assert (index.is_listed, index.is_stale) == (is_listed, not is_listed)
    assert len(bucket.asked) == 3 and index.memory_bytes == 30 * 16
    assert (await found_in(index, 100, 98)).keys() == {name_of(0), name_of(1)}


async def test_a_shard_is_listed_again_when_many_files_are_new_or_its_names_are_lost(tmp_path, monkeypatch):
    monkeypatch.setattr(module, "RECENT_MAX", 5)
    bucket, index = Listed(), Index("f", tmp_path / "i/f")
    await index.list(bucket)
    for number in range(0, 15, 3):
        assert not index.is_stale
        bucket.put(name_of(number), Entry(1, 1))
        index.set(name_of(number), Entry(1, 1))
    await index.list(bucket)
    assert (bucket.asked, index.memory_bytes) == (["f/files/00"], 5 * 16)

    shutil.rmtree(tmp_path / "i")
    assert await found_in(index, 100, 0) == {} and index.is_stale
    (tmp_path / "i").touch()
    with pytest.raises(StoreFault, match="cannot be written"):
        await index.list(bucket)
    (tmp_path / "i").unlink()
    await index.list(bucket)
    assert len(await found_in(index, 100, 0)) == 5


async def test_a_listing_frees_a_shard_whose_files_are_all_gone(tmp_path):
    bucket, index = Listed(), Index("f", tmp_path / "i/f")
    for entry in (Entry(1, 1), None):
        bucket.put(name_of(0), entry)
        index.set(name_of(0), entry)
        index.outdate()
        await index.list(bucket)
    assert index.memory_bytes == 0 and not list((tmp_path / "i/f").iterdir())
