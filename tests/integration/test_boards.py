"""A game with two boards and two numbers of players, with a real worker and the commands that a user types."""

import json
from pathlib import Path

import pytest

from tests.integration.loops import SECRET, SECURED, Loops

pytestmark = pytest.mark.timeout(600)

GAME = """
name: discs
players: [2, 3]
gate: false
boards:
  hex7: {shape: hex}
  square8: {shape: square}
setup: [sh, setup.sh, SETUPS]
selfplay: {command: [sh, play.sh, "{seed}", "{out}", "{model}", "{params.shape}{num_players}"]}
train: {command: [sh, train.sh, "{state}", "{files_list}", "{total_games}", "{out}", "{params.shape}{num_players}"]}
match: {command: [sh, match.sh, "{candidate}", "{opponent}", "{num_games}", "{params.shape}"]}
"""
SCRIPTS = {
    "setup.sh": 'echo ran >> "$1"',
    "play.sh": """cat "${3:-/dev/null}" > /dev/null; echo "$4 $1" > "$2/games" """,
    # A model lists each training that its state has seen: its board, the boards of its games, and the total of those.
    "train.sh": """echo $5 on $(cut -d' ' -f1 $(cat "$2") | sort -u) $3 >> "$1/log" && cp "$1/log" "$4/model" """,
    # The candidate wins all games on the hex board, and none on the other.
    "match.sh": """cat "$1" "$2" > /dev/null 2>&1; wins=0; [ $4 = hex ] && wins=$3
echo "{\\"wins\\": $wins, \\"draws\\": 0, \\"losses\\": $(($3 - wins))}" """,
}
SIZES = ("generations=1", "num_games=2", "games_per_item=6", "judge_games=6", "final_games=6")
PLAYED = {
    "discs.hex7_2p": "hex2",
    "discs.hex7_3p": "hex3",
    "discs.square8_2p": "square2",
    "discs.square8_3p": "square3",
}


@pytest.fixture
def discs(tmp_path):
    cluster = Loops(tmp_path, voters=1, environment=SECURED)
    cluster.headers = {"Authorization": f"Bearer {SECRET}"}
    try:
        (tmp_path / "game").mkdir()
        for name, text in {"game.yaml": GAME.replace("SETUPS", str(tmp_path / "setups")), **SCRIPTS}.items():
            (tmp_path / "game" / name).write_text(text)
        cluster.start().worker("w1", "--set", "worker.allow_code=true", "--set", "worker.slots=2", environment=SECURED)
        cluster.cli("game", "add", str(tmp_path / "game"))
        yield cluster
    finally:
        cluster.close()


def test_one_upload_trains_every_variant_and_a_fork_takes_its_state_to_another_board(discs, tmp_path):
    def trainings_of(name):
        path = discs.cli("model", "download", name, "--to", str(tmp_path / name)).stdout.strip()
        return Path(path).read_text().splitlines()

    rows = json.loads(discs.cli("loop", "start", "discs", "--all-variants", *SIZES, "--wait", "--json").stdout)["items"]
    assert {row["variant"]: row["state"] for row in rows} == dict.fromkeys(PLAYED, "done")
    for variant, board in PLAYED.items():
        assert trainings_of(f"{variant}@1") == [f"{board} on {board} 2"]
    assert (tmp_path / "setups").read_text() == "ran\n"

    discs.cli("loop", "start", "discs.square8:warm", "from=discs.hex7@1", "keep_settings=true", "--wait")
    assert trainings_of("discs.square8:warm@2") == ["hex2 on hex2 2", "square2 on square2 4"]
    assert discs.get("n1", "/datasets/discs.square8:warm").ok()["use"]["unused_games"] == 0
    details = discs.get("n1", "/models/discs.square8:warm/details").ok()["items"]
    assert {row["generation"]: row["settings"]["params.shape"] for row in details} == {1: "hex", 2: "square"}

    for run, wins in (("discs.hex7@1", 4), ("discs.square8:warm@1", 0)):
        sizes = ('opponents=["random"]', "num_games=4", "games_per_round=4")
        report = json.loads(discs.cli("gauntlet", "start", run, *sizes, "--wait", "--json").stdout)
        assert report["opponents"][0]["wins"] == wins
