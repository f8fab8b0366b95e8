"""What becomes of finished items: reruns that replace them, and deletions of their files."""

import pytest

from tests.api.fake_node import ApiClient, one_node
from tests.api.finishing import archive, finish, ok


@pytest.fixture
async def api():
    async with one_node(secret=None) as node, ApiClient(node, None) as client:
        yield client


async def replaced_by(api, *work_ids):
    return [(await ok(api.get(f"/work/item/{work_id}/since_end")))["replaced_by"] for work_id in work_ids]


@pytest.mark.parametrize("group", ["g", None])
async def test_the_newest_rerun_replaces_the_failed_items_of_its_series(api, group):
    job = {"work_type": "job", "group": group}
    for work_id in ("A", "b", "c"):
        await finish(api, job | {"work_id": work_id}, error="no memory")
    await finish(api, job | {"work_id": "A.2", "rerun_of": {"work_id": "a"}}, error="no memory")
    await finish(api, job | {"work_id": "A.3", "rerun_of": {"work_id": "A.2"}}, result={})
    await ok(api.post("/work/add", job | {"work_id": "b.2", "rerun_of": {"work_id": "b"}}))
    await archive(api.node)
    assert await replaced_by(api, "A", "A.2", "A.3", "b", "b.2", "c") == ["A.3", "A.3", None, "b.2", None, None]
    failures = await ok(api.get("/work/failures"))
    assert (failures["failed"], failures["retried"]) == (2, 2)
