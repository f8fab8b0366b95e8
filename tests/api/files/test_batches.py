"""Downloads and uploads of many small files."""

import errno
import hashlib
import os
from unittest.mock import AsyncMock, Mock

import msgpack
import pytest

from ringraft.base.filenames import FileName
from ringraft.client import Client, many_uploads
from ringraft.client.small_files import REQUESTS_MAX, SMALL_FILE_BYTES_MAX, fetch_many
from ringraft.data.download import Peer
from ringraft.data.files import Files
from ringraft.data.store import FSYNCS_MAX, PARTIAL, SmallFile, Store
from ringraft.data.transfer import Transfers
from ringraft.worker.files.artifacts import Sources
from ringraft.worker.files.staging import MANY_FILES, Staging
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


@pytest.fixture
async def games(cluster, tmp_path):
    """A worker's staging, the hashes of a job's many small files and its large one, and the paths of its requests."""

    def credential(peer, method, path, body):
        paths.append(path)
        return {"Authorization": f"Bearer {SECRET}"}

    paths, peers = [], [Peer(node.url) for node in cluster.nodes.values()]
    (tmp_path / "out").mkdir()
    for number, size in enumerate([100] * MANY_FILES + [SMALL_FILE_BYTES_MAX + 1]):
        (tmp_path / "out" / f"{number:03}.npz").write_bytes(os.urandom(size))
    files, session = Files(Store(tmp_path / "worker", free_bytes_min=0)), cluster.nodes["n1"].client
    transfers = Transfers(files, session, nodes=lambda: peers, credential=credential, copies=3, is_durable=False)
    staging = Staging(files, transfers)
    kept = await staging.keep(None, Sources(tmp_path, tmp_path, tmp_path / "out", collect=True), print)
    yield staging, kept.files, paths
    files.close()


def is_everywhere(cluster, names):
    expected = [(True, f"{number:03}.npz") for number in range(MANY_FILES + 1)]
    stores = [node.files.store for node in cluster.nodes.values()]
    return all([(store.verify(name), store.name(name).text) for name in names] == expected for store in stores)


async def test_a_worker_sends_small_files_once_and_each_is_stored_by_itself_on_every_voter(cluster, games):
    staging, names, paths = games
    await staging.send(names)
    assert is_everywhere(cluster, names)
    assert paths.count("/data/batch") == 1
    assert set(paths) == {"/data/batch", f"/data/file/{names[-1]}", "/data/replicate"}


@pytest.mark.parametrize("node_id", ["n1", "n2"])
async def test_a_voter_that_refuses_a_batch_gets_single_files(cluster, games, node_id, monkeypatch):
    staging, names, _ = games
    monkeypatch.setattr(cluster.nodes[node_id].files.store, "put_batch", Mock(side_effect=OSError("no batches")))
    await staging.send(names)
    assert is_everywhere(cluster, names)


@pytest.fixture
def put_files(cluster, monkeypatch):
    """Uploads a user's files through the first voter. Returns their hashes, and the paths that went alone."""

    async def put(paths):
        monkeypatch.setattr(many_uploads, "put_file", alone := AsyncMock(side_effect=put_file))
        async with Client([cluster.nodes["n1"].url], token=SECRET) as client:
            hashes = await many_uploads.put_files(client, paths)
        return [hashes[path] for path in paths], [call.args[1] for call in alone.call_args_list]

    put_file = many_uploads.put_file
    return put


def users_files(directory):
    paths = [directory / f"{number:03}.npz" for number in range(MANY_FILES + 1)]
    for path, size in zip(paths, [100] * MANY_FILES + [SMALL_FILE_BYTES_MAX + 1], strict=True):
        path.write_bytes(os.urandom(size))
    return paths


@pytest.mark.parametrize("refusing", [None, "n1", "n2"])
async def test_a_users_files_go_alone_unless_a_batch_reached_every_voter(
    cluster, put_files, tmp_path, monkeypatch, refusing
):
    if refusing:
        monkeypatch.setattr(cluster.nodes[refusing].files.store, "put_batch", Mock(side_effect=OSError("no batches")))
    names, alone = await put_files(paths := users_files(tmp_path))
    assert is_everywhere(cluster, names) and alone == (paths if refusing else paths[-1:])


async def test_a_users_file_gets_its_new_name_and_a_credential_stays_out_of_a_batch(cluster, put_files, tmp_path):
    paths = users_files(tmp_path)
    await put_files([old := paths[0].rename(tmp_path / "old.bin")])
    names, alone = await put_files([old.rename(paths[0]), *paths[1:]])
    assert is_everywhere(cluster, names) and alone == [paths[0], paths[-1]]
    (key := tmp_path / "id_rsa").write_bytes(b"key")
    with pytest.raises(OSError, match="credential"):
        await put_files([key])
    assert not cluster.nodes["n1"].files.store.has(hashlib.sha256(b"key").hexdigest())


@pytest.mark.parametrize("body", [b"", b"\x91\x93\xa1\xff\xa0\xc4\x00", msgpack.packb([["", "", b""]] * 257)], ids=len)
async def test_a_body_that_is_no_batch_is_refused(cluster, body):
    node = cluster.nodes["n1"]
    answer = await node.client.put(f"{node.url}/data/batch", data=body, headers={"Authorization": f"Bearer {SECRET}"})
    assert answer.status == 409


def test_a_durable_batch_syncs_each_file_before_it_is_visible_and_then_its_directory(tmp_path, monkeypatch):
    store, batch, synced = Store(tmp_path, free_bytes_min=0), large_batch(), {}
    monkeypatch.setattr(os, "fsync", lambda file: synced.update({os.fstat(file).st_ino: len(list(store.files()))}))
    store.put_batch([*batch, SmallFile("0" * 64, "", b"damaged")], is_durable=True)
    paths = [store.path(file.sha256) for file in batch]
    assert {(synced[path.stat().st_ino], synced[path.parent.stat().st_ino]) for path in paths} == {(0, len(batch))}


def large_batch():
    contents = [bytes([number]) for number in range(FSYNCS_MAX + 1)]
    return [SmallFile(hashlib.sha256(data).hexdigest(), "", data) for data in contents]


def test_a_large_batch_is_synced_once_after_it_is_written_and_before_it_is_visible(tmp_path, monkeypatch):
    store, batch, seen = Store(tmp_path, free_bytes_min=0), large_batch(), []

    def syncfs(_):
        seen.append(([path.stat().st_size for path in (store.root / PARTIAL).iterdir()], list(store.files())))
        return 0

    monkeypatch.setattr("ringraft.data.store._syncfs", syncfs)
    store.put_batch(batch, is_durable=False)
    assert seen == [([1] * len(batch), [])] and all(store.verify(file.sha256) for file in batch)


@pytest.mark.parametrize("syncfs", [None, lambda _: -1], ids=["missing", "failing"])
def test_a_batch_that_cannot_be_synced_is_not_stored(tmp_path, monkeypatch, syncfs):
    store, batch = Store(tmp_path, free_bytes_min=0), large_batch()
    for file in batch:
        store.path(file.sha256).parent.mkdir(exist_ok=True)
    monkeypatch.setattr("ringraft.data.store._syncfs", syncfs)
    monkeypatch.setattr(os, "fsync", Mock(side_effect=OSError(errno.EIO, "bad disk")))
    with pytest.raises(OSError, match="bad disk"):
        store.put_batch(batch, is_durable=False)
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
