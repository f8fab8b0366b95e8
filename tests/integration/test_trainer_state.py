"""A run shaped like KataGo's: an endless loop without a gate, whose trainer has a state and exports directories."""

import json

import pytest

from ringraft.state.training.results import DIVERGED
from tests import forking
from tests.integration.cluster import Cluster
from tests.waiting import eventually

pytestmark = pytest.mark.timeout(300)

SECRET = "s" * 32
SECURED = {"RINGRAFT_AUTH__SECRET": SECRET}
GAME = """
name: toy
gate: false
params: {hold: ""}
selfplay: {command: [sh, play.sh, "{seed}", "{num_games}", "{out}", "{model}"], data: "*.bin"}
train: {command: [sh, train.sh, "{state}", "{files_list}", "{total_rows}", "{out}", "{params.hold}"]}
match: {command: [sh, match.sh, "{candidate}", "{opponent}", "{num_games}"]}
"""
SCRIPTS = {
    "play.sh": """set -e; [ -z "$4" ] || cat "$4/samples"; sleep 0.1
echo $1 > "$3/games.bin"; echo log > "$3/log.txt"; echo "{\\"rows\\": $(($2 * 10))}" """,
    # The two counters are written apart, so they differ in a state that is half of two trainings.
    "train.sh": """set -e; cd "$1"; [ -f begun ] || { echo 0 > begun; echo 0 > ended; echo 0 > samples; }
before=$(cat begun); [ $before = $(cat ended) ] || { echo '{"model": null, "run": "torn"}'; exit; }
echo $((before + 1)) > begun
if mv "$5" "$5.held" 2> /dev/null; then sleep 300; fi
echo $((before + 1)) > ended
model=null
if [ $before -gt 0 ]; then echo $3 > samples; mkdir "$4/net"; cp samples "$4/net"; model='"net"'; fi
printf '{"model": %s, "run": %d, "samples": %d, "window": %d, "path": "%s"}\\n' \\
    $model $before $(cat samples) $(wc -l < "$2") "$(pwd -P)" """,
    "match.sh": """strength() { cat "$1/samples" 2> /dev/null || echo 0; }
wins=$(($(strength "$1") > $(strength "$2") ? $3 : 0))
echo "{\\"wins\\": $wins, \\"draws\\": 0, \\"losses\\": $(($3 - wins))}" """,
}


def answer(cluster, *words):
    addresses = ",".join(node.url for name, node in cluster.nodes.items() if name.startswith("n"))
    environment = forking.clean_environment() | {"RINGRAFT_ADDR": addresses, "RINGRAFT_TOKEN": SECRET}
    ran = forking.run("ringraft", *map(str, words), "--json", environment=environment)
    assert ran.returncode == 0, ran.stderr
    return json.loads(ran.stdout)


@pytest.fixture
def toy(tmp_path):
    cluster = Cluster(tmp_path, environment=SECURED)
    cluster.headers = {"Authorization": f"Bearer {SECRET}"}
    try:
        (tmp_path / "game").mkdir()
        for name, text in {"game.yaml": GAME, **SCRIPTS}.items():
            (tmp_path / "game" / name).write_text(text)
        settings = ("--set", "worker.allow_code=true", "--set", "worker.slots=2", "--set", "worker.lease_s=5")
        cluster.start().worker("w1", *settings, environment=SECURED)
        answer(cluster, "game", "add", tmp_path / "game")
        yield cluster
    finally:
        cluster.close()


def trainings(cluster):
    """The results of the completed trainings, oldest first."""
    found = cluster.get("n1", "/work/items?work_type=training&state=COMPLETED").body.get("items", [])
    return [item["result"] for item in sorted(found, key=lambda item: item["finished_at"])]


def test_the_state_continues_past_a_full_window_through_a_killed_leader_and_a_killed_trainer(toy, tmp_path):
    sizes = ("num_games=4", "games_per_item=2", "window_games=6", f"params={json.dumps({'hold': f'{tmp_path}/hold'})}")
    loop = answer(toy, "loop", "start", "board_type=toy", "endless=true", *sizes)["id"]
    eventually(lambda: len(trainings(toy)) >= 3)
    (tmp_path / "hold").touch()
    eventually((tmp_path / "hold.held").exists)
    before, killed = len(trainings(toy)), (toy.nodes[toy.leader()], toy.nodes["w1"])
    for node in killed:
        node.kill()
    for node in killed:
        node.start().wait_ready()
    eventually(lambda: len(trainings(toy)) >= before + 2)
    answer(toy, "loop", "cancel", loop)

    results = trainings(toy)
    assert [one["run"] for one in results] == list(range(len(results)))
    assert [one["model"] is None for one in results] == [True] + [False] * (len(results) - 1)
    samples = [one["samples"] for one in results]
    assert samples == sorted(set(samples)) and [one["window"] for one in results[1:]] == [3] * (len(results) - 1)
    assert len({one["path"] for one in results}) == 1
    first, last = results[1]["model"], results[-1]["model"]
    match = ("evaluation", "board_type=toy", f"candidate={last}", f"opponent={first}", "num_games=2")
    name = answer(toy, "work", "add", *match)["work_id"]
    assert eventually(lambda: toy.item(name)["result"])["wins"] == 2

    assert answer(toy, "model", "download", first, "--to", tmp_path / "got")["path"] == str(tmp_path / "got" / "net")
    assert (tmp_path / "got" / "net" / "samples").read_text() == f"{samples[1]}\n"
    answer(toy, "model", "promote", "toy_2p", tmp_path / "got" / "net")
    assert answer(toy, "model", "download", "toy", "--to", tmp_path / "best")["model"] == first
    assert answer(toy, "dataset", "import", "toy:b", "--model", tmp_path / "got" / "net")["model"] == first


CARELESS = """
name: careless
params: {loss: 1}
selfplay: {command: [sh, -c, 'echo $1 > "$0/games"', "{out}", "{seed}"]}
train: {command: [sh, train.sh, "{state}", "{out}", "{params.loss}", "{files_list}"], max_attempts: 2}
"""
CARELESS_TRAIN = """echo $3 >> "$1/losses"; cp "$1/losses" "$2/model"
echo "{\\"loss\\": $3, \\"so_far\\": \\"$(xargs < "$1/losses")\\"}" """


def test_a_trainer_must_open_only_new_games_and_a_diverged_one_leaves_the_state_alone(toy, tmp_path):
    (tmp_path / "game" / "game.yaml").write_text(CARELESS)
    (tmp_path / "game" / "train.sh").write_text(CARELESS_TRAIN)
    answer(toy, "game", "add", tmp_path / "game")

    def finished(work_type, loss=1):
        item = {"work_type": work_type, "config": {"board_type": "careless", "params": {"loss": loss}}}
        item |= {"game_dataset": {"window_games": 1000}} if work_type == "training" else {}
        name = toy.post("n1", "/work/add", item).ok()["work_id"]
        eventually(lambda: toy.item(name)["state"] in ("COMPLETED", "FAILED"))
        return toy.item(name)

    finished("selfplay")
    assert finished("training")["result"]["unread_inputs"] == ["games"]
    diverged = finished("training", "nan")
    assert [entry["reason"].startswith(f"{DIVERGED}loss is nan") for entry in diverged["history"]] == [True, True]
    again = finished("training")["result"]
    assert again["so_far"] == "1 1" and "unread_inputs" not in again
    finished("selfplay")
    assert finished("training")["result"]["unread_inputs"] == ["games"]
