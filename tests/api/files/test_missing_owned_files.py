"""The check of files notices a lost upload, and a lost file of a job that has left the queue."""

import pytest

from ringraft.duties import missing_files
from ringraft.state import commands as ops
from tests.api.files.keeping import DAY_S, name_of
from tests.api.training.shared_files import Voters


@pytest.fixture
async def start():
    voters = Voters()
    yield voters.start
    await voters.close()


async def lose_model_and_upload(voters):
    voters.job("other")
    work_id = voters.job("model", "log", group="sweep")
    voters.store("upload")
    await voters.post("/data/uploads", {"sha256": name_of("upload")})
    await voters.settle()
    for node in voters.nodes.values():
        for label in ("model", "upload"):
            node.files.store.remove(name_of(label))
    voters.stored -= {"model", "upload"}
    await voters.announce_stored()
    return work_id


async def missing(voters):
    return {row["by"]: row["files"] for row in (await voters.get("/data/check"))["items"]}


async def test_both_are_missing_until_their_owners_are_deleted(start, monkeypatch):
    monkeypatch.setattr(missing_files, "JOBS_AT_ONCE", 1)
    voters = await start()
    work_id = await lose_model_and_upload(voters)
    assert await missing(voters) == {
        "an upload": [name_of("upload")],
        f"an artifact of item {work_id}": [name_of("model")],
    }
    assert (await voters.get("/data/check"))["checked"] == 4
    problem = (await voters.problems())["files_missing"]
    assert problem["detail"].startswith("2 files are missing: an upload, an artifact")
    await voters.post("/training/delete", {"groups": ["sweep"]})
    voters.do(ops.UnpinFile(bytes.fromhex(name_of("upload"))))
    assert await missing(voters) == {}
    assert "files_missing" not in await voters.problems()


async def test_files_that_a_retention_may_have_removed_are_not_missing(start):
    voters = await start(retention_s=DAY_S)
    await lose_model_and_upload(voters)
    assert await missing(voters) == {}


async def test_a_job_from_before_the_oldest_remembered_deletion_is_not_missing(start, monkeypatch):
    monkeypatch.setattr(missing_files, "DELETED_OUTPUTS_MAX", 1)
    voters = await start()
    await lose_model_and_upload(voters)
    voters.job("later", group="later")
    await voters.delete(groups=["later"])
    assert list(await missing(voters)) == ["an upload"]
