"""Continuous self-play at its limits: slow transfers, hangs, another user, a trial, and Slurm's time limit."""

import hashlib
import itertools
import json
import os
import subprocess
import sys
import tempfile
from contextlib import closing, contextmanager
from pathlib import Path

import psutil
import pytest
import yaml

from ringraft.bundles import bundle
from tests import forking
from tests.integration.engine_worker import SILENCE_S
from tests.integration.loops import SECRET, SECURED
from tests.integration.test_continuous import NEVER_TRAINS, Engines
from tests.pools.providers.slurm_site import slurm_site
from tests.run.test_trial import PROGRAM as TRIAL
from tests.waiting import eventually

pytestmark = pytest.mark.timeout(600)

NEVER_PLAYS = ["sh", "-c", "sleep 1000", "{models_dir}", "{out}"]
LARGE_FILE = """Path(out, "large.sgf").write_bytes(bytes(200_000)); print('{"file": "large.sgf"}')"""


@contextmanager
def started(directory, environment=None):
    with closing(Engines(directory, voters=1, environment=SECURED | (environment or {}))) as cluster:
        cluster.headers = {"Authorization": f"Bearer {SECRET}"}
        yield cluster.start()


@pytest.fixture
def go(tmp_path):
    with started(tmp_path) as cluster:
        yield cluster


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


@pytest.mark.parametrize("limit", [{}, {"timeout_s": SILENCE_S}], ids=["first games", "time limit"])
def test_new_models_do_not_hide_a_hang(go, limit):
    go.add_engine(command=NEVER_PLAYS, max_attempts=1, **limit)
    limited_player(go)
    go.loop("go", *NEVER_TRAINS)
    numbers = itertools.count(1)
    failed = eventually(lambda: promote(go, next(numbers)) or go.items("FAILED"), poll_s=1)[0]
    assert f"{SILENCE_S} s" in failed["error"]


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can start programs as another user")
def test_an_engine_runs_as_the_workers_user():
    script = """
        for number in $(seq 10000); do
            echo "$(id -un) $$ $number $(cat "$1"/*/*)" > "$2/$number.games"
            echo "{\\"file\\": \\"$number.games\\"}"
            sleep 0.2
        done"""
    with tempfile.TemporaryDirectory() as name, started(Path(name)) as go:
        go.directory.chmod(0o711)
        (go.directory / "go").mkdir()
        (go.directory / "go" / "play.sh").write_text(script)
        go.add_engine(command=["sh", "play.sh", "{models_dir}", "{out}"])
        go.player("w1", "worker.user=nobody")
        loop = go.loop("go", *NEVER_TRAINS)
        go.await_reports(1)
        promote(go, 1)
        eventually(lambda: sum(bool(item["config"].get("model")) for item in go.items("COMPLETED")) >= 3)
        go.cli("loop", "pause", loop)
        eventually(lambda: not list((go.directory / "w1" / "runs").glob("engine-*")))
        go.cli("dataset", "export", "go", "--to", str(export := go.directory / "export"))
        listed = [json.loads(line) for line in (export / "items.jsonl").read_text().splitlines()]
        played = [(export / file).read_text().split() for row in listed for file in row["files"]]
        assert len({(user, pid) for user, pid, *_ in played}) == 1 and played[0][0] == "nobody"
        assert any(words[3:] == ["1", "by", "hand"] for words in played)


def test_a_trial_measures_an_engine_and_a_failed_item_is_reproduced(go):
    game = go.add_engine()
    bundle.pack(game, go.directory / "game.tar")
    command = [sys.executable, "-c", TRIAL, go.directory]
    output = subprocess.check_output(command, env=forking.clean_environment(), cwd=forking.ROOT)
    result = json.loads(output.splitlines()[-1])
    assert {step["state"] for step in result["steps"]} == {"ok"}
    assert 0 < result["games_per_hour"] < 3600 * 20 * 8  # Each of its slots plays at most 10 games a second.

    go.add_engine(command=["sh", "-c", "echo no card >&2; exit 3", "{models_dir}", "{out}"], max_attempts=1)
    go.player("w1")
    go.loop("go", *NEVER_TRAINS)
    failed = eventually(lambda: go.items("FAILED"))[0]
    again = go.cli("work", "reproduce", failed["work_id"], "--yes", "--to", str(go.directory / "again"), code=3)
    assert "exit code 3: no card" in again.stdout + again.stderr


def test_a_crash_is_reproduced_with_the_seed_that_its_engine_got(go):
    script = 'echo x > $1/a.games; echo \'{{"file": "a.games"}}\'; sleep 3; echo "seed $2" >&2; exit 3'
    go.add_engine(command=["sh", "-c", script, "{models_dir}", "{out}", "{seed}"])
    go.player("w1")
    loop = go.loop("go", *NEVER_TRAINS)
    [failure] = eventually(lambda: json.loads(go.cli("loop", "status", loop, "--json").stdout)["failures"])
    go.cli("loop", "pause", loop)
    eventually(lambda: not go.items("RUNNING"))
    seed = failure["error"].partition("seed ")[2].split()[0]
    again = go.cli("work", "reproduce", failure["work_id"], "--yes", "--to", str(go.directory / "again"), code=3)
    assert f"seed {seed}" in again.stdout + again.stderr


def test_a_crash_that_no_item_follows_is_counted(go):
    """The first program crashes before its item has its games, so no stop can come before its exit."""
    script = 'echo $$ > $1/a.games; echo \'{{"file": "a.games", "games": 5}}\'; '
    script += "mkdir $2 2>/dev/null || exec sleep 3600; echo no card >&2; exit 3"
    go.add_engine(command=["sh", "-c", script, "{models_dir}", "{out}", str(go.directory / "has-crashed")])
    go.player("w1")
    loop = go.loop("go", "generations=1", "num_games=10", "games_per_item=10")
    eventually(lambda: go.games() == 10)
    [failure] = eventually(lambda: json.loads(go.cli("loop", "status", loop, "--json").stdout)["failures"])
    assert (failure["failed"], "no card" in failure["error"], go.items("FAILED")) == (1, True, [])


def test_status_and_loop_start_name_items_that_are_too_long_for_slurms_jobs(tmp_path):
    with slurm_site() as site, started(tmp_path, site.environment) as go:
        site.run("scontrol", "update", "PartitionName=gpu", "State=DOWN")
        pool = {"name": "lab", "provider": "slurm", "machines_max": 1, "worker": {"allow_code": True}}
        (path := tmp_path / "pool.yaml").write_text(yaml.safe_dump(pool | {"slurm": {"time": "0:04"}}))
        go.cli("pool", "add", str(path))
        slow = ["sh", "-c", 'sleep 3; echo $2 > "$1/a.games"', "{num_games}", "{out}", "{seed}"]
        go.add_engine(is_batch=True, command=slow, parallel_games=4)
        first = go.cli("loop", "start", "go", *NEVER_TRAINS)
        assert "the jobs of the pool lab end after 4 s, so an item" in " ".join(first.stderr.split())
        go.player("w1")
        eventually(lambda: "items_lost" in [one["kind"] for one in go.get("n1", "/problems").ok()["items"]])
        assert "end after 4 s" in (status := " ".join(go.cli("status").stdout.split())) and "continuous" in status
        go.cli("loop", "cancel", first.stdout.strip())
        second = go.cli("loop", "start", "go", *NEVER_TRAINS)
        assert "an item of selfplay takes about" in " ".join(second.stderr.split())

        go.cli("loop", "cancel", second.stdout.strip())
        go.add_engine()
        assert "pool lab" not in go.cli("loop", "start", "go", *NEVER_TRAINS).stderr
