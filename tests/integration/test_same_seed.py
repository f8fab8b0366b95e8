"""One seed gives the same models on real workers, through killed programs, workers and leaders."""

import json
import os
import shutil
import signal
import sys

import pytest

from tests.games.test_examples import EXAMPLES, need_module
from tests.integration.loops import SECRET, SECURED, Loops
from tests.waiting import eventually

pytestmark = pytest.mark.timeout(600)

HASHER = """
import hashlib, json, os, random, signal, sys
from pathlib import Path

def content(path):
    return Path(path).read_text() if os.path.isfile(path) else path

def kill_once(stage):
    try:
        Path(sys.argv[1], stage).unlink()
    except FileNotFoundError:
        return
    os.kill(os.getpid(), signal.SIGKILL)

for line in sys.stdin:
    item, result = json.loads(line), {}
    inputs = [item.get(name) for name in ("seed", "num_games", "first_game", "params", "total_games", "total_rows")]
    inputs += [content(item.get(name, "")) for name in ("model", "best_model", "candidate", "opponent")]
    if item["stage"] == "train":
        state = Path(item["state"], "state")
        assert not state.exists() or state.read_text() == content(item["model"])
        inputs += map(content, item["files"])
        by_time = sorted(Path(item["files_dir"]).iterdir(), key=lambda path: path.stat().st_mtime_ns)
        inputs += [(path.name, path.read_text()) for path in by_time]
        state.write_text(hashlib.sha256(repr(inputs).encode()).hexdigest())
    digest = hashlib.sha256(repr(inputs).encode()).hexdigest()
    if item["stage"] == "match":
        wins = sum(random.Random(digest).choices((0, 1), k=item["num_games"]))
        result = {"wins": wins, "draws": 0, "losses": item["num_games"] - wins}
    else:
        Path(item["out"], item["stage"]).write_text(digest)
    if item.get("model") or item.get("candidate") != item.get("opponent"):
        kill_once(item["stage"])
    print(json.dumps({"result": result}), flush=True)
"""
WORKER = ("--set", "worker.allow_code=true", "--set", "worker.lease_s=5", "--set", "worker.slots=2")


@pytest.fixture
def cluster(tmp_path):
    cluster = Loops(tmp_path, environment=SECURED)
    cluster.headers = {"Authorization": f"Bearer {SECRET}"}
    try:
        cluster.start().worker("w1", *WORKER, environment=SECURED)
        yield cluster
    finally:
        cluster.close()


def start(cluster, game, name, *settings):
    words = (f"board_type={game}", f"name={name}", "seed=7", "play_ahead=false", *settings)
    return cluster.cli("loop", "start", *words).stdout.strip()


def models_of(cluster, loop):
    status = cluster.until(loop, lambda status: status["state"] != "running")
    assert status["state"] == "done", status
    return [(entry["model"], entry["promoted"], entry.get("score")) for entry in status["history"]]


def kill_leader_and_worker(cluster, loop):
    cluster.until(loop, lambda status: status["history"])
    killed = (cluster.nodes[cluster.leader()], cluster.nodes["w1"])
    for node in killed:
        node.kill()
    for node in killed:
        node.start().wait_ready()


def test_a_program_that_hashes_its_inputs_trains_the_same_models(cluster, tmp_path):
    directory, kills = tmp_path / "game", tmp_path / "kills"
    stage = {"command": [sys.executable, "-S", "hasher.py", str(kills)], "warm": True}
    game = {"selfplay": stage, "train": stage | {"state": True}, "match": stage | {"parallel_games": 64}}
    directory.mkdir()
    kills.mkdir()
    (directory / "game.yaml").write_text(json.dumps({"name": "toy", **game}))
    (directory / "hasher.py").write_text(HASHER)
    cluster.cli("game", "add", str(directory))
    sizes = (
        "generations=3",
        "num_games=80",
        "games_per_item=20",
        "window_games=100",
        "final_games=2",
        "rating_share=0",
        "threshold=0.9",
    )
    calm = models_of(cluster, start(cluster, "toy", "calm", *sizes))

    cluster.worker("w2", *WORKER, environment=SECURED)
    for name in game:
        (kills / name).touch()
    loop = start(cluster, "toy", "rough", *sizes)
    kill_leader_and_worker(cluster, loop)
    assert models_of(cluster, loop) == calm and len(set(calm)) == 3
    assert list(kills.iterdir()) == []
    assert [is_promoted for _, is_promoted, _ in calm[:2]] == [True, False], "no training had a rejected model"


@pytest.mark.long
def test_alphazero_jax_trains_the_same_models(cluster, tmp_path):
    for name in ("flax", "mctx", "optax", "pgx"):
        need_module(name)
    cluster.cli("game", "add", str(shutil.copytree(EXAMPLES / "alphazero_jax", tmp_path / "game")))
    sizes = ("generations=3", "num_games=256", "games_per_item=64", "window_games=300", 'params={"steps": 20}')
    sizes += ("judge_games=64", "final_games=64", "rating_share=0")
    calm = models_of(cluster, start(cluster, "tictactoe_jax", "calm", *sizes))

    cluster.worker("w2", *WORKER, environment=SECURED)
    loop = start(cluster, "tictactoe_jax", "rough", *sizes)
    os.kill(eventually(lambda: cluster.programs("w2"))[0], signal.SIGKILL)
    kill_leader_and_worker(cluster, loop)
    assert models_of(cluster, loop) == calm and len(set(calm)) == 3
