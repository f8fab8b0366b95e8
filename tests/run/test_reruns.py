"""``work rerun`` and ``work compare --over`` on a real cluster."""

import json
import sys

import pytest

from tests.run.secured import SecuredCluster
from tests.waiting import eventually

pytestmark = pytest.mark.timeout(400)

PROGRAM = """
import json, os, pathlib, sys
lr, seed = float(sys.argv[1]), int(sys.argv[2])
saved = pathlib.Path(os.environ["RINGRAFT_CHECKPOINT_DIR"], "step")
start = int(saved.read_text()) if saved.exists() else 0
saved.write_text(str(start + 10 * seed))
with open(os.environ["RINGRAFT_METRICS_FILE"], "a") as metrics:
    print(json.dumps({"step": start, "error": 100 - start}), file=metrics)
assert seed != BROKEN_SEED
print(json.dumps({"loss": lr * seed, "start": start}))
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    cluster = SecuredCluster(tmp_path_factory.mktemp("reruns"))
    try:
        cluster.start()
        cluster.start_worker("code", allow_code=True)
        yield cluster
    finally:
        cluster.close()


def answer(cluster, *words, code=0):
    return json.loads(cluster.cli("work", words[0], "--json", *words[1:], code=code).stdout)


def test_a_failed_sweep_goes_on_from_its_checkpoints_with_new_code(cluster, tmp_path):
    cluster.cli("config", "set", "queue.retention_s=1", role="admin")
    (tmp_path / "train.py").write_text(PROGRAM.replace("BROKEN_SEED", "3"))
    (tmp_path / "rows.csv").write_text("lr,seed\n2,1\n2,3\n1,1\n1,3\n")
    sweep = ("--id", "s", "--workdir", tmp_path, "--each", tmp_path / "rows.csv", "--max-attempts", 1, "--wait")
    cluster.cli("run", *sweep, "--", sys.executable, "train.py", "{lr}", "{seed}", code=3)
    before = answer(cluster, "show", "s-2")
    eventually(lambda: not cluster.get("n1", "/work/items?group=s").ok()["items"])

    (tmp_path / "train.py").write_text(PROGRAM.replace("BROKEN_SEED", "0"))
    added = answer(cluster, "rerun", "--group", "s", "--workdir", tmp_path, "--resume")["items"]
    assert [(row["work_id"], row["has_new_code"]) for row in added] == [("s-2.2", True), ("s-4.2", True)]
    cluster.cli("work", "wait", "--group", "s")
    table = answer(cluster, "compare", "--group", "s")
    starts = {row["work_id"]: row["start"] for row in table["items"]}
    assert starts == {"s-1": 0, "s-2.2": 30, "s-3": 0, "s-4.2": 30}
    assert table["reruns"]["s-2.2"] == {"rerun_of": "s-2", "changed": ["code"]}
    rows = {row["work_id"]: row for row in answer(cluster, "compare", "--group", "s", "--sort", "max.error")["items"]}
    assert (rows["s-2.2"]["min.error"], rows["s-2.2"]["max.error"]) == (70, 100), "the steps before the rerun count"
    assert "rerun with other code" in cluster.cli("work", "compare", "--group", "s").stdout
    assert answer(cluster, "retry", "--group", "s")["count"] == 0
    assert answer(cluster, "show", "s-2") == before
    assert "replaced_by s-2.2" in " ".join(cluster.cli("work", "show", "s-2").stdout.split())

    best, worst = answer(cluster, "compare", "--group", "s", "--over", "seed")["groups"]
    assert (best["parameters"], worst["parameters"], best["with_other_code"]) == ({"lr": 1}, {"lr": 2}, 1)
    # The losses are 1 and 3, and Student's quantile for one degree of freedom is 12.706.
    expected = {"mean": 2, "sd": 2**0.5, "low": 2 - 12.706, "high": 2 + 12.706, "count": 2}
    assert best["values"]["loss"] == pytest.approx(expected, abs=0.001)

    changed = ("--set", "lr=5", "--timeout-s", 99, "--cpus", 0.5)
    from_older = cluster.cli("work", "rerun", "--json", "s-2", *changed)
    assert "s-2.3 starts from s-2, and replaces the later rerun s-2.2" in from_older.stderr
    [again] = json.loads(from_older.stdout)["items"]
    assert "work rerun s-2.3 --resume" in cluster.cli("work", "wait", "s-2.3", code=3).stderr
    assert answer(cluster, "wait", again["work_id"], code=3)["timeout_s"] == 99, "it has the old code"
    reruns = answer(cluster, "compare", "--group", "s")["reruns"]
    assert reruns["s-2.3"]["changed"] == ["arguments", "limits", "requirements"] and "s-2.2" not in reruns
    assert "work rerun s-2.3 --workdir" in cluster.cli("work", "retry", "s-2.3").stderr


def test_show_says_that_an_items_files_were_deleted(cluster):
    cluster.cli("run", "--id", "freed", "--wait", "--", "sh", "-c", "echo freed > result.txt")
    assert "artifacts gone" not in cluster.cli("work", "show", "freed").stdout
    cluster.cli("delete", "--item", "freed", "--yes", role="admin")
    assert "artifacts gone deleted" in " ".join(cluster.cli("work", "show", "freed").stdout.split())


def test_a_rerun_does_not_wait_for_a_checkpoint_that_is_gone(cluster):
    program = ("sh", "-c", 'echo gone > "$RINGRAFT_CHECKPOINT_DIR/step"; exit 1')
    cluster.cli("run", "--id", "lost", "--max-attempts", 1, "--wait", "--", *program, code=3)
    [first, *_] = answer(cluster, "show", "lost")["checkpoint"]["files"]

    def is_refused():
        for path in cluster.directory.rglob(f"{first}*"):
            path.unlink(missing_ok=True)
        return cluster.get("n1", f"/data/file/{first}?anywhere=true").status == 404

    eventually(is_refused)
    assert "without --resume" in cluster.cli("work", "rerun", "lost", "--resume", code=2).stderr


def test_a_rerun_needs_a_finished_item_and_the_right_to_run_code(cluster):
    cluster.cli("run", "--id", "later", "--not-before", "+1h", "--", "true")
    cluster.cli("run", "--id", "after", "--group", "later", "--depends-on", "later", "--", "true")
    assert "work cancel later" in cluster.cli("work", "rerun", "later", code=2).stderr
    cluster.cli("work", "cancel", "later")
    cluster.cli("work", "wait", "after", code=3)
    assert "{lr}" in cluster.cli("work", "rerun", "later", "--set", "lr=1", code=2).stderr
    other_type = {"work_type": "sync", "group": "later", "rerun_of": {"work_id": "later"}}
    assert cluster.post_as("submitter", "/work/add", other_type).status == 422
    cluster.cli("work", "rerun", "--group", "later", "--", "echo", "mended")
    cluster.cli("work", "wait", "--group", "later")
    assert answer(cluster, "show", "after.2")["depends_on"] == ["later.2"]


def test_a_rerun_waits_for_the_rerun_of_a_dependency_in_another_group(cluster):
    cluster.cli("config", "set", "queue.retention_s=3600", role="admin")
    cluster.cli("run", "--id", "prepare", "--max-attempts", 1, "--", "false")
    cluster.cli("run", "--id", "use", "--depends-on", "prepare", "--wait", "--", "true", code=3)
    cluster.cli("work", "rerun", "prepare", "--not-before", "+1h", "--", "true")
    assert "replaces" not in cluster.cli("work", "rerun", "use").stderr
    waiting = answer(cluster, "show", "use.2")
    assert (waiting["state"], waiting["depends_on"]) == ("BLOCKED", ["prepare.2"])


def test_a_rerun_does_not_need_a_completed_dependency_in_the_queue(cluster):
    cluster.cli("run", "--id", "first", "--max-attempts", 1, "--", "false")
    cluster.cli("run", "--id", "second", "--depends-on", "first", "--wait", "--", "true", code=3)
    cluster.cli("config", "set", "queue.retention_s=1", role="admin")
    cluster.cli("work", "rerun", "first", "--", "true")
    cluster.cli("work", "wait", "first.2")
    eventually(lambda: not cluster.get("n1", "/work/items?prefix=first.2").ok()["items"])
    cluster.cli("work", "rerun", "second")
    assert answer(cluster, "wait", "second.2")["state"] == "COMPLETED"
