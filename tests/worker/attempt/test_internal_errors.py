"""An exception in the worker's own code becomes the item's error, and costs as few files as it can."""

import pytest

from ringraft.data.store import Store
from ringraft.worker.attempt.driver import Attempt
from ringraft.worker.files.checkpoints import Checkpoints
from ringraft.worker.files.left_files import LeftFiles
from ringraft.worker.files.staging import Staging
from tests.waiting import until
from tests.worker.kit import Config, FakeTransfer

pytestmark = pytest.mark.process

BUG = "internal error in the worker (KeyError: 'bug')"


def bug(*arguments, **options):
    raise KeyError("bug")


@pytest.fixture
def fail(make, cluster):
    async def run_until_failure(exit_code=0):
        script = f"cd $RINGRAFT_OUTPUT_DIR; echo 1 >a.pt; echo 2 >b.pt; echo 3 >c.pt; exit {exit_code}"
        cluster.add("a", "job")
        config = Config({"job": {"command": ["sh", "-c", script], "collect": True}})
        await make(config, transfer=FakeTransfer()).start()
        [report] = await until(lambda: cluster.reports["fail"])
        return report, [entry["name"] for entry in cluster.items["a"].get("partial_artifacts", ())]

    return run_until_failure


@pytest.mark.parametrize(
    ("owner", "name"), [(Staging, "keep"), (Attempt, "_left_files"), (LeftFiles, "list_for_result")]
)
async def test_a_finished_job_fails_once_with_the_error_and_keeps_its_files(fail, monkeypatch, owner, name):
    monkeypatch.setattr(owner, name, bug)
    report, kept = await fail()
    assert report["error"].count(BUG) == 1 and not report["retryable"]
    assert kept == ["a.pt", "b.pt", "c.pt"]


async def test_a_file_that_causes_it_does_not_cost_the_others(fail, monkeypatch):
    keep = Store.keep
    monkeypatch.setattr(Store, "keep", lambda store, path, *more: bug() if path.name == "b.pt" else keep(store, path))
    report, kept = await fail()
    assert BUG in report["error"]
    assert kept == ["a.pt", "c.pt", "ringraft-not-kept.txt"]


async def test_an_exception_in_the_upload_is_the_error(fail, monkeypatch):
    monkeypatch.setattr(FakeTransfer, "deliver", bug)
    report, _ = await fail()
    assert BUG in report["error"] and not report["retryable"]


async def test_a_failed_program_has_both_errors_and_keeps_its_files(fail, monkeypatch):
    monkeypatch.setattr(Checkpoints, "save_last", bug)
    report, kept = await fail(exit_code=3)
    assert "code 3" in report["error"] and f"not all files were saved: {BUG}" in report["error"]
    assert kept == ["a.pt", "b.pt", "c.pt"]


async def test_an_exception_before_the_program_starts_is_retried(fail, monkeypatch):
    monkeypatch.setattr(Attempt, "_begin_input_check", bug)
    report, _ = await fail()
    assert BUG in report["error"] and report["retryable"]
