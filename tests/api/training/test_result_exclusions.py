"""Results that are kept out of the ratings: by a user, or because their match had other conditions than its run."""

import pytest

from ringraft.auth.principals import Credentials, Principal, Role
from ringraft.state.commands import Configure
from ringraft.state.machine import StateMachine
from ringraft.state.model import Command
from ringraft.state.records import ResultSelection
from ringraft.state.training.result_exclusions import ResultFilter, excluded_results
from tests.api.fake_node import SECRET, ApiClient, FakeCluster
from tests.api.training.test_games import upload

HEX, SQUARE = "ab" * 32, "cd" * 32
GAME = """name: discs
agents: [random, greedy]
params: {size: 8, lr: 1}
selfplay: {command: [play, "{params.size}", "{out}"]}
train: {command: [train, "{params.lr}", "{files}", "{out}"]}
match: {command: [match, "{candidate}", "{opponent}", "{num_games}", "{params.size}"]}
"""
WARM = GAME.replace("""[match, "{candidate}", "{opponent}", "{num_games}", "{params.size}"]""", "[match], warm: true")


@pytest.fixture
async def cluster():
    found = FakeCluster()
    credentials = Credentials(SECRET, {"submitter": Principal("sam", Role.SUBMITTER)})
    for name in ("n1", "n2"):
        await found.add_node(name, credentials=credentials)
    found.lead("n1")
    found.append(Command(Configure(found.nodes["n1"].settings.limits())))
    found.form()
    yield found
    await found.close()


@pytest.fixture
async def api(cluster):
    async with ApiClient(cluster.nodes["n2"]) as found:
        yield found


async def ok(request):
    status, body, _ = await request
    assert status == 200, body
    return body


async def record(cluster, api, candidate, wins, losses):
    body = {"board_type": "hex5", "candidate": candidate, "opponent": "random", "wins": wins, "losses": losses}
    done = await ok(api.post("/elo/result", body))
    result = await cluster.nodes["n1"].results.find(done["work_id"])
    await cluster.nodes["n2"].results.add([result])
    return done["work_id"]


async def test_an_excluded_result_leaves_every_voters_ratings_until_it_is_included(cluster, api):
    async def boards():
        return [await node.results.leaderboard("hex5_2p") for node in cluster.nodes.values()]

    await record(cluster, api, "mine", 9, 1)
    sound = await boards()
    wrong = {"config": "hex5", "item": await record(cluster, api, "mine", 0, 100_000)}
    ruined = await boards()
    tried = await ok(api.post("/elo/exclude", wrong | {"dry_run": True}))
    assert tried["changed"] == {"results": 1, "games": 100_000} and await boards() == ruined != sound
    assert await ok(api.post("/elo/exclude", wrong | {"why": "a slip"})) == tried | {"dry_run": False}
    assert await boards() == sound
    history = (await ok(api.get("/elo/history")))["items"]
    assert [one["work_id"] for one in history if one["is_excluded"]] == [wrong["item"]]
    [rule] = (await ok(api.get("/elo/exclusions?config=hex5")))["items"]
    assert (rule["item"], rule["why"]) == (wrong["item"], "a slip")
    restored = StateMachine.restore(cluster.nodes["n2"].replica.machine.snapshot())
    assert excluded_results(restored.tables, "hex5_2p") == (ResultSelection(wrong["item"]),)

    await ok(api.post("/elo/exclude", {"config": "hex5", "agent": "mine"}))
    assert await boards() == [[], []]
    included = await ok(api.post("/elo/include", wrong))
    assert (included["changed"]["results"], included["still_excluded"]["results"]) == (0, 1)
    await ok(api.post("/elo/include", {"config": "hex5", "agent": "mine"}))
    assert await boards() == ruined


async def test_a_selection_that_is_empty_or_mistyped_or_a_submitters_is_refused(cluster, api):
    await record(cluster, api, "mine", 9, 1)
    for fields, status, word in (
        ({}, 422, "nothing is selected"),
        ({"agent": "mien"}, 404, "mien"),
        ({"item": "gauntlet-0"}, 404, "gauntlet-0"),
        ({"node": "w9"}, 404, "w9"),
        ({"since": "2026-01-02T00:00:00Z", "until": "2026-01-01T00:00:00Z"}, 409, "until"),
        ({"config": "hex5:big", "node": "w9"}, 409, "hex5_2p:big"),
    ):
        found, body, _ = await api.post("/elo/exclude", {"config": "hex5", **fields})
        assert found == status and word in body["detail"], body
    async with ApiClient(cluster.nodes["n1"], "submitter") as submitter:
        assert (await submitter.post("/elo/exclude", {"config": "hex5", "agent": "mine"}))[0] == 403


@pytest.mark.parametrize(
    ("conditions", "work_id", "is_covered"),
    [
        ({"item": "loop-1"}, "Loop-1.g2.rating.0", True),
        ({"item": "loop-1"}, "loop-12.g2.rating.0", False),
        ({"item": "c1f"}, "c1f-2a", True),
        ({"item": "c1"}, "c1f-2a", False),
        ({"agent": HEX, "node": "w1"}, "a", True),
        ({"agent": f"{HEX}@64"}, "a", False),
        ({"agent": "random", "node": "w2"}, "a", False),
        ({"since_wall_ms": 5, "until_wall_ms": 6}, "a", True),
        ({"until_wall_ms": 5}, "a", False),
    ],
)
def test_a_selection_covers_what_meets_all_its_conditions(conditions, work_id, is_covered):
    assert ResultFilter([ResultSelection(**conditions)]).covers(work_id, (f"{HEX}@32", "random"), "W1", 5) == is_covered


class Discs:
    """A game whose run ``hex7`` has another size than the default."""

    def __init__(self, cluster, api):
        self.cluster, self.api = cluster, api

    async def start(self, tmp_path, text=GAME):
        await ok(self.api.post("/games", await upload(self.cluster.nodes["n2"], tmp_path, text=text)))
        assert await self.run(HEX, name="hex7", params={"size": 7, "lr": 2}) == []
        return self

    async def run(self, model, **fields):
        key = "discs_2p" + (f":{fields['name']}" if "name" in fields else "")
        await ok(self.api.post(f"/datasets/{key}/import", {"source": model, "models": [model], "model": model}))
        return await self.warnings("/loop/start", board_type="discs", endless=True, **fields)

    async def warnings(self, path, **body):
        self.answer = await ok(self.api.post(path, body))
        return [one for one in self.answer["warnings"] if "ratings" in one or "results" in one]

    async def plan(self, kind, **fields):
        """Return the config of a new plan, whether it is excluded, and its warnings about ratings."""
        warnings = await self.warnings(f"/{kind}/start", board_type="discs", **fields)
        item = await ok(self.api.get(f"/work/item/{self.answer['id']}"))
        return item["config"], self.answer["id"] in await self.excluded(), warnings

    async def excluded(self):
        return [one["item"] for one in (await ok(self.api.get("/elo/exclusions?config=discs")))["items"]]


async def test_every_kind_of_match_gets_the_parameters_of_its_run(cluster, api, tmp_path):
    discs = await Discs(cluster, api).start(tmp_path)
    for kind, fields in (
        ("gauntlet", {"candidate": HEX}),
        ("gauntlet", {"candidate": "greedy", "opponents": ["hex7@1"]}),
        ("gauntlet", {"candidate": HEX, "params": {"size": 7}}),
        ("tournament", {"agents": ["hex7@1", "random"]}),
        ("tournament", {"agents": ["greedy", "random"]}),
    ):
        config, is_excluded, warnings = await discs.plan(kind, **fields)
        assert (config["params"], is_excluded, warnings) == ({"size": 7}, False, [])
    match = {"work_type": "evaluation", "config": {"board_type": "discs", "candidate": "hex7@1", "opponent": "random"}}
    training = {"work_type": "training", "config": {"board_type": "discs", "judge": {}}}
    for item in (match, training | {"game_dataset": {"name": "hex7"}}):
        assert await discs.warnings("/work/add", **item) == []
        assert (await ok(api.get(f"/work/item/{discs.answer['work_id']}")))["config"]["params"] == {"size": 7}
    for order in (match, training | {"experiment": "hex7"}):
        assert await discs.warnings("/campaigns", **order) == []
        assert (await ok(api.get(f"/campaigns/{discs.answer['campaign_id']}")))["config"]["params"] == {"size": 7}


async def test_a_match_under_other_conditions_is_excluded_or_announced(cluster, api, tmp_path):
    discs = await Discs(cluster, api).start(tmp_path)
    discs.api = ApiClient(cluster.nodes["n2"], "submitter")
    async with discs.api:
        _, is_excluded, [warning] = await discs.plan("gauntlet", candidate=HEX, params={"size": 9})
    discs.api = api
    assert is_excluded and "size=9, but discs_2p:hex7 has size=7" in warning
    assert warning.endswith(f"elo include discs_2p --item {discs.answer['id']}")
    config = {"board_type": "discs", "candidate": HEX, "opponent": "random", "params": {"size": 9}}
    match = {"work_type": "evaluation", "config": config}
    assert "elo exclude" in (await discs.warnings("/work/add", **match))[0]
    assert "elo exclude" in (await discs.warnings("/schedules", item=match, every_s=3600))[0]
    assert "are excluded" in (await discs.warnings("/campaigns", campaign_id="nine", **match))[0]
    assert (await ok(api.post("/elo/include", {"config": "discs", "item": "nine"})))["has_changed_rules"]
    [warning] = await discs.warnings("/loop/set", id="discs:hex7", params={"size": 6})
    assert "params.size from 7 to 6" in warning
    assert await discs.warnings("/loop/set", id="discs:hex7", params={"lr": 3}) == []


async def test_runs_with_other_conditions_are_announced_and_their_meetings_are_excluded(cluster, api, tmp_path):
    discs = await Discs(cluster, api).start(tmp_path)
    [warning] = await discs.run(SQUARE)
    assert "size=8, but discs_2p:hex7 has size=7" in warning and "boards" in warning
    config, is_excluded, _ = await discs.plan("gauntlet", candidate=HEX)
    assert (config["name"], config["params"], is_excluded) == ("hex7", {"size": 7}, False)
    for kind, fields in (
        ("tournament", {"agents": [HEX, SQUARE]}),
        ("tournament", {"agents": ["greedy", "random"]}),
        ("gauntlet", {"candidate": HEX, "promote": True}),
    ):
        config, is_excluded, _ = await discs.plan(kind, **fields)
        assert "params" not in config and is_excluded
    assert "are excluded" in (await discs.warnings("/training/match", config="discs", names=["-", "hex7"]))[0]


async def test_a_warm_match_is_excluded_only_for_parameters_that_were_given_to_it(cluster, api, tmp_path):
    discs = await Discs(cluster, api).start(tmp_path, WARM)
    assert await discs.run(SQUARE, name="slow", params={"size": 7}) == []
    config, is_excluded, [warning] = await discs.plan("tournament", agents=[HEX, SQUARE])
    assert (config["params"], is_excluded) == ({"size": 7}, False) and "if the match uses that" in warning
    assert (await discs.plan("tournament", agents=[HEX, SQUARE], params={"size": 9}))[1]
