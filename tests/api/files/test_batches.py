"""Downloads of many small files."""

import errno
import hashlib
import os
from unittest.mock import Mock

import pytest

from ringraft.base.filenames import FileName
from ringraft.data.download import Peer
from ringraft.data.files import Files
from ringraft.data.small_files import REQUESTS_MAX, SMALL_FILE_BYTES_MAX, fetch_many
from ringraft.data.store import FSYNCS_MAX, PARTIAL, SmallFile, Store
from ringraft.data.transfer import Transfers
from tests.api.fake_node import SECRET
from tests.consensus.raft_kit import run
from tests.waiting import advance


async def test_each_voter_is_asked_once_for_the_files_that_are_still_missing_or_were_damaged(cluster, tmp_path):
    def put(node, data):
        return node.files.store.put([data], len(data), "games", FileName("a.npz")).sha256

    def credential(peer, *_):
        asked.append(peer)
        return {"Authorization": f"Bearer {SECRET}"}

    first, second, asked = cluster.nodes["n1"], cluster.nodes["n2"], []
    names = [put(node, os.urandom(100)) for node in (first, second) * 10]
    damaged, large = put(first, b"games"), put(first, bytes(SMALL_FILE_BYTES_MAX + 1))
    first.files.store.path(damaged).unlink()
    first.files.store.path(damaged).write_bytes(b"other")
    names.append(put(second, b"games"))
    peers = [Peer(f"{first.url}/without-that-route"), Peer(first.url), Peer(second.url)]
    files = Files(store := Store(tmp_path / "worker", free_bytes_min=0))
    transfers = Transfers(files, first.client, nodes=lambda: peers, credential=credential, copies=1, is_durable=False)
    await transfers.fetch_small(dict.fromkeys([*names, large, "0" * 64], 100))
    files.close()

    assert asked == peers and {file.sha256 for file in store.files()} == set(names)
    assert all(store.verify(name) and store.name(name).text == "a.npz" for name in names)
    assert not os.listdir(store.root / PARTIAL)


def large_batch():
    contents = [bytes([number]) for number in range(FSYNCS_MAX + 1)]
    return [SmallFile(hashlib.sha256(data).hexdigest(), "", data) for data in contents]


def test_a_large_batch_is_synced_once_after_it_is_written_and_before_it_is_visible(tmp_path, monkeypatch):
    store, batch, seen = Store(tmp_path, free_bytes_min=0), large_batch(), []

    def syncfs(_):
        seen.append(([path.stat().st_size for path in (store.root / PARTIAL).iterdir()], list(store.files())))
        return 0

    monkeypatch.setattr("ringraft.data.store._syncfs", syncfs)
    store.put_cached(batch)
    assert seen == [([1] * len(batch), [])] and all(store.verify(file.sha256) for file in batch)


@pytest.mark.parametrize("syncfs", [None, lambda _: -1], ids=["missing", "failing"])
def test_a_batch_that_cannot_be_synced_is_not_stored(tmp_path, monkeypatch, syncfs):
    store, batch = Store(tmp_path, free_bytes_min=0), large_batch()
    for file in batch:
        store.path(file.sha256).parent.mkdir(exist_ok=True)
    monkeypatch.setattr("ringraft.data.store._syncfs", syncfs)
    monkeypatch.setattr(os, "fsync", Mock(side_effect=OSError(errno.EIO, "bad disk")))
    with pytest.raises(OSError, match="bad disk"):
        store.put_cached(batch)
    assert not list(store.files()) and not os.listdir(store.root / PARTIAL)


@pytest.mark.parametrize(("answer_s", "at_once"), [(0.16, REQUESTS_MAX), (2, 4)])
def test_a_store_gets_many_requests_at_once_only_while_its_answers_are_quick(answer_s, at_once):
    running, counts = set(), []

    async def fetch(name):
        running.add(name)
        counts.append(len(running))
        await advance(answer_s)
        running.remove(name)
        return True

    run(fetch_many(map(str, range(400)), fetch))
    assert (len(counts), max(counts)) == (400, at_once)
