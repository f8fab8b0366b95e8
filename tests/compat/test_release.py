"""Data that release f2d95dc stored still opens, and its public names still exist.

``record_release.py`` recorded the files.
"""

from __future__ import annotations

import json
import sys
import tarfile
from pathlib import Path

import pytest

from ringraft.rescue.backup import check, state_chunks
from ringraft.rescue.recover import StoppedNode
from ringraft.state.machine import StateMachine
from tests.compat.public_names import REQUIRED, metric_names, public_names
from tests.integration.backup_kit import ringraft
from tests.integration.cluster import Cluster, eventually

RELEASE = Path(__file__).parent / "f2d95dc"
EXPECTED = json.loads((RELEASE / "expected.json").read_text())
NAMES = json.loads((RELEASE / "names.json").read_text())
LIVE = ("metrics of ", "executor ")
"""The subjects in ``NAMES`` that can be checked only with running nodes."""
CHANGING = (
    "/expires_at",
    "/expires_in_s",
    "/campaigns/games/why",
    "/models/hex8_2p/nodes",
    "/work/shares/items/0/items",
)
"""Fields that depend on the current time or on which nodes are up, and a count that the offline add changes."""
READS = [path for path in EXPECTED if path.startswith("/")]
SECRET = ("--set", f"auth.secret={EXPECTED['secret']}")
AS_RECORDED = ("--set", "data.copies=1", "--set", "campaign.pending_high=1", "--set", "campaign.pending_low=0")


def unpacked(directory):
    with tarfile.open(RELEASE / "data.tar.xz") as archive:
        for member in archive:
            # The recorded process id may be another process's here.
            if member.isfile() and not member.name.endswith("/process.json"):
                (directory / member.name).parent.mkdir(parents=True, exist_ok=True)
                (directory / member.name).write_bytes(archive.extractfile(member).read())
    return directory


def differences(old, new, path=""):
    """Yield each path where ``new`` lacks or contradicts ``old``. Additional fields are allowed."""
    if isinstance(old, dict) and isinstance(new, dict):
        for key in old:
            yield from differences(old[key], new.get(key, "(absent)"), f"{path}/{key}")
    elif isinstance(old, list) and isinstance(new, list) and len(old) == len(new):
        for number, pair in enumerate(zip(old, new, strict=True)):
            yield from differences(*pair, f"{path}/{number}")
    elif old != new and not path.endswith(CHANGING):
        yield f"{path}: {old!r} became {new!r}"


def breaking_changes(old, new):
    for subject, facts in old.items():
        if subject not in new:
            yield f"{subject} is gone"
            continue
        for fact in sorted(set(facts) - set(new[subject])):
            if not fact.startswith(REQUIRED):
                yield f"{subject} lost {fact}"
        for fact in sorted(set(new[subject]) - set(facts)):
            if fact.startswith(REQUIRED):
                yield f"{subject} now {fact}"


def test_every_public_name_still_exists():
    recorded = {subject: facts for subject, facts in NAMES.items() if not subject.startswith(LIVE)}
    assert list(breaking_changes(recorded, public_names(recorded))) == []


def test_a_removal_or_a_new_required_argument_would_be_noticed():
    old = {"a": ["x", "requires y"], "b": []}
    assert list(breaking_changes(old, {"a": ["new", "requires z"]})) == ["a lost x", "a now requires z", "b is gone"]


def test_the_log_and_the_backup_give_the_state_that_the_release_read(tmp_path):
    stopped = StoppedNode(unpacked(tmp_path) / "n1")
    stopped.close()
    assert stopped.machine.digest() == EXPECTED["directory_digest"]
    assert check(tmp_path / "queue.backup").archived > 0
    assert StateMachine.restore(state_chunks(tmp_path / "queue.backup")).digest() == EXPECTED["backup_digest"]


def assert_answers_as_recorded(cluster):
    found = [line for path in READS for line in differences(EXPECTED[path], cluster.get("n1", path).ok(), path)]
    assert not found, "\n".join(found)
    alice = cluster.get("n1", "/whoami", headers={"Authorization": f"Bearer {EXPECTED['token']}"}).ok()
    assert alice["name"] == "submitter:alice"
    repeat = cluster.post("n1", "/work/add", {"work_id": "running", "work_type": "running"}, key="key-running").ok()
    assert repeat["work_id"] == "running"


@pytest.fixture
def cluster(tmp_path):
    found = Cluster(unpacked(tmp_path), *SECRET, *AS_RECORDED, voters=1)
    found.headers = {"Authorization": f"Bearer {EXPECTED['secret']}"}
    yield found
    found.close()


def test_a_voter_and_a_worker_resume_from_their_data_directories(cluster):
    assert_answers_as_recorded(cluster.start())
    assert cluster.item("after-the-snapshot")["state"] == "PENDING"
    model = EXPECTED["/work/item/trained"]["result"]["model"]
    assert cluster.get("n1", f"/data/file/{model}").raw == b"the weights of a model"
    # The offline add is submitted if the recording is recent. Otherwise it is listed as expired.
    eventually(
        lambda: (
            cluster.get("n1", "/work/item/kept-locally").status == 200
            or b"expired" in cluster.get("n1", "/work/local").raw
        )
    )

    executors = json.dumps({"ran": {"command": [sys.executable, "-c", EXPECTED["program"]]}})
    cluster.worker("w1", *SECRET, "--set", f"worker.executors={executors}", "--set", "worker.work_types=ran")
    work_id = cluster.add(work_type="ran")
    eventually(lambda: cluster.item(work_id)["state"] == "COMPLETED")
    spooled = cluster.item("spooled")
    assert (spooled["state"], spooled["result"]) == ("COMPLETED", EXPECTED["/work/item/ran"]["result"])
    output = EXPECTED["/work/item/ran"]["artifacts"][0]["sha256"]
    assert cluster.get("w1", f"/data/file/{output}").raw == b"an output file"

    assert cluster.claim("pending") == []  # It needs a GPU: a refusal gives its metric a sample.
    seen = cluster.item(work_id)["result"]
    live = {f"metrics of {name}": metric_names(cluster.get(name, "/metrics").raw.decode()) for name in cluster.nodes}
    live |= {"executor variables": seen["variables"], "executor item file": seen["item"]}
    recorded = {subject: facts for subject, facts in NAMES.items() if subject.startswith(LIVE)}
    assert list(breaking_changes(recorded, live)) == []


def test_a_cluster_is_restored_from_the_backup(cluster, tmp_path):
    (tmp_path / "n1").rename(tmp_path / "lost")
    words = ("--data-dir", str(tmp_path / "n1"), "--node-id", "n1", "--peers", cluster.peers)
    ringraft("backup", "restore", str(tmp_path / "queue.backup"), *words)
    assert_answers_as_recorded(cluster.start())
