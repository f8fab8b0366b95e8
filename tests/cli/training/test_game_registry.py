"""The checks of ``ringraft game add`` before it uploads, and what it says during an upgrade."""

from __future__ import annotations

import pytest
from aiohttp import web

from ringraft.cli.admin.token import token
from ringraft.cli.training.game_registry import _pack, _print_game, _register
from ringraft.client import ApiError, Client
from ringraft.client.runs import check_may_upload_code
from ringraft.state.model import COMMAND_VERSION
from tests.client.servers import problem, serving


class MixedCluster:
    """A fake client of a cluster in which the voter n2 and the learner n4 are not upgraded, and n3 never started."""

    def __init__(self, role):
        rows = (("n1", "voter", "a", 6), ("n2", "voter", "b", 5), ("n3", "voter", None, 0), ("n4", "learner", "d", 5))
        items = [dict(zip(("node_id", "role", "data_id", "command_version"), row, strict=True)) for row in rows]
        self.answers = {"/whoami": {"role": role}, "/raft/members": {"items": items}}

    async def get(self, path, **options):
        return self.answers[path]


async def test_game_add_suggests_a_token_command_that_exists():
    with pytest.raises(ApiError) as refused:
        await check_may_upload_code(MixedCluster("submitter"), "adding a game")
    words = str(refused.value).partition("ringraft token create ")[2].split()
    assert token.commands["create"].make_context("create", words).params["role"] == "developer"


@pytest.mark.parametrize(
    ("version", "said"), [(9, r"game\.yaml is valid, .* upgrade n1, then"), (COMMAND_VERSION, "not a known field")]
)
async def test_a_valid_game_is_not_blamed_for_an_older_leader(version, said):
    async def leader(request):
        if request.path == "/games":
            return problem(422, "invalid_field", detail="bundle ab: game.yaml: boards: 'boards' is not a known field")
        voter = {"node_id": "n1", "role": "voter", "data_id": "a", "command_version": version}
        return web.json_response({"items": [voter]})

    async with serving(leader) as address, Client([address]) as client:
        with pytest.raises(ApiError, match=said):
            await _register(client, "ab")


def test_a_game_for_points_is_shown_with_the_players_of_its_game_yaml(capsys):
    _print_game({"name": "gam", "source": "bundle", "players": [2], "seats": 4, "gate": True})
    fields = dict(line.split() for line in capsys.readouterr().out.splitlines())
    assert (fields["players"], fields["points"]) == ("[4]", fields["gate"]) and "seats" not in fields


def test_no_variable_of_a_game_is_refused_for_its_name(tmp_path):
    (tmp_path / "game.yaml").write_text("name: nim\nmatch: {command: [x], env: {METRIC_KEY: accuracy}}\n")
    game, _ = _pack(tmp_path, tmp_path / "game.tar")
    assert game.stages["match"].env == {"METRIC_KEY": "accuracy"}
