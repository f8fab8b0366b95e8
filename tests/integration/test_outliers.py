"""A gauntlet on three workers, one of which loses every game."""

import json

import yaml

from tests.integration.loops import SECRET, SECURED, Loops
from tests.waiting import eventually

MATCH = """case "$PWD" in */w3/*) wins=0 ;; *) wins=$((12 + $2 % 4)) ;; esac
touch {gate}/"$(echo "$PWD" | grep -o '/w[123]/' | tail -n 1 | tr -d /)"
until [ -e {gate}/w1 ] && [ -e {gate}/w2 ] && [ -e {gate}/w3 ]; do sleep 0.1; done
echo "{{\\"wins\\": $wins, \\"draws\\": 0, \\"losses\\": $(($1 - wins))}}"
"""


def test_a_faulty_worker_is_set_aside_and_listed_and_every_voter_follows_its_distrust(tmp_path):
    cluster, game = Loops(tmp_path, environment=SECURED), tmp_path / "duel"
    cluster.headers = {"Authorization": f"Bearer {SECRET}"}
    game.mkdir()
    (tmp_path / "gate").mkdir()
    (game / "match.sh").write_text(MATCH.format(gate=tmp_path / "gate"))
    command = ["sh", "match.sh", "{num_games}", "{seed}", "{candidate}", "{opponent}"]
    (game / "game.yaml").write_text(
        yaml.safe_dump({"name": "duel", "agents": ["a", "b"], "match": {"command": command}})
    )

    def rated_games():
        cluster.catch_up("n1", "n2", "n3")
        return {cluster.get(name, "/elo/leaderboard").ok()["items"][0]["games"] for name in ("n1", "n2", "n3")}

    try:
        cluster.start()
        for name in ("w1", "w2", "w3"):
            cluster.worker(name, "--set", "worker.allow_code=true", "--set", "worker.slots=1", environment=SECURED)
        cluster.cli("game", "add", str(game))
        words = "board_type=duel", "candidate=b", 'opponents=["a"]', "num_games=480", "games_per_round=480"
        report = json.loads(cluster.cli("gauntlet", "start", *words, "--wait", "--json").stdout)
        lost = report["set_aside"]["w3"]
        assert (report["decision"], report["games"], list(report["set_aside"])) == ("better", 480, ["w3"])
        eventually(lambda: cluster.get("n1", "/problems?subject=w3").ok()["items"])
        assert "ringraft node ban w3" in " ".join(cluster.cli("status").stdout.split())
        assert "results differ" in cluster.cli("elo", "workers").stdout and rated_games() == {480}
        rows = cluster.get("n2", "/elo/history").ok()["items"]
        assert {(row["node"], row["is_set_aside"]) for row in rows} == {("w1", False), ("w2", False), ("w3", True)}
        assert f"ratings: included {lost} games" in cluster.cli("node", "unban", "w3").stderr
        assert rated_games() == {480 + lost}
        assert f"ratings: excluded {lost} games" in cluster.cli("node", "ban", "w3").stderr
        assert rated_games() == {480}
    finally:
        cluster.close()
