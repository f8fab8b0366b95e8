"""When a real worker stops an engine of continuous self-play, and what that costs."""

import json
import signal

import pytest

from tests.integration.test_continuous import NEVER_TRAINS, go  # noqa: F401
from tests.waiting import eventually, leave_time

pytestmark = pytest.mark.timeout(600)

SLOW_TO_STOP = """
note("slow")
while not signals:
    time.sleep(0.05)
note("signalled")
while not journal.with_name("may_exit").exists():
    time.sleep(0.05)
"""


@pytest.mark.long
def test_matches_take_turns_on_the_rest_of_a_card_and_the_engine_plays_on(go):  # noqa: F811
    go.add_engine(requirements={"gpu": {"count": 0.75}})
    card = {"gpus": [{"name": "card", "vram_gb": 24}]}
    go.player("w1", f"worker.capabilities={json.dumps(card)}", types=("selfplay", "evaluation"), slots=4)
    go.player("w2", types=("training",))
    sizes = ("num_games=10", "gate=true", "judge_games=12", "games_per_item=2", "lead_games=0")
    go.loop("go", "endless=true", *sizes, 'stage_requirements={"match": {"gpu": {"count": 0.25}}}')
    eventually(lambda: len(go.events("model")) >= 2 or go.events("end"))

    assert len(go.events("start")) == 1 and not go.events("end")
    assert len(go.items("COMPLETED", "evaluation")) >= 7


def test_the_last_files_count_if_the_next_item_arrives_while_the_worker_stops(go):  # noqa: F811
    go.add_engine()
    worker = go.player("w1")
    go.loop("go", *NEVER_TRAINS)
    go.await_reports(1)
    go.nodes["n1"].signal(signal.SIGSTOP)
    leave_time(2, for_="the worker to ask for its next item")
    go.order(SLOW_TO_STOP)
    eventually(lambda: go.events("slow"))
    worker.signal(signal.SIGTERM)
    go.nodes["n1"].signal(signal.SIGCONT)
    eventually(lambda: go.events("signalled"))
    leave_time(2, for_="the answer to arrive")
    (go.directory / "may_exit").touch()

    assert worker.wait() == 0
    assert go.events("end") and go.games() == 2 * len(go.events("file"))


@pytest.mark.long
def test_a_stopping_worker_waits_for_the_slow_upload_of_an_engine_that_it_had_to_kill(go):  # noqa: F811
    go.add_engine(grace_s=1, report_s=600)
    worker = go.player("w1", "worker.drain_s=1")
    go.loop("go", *NEVER_TRAINS)
    go.order(SLOW_TO_STOP)
    eventually(lambda: go.events("slow"))
    go.nodes["n1"].signal(signal.SIGSTOP)
    worker.signal(signal.SIGTERM)
    eventually(lambda: go.events("signalled"))
    leave_time(10, for_="the upload to outlast the grace period")
    go.nodes["n1"].signal(signal.SIGCONT)

    assert worker.wait() == 0
    assert go.games() == 2 * len(go.events("file")) > 0


@pytest.mark.long
def test_an_engine_outlives_a_change_to_another_file_and_its_kill_is_reported(go):  # noqa: F811
    game = go.add_engine(files=["engine_program.py"], grace_s=1)
    go.player("w1")
    loop = go.loop("go", *NEVER_TRAINS)
    go.await_reports(1)
    (game / "train.sh").write_text("# A comment.")
    assert "restarts 0 of 1 running engine" in go.cli("game", "add", str(game)).stdout
    eventually(lambda: any(item["game"]["version"] == 2 for item in go.items("COMPLETED")))
    go.order(SLOW_TO_STOP)
    eventually(lambda: go.events("slow"))
    go.cli("loop", "pause", loop)
    eventually(lambda: any("raise selfplay.grace_s" in str(item["result"]) for item in go.items("COMPLETED")))

    assert len(go.events("start")) == 1
    assert "1 had to be killed" in go.cli("loop", "status", loop).stdout
