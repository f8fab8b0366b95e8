"""Games count as they were delivered, from the program that plays them to the one that trains on them."""

import json

import pytest
import yaml

from tests.integration.loops import MATCH, SECRET, SECURED, Loops
from tests.waiting import eventually

COUNT = 'ls "$1" >"$2/model"; echo "{\\"got\\": $(cat "$1"/* | grep -c "^game ")}"'
"""A trainer that reports the games that it can read."""


@pytest.fixture
def cluster(tmp_path):
    found = Loops(tmp_path, voters=1, environment=SECURED)
    found.headers = {"Authorization": f"Bearer {SECRET}"}
    try:
        found.start().worker("w1", "--set", "worker.allow_code=true", environment=SECURED)
        yield found
    finally:
        found.close()


def add_game(cluster, play):
    stages = {
        "selfplay": (play, "{num_games}", "{seed}", "{out}"),
        "train": (COUNT, "{files_dir}", "{out}"),
        "match": (MATCH, "{candidate}", "{opponent}", "{num_games}"),
    }
    (directory := cluster.directory / "toy").mkdir()
    manifest = {"name": "toy"}
    for stage, (script, *arguments) in stages.items():
        (directory / f"{stage}.sh").write_text(script)
        manifest[stage] = {"command": ["sh", f"{stage}.sh", *arguments]}
    (directory / "game.yaml").write_text(yaml.safe_dump(manifest))
    cluster.cli("game", "add", str(directory))


def train_once(cluster, *words):
    """Return the games that the first training could read, and the use of games that the loop shows."""
    loop = cluster.cli("loop", "start", "toy", "judge_games=2", *words).stdout.strip()
    use = cluster.until(loop, lambda report: report["use"])["use"]
    cluster.cli("loop", "cancel", loop)
    work_id = json.loads(cluster.cli("model", "show", "toy@1", "--json").stdout)["work_id"]
    return cluster.get("n1", f"/work/item/{work_id}").ok()["result"]["got"], use


def test_the_trainer_gets_every_game_of_an_item_whose_files_were_packed(cluster):
    add_game(cluster, 'pad=$(printf %0230d 0); for n in $(seq $1); do echo "game $2 $n" >"$3/$n-$pad"; done')
    got, use = train_once(cluster, "generations=1", "num_games=230", "games_per_item=230")
    assert cluster.get("n1", "/datasets/toy_2p").ok()["files"] < 230
    assert (got, use["used_games"], use["unused_games"]) == (230, 230, 0)


def test_a_default_loop_trains_on_all_imported_games(cluster):
    add_game(cluster, 'for n in $(seq $1); do echo "game $2 $n"; done >"$3/games"')
    (old := cluster.directory / "old").mkdir()
    for number in range(100):
        (old / f"{number}.txt").write_text(f"game {number}\n")
    (old / "empty.txt").touch()
    (old / "games.viewer.jsonl").write_text("game for the viewer\n")
    assert (
        json.loads(cluster.cli("dataset", "import", "toy", str(old), "--games", "100", "--json").stdout)["files"] == 100
    )
    got, use = train_once(cluster, "generations=1", "num_games=4")
    assert (got, use["used_games"], use["unused_games"]) == (104, 104, 0)


@pytest.mark.parametrize("kind", ["endless=true", "generations=99"])
def test_a_machine_that_writes_empty_files_is_named_and_its_games_do_not_count(cluster, kind):
    cluster.worker("w2", "--set", "worker.allow_code=true", environment=SECURED)
    add_game(cluster, 'case "$3" in */w2/*) : ;; *) sleep 0.2; echo "game $2" ;; esac >"$3/games"')
    loop = cluster.cli("loop", "start", "toy", kind, "num_games=12", "games_per_item=1", "judge_games=2").stdout.strip()
    [problem] = eventually(
        lambda: [one for one in cluster.get("n1", "/problems").ok()["items"] if "0 bytes" in one["cause"]]
    )
    assert "w2" in problem["cause"] and "0 bytes" in cluster.cli("status").stdout
    assert cluster.until(loop, lambda report: report["use"])["state"] == "running"
    assert {one["node"] for one in cluster.get("n1", "/datasets/toy_2p/items").ok()["items"]} == {"w1"}
