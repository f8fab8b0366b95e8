"""A game's new or restored version, against its running loops, campaigns and schedules."""

import shlex

import pytest

from ringraft.api.training.games import registration
from ringraft.auth.principals import ADMIN
from ringraft.cli.support.items import parse_pairs
from ringraft.games import manifest
from ringraft.state.model import Command
from ringraft.training.history.changes import changes_view
from ringraft.training.stages import resolve
from ringraft.worker.item import read_item
from tests.api.fake_node import ApiClient, one_node
from tests.api.finishing import control, ok
from tests.api.training.test_games import upload
from tests.api.training.test_rollback import KEY, TOY
from tests.api.training.test_trainer_plays import Learner, both_kinds
from tests.wording import Naming

LINES = {
    "name": "toy",
    "params": "{rate: 1, depth: 2}",
    "agents": "[random, greedy]",
    "selfplay": '{command: [play, "{model}"]}',
    "train": '{command: [train, "{files_list}", "{model}"]}',
    "match": '{command: [match, "{candidate}", "{opponent}"]}',
}
OWN_GAMES = {"selfplay": None, "train": '{command: [learn, "{model}"]}'}
WITH_STATE = {"train": '{command: [train, "{files_list}", "{state}"]}'}
NO_RATE = {"params": "{depth: 2}"}


def text_of(lines):
    return "\n".join(f"{name}: {value}" for name, value in (LINES | lines).items() if value is not None)


class Author(Learner):
    directory = None

    async def offer(self, **lines):
        status, body, _ = await self.api.post(
            "/games", await upload(self.api.node, self.directory, text=text_of(lines))
        )
        return status, body

    async def add(self, **lines):
        status, body = await self.offer(**lines)
        assert status == 200, body
        return " ".join(body["warnings"])

    async def add_unchecked(self, **lines):
        """As release 0.6 added a version."""
        bundle = (await upload(self.api.node, self.directory, text=text_of(lines)))["bundle"]
        self.api.node.cluster.append(Command(registration(manifest.parse(text_of(lines).encode()), bundle, ADMIN)))

    async def finish(self, item):
        await self.post("/work/complete", **await self.report(item))

    async def follow_advice(self, text):
        loop, *pairs = shlex.split(text.partition("ringraft loop set ")[2].partition(";")[0])
        await self.post("/loop/set", id=loop, **dict(parse_pairs(pairs)))

    async def status(self, loop):
        return await self.get(f"/loop/status?id={loop}")


@pytest.fixture
async def run(tmp_path):
    async with one_node() as node, ApiClient(node) as api:
        author = Author(api)
        author.directory = tmp_path
        await author.add()
        yield author


@both_kinds
async def test_a_loop_whose_parameter_was_dropped_can_be_changed_resumed_and_continued(run, kind):
    loop = (await run.begin(kind, params={"rate": 5, "depth": 3}))["id"]
    await run.finish(await run.until_after(1, "training"))
    await run.post("/loop/pause", id=loop)
    assert await run.add(**NO_RATE) == Naming(loop, "rate", "remove_params")
    await run.post("/loop/set", id=loop, budget=9, params={"depth": 4})
    assert (await run.status(loop))["params"] == {"rate": 5, "depth": 4}
    status, refusal, _ = await run.api.post("/loop/set", {"id": loop, "params": {"rate": 6}})
    assert (status, refusal["detail"]) == (422, Naming("rate", "remove_params"))
    await run.post("/loop/resume", id=loop)
    assert await run.until_after(3, "training")
    await run.post("/loop/cancel", id=loop)
    again = await run.begin(kind, keep_settings=True)
    assert (await run.status(again["id"]))["params"] == {"depth": 4}


@both_kinds
async def test_a_removed_parameter_has_its_default_and_a_recovery_brings_it_back(run, kind):
    loop = (await run.begin(kind, params={"rate": 5}))["id"]
    training = await run.until_after(1, "training")
    both = {"id": loop, "params": {"rate": 6}, "remove_params": ["rate"]}
    assert (await run.api.post("/loop/set", both))[1]["detail"] == Naming("remove_params", "rate")
    changed = await run.post("/loop/set", id=loop, remove_params=["rate", "raet"])
    assert " ".join(changed["warnings"]) == Naming("raet")
    await run.finish(training)
    assert "params" not in (await run.until_after(3, "training"))["config"]
    await run.post("/loop/recover", id=loop, to=1)
    assert (await run.until_after(3, "training"))["config"]["params"] == {"rate": 5}


@both_kinds
@pytest.mark.parametrize("waiting", ["selfplay", "training", "evaluation"])
async def test_a_loop_follows_versions_without_and_with_selfplay(run, kind, waiting):
    loop = (await run.begin(kind))["id"]
    item = await run.until_after(1, waiting)
    assert await run.add(**OWN_GAMES) == Naming(loop, "self-play")
    await run.finish(item)
    training = await run.until_after(3, "training")
    assert not training.get("game_dataset", {}).get("window") and (await run.status(loop))["trainer_plays"]
    restored = await run.post("/games/toy/restore", version=1)
    assert " ".join(restored["warnings"]) == Naming(loop, "self-play")
    assert "files" not in (await resolve.training(run, read_item(training))).config
    await run.finish(training)
    assert (await run.until_after(5, "training"))["game_dataset"]["window"]["games"] >= 8
    assert {item["game"]["version"] for item in run.seen if item["work_type"] == "selfplay"} == {1}
    texts = [change["text"] for change in changes_view(run.tables, KEY) if change["settings"]]
    assert texts == ["self-play from on to off", "self-play from off to on"]


async def test_waiting_selfplay_keeps_its_code_if_the_restored_version_has_none(run):
    await run.add(**OWN_GAMES)
    await run.add(params="{rate: 2}")
    await run.begin("with an end")
    await control(run.api.node)
    await run.post("/games/toy/restore", version=2)
    assert (await run.claim())["game"]["version"] == 3


@both_kinds
async def test_a_loop_that_failed_for_lack_of_selfplay_resumes_with_it(run, kind):
    await run.add(**OWN_GAMES)
    loop = (await run.begin(kind))["id"]
    while (training := await run.claim()) is not None:
        lease = {"work_id": training["work_id"], "token": training["lease"]["token"]}
        await run.post("/work/fail", **lease, error="add selfplay first", retryable=False)
    assert (await run.status(loop))["state"] == "failed"
    await run.add_unchecked()
    await run.post("/loop/resume", id=loop)
    assert (await run.claim())["work_type"] == "selfplay"


@both_kinds
@pytest.mark.parametrize("own_gate", [{}, {"gate": True}])
async def test_a_loop_follows_the_games_gate_unless_it_has_its_own(run, kind, own_gate):
    loop = (await run.begin(kind, **own_gate))["id"]
    training = await run.until_after(1, "training")
    run.wins = False
    assert (loop in await run.add(gate="false")) is not bool(own_gate)
    await run.finish(training)
    assert (await run.until_after(3, "training"))["config"]["model"] == run.model(1 if own_gate else 3)


@both_kinds
async def test_a_gate_ends_as_it_began(run, kind):
    await run.add(gate="false")
    loop = (await run.begin(kind))["id"]
    await run.finish(await run.until_after(1, "training"))
    check = await run.until(lambda item: item["origin"]["purpose"] == "gate")
    await run.add()
    run.wins = False
    await run.finish(check)
    await run.until_after(3, "training")
    assert [entry["promoted"] for entry in (await run.status(loop))["history"]] == [True, True, False]


async def test_only_a_trainer_with_a_state_goes_on_before_the_gate_has_decided(run):
    loop = (await run.begin("endless"))["id"]
    for lines, gates_max in ((WITH_STATE, 2), ({}, 1)):
        await run.add(**lines)
        await control(run.api.node)
        assert run.tables.loops[loop].order.gates_max == gates_max


@both_kinds
async def test_rating_games_use_the_agents_of_the_current_version(run, kind):
    await run.begin(kind)
    await run.add(agents="[random, strong]")
    await run.until_after(8, "training")
    opponents = {item["config"]["opponent"] for item in run.seen if item["work_type"] == "evaluation"}
    assert "strong" in opponents and "greedy" not in opponents


@both_kinds
@pytest.mark.parametrize(
    ("lines", "named"),
    [
        ({"match": None}, "match"),
        ({"selfplay": None}, "selfplay"),
        ({"players": 3}, "num_players"),
        ({"boards": "{small: {size: 3}}"}, "size"),
    ],
)
async def test_a_version_that_a_loop_cannot_run_is_refused_and_one_that_came_unchecked_can_be_left(
    run, kind, lines, named
):
    loop = (await run.begin(kind))["id"]
    await run.post("/loop/pause", id=loop)
    status, problem = await run.offer(**lines)
    assert (status, problem["detail"]) == (409, Naming(loop, named, "loop cancel"))
    assert run.tables.games["toy"].version == 1
    await run.add_unchecked(**lines)
    assert (await run.api.post("/loop/resume", {"id": loop}))[1]["detail"] == Naming(named, "game versions")
    assert await run.add(**lines | NO_RATE) == Naming(loop, named)
    await run.post("/games/toy/restore", version=1)
    await run.post("/loop/resume", id=loop)
    for dry_run in (True, False):
        assert (await run.api.post("/games/toy/restore", {"version": 2, "dry_run": dry_run}))[0] == 409
    assert await run.until_after(1, "training")


async def test_the_advice_of_a_refusal_lets_the_version_in(run):
    await run.add(boards="{small: {depth: 3}}")
    await run.begin("endless", name="source")
    for settings, lines in (
        ({"params": {"rate": 5}}, {"boards": "{small: {depth: 3, rate: 4}}"}),
        ({"games_from": "source"}, {"boards": "{small: {depth: 3}}", **OWN_GAMES}),
    ):
        loop = (await run.begin("endless", **settings))["id"]
        status, problem = await run.offer(**lines)
        assert status == 409
        await run.follow_advice(problem["detail"])
        await run.add(**lines)
        await run.post("/loop/cancel", id=loop)


async def test_campaigns_and_schedules_are_all_named(run):
    await run.post("/campaigns", campaign_id="games", work_type="selfplay", config=TOY | {"params": {"rate": 3}})
    await run.post("/campaigns", campaign_id="learn", work_type="training", config=TOY)
    match = {"work_type": "evaluation", "config": TOY | {"candidate": "random", "opponent": "greedy"}}
    await run.post("/schedules", schedule_id="nightly", every_s=86_400, item=match)
    for lines, named in (
        (OWN_GAMES, ["campaign cancel games"]),
        ({"match": None}, ["campaign cancel learn", "schedule delete nightly"]),
        ({"agents": "[random]"}, ["greedy", "nightly"]),
        ({"players": "[3, 2]"}, ["num_players", "games", "learn", "nightly"]),
    ):
        status, problem = await run.offer(**lines)
        assert (status, problem["detail"]) == (409, Naming(*named))
    assert await run.add(**NO_RATE) == Naming("games", "rate")
    await run.post("/campaigns/games/cancel")
    assert await run.add(**OWN_GAMES) == Naming("learn", "selfplay")


async def test_a_recovery_restores_no_version_that_other_work_cannot_run(run):
    loop = (await run.begin("endless"))["id"]
    await run.until_after(1, "training")
    await run.add(players="[2, 3]")
    other = await ok(run.api.post("/loop/start", TOY | {"num_players": 3}))
    status, problem, _ = await run.api.post("/loop/recover", {"id": loop, "to": 1})
    assert (status, problem["detail"]) == (409, Naming(other["id"], "num_players"))
    assert (KEY, 1) in run.tables.generations and run.tables.games["toy"].version == 2


async def test_a_changed_default_is_named_and_a_change_of_code_alone_is_not(run):
    loop = (await run.begin("endless"))["id"]
    assert loop not in await run.add(match='{command: [other, "{candidate}", "{opponent}"]}')
    await control(run.api.node)
    assert not (await run.status(loop))["changes"]
    assert await run.add(loop="{threshold: 0.7}") == Naming(loop, "threshold", "loop set")
