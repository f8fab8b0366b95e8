"""A loop whose stages have the same warm command, on a real worker with one declared GPU."""

import json
import sys

import psutil
import pytest

from tests.integration.loops import SECRET, SECURED, Loops
from tests.waiting import eventually

pytestmark = pytest.mark.timeout(300)

PROGRAM = """
import json, os, sys
from pathlib import Path

for line in sys.stdin:
    item = json.loads(line)
    answer, trainings = None, None
    if item["stage"] == "selfplay":
        Path(item["out"], "games").write_text(item["work_id"])
    elif item["stage"] == "train":
        with Path(item["state"], "trainings").open("a") as file:
            file.write("x")
            trainings = file.tell()
        Path(item["out"], "model").write_text(item["work_id"])
    else:
        answer = {"wins": item["num_games"], "draws": 0, "losses": 0}
    with open(sys.argv[1], "a") as journal:
        print(json.dumps([os.getpid(), item["stage"], trainings]), file=journal)
    print(json.dumps({"result": answer}), flush=True)
"""


def test_one_process_serves_all_stages_and_ends_with_its_loop(tmp_path):
    journal = tmp_path / "journal"
    stage = {"command": [sys.executable, "-S", "stages.py", str(journal)], "warm": True}
    stage["requirements"] = {"gpu": {"count": 1}}
    game = {"name": "toy", "agents": ["random"], "selfplay": stage, "train": stage | {"state": True}, "match": stage}
    (tmp_path / "game").mkdir()
    (tmp_path / "game" / "game.yaml").write_text(json.dumps(game))
    (tmp_path / "game" / "stages.py").write_text(PROGRAM)
    cluster = Loops(tmp_path, voters=1, environment=SECURED)
    cluster.headers = {"Authorization": f"Bearer {SECRET}"}
    settings = {"allow_code": "true", "warm_idle_s": 0.001, "capabilities": '{"gpus": [{"name": "A", "vram_gb": 8}]}'}
    flags = [word for name, value in settings.items() for word in ("--set", f"worker.{name}={value}")]
    try:
        cluster.start().worker("w1", *flags, "--set", "worker.slots=2", environment=SECURED)
        cluster.cli("game", "add", str(tmp_path / "game"))
        cluster.cli("loop", "start", "toy", "generations=3", "num_games=16384", "games_per_item=16384", "--wait")
        pids, stages, trainings = zip(*map(json.loads, journal.read_text().splitlines()), strict=True)
        assert (len(set(pids)), set(stages)) == (1, {"selfplay", "train", "match"})
        assert list(filter(None, trainings)) == [1, 2, 3]
        eventually(lambda: not psutil.pid_exists(pids[0]))
    finally:
        cluster.close()
