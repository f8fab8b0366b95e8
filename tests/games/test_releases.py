"""A worker gets no game whose game.yaml its release cannot read."""

import json

import pytest

from ringraft import __version__
from ringraft.games import manifest
from ringraft.games.releases import ADDED_IN
from ringraft.state import commands as ops
from ringraft.state.model import COMMAND_VERSION, NewItem
from ringraft.state.queue.records import ItemSpec
from ringraft.state.training.games import release_needed
from ringraft.state.training.releases import release_of, release_of_command_version
from tests.state.support import Queue

OF_RELEASE_11 = {
    "": "name players setup env params agents selfplay train match tune gate setup_files setup_secrets loop boards "
    "points build",
    "every stage": "command env requirements timeout_s grace_s max_attempts warm secrets files optional_gpu "
    "{num_players} {seed} {out} {metrics}",
    "selfplay": "data opponent parallel_games continuous report_s {model} {num_games} {opponent} {models_dir}",
    "train": "opponent stable_names state {model} {files} {files_dir} {state} {files_list} {total_games} {total_rows} "
    "{opponent}",
    "match": "simulations parallel_games deals_per_round {candidate} {opponent} {agents} {num_games} {first_game} "
    "{candidate_simulations} {opponent_simulations} {agents_simulations} {candidate_options} {opponent_options} "
    "{agents_options} {clock_scale} {candidate_name} {opponent_name}",
    "tune": "weights {weights} {num_games} {options}",
}
"""What the oldest supported release can read. This must not grow."""


def test_every_later_field_and_placeholder_names_its_release():
    features = set(manifest.GAME.fields) - set(OF_RELEASE_11[""].split())
    for stage, placeholders in manifest.PLACEHOLDERS.items():
        names = {*manifest.STAGE_FIELDS, *manifest.OWN_FIELDS.get(stage, {}), *(f"{{{name}}}" for name in placeholders)}
        first = f"{OF_RELEASE_11['every stage']} {OF_RELEASE_11[stage]}".split()
        features |= {f"{stage}.{name}" for name in names.difference(first)}
    assert features <= {feature for added in ADDED_IN.values() for feature in added}


def test_the_command_version_gives_this_release():
    assert release_of_command_version(COMMAND_VERSION) == release_of(__version__)


@pytest.mark.parametrize(("fields", "release"), [({}, 11), ({"gate": True}, 12), ({"gate": True, "loop": None}, 13)])
def test_the_newest_feature_decides(fields, release, monkeypatch):
    monkeypatch.setattr("ringraft.games.releases._RELEASE_OF", {"gate": 12, "loop": 13})
    text = json.dumps({"name": "toy", "selfplay": {"command": ["x"]}} | fields)
    assert manifest.parse(text.encode()).oldest_release == release


@pytest.mark.parametrize("release", [3, 5, 6, 7, 12])
def test_the_state_keeps_the_number(release):
    queue = Queue()
    queue.done(ops.AddGame("toy", bytes(32), ("random",), (), b"\x80").needing(release))
    shape = ItemSpec("item", 0, NewItem("selfplay", b"\x80", class_key="toy_2p"), None, 0).shape
    assert release_needed(queue.machine.tables, shape) == release
