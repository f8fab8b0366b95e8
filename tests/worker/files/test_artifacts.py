"""Input files, listed artifacts and collected output of declared commands."""

import hashlib
import json

import pytest

from ringraft.data.store import Store
from ringraft.worker.executors import ExecutorError, declare
from tests.waiting import until
from tests.worker.kit import Config, FakeTransfer


def sha256(text):
    return hashlib.sha256(text.encode()).hexdigest()


def listing(*artifacts):
    return f"echo '{json.dumps({'artifacts': artifacts})}' > $RINGRAFT_RESULT_FILE"


def config_of(script, **declared):
    return Config({"job": {"command": ["sh", "-ec", script], **declared}})


@pytest.fixture
def run(make, cluster):
    async def report(script, config=None, **declared):
        transfer = FakeTransfer()
        cluster.add("a", "job", config)
        await make(config_of(script, **declared), transfer=transfer).start()
        [ended] = await until(lambda: cluster.reports["complete"] or cluster.reports["fail"])
        assert set(transfer.sent) == {one["sha256"] for one in ended.get("artifacts", ()) if "sha256" in one}
        return ended

    return report


async def test_inputs_have_their_names_and_cannot_damage_the_store(run, tmp_path):
    store = Store(tmp_path / "data" / "files", free_bytes_min=0)
    for text in ("old", "new"):
        (tmp_path / "net.bin.gz").write_text(text)
        store.keep(tmp_path / "net.bin.gz")
    script = """
        cd $RINGRAFT_OUTPUT_DIR
        for f in $RINGRAFT_INPUT_CANDIDATE $RINGRAFT_INPUT_OPPONENT; do
            echo $(basename $f) $(stat -c %a $f) $(cat $f) >> seen
        done
        cp $RINGRAFT_INPUT_CANDIDATE copy; chmod +w $RINGRAFT_INPUT_CANDIDATE; echo damage > $RINGRAFT_INPUT_CANDIDATE
    """
    config = {"candidate": sha256("new"), "opponent": sha256("old")}
    report = await run(script, config, inputs=["candidate", "opponent"], collect=True)
    assert report["artifacts"][1]["sha256"] == sha256("net.bin.gz 444 new\nnet.bin.gz 444 old\n")
    assert store.path(sha256("new")).read_text() == "new"
    assert store.name(sha256("new")).text == "net.bin.gz", "an output with the same content does not rename it"


def test_input_that_is_not_a_declared_argument_is_refused():
    with pytest.raises(ExecutorError, match="inputs names 'modle'"):
        declare("job", {"entry_point": "a:b", "arguments": {"model": {"type": "string"}}, "inputs": ["modle"]})


async def test_everything_in_a_collected_directory_is_an_artifact(run, tmp_path):
    script = """
        printf n > notes; cd $RINGRAFT_OUTPUT_DIR; test -z "$(ls -A)"
        mkdir run; printf m > run/model.pt; : > .empty; ln -s run/model.pt best.pt; ln -s run latest; mkfifo pipe
    """
    report = await run(script + listing({"path": "notes", "kind": "text"}), collect=True)
    assert report["artifacts"] == [
        {"path": "notes", "kind": "text", "name": "notes", "sha256": sha256("n"), "bytes": 1},
        {"name": ".empty", "sha256": sha256(""), "bytes": 0},
        {"name": "best.pt", "sha256": sha256("m"), "bytes": 1},
        {"name": "run/model.pt", "sha256": sha256("m"), "bytes": 1},
        {"name": "latest/model.pt", "sha256": sha256("m"), "bytes": 1},
    ]
    [log] = (tmp_path / "data" / "work-logs").glob("a.*.log")
    assert "pipe is not stored" in log.read_text()


async def test_listed_file_is_stored_from_any_location(run, tmp_path):
    script = f"printf 1 > model.pt; mkdir d; printf 2 > d/x; printf 3 > {tmp_path}/far; printf 4 > $TMPDIR/../up; "
    listed = [{"path": path} for path in ("model.pt", "d", f"{tmp_path}/far", "../up", "s3://bucket/key")]
    *stored, url = (await run(script + listing(*listed)))["artifacts"]
    assert [(one["name"], one["sha256"]) for one in stored] == [
        (name, sha256(text)) for name, text in zip(("model.pt", "d/x", "far", "up"), "1234", strict=True)
    ]
    assert url == {"path": "s3://bucket/key"}


@pytest.mark.parametrize(
    ("script", "message"),
    [
        (listing({"path": "model.pt"}), "'model.pt' does not exist"),
        ("mkfifo model.pt; " + listing({"path": "model.pt"}), "model.pt is not a regular file"),
        ("ln -s /bin/sh $RINGRAFT_OUTPUT_DIR/model.pt", "model.pt is a symbolic link to"),
    ],
)
async def test_artifact_that_cannot_be_stored_fails_the_item_and_is_named(run, script, message):
    assert message in (await run(script, collect=True))["error"]


async def test_a_finished_command_is_completed_by_the_next_start_of_the_worker(make, cluster, tmp_path):
    transfer = FakeTransfer()
    transfer.is_stuck = True
    config = config_of(f"echo run >> {tmp_path}/runs; printf m > $RINGRAFT_OUTPUT_DIR/model.pt", collect=True)
    cluster.add("a", "job")
    first = make(config, transfer=transfer)
    await first.start()
    await until(lambda: transfer.asked)
    for task in (first._task, *(attempt.task for attempt in first._slots.attempts.values())):
        task.cancel()
    await until(lambda: not first.status()["running"])
    transfer.is_stuck = False
    await make(config, transfer=transfer, incarnation=2).start()
    [report] = await until(lambda: cluster.reports["complete"])
    assert report["artifacts"] == [{"name": "model.pt", "sha256": sha256("m"), "bytes": 1}]
    assert transfer.sent == [sha256("m")] and (tmp_path / "runs").read_text() == "run\n"
