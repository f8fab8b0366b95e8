"""The checks of ``ringraft game add`` before it uploads."""

from __future__ import annotations

import pytest

from ringraft.cli.admin.token import token
from ringraft.client import ApiError
from ringraft.client.runs import check_may_upload_code


class MixedCluster:
    """A fake client of a cluster in which the voter n2 and the learner n4 are not upgraded, and n3 never started."""

    def __init__(self, role):
        rows = (("n1", "voter", "a", 6), ("n2", "voter", "b", 5), ("n3", "voter", None, 0), ("n4", "learner", "d", 5))
        items = [dict(zip(("node_id", "role", "data_id", "command_version"), row, strict=True)) for row in rows]
        self.answers = {"/whoami": {"role": role}, "/raft/members": {"items": items}}

    async def get(self, path):
        return self.answers[path]


async def test_game_add_names_the_voters_to_upgrade_before_it_uploads():
    with pytest.raises(ApiError, match="upgrade n2, then"):
        await check_may_upload_code(MixedCluster("developer"), "adding a game")


async def test_game_add_suggests_a_token_command_that_exists():
    with pytest.raises(ApiError) as refused:
        await check_may_upload_code(MixedCluster("submitter"), "adding a game")
    words = str(refused.value).partition("ringraft token create ")[2].split()
    assert token.commands["create"].make_context("create", words).params["role"] == "developer"
