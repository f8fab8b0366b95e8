"""Continuous self-play at its limits: slow transfers, hangs, and a trial."""

import hashlib
import itertools
import json
import subprocess
import sys
from contextlib import closing

import psutil
import pytest

from ringraft.base import bundle
from tests import forking
from tests.integration.engine_worker import SILENCE_S
from tests.integration.loops import SECRET, SECURED
from tests.integration.test_continuous import NEVER_TRAINS, Engines
from tests.run.test_trial import PROGRAM as TRIAL
from tests.waiting import eventually

pytestmark = pytest.mark.timeout(600)

NEVER_PLAYS = ["sh", "-c", "sleep 1000", "{models_dir}", "{out}"]
LARGE_FILE = """Path(out, "large.sgf").write_bytes(bytes(200_000)); print('{"file": "large.sgf"}')"""


@pytest.fixture
def go(tmp_path):
    with closing(Engines(tmp_path, voters=1, environment=SECURED)) as cluster:
        cluster.headers = {"Authorization": f"Bearer {SECRET}"}
        yield cluster.start()


def limited_player(go):
    flags = ("--set", "worker.allow_code=true", "--set", "worker.slots=1", "--set", 'worker.work_types=["selfplay"]')
    go.worker("w1", *flags, environment=SECURED, within=["tests.integration.engine_worker"])


def promote(go, number):
    model = f"{number} by hand".encode()
    sha256 = hashlib.sha256(model).hexdigest()
    go.send("n1", "PUT", f"/data/file/{sha256}", raw=model, headers={"Content-Type": "application/octet-stream"}).ok()
    go.post("n1", "/models", {"config": "go_2p", "model": sha256}).ok()


def is_suspended(go):
    return psutil.Process(go.events("start")[0]["pid"]).status() == psutil.STATUS_STOPPED


def finish_with_one_engine(go, loop):
    go.await_reports(3)
    go.cli("loop", "pause", loop)
    eventually(lambda: go.events("end") and go.games() == 2 * len(go.events("file")))
    assert len(go.events("start")) == 1


def test_a_slow_upload_suspends_the_engine_and_status_says_so(go):
    go.add_engine()
    (hold := go.directory / "uploads").touch()
    limited_player(go)
    loop = go.loop("go", *NEVER_TRAINS)
    eventually(lambda: go.events("start") and is_suspended(go))
    eventually(lambda: "selfplay is suspended" in " ".join(go.cli("status").stdout.split()))
    hold.unlink()
    finish_with_one_engine(go, loop)
    assert "suspended" not in go.cli("status").stdout


def test_an_engine_whose_next_item_waits_for_its_model_cannot_fill_the_disk(go):
    go.add_engine()
    limited_player(go)
    loop = go.loop("go", *NEVER_TRAINS)
    go.await_reports(1)
    (hold := go.directory / "downloads").touch()
    promote(go, 1)
    eventually(lambda: any(item["config"].get("model") for item in go.items("ASSIGNED") + go.items("RUNNING")))
    go.order(LARGE_FILE)
    eventually(lambda: is_suspended(go))
    hold.unlink()
    finish_with_one_engine(go, loop)


def test_a_hang_is_noticed_without_a_time_limit_and_the_games_before_it_are_kept(go):
    go.add_engine(max_attempts=1, grace_s=1)
    go.order("time.sleep(1000)")
    limited_player(go)
    go.loop("go", *NEVER_TRAINS)
    failed = eventually(lambda: go.items("FAILED"))[0]
    assert "has announced no games for" in failed["error"] and "give its stage a timeout_s" in failed["error"]
    eventually(lambda: go.games() > 2)  # Another engine has begun.


def test_new_models_do_not_hide_a_hang(go):
    go.add_engine(command=NEVER_PLAYS, max_attempts=1)
    limited_player(go)
    go.loop("go", *NEVER_TRAINS)
    numbers = itertools.count(1)
    failed = eventually(lambda: promote(go, next(numbers)) or go.items("FAILED"), poll_s=1)[0]
    assert f"{SILENCE_S} s" in failed["error"]


def test_a_trial_measures_an_engine(go):
    game = go.add_engine()
    bundle.pack(game, go.directory / "game.tar")
    command = [sys.executable, "-c", TRIAL, go.directory]
    output = subprocess.check_output(command, env=forking.clean_environment(), cwd=forking.ROOT)
    result = json.loads(output.splitlines()[-1])
    assert {step["state"] for step in result["steps"]} == {"ok"}
    assert 0 < result["games_per_hour"] < 3600 * 20 * 8  # Each of its slots plays at most 10 games a second.
    assert go.engines() == []
