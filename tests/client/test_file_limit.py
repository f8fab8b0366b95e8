"""An upload is refused early only if the nodes that would take it have told a lower limit."""

import re
from asyncio import CancelledError
from contextlib import AsyncExitStack

import pytest
from aiohttp import web

from ringraft.client import ApiError, Client, Queue, presigned, transfer
from ringraft.client.waits import Waits
from tests.api.files.content import write_sparse
from tests.client.servers import serving

GIB = 1 << 30


class Read(Exception):
    """The upload has begun to read its file."""


def voter(limit_gib, leader_limit_gib, has_store):
    """The request for a limit of None fails."""

    async def answer(request):
        gib = {"/data/store": limit_gib, "/sync/status": leader_limit_gib}[request.path]
        if gib is None:
            raise web.HTTPForbidden
        return web.json_response({"store": {} if has_store else None, "file_bytes_max": int(gib * GIB)})

    return answer


@pytest.fixture
def upload(tmp_path, monkeypatch):
    def read(*arguments, **options):
        raise Read

    monkeypatch.setattr(transfer, "hash_file", read)
    monkeypatch.setattr(presigned.Sending, "of", read)

    async def put(limits, leader=None, has_store=False, size_bytes=200 * GIB):
        async with AsyncExitStack() as stack:
            addresses = [await stack.enter_async_context(serving(voter(gib, leader, has_store))) for gib in limits]
            async with Client(addresses) as client:
                await Queue(client).put_file(write_sparse(tmp_path / "large", size_bytes))

    return put


@pytest.mark.parametrize(("has_store", "status", "code"), [(False, 503, "disk_full"), (True, 413, "too_large")])
async def test_the_refusal_has_the_code_of_the_voters_and_a_limit_that_suffices(upload, has_store, status, code):
    with pytest.raises(ApiError) as refusal:
        await upload([16, 16], 16, has_store)
    assert (refusal.value.status, refusal.value.code, refusal.value.outcome) == (status, code, "not_applied")
    advised_gib = int(re.search(r"file_bytes_max to at least (\d+)", refusal.value.detail)[1]) / GIB
    with pytest.raises(Read):
        await upload([advised_gib], advised_gib, has_store)


@pytest.mark.parametrize(
    ("limits", "leader", "has_store"),
    [
        ([16, 200], 16, False),
        ([16], None, True),
        ([16], 200, True),
    ],
)
async def test_a_file_that_the_cluster_may_accept_is_not_refused(upload, limits, leader, has_store):
    with pytest.raises(Read):
        await upload(limits, leader, has_store)


async def test_no_limit_is_advised_that_the_setting_cannot_have(upload):
    with pytest.raises(ApiError, match="cannot be above 1 TiB"):
        await upload([16], size_bytes=1025 * GIB)


def test_hashing_stops_when_its_upload_has_ended(tmp_path):
    with Waits().reading("hashing", 4 << 20) as on_read:
        pass
    with write_sparse(tmp_path / "file", 4 << 20).open("rb") as file:
        with pytest.raises(CancelledError):
            transfer.hash_file(file, on_read)
        assert file.tell() < 4 << 20
