"""A run is exported from one real cluster, and another continues it from that directory alone."""

import csv
import json
import shlex
import shutil
from pathlib import Path

import pytest

from tests import forking
from tests.integration.cluster import Cluster

pytestmark = pytest.mark.timeout(300)

SECRET = "s" * 32
SECURED = {"RINGRAFT_AUTH__SECRET": SECRET}
GAME = """
name: toy
params: {rate: 1}
selfplay: {command: [sh, play.sh, "{seed}", "{out}"]}
train: {command: [sh, train.sh, "{state}", "{params.rate}", "{out}"]}
match: {command: [sh, match.sh, "{num_games}"]}
"""
TRAIN = """echo step >> "$1/steps"; echo "version VERSION, rate $2, step $(wc -l < "$1/steps")" > "$3/net" """
SCRIPTS = {
    "play.sh": """echo "$1" > "$2/games" """,
    "match.sh": """echo "{\\"wins\\": $1, \\"draws\\": 0, \\"losses\\": 0}" """,
}
SIZES = ("num_games=2", "games_per_item=2", "judge_games=2", "final_games=2", "rating_share=0")


@pytest.fixture
def clusters(tmp_path):
    made = []
    try:
        for name in ("old", "new"):
            (tmp_path / name).mkdir()
            made.append(Cluster(tmp_path / name, voters=1, environment=SECURED))
            made[-1].headers = {"Authorization": f"Bearer {SECRET}"}
            made[-1].start().worker("w1", "--set", "worker.allow_code=true", environment=SECURED)
        yield made
    finally:
        for cluster in made:
            cluster.close()


def cli(cluster, *words, code=0):
    environment = forking.clean_environment() | {"RINGRAFT_ADDR": cluster.nodes["n1"].url, "RINGRAFT_TOKEN": SECRET}
    ran = forking.run("ringraft", *map(str, words), environment=environment)
    assert ran.returncode == code, ran.stderr
    return ran


def answer(cluster, *words):
    return json.loads(cli(cluster, *words, "--json").stdout)


def add_version(cluster, directory, version):
    directory.mkdir(exist_ok=True)
    for name, text in {"game.yaml": GAME, "train.sh": TRAIN.replace("VERSION", str(version)), **SCRIPTS}.items():
        (directory / name).write_text(text)
    return answer(cluster, "game", "add", directory)["bundle"]


def table(text):
    return list(csv.DictReader(text.splitlines()))


def ratings(cluster):
    """Return each agent's Elo, and the keys of the rating results. A leaderboard's games include those of gates."""
    elo = {row["agent"]: round(row["elo"]) for row in answer(cluster, "elo", "leaderboard", "toy")["items"]}
    return elo, sorted(row["key"] for row in answer(cluster, "elo", "export", "toy")["items"])


def test_another_cluster_continues_a_run_from_its_export(clusters, tmp_path):
    old, new = clusters
    export = tmp_path / "export"
    add_version(old, tmp_path / "game", 1)
    cli(old, "loop", "start", "toy", "generations=2", *SIZES, "--wait")
    cli(old, "model", "rollback", "toy@1")
    assert answer(old, "dataset", "export", "toy", "--to", export)["versions"] == 1
    (export / "README.md").write_text("My run")
    bundle = add_version(old, tmp_path / "game", 2)
    cli(old, "loop", "start", "toy", "generations=1", 'params={"rate": 7}', *SIZES, "--wait")
    add_version(old, tmp_path / "game", 3)
    first_model = next((export / "models").glob("*/*"))
    before = first_model.stat().st_ino
    done = answer(old, "dataset", "export", "toy", "--to", export)

    assert (done["generations"], done["models"], done["versions"], done["warnings"]) == (3, 3, 3, [])
    assert first_model.stat().st_ino == before and (export / "README.md").read_text() == "My run"
    rows = table((export / "generations.csv").read_text())
    assert [(export / row["file"]).read_text() for row in rows] == [
        "version 1, rate 1, step 1\n",
        "version 1, rate 1, step 2\n",
        "version 2, rate 7, step 2\n",
    ]
    facts = [(row["version"], row["settings.params.rate"], row["is_abandoned"], row["is_best"]) for row in rows]
    assert facts == [("1", "1", "false", "false"), ("1", "1", "true", "false"), ("2", "7", "false", "true")]
    assert rows[2]["elo"] and "version 1," in (export / "code/1/train.sh").read_text()
    keys = [row["key"] for row in table((export / "results.csv").read_text())]
    assert keys == [row["key"] for row in answer(old, "elo", "export", "toy")["items"]]
    old_ratings = ratings(old)
    assert answer(old, "dataset", "import", "toy:copy", export)["rating_games"] == 0
    assert ratings(old) == old_ratings

    export = shutil.move(export, tmp_path / "published run")
    refused = cli(new, "dataset", "import", "toy", export, code=2).stderr
    assert "code/2" in refused, "the code of its last generation, not the game's newest"
    assert answer(new, "game", "add", f"{export}/code/2")["bundle"] == bundle
    done, again = (answer(new, "dataset", "import", "toy", export) for _ in range(2))
    assert (done["generations"], done["warnings"]) == (2, [])
    assert done["games"] and done["rating_games"] and (again["games"], again["rating_games"]) == (0, 0)
    assert ratings(new) == old_ratings
    listed = table(cli(new, "model", "list", "toy", "-o", "csv").stdout)
    assert [(row["generation"], row["model"]) for row in listed] == [
        (row["generation"], row["model"]) for row in rows[::2]
    ]

    cli(new, *shlex.split(done["next"])[1:], "--wait")
    answer(new, "dataset", "export", "toy", "--to", tmp_path / "later")
    newest = table((tmp_path / "later/generations.csv").read_text())[-1]
    assert (newest["generation"], newest["parent_generation"]) == ("4", "3")
    assert (tmp_path / "later" / newest["file"]).read_text() == "version 2, rate 7, step 3\n"
    assert answer(old, "dataset", "import", "toy:back", tmp_path / "later")["rating_games"]
    assert ratings(old) == ratings(new), "the results that come back count once"
    for path in filter(Path.is_file, (tmp_path / "later").rglob("*")):
        assert SECRET.encode() not in path.read_bytes()
