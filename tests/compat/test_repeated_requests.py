"""A script whose requests a release has answered gets the same answers when it runs again after the upgrade."""

import subprocess
import sys
from contextlib import closing

import pytest

from chaos.live.builds import NO_HISTORY, ROOT, has_history, release_code
from tests import forking
from tests.compat.releases import RELEASES, sampled_since
from tests.integration.cluster import Process
from tests.integration.loops import SECRET, SECURED, Loops
from tests.waiting import HANG_S

pytestmark = [pytest.mark.process, pytest.mark.timeout(600)]

GAME = """
name: toy
params: {visits: 1}
selfplay: {command: [play]}
train: {command: [train, "{files_list}"]}
match: {command: [match, "{candidate}", "{opponent}", "{params.visits}"]}
"""
TOY = {"board_type": "toy"}
MATCH = {"work_type": "evaluation", "config": TOY | {"candidate": "random", "opponent": "random"}}
TRAINING = {"work_type": "training", "config": TOY | {"judge": {}}, "game_dataset": {"window": 5}}
SCRIPT = (
    ("/work/add", {"work_id": "match", **MATCH}),
    ("/work/add", {"work_id": "training", **TRAINING}),
    ("/work/add", {"work_id": "games", "work_type": "selfplay", "config": TOY}),
    ("/schedules", {"schedule_id": "nightly", "cron": "@daily", "item": MATCH}),
    ("/campaigns", {"campaign_id": "matches", "target": 100, **MATCH}),
    ("/campaigns", {"campaign_id": "trainings", "work_type": "training", "config": TOY}),
    ("/campaigns", {"campaign_id": "play", "work_type": "selfplay", "config": TOY}),
)
"""Requests with ids of their own, which a script sends each time that it runs."""


def start_voter(cluster, build):
    module, *arguments = cluster.nodes["n1"].command
    voter = Process(cluster.directory, module, "n1", *arguments, environment=SECURED | {"PYTHONPATH": str(build)})
    voter.build, cluster.nodes["n1"] = build, voter
    cluster.start()


def add_game_with(build, cluster, game):
    """Today's commands work only with the last release."""
    given = {"PYTHONPATH": str(build), "RINGRAFT_ADDR": cluster.nodes["n1"].url, "RINGRAFT_TOKEN": SECRET}
    command = [sys.executable, "-m", "ringraft", "game", "add", game]
    subprocess.run(command, cwd=build, env=forking.clean_environment() | given, timeout=HANG_S, check=True)


def run_script(cluster):
    answers = [cluster.post("n1", path, body) for path, body in SCRIPT]
    return [answer.body["status"] if answer.status == 200 else answer.body for answer in answers]


@pytest.mark.skipif(not has_history(), reason=NO_HISTORY)
@pytest.mark.parametrize("release", sampled_since("0.5.0"))
def test_repeated_requests_exist_after_the_upgrade_and_after_a_change_of_the_run(release, tmp_path):
    (game := tmp_path / "toy").mkdir()
    (game / "game.yaml").write_text(GAME)
    with closing(Loops(tmp_path, voters=1, environment=SECURED)) as cluster:
        cluster.headers = {"Authorization": f"Bearer {SECRET}"}
        build = release_code(RELEASES[release].commit, tmp_path / "release")
        start_voter(cluster, build)
        add_game_with(build, cluster, game)
        loop = cluster.post("n1", "/loop/start", TOY | {"endless": True, "params": {"visits": 2}}).ok()["id"]
        assert all(status in ("added", "created") for status in run_script(cluster))
        assert run_script(cluster) == ["exists"] * len(SCRIPT)

        assert cluster.nodes["n1"].terminate() == 0
        start_voter(cluster, ROOT)
        assert run_script(cluster) == ["exists"] * len(SCRIPT)
        # A new version tells the cluster which parameters the matches use, if the release has not.
        (game / "notes.txt").write_text("This file makes a second version.")
        cluster.cli("game", "add", str(game))
        cluster.post("n1", "/loop/set", {"id": loop, "params": {"visits": 3}}).ok()
        assert run_script(cluster) == ["exists"] * len(SCRIPT)
