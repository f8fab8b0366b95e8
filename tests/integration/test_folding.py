"""A real loop whose items are folded within seconds: its counts on every voter, and after a restore."""

import pytest

from tests.integration.loops import SECRET, SECURED, Loops
from tests.waiting import eventually

pytestmark = pytest.mark.timeout(600)
BRIEF = ("--set", "queue.retention_s=1", "--set", "archive.fold_after_s=1")


@pytest.fixture
def clusters(tmp_path):
    made = []

    def make(name, voters):
        (tmp_path / name).mkdir()
        made.append(Loops(tmp_path / name, *BRIEF, voters=voters, environment=SECURED))
        made[-1].headers = {"Authorization": f"Bearer {SECRET}"}
        return made[-1]

    yield make
    for one in made:
        one.close()


def summary(cluster, node, loop):
    """What is left of a loop once all its games are folded; None before that."""
    rows = cluster.get(node, "/work/history?limit=1000").ok()["items"]
    if any(one["state"] == "COMPLETED" and one["work_type"] in ("selfplay", "evaluation") for one in rows):
        return None
    progress = cluster.get(node, "/training/progress?config=ever_2p").ok()
    return {
        "items": cluster.get(node, f"/work/groups?group={loop}").ok()["items"][0]["by_state"],
        "trainings": sum(one["work_type"] == "training" and one["state"] == "COMPLETED" for one in rows),
        "games": progress["games"]["total"],
        "ratings": [(one["model"], one["elo"]) for one in progress["models"]],
    }


def test_a_folded_loop_has_the_same_counts_and_ratings_on_every_voter_and_after_a_restore(clusters, tmp_path):
    cluster = clusters("original", 3)
    cluster.start()
    cluster.worker("w1", "--set", "worker.allow_code=true", "--set", "worker.slots=2", environment=SECURED)
    cluster.add_game("ever")
    loop = cluster.start_loop("ever", "endless=true")
    cluster.until(loop, lambda report: report["generation"] >= 2)
    cluster.cli("loop", "cancel", loop)
    eventually(lambda: not cluster.get(cluster.leader(), "/work/items").ok()["items"])
    cluster.catch_up()
    left = [eventually(lambda node=node: summary(cluster, node, loop)) for node in ("n1", "n2", "n3")]
    assert left[0] == left[1] == left[2] and any(elo is not None for _, elo in left[0]["ratings"])
    played = cluster.get("n1", "/datasets/ever_2p").ok()
    assert (left[0]["games"], left[0]["items"]["COMPLETED"]) == (
        played["games"],
        played["items"] + left[0]["trainings"],
    )
    assert "folded into totals" in cluster.get("n2", f"/work/item/{loop}.g1.play.0").body["detail"]

    cluster.cli("backup", "create", str(tmp_path / "backup"))
    copy = clusters("copy", 1)
    place = ("--data-dir", str(copy.directory / "n1"), "--node-id", "n1", "--peers", copy.peers)
    cluster.cli("backup", "restore", str(tmp_path / "backup"), *place)
    cluster.close()
    copy.start()
    assert summary(copy, "n1", loop) == left[0]
