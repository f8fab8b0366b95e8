"""A fork, and a second trainer that takes over, with a real worker and the commands that a user types."""

import json
from pathlib import Path

import pytest

from tests.integration.loops import SECRET, SECURED, Loops

pytestmark = pytest.mark.timeout(600)

GAME = """
name: toy
gate: false
params: {net: small}
selfplay: {command: [sh, play.sh, "{seed}", "{out}", "{model}"]}
train: {command: [sh, train.sh, "{state}", "{files_list}", "{total_rows}", "{out}", "{params.net}"]}
match: {command: [sh, match.sh, "{candidate}", "{opponent}", "{num_games}"]}
"""
SCRIPTS = {
    "play.sh": """(echo $1; cat "${3:-/dev/null}") > "$2/games"; echo '{"rows": 10}'""",
    # A model lists the trainings that its state has seen.
    "train.sh": """cat $(cat "$2") > /dev/null && echo "$5 $3" >> "$1/log" && cp "$1/log" "$4/model" """,
    "match.sh": """cat "$1" "$2" > /dev/null 2>&1; echo "{\\"wins\\": $3, \\"draws\\": 0, \\"losses\\": 0}" """,
}
SIZES = ("num_games=2", "games_per_item=2", "judge_games=2", "final_games=2")


@pytest.fixture
def toy(tmp_path):
    cluster = Loops(tmp_path, voters=1, environment=SECURED)
    cluster.headers = {"Authorization": f"Bearer {SECRET}"}
    try:
        (tmp_path / "game").mkdir()
        for name, text in {"game.yaml": GAME, **SCRIPTS}.items():
            (tmp_path / "game" / name).write_text(text)
        cluster.start().worker("w1", "--set", "worker.allow_code=true", "--set", "worker.slots=2", environment=SECURED)
        cluster.cli("game", "add", str(tmp_path / "game"))
        yield cluster
    finally:
        cluster.close()


def test_a_fork_and_a_larger_network_go_on_from_another_run(toy, tmp_path):
    def start(name, *words):
        return toy.cli("loop", "start", "board_type=toy", f"name={name}", *SIZES, *words).stdout.strip()

    def trainings_of(name):
        path = toy.cli("model", "download", name, "--to", str(tmp_path / name)).stdout.strip()
        return Path(path).read_text().splitlines()

    toy.until(start("a", "generations=2"), lambda status: status["state"] == "done")
    big = start("big", "games_from=a", "endless=true", "lead_games=2", 'params={"net": "large"}')
    fork = start("b", "from=a@1", "generations=1", 'params={"net": "other"}')
    toy.until(fork, lambda status: status["state"] == "done")
    assert trainings_of("b@2") == [*trainings_of("a@1"), "other 20"] == ["small 10", "other 20"]

    assert toy.until(big, lambda status: status["generation"] == 1)["games"] == 0
    toy.cli("loop", "set", "toy:big", "games_from=null")
    toy.cli("dataset", "delete", "toy:a", "--yes")
    toy.until(big, lambda status: status["generation"] >= 2)
    toy.cli("loop", "cancel", big[5:11])
    assert trainings_of("big@2") == ["large 20", "large 30"]
    promoted = json.loads(toy.cli("model", "promote", "toy:big@1", "--json").stdout)
    assert toy.get("n1", f"/models/{promoted['config']}").ok()["generation"] == 1

    (tmp_path / "game" / "train.sh").write_text("exit 1")
    toy.cli("game", "add", str(tmp_path / "game"))
    assert "version 1 replaces version 2" in toy.cli("game", "restore", "toy", "1").stderr
    assert [line.split()[0] for line in toy.cli("game", "versions", "toy").stdout.splitlines()[1:]] == ["2", "1"]
