"""Scheduling settings take the manual's words, and warn of a name that matches nothing."""

import asyncio

import pytest

from tests.api.fake_node import ApiClient, one_node
from tests.api.finishing import ok
from tests.wording import Naming


@pytest.fixture
async def api(run_at):
    async with one_node(secret=None) as node, ApiClient(node, None) as api:
        api.work = lambda *words: asyncio.to_thread(run_at, node.url, "work", *words)
        yield api


async def register(api, *work_types):
    body = {"node_id": "w1", "incarnation": 1, "roles": ["worker"], "work_types": work_types}
    await ok(api.post("/nodes/register", body))


async def limits(api):
    return {row["work_type"]: row["limit"] for row in (await ok(api.get("/work/limits")))["items"]}


async def test_the_names_of_stages_stand_for_their_work_types(api):
    await register(api, "selfplay", "training", "evaluation")
    assert (await api.work("limits", "--set", "match=0"))[::2] == (0, "")
    assert await limits(api) == {"evaluation": 0}
    await api.work("weights", "--type", "train=30", "--type", "self-play=5")
    assert (await ok(api.get("/work/weights")))["types"] == {"selfplay": 5, "training": 30}
    assert (await api.work("pause", "train"))[2] == "training is paused\n"
    assert (await api.work("resume", "train"))[2] == "training is resumed\n"


async def test_a_users_own_work_type_keeps_its_name(api):
    await register(api, "train", "training")
    assert (await api.work("limits", "--set", "train=1"))[::2] == (0, "")
    assert await limits(api) == {"train": 1}


async def test_a_setting_without_effect_is_reported_until_it_is_replaced(api):
    assert (await api.work("limits", "--set", "match=0"))[2] == Naming("match", "no effect", "evaluation")
    await register(api, "evaluation")
    assert (await api.work("limits"))[2] == Naming("match", "no effect")
    assert (await api.work("limits", "--set", "match=2"))[::2] == (0, "")
    assert await limits(api) == {"evaluation": 2}


@pytest.mark.parametrize(
    ("words", "named"),
    [
        ("limits --set selfpaly=1", ("selfpaly", "selfplay")),
        ("limits --set selfplay=1 --node w2", ("w2", "w1")),
        ("weights --type selfpaly=1", ("selfpaly", "selfplay")),
        ("pause selfpaly", ("selfpaly", "selfplay")),
        ("shares --set nobody --weight 5", ("nobody", "admin")),
    ],
)
async def test_a_name_that_matches_nothing_is_stored_with_a_warning(api, words, named):
    await register(api, "selfplay")
    code, _, stderr = await api.work(*words.split())
    assert (code, stderr) == (0, Naming(named[0], "no effect", named[1]))


async def test_a_submitter_needs_no_role_unless_two_have_the_name(run_at):
    async with one_node() as node, ApiClient(node) as api:
        for role, name in (("developer", "alice"), ("developer", "bob"), ("submitter", "bob")):
            await ok(api.post("/admin/tokens", {"role": role, "name": name}))
        shares = [{"submitter": name, "weight": 20} for name in ("alice", "bob", "admin", "*")]
        (warning,) = (await ok(api.post("/work/shares", {"shares": shares})))["warnings"]
        assert warning == Naming("no effect", "developer:bob", "submitter:bob")
        rows = (await ok(api.get("/work/shares")))["items"]
        assert {row["submitter"]: row["weight"] for row in rows} == {"admin": 20, "bob": 20, "developer:alice": 20}


def test_a_list_that_is_too_long_for_a_prompt_has_the_current_items(live, live_cluster, monkeypatch):
    for name in ("old-1", "old-2", "old-3", "waits", "runs"):
        live_cluster.add(work_id=name, work_type=name[:3])
    for name in ("old-1", "old-2", "old-3"):
        live("work", "cancel", name)
    assert live_cluster.claim("run")

    def listed():
        return [line.split()[0] for line in live("work", "list", "--limit", "3")[1].splitlines()[1:]]

    assert listed() == ["old-1", "old-2", "old-3"]
    monkeypatch.setattr("ringraft.cli.work.commands.is_terminal", lambda: True)
    assert listed() == ["runs", "waits", "old-3"]
