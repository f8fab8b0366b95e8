"""A worker that has only a token, against a real voter: it spoils no more than the items that it was given."""

from contextlib import closing

import pytest

from tests.defences.secured_cluster import bearer
from tests.integration.loops import SECRET, SECURED, Loops
from tests.waiting import eventually

GOOD, EVIL = "ab" * 32, "ee" * 32
HEX = {"board_type": "hex5", "num_players": 2}


@pytest.fixture(scope="module")
def voter(tmp_path_factory):
    flags = ("--set", "quota.follow_ups_per_hour=5")
    with closing(Loops(tmp_path_factory.mktemp("strangers"), *flags, voters=1, environment=SECURED)) as cluster:
        cluster.headers = bearer(SECRET)
        cluster.start()
        cluster.stranger = bearer(token_of(cluster, role="worker", node_id="w9"))
        yield cluster


def token_of(voter, **fields):
    return voter.post("n1", "/admin/tokens", fields).ok()["token"]


def complete(voter, work_type, config, **fields):
    """Add an item, and let the stranger claim and complete it."""
    work_id = voter.add(work_type=work_type, config=config)
    claim = {"node_id": "w9", "work_types": [work_type]}
    item = voter.post("n1", "/work/claim", claim, headers=voter.stranger).ok()["work"]
    assert item["work_id"] == work_id
    body = {"work_id": work_id, "token": item["lease"]["token"], **fields}
    return voter.post("n1", "/work/complete", body, headers=voter.stranger)


def test_an_unrelated_item_leads_to_no_promotion(voter):
    gauntlet = {**HEX, "planner": "gauntlet", "candidate": EVIL, "promote": True}
    kinds = {"plan": gauntlet, "evaluation": {**HEX, "candidate": EVIL, "opponent": GOOD}, "selfplay": HEX}
    spawn = [{"work_type": kind, "config": config, "target_node": "w9"} for kind, config in kinds.items()]
    errors = complete(voter, "unrelated", {}, spawn=spawn).refused(422, "invalid_field")["errors"]
    assert [one["pointer"] for one in errors] == ["/spawn/0", "/spawn/1", "/spawn/2"]
    tournament = {**HEX, "planner": "tournament", "agents": [EVIL, GOOD]}
    answer = complete(voter, "plan", tournament, result={"promote": {"model": EVIL, "over": None}}).ok()
    assert {voter.item(name)["work_type"] for name in answer["spawned"]} == {"tournament"}
    assert voter.get("n1", "/models/hex5_2p").body.get("model") is None
    for name in (answer["then"], *answer["spawned"]):
        voter.post("n1", "/work/cancel", {"work_id": name}).ok()


def test_a_match_of_20_games_is_rated_as_20(voter):
    config = {"board_type": "hex8", "candidate": EVIL, "opponent": "random", "num_games": 20}
    complete(voter, "evaluation", config, result={"wins": 100_000, "draws": 0, "losses": 1}).ok()
    rows = eventually(lambda: voter.get("n1", "/elo/leaderboard?config=hex8_2p").body.get("items"))
    assert {row["games"] for row in rows} == {20}


def test_an_item_of_one_game_counts_as_one(voter):
    complete(voter, "selfplay", {"board_type": "hex11", "num_games": 1}, result={"sha256": EVIL, "games": 10**6}).ok()
    assert voter.get("n1", "/datasets/hex11_2p").ok()["games"] == 1


def test_status_names_a_worker_that_is_over_its_quota(voter):
    complete(voter, "fan", {}, spawn=[{"work_type": "tile"}] * 6).refused(413, "too_large")
    eventually(lambda: voter.get("n1", "/problems?subject=w9").ok()["items"])
    eventually(lambda: "quota.follow_ups_per_hour" in voter.cli("status").stdout)


def test_a_loop_runs_on_a_stranger_and_trains_only_on_the_trusted_worker(tmp_path):
    with closing(Loops(tmp_path, voters=1, environment=SECURED)) as voter:
        voter.headers = bearer(SECRET)
        voter.start().add_game("mine")
        code = ("--set", "worker.allow_code=true")
        (tmp_path / "token").touch(0o600)
        (tmp_path / "token").write_text(token_of(voter, role="worker", node_id="rented"))
        boast = ("--set", 'worker.capabilities={"labels": {"ringraft": "trusted"}}')
        voter.worker("rented", "--token-file", str(tmp_path / "token"), *code, *boast)
        needs = 'stage_requirements={"train": {"labels": {"ringraft": "trusted"}}}'
        loop = voter.start_loop("mine", "generations=2", "final_games=2", needs)
        voter.until(loop, lambda report: report.get("step") == "judge")
        voter.cli("token", "create", "worker", "--node-id", "home", "--trusted", "--out", str(tmp_path / "home.token"))
        voter.worker("home", "--token-file", str(tmp_path / "home.token"), *code, "--set", "worker.work_types=training")
        report = voter.until(loop, lambda report: report["state"] in ("done", "failed"))
        assert (report["state"], [one["promoted"] for one in report["history"]]) == ("done", [True, True])
        trainings = voter.get("n1", "/work/items?work_type=training").ok()["items"]
        assert {one["node_id"] for item in trainings for one in item["history"]} == {"home"}
