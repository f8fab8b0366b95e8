"""Tests of patches over REST: their code and openings, games that stream, builds, and steering."""

import random

import msgpack
import pytest

from ringraft.api.server.visibility.responses import withhold
from ringraft.api.server.visibility.viewer import WITHHELD, Viewer
from ringraft.auth.principals import Credentials, Principal, Role
from ringraft.cli.training.plans import _clocks_text
from ringraft.games.builds import BUILD_FAILED
from ringraft.items.endings import SETUP_FAILED
from ringraft.responses.training import Gauntlet
from ringraft.scheduling import hangs
from ringraft.state import invariants
from ringraft.state.commands import Claim, Complete, Tick
from ringraft.state.model import Command
from ringraft.state.training.decide.game import VERSIONS_KEPT
from ringraft.training.campaign_view import counted_games
from ringraft.training.stages.results import result_of, results_of
from tests.api.fake_node import SECRET, ApiClient, one_node
from tests.api.finishing import archive, control, ok
from tests.api.training.test_games import upload
from tests.wording import Naming

GAME = """
name: duel
build: {command: [make], bench: [bench, "{build}"]}
match: {command: [m, "{candidate}", "{opponent}", "{first_game}", "{candidate_options}", "{opponent_options}"]}
tune: {command: [t, "{options}"]}
agents: [base, patch, third]
"""
DUEL = {"board_type": "duel"}
TEST = DUEL | {"candidate": "patch", "opponents": ["base"]}
BUILDS = {"new": {"source": "ab" * 32, "options": {"Hash": 8}}, "old": {"source": "cd" * 32}}
OF_BUILDS = DUEL | {"candidate": "new", "opponents": ["old"], "builds": BUILDS}
MARGIN = {"parameters": {"Margin": {"start": 5, "min": 0, "max": 40}}}


class Fleet:
    """A leader with the game, and workers whose part a test plays."""

    def __init__(self, api, directory):
        self.api, self.directory, self.versions = api, directory, 0

    @property
    def tables(self):
        return self.api.node.replica.machine.tables

    async def post(self, path, **body):
        answer = await ok(self.api.post(path, body))
        await control(self.api.node)
        invariants.check(self.api.node.replica.machine)
        return answer

    async def add_version(self, text=GAME):
        self.versions += 1
        await self.post("/games", **await upload(self.api.node, self.directory, text=f"{text}# {self.versions}\n"))

    async def register(self, node_id, slots, version="0.11.0"):
        worker = {
            "incarnation": 1,
            "roles": ["worker"],
            "allow_code": True,
            "games": {"evaluation": []},
            "version": version,
        }
        await self.post("/nodes/register", node_id=node_id, slots=slots, **worker)

    async def claim(self, count=100, node_id="w1", types=("evaluation",)):
        return (await self.post("/work/claim", node_id=node_id, work_types=list(types), max_items=count))["items"]

    async def finish(self, item, points=1.0, **more):
        pairs = item["config"]["num_games"] // 2
        wins = int(points) * pairs
        result = {"wins": wins, "draws": 0, "losses": 2 * pairs - wins, "pairs": [points] * pairs, **more}
        await self.post("/work/complete", work_id=item["work_id"], token=item["lease"]["token"], result=result)

    async def retry(self, item, error):
        """Fail an attempt, and return the item's next one."""
        await self.post("/work/fail", work_id=item["work_id"], token=item["lease"]["token"], error=error)
        self.advance(10_000)
        return next(again for again in await self.claim() if again["work_id"] == item["work_id"])

    def advance(self, ms):
        self.api.node.clock.advance_ms(ms)
        self.api.node.cluster.append(Command(Tick()))

    async def status(self, started, kind="gauntlet"):
        return await ok(self.api.get(f"/{kind}/status?id={started['id']}"))

    async def play_out(self, started, points):
        played = []
        while (await self.status(started))["state"] == "running":
            (item,) = await self.claim(1)
            await self.finish(item, points)
            played.append(item)
        return played


@pytest.fixture
async def fleet(cluster, tmp_path):
    async with ApiClient(cluster.nodes["n1"]) as api:
        fleet = Fleet(api, tmp_path)
        await fleet.add_version()
        await fleet.register("w1", 12)
        yield fleet


async def test_a_test_keeps_its_code_however_many_versions_are_added(fleet):
    started = await fleet.post("/gauntlet/start", **TEST, games_per_round=4)
    for _ in range(VERSIONS_KEPT + 2):
        await fleet.add_version()
    played = await fleet.play_out(started, 0)
    assert len(played) > 1 and {item["game"]["version"] for item in played} == {1}
    await fleet.post("/gauntlet/start", **TEST)
    assert (await fleet.claim(1))[0]["game"]["version"] == fleet.versions
    await fleet.add_version()
    assert len(fleet.tables.game_histories["duel"].kept) == VERSIONS_KEPT


@pytest.mark.parametrize(("kind", "body"), [("tournament", {"agents": ["base", "patch"]}), ("cmaes", MARGIN)])
async def test_a_plan_whose_steps_a_worker_takes_keeps_its_code_too(fleet, kind, body):
    await fleet.post(f"/{kind}/start", **DUEL, **body)
    await fleet.add_version()
    for _ in range(2):
        (step,) = await fleet.claim(types=["plan"])
        spawn = [{"work_type": kind, "config": DUEL | {"seats": ["base", "patch"], "weights": [1]}}]
        then = {"work_type": "plan", "config": step["config"]}
        await fleet.post(
            "/work/complete", work_id=step["work_id"], token=step["lease"]["token"], spawn=spawn, then=then
        )
        (item,) = await fleet.claim(types=[kind])
        assert item["game"]["version"] == 1
        await fleet.post("/work/complete", work_id=item["work_id"], token=item["lease"]["token"])


async def test_a_campaigns_test_keeps_its_code_counts_pairs_and_takes_fractions_of_normalized_elo(fleet):
    stop = {"sprt": {"elo0": -1.75, "elo1": 0.25, "elo_model": "normalized"}}
    config = DUEL | {"candidate": "patch", "opponent": "base"}
    created = await fleet.post("/campaigns", work_type="evaluation", config=config, stop=stop)
    await fleet.add_version()
    (item,) = await fleet.claim(1)
    await fleet.finish(item)
    test = (await ok(fleet.api.get(f"/campaigns/{created['campaign_id']}")))["stop"]["sprt"]
    assert item["game"]["version"] == 1 and test["pentanomial"] == [0, 0, item["config"]["num_games"] // 2, 0, 0]
    assert test.items() >= stop["sprt"].items()


async def test_tests_of_a_game_without_a_run_go_on_through_its_book(fleet):
    numbers = []
    for seed in range(3):
        await fleet.post(
            "/work/add",
            work_type="evaluation",
            config=DUEL | {"candidate": "base", "opponent": "patch", "num_games": 3},
        )
        (single,) = await fleet.claim(1)
        numbers += [single["config"]["first_game"] + game for game in range(3)]
        for item in await fleet.play_out(await fleet.post("/gauntlet/start", **TEST, seed=seed), 2):
            assert item["config"]["first_game"] % 2 == 0
            numbers += [item["config"]["first_game"] + game for game in range(item["config"]["num_games"])]
    assert len(numbers) == len(set(numbers))


async def test_a_test_that_is_older_than_its_pairs_count_repeats_no_opening(fleet):
    started = await fleet.post("/gauntlet/start", **TEST, games_per_round=4, num_games=12)
    (first,) = await fleet.claim()
    fleet.tables.books.clear()  # Release 0.9 has counted no games outside runs.
    await fleet.finish(first)
    assert [item["config"]["first_game"] for item in (first, *await fleet.play_out(started, 1))] == [0, 4, 8]


async def test_games_stream_count_in_order_and_the_rest_is_cancelled_at_the_decision(fleet):
    started = await fleet.post("/gauntlet/start", **TEST)
    slow, *others = await fleet.claim(12)
    assert len(others) == 11
    for item in others:
        await fleet.finish(item, 2)
    assert len(await fleet.claim(11)) == 11
    assert (await fleet.status(started))["games"] == 0, "the first item has not ended"
    await fleet.finish(slow, 0)
    fleet.api.node.clock.advance_ms(5000)
    await control(fleet.api.node)
    status = await fleet.status(started)
    size = slow["config"]["num_games"] // 2
    assert (status["state"], status["opponents"][0]["pentanomial"]) == ("done", [size, 0, 0, 0, 11 * size])
    assert all(item.is_final for item in fleet.tables.items.values())


async def test_a_paused_test_starts_nothing_for_hours_and_loses_nothing(fleet):
    started = await fleet.post("/gauntlet/start", **TEST)
    (running,) = await fleet.claim(1)
    assert (await fleet.post("/gauntlet/pause", id=started["id"]))["status"] == "paused"
    await fleet.finish(running)
    fleet.api.node.archive = fleet.api.node.real_archive
    await archive(fleet.api.node)
    for _ in range(3):
        fleet.api.node.clock.advance_ms(3_600_000)
        fleet.api.node.cluster.append(Command(Tick()))
    await fleet.register("w1", 12)
    assert await fleet.claim() == [] and (await fleet.status(started))["state"] == "paused"
    await fleet.post("/gauntlet/resume", id=started["id"])
    played = [running, *await fleet.play_out(started, 2)]
    status = await fleet.status(started)
    assert status["passed"] and status["opponents"][0]["pentanomial"][2] == running["config"]["num_games"] // 2
    assert status["games"] == sum(item["config"]["num_games"] for item in played)
    assert (await fleet.api.post("/gauntlet/pause", {"id": started["id"]}))[0] == 409


@pytest.mark.parametrize(("kind", "body"), [("gauntlet", TEST), ("spsa", DUEL | MARGIN | {"candidate": "base"})])
async def test_a_plan_that_is_paused_and_then_cancelled_keeps_its_figures(fleet, kind, body):
    started = await fleet.post(f"/{kind}/start", **body)
    first, second, _unfinished, later = await fleet.claim(4)
    await fleet.post(f"/{kind}/pause", id=started["id"])
    for item in (first, second, later):
        await fleet.finish(item, 2)
    paused = await fleet.status(started, kind)
    assert (paused["games"], paused["errors"]) == (2 * first["config"]["num_games"], 0)
    figures = {name: value for name, value in paused.items() if name not in ("state", "error", "items", "next")}
    await fleet.post("/work/cancel", group=started["id"])
    assert (await fleet.status(started, kind)).items() >= (figures | {"state": "cancelled"}).items()
    fleet.api.node.archive = fleet.api.node.real_archive
    await archive(fleet.api.node)
    fleet.api.node.clock.advance_ms(86_400_000)
    fleet.api.node.cluster.append(Command(Tick()))
    assert not fleet.tables.items
    assert (await fleet.status(started, kind)).items() >= (figures | {"state": "cancelled"}).items()
    assert (await ok(fleet.api.get(f"/{kind}/list")))["items"][0]["games"] == paused["games"]


CRASH = "match was ended by signal 11 (Segmentation fault), without output"


@pytest.mark.parametrize(
    ("error", "void"),
    [(CRASH, 2), (f"{SETUP_FAILED}: no pip", 0), (f"{BUILD_FAILED.format('new')} its bench", 0)],
)
async def test_an_attempt_that_crashed_leaves_a_void_pair_in_a_test_and_in_the_ratings(fleet, error, void):
    started = await fleet.post("/gauntlet/start", **TEST)
    item = await fleet.retry((await fleet.claim(1))[0], error)
    await fleet.finish(item)
    status = await fleet.status(started)
    assert (status["games"], status["errors"]) == (item["config"]["num_games"], void)
    assert status["first_error"] == (Naming("played again", CRASH) if void else None)
    assert ("llr_range" in status["opponents"][0]) == bool(void)
    results = results_of(await ok(fleet.api.get(f"/work/item/{item['work_id']}")), 1)
    assert sum(result.void for result in results) == void
    assert all(result.of_body(result.body()) == result for result in results)


async def test_an_attempt_that_crashed_leaves_a_void_pair_in_a_campaigns_test(fleet):
    config = DUEL | {"candidate": "patch", "opponent": "base"}
    created = await fleet.post("/campaigns", work_type="evaluation", config=config, stop={"sprt": {}})
    await fleet.finish(await fleet.retry((await fleet.claim(1))[0], CRASH))
    assert counted_games(fleet.tables, fleet.tables.tallies[created["campaign_id"]]).tally.void == 2


async def test_an_attempt_that_crashed_leaves_a_void_pair_in_a_tuning(fleet):
    started = await fleet.post("/spsa/start", **DUEL, **MARGIN, candidate="base", rate=1)
    await fleet.finish(await fleet.retry((await fleet.claim(1))[0], CRASH), 2)
    status = await fleet.status(started, "spsa")
    assert (status["games"], status["errors"]) == (8, 2)
    assert (status["warning"], status["first_error"]) == (Naming("2 games have no result"), Naming(CRASH))


async def test_a_tournament_says_that_it_played_a_crash_again(fleet):
    started = await fleet.post("/tournament/start", **DUEL, agents=["new", "old"], builds=BUILDS)
    (item,) = await fleet.claim(1, types=["tournament"])
    lease = {"work_id": item["work_id"], "token": item["lease"]["token"]}
    await fleet.post("/work/fail", **lease, error=CRASH, retryable=False)
    assert (await fleet.status(started, "tournament"))["warning"] == Naming("1", "favours agents that crash")
    await archive(fleet.api.node)
    assert [row["void"] for row in (await ok(fleet.api.get("/elo/history")))["items"]] == [1]


@pytest.mark.parametrize(
    ("game", "void"), [(GAME.replace("{first_game}", "{seed}"), 2), (GAME, 6)], ids=["seed", "book"]
)
async def test_a_replay_that_crashes_is_another_void_game_only_with_another_opening(fleet, game, void):
    await fleet.add_version(game)
    started = await fleet.post("/tournament/start", **DUEL, agents=["new", "old"], builds=BUILDS)
    for _ in range(2 * 3):
        (item,) = await fleet.claim(1, types=["tournament"])
        lease = {"work_id": item["work_id"], "token": item["lease"]["token"]}
        await fleet.post("/work/fail", **lease, error=CRASH, retryable=False)
    await archive(fleet.api.node)
    assert (await fleet.status(started, "tournament"))["warning"].startswith(f"games without a result: {void};")
    (worker,) = (await ok(fleet.api.get("/elo/workers")))["void_games"]
    assert (worker["void"], worker["games"]) == (void, void)


async def test_a_campaigns_test_counts_items_that_all_end_alike_once(fleet):
    config = DUEL | {"candidate": "patch", "opponent": "base"}
    created = await fleet.post("/campaigns", work_type="evaluation", config=config, item_units=20, stop={"sprt": {}})
    for _ in range(6):
        await fleet.finish((await fleet.claim(1))[0], wins=17, losses=3, pairs=None)
        assert (await ok(fleet.api.get(f"/campaigns/{created['campaign_id']}")))["stop"]["sprt"][
            "decision"
        ] == "undecided"
    tally = counted_games(fleet.tables, fleet.tables.tallies[created["campaign_id"]]).tally
    assert tally.distinct == pytest.approx(20) and tally.is_exhausted


@pytest.mark.parametrize(
    ("clocks", "shown"),
    [
        (["6.96+0.0696", "4+0.04"], "4+0.04 to 6.96+0.0696, 20 to 34.8 times the stated one, for the workers' speed"),
        ([None, None], "20 to 34.8 times the stated one, for the workers' speed"),
        (["", ""], None),
    ],
)
async def test_the_block_for_a_pull_request_has_the_clocks_that_were_played(fleet, clocks, shown):
    started = await fleet.post("/gauntlet/start", **TEST, games_per_round=4, num_games=8)
    for scale, clock in zip((34.8, 20), clocks, strict=True):
        await fleet.finish((await fleet.claim(1))[0], clock_scale=scale, clock=clock)
    assert _clocks_text(await fleet.status(started)) == shown


async def test_the_status_names_the_first_item_with_each_kind_of_fault(fleet):
    started = await fleet.post("/gauntlet/start", **TEST, games_per_round=4, num_games=8)
    items = []
    for number, faults in enumerate(({"crash": 1}, {"crash": 1, "time": 1})):
        items += await fleet.claim(1)
        await fleet.finish(items[-1], faults={"candidate": faults}, first_faults={"crash": f"game {number}: signal 11"})
    first, second = (item["work_id"] for item in items)
    status = await fleet.status(started)
    assert status["first_faults"] == {"crash": f"{first}: game 0: signal 11", "time": second}
    assert withhold(Gauntlet, status, Viewer(None, None))["first_faults"]["crash"] == f"{first}: {WITHHELD}"


async def test_the_status_adds_up_the_faults_of_each_side(fleet):
    started = await fleet.post("/gauntlet/start", **TEST, games_per_round=4, num_games=12)
    for faults in ({"candidate": {"crash": 1}}, {"candidate": {"crash": 1}, "opponent": {"time": 2}}, {"who": 1}):
        await fleet.finish((await fleet.claim(1))[0], faults=faults)
    status = await fleet.status(started)
    assert (status["state"], status["faults"]) == ("done", {"patch": {"crash": 2}, "base": {"time": 2}})


@pytest.mark.parametrize(("predecessors", "limit_ms"), [(2, 1_800_000), (0, 86_400_000)])
async def test_a_match_that_hangs_is_shown_and_then_ended(fleet, predecessors, limit_ms):
    node = fleet.api.node
    await fleet.post("/gauntlet/start", **TEST, elo1=5)
    *healthy, hung = await fleet.claim(predecessors + 1)
    for item in (*healthy, hung):
        await fleet.post("/work/start", work_id=item["work_id"], token=item["lease"]["token"])
    for item in healthy:
        await fleet.finish(item)
    now_ms = node.replica.log_now_ms()
    assert [item.spec.work_id for item in hangs.hung_items(fleet.tables, now_ms + limit_ms // 2)] == [hung["work_id"]]
    assert not list(hangs.time_out(fleet.tables, now_ms + limit_ms - 1000))
    (ending,) = hangs.time_out(fleet.tables, now_ms + limit_ms + 1000)
    node.cluster.append(Command(ending))
    assert [entry.outcome for entry in fleet.tables.item(hung["work_id"]).history] == ["timeout"]


async def test_another_priority_holds_for_waiting_and_later_games(fleet):
    first = await fleet.post("/gauntlet/start", **TEST, elo1=5)
    second = await fleet.post("/gauntlet/start", **TEST | {"candidate": "third"}, elo1=5)
    await fleet.post("/gauntlet/set", id=second["id"], priority=70)
    for number in range(30):
        (item,) = await fleet.claim(1)
        assert item["group"] == second["id"]
        await fleet.finish(item, 2 * (number % 2))
    assert [(await fleet.status(one))["priority"] for one in (first, second)] == [60, 70]


async def test_builds_are_named_by_their_content_and_one_that_fails_ends_only_its_test(fleet):
    started = await fleet.post("/gauntlet/start", **OF_BUILDS)
    (item,) = await fleet.claim(1)
    names = item["config"]["candidate"], item["config"]["opponent"]
    assert item["config"]["builds"] == dict(zip(names, BUILDS.values(), strict=True))
    other = await fleet.post("/gauntlet/start", **OF_BUILDS | {"builds": BUILDS | {"new": {"source": "ab" * 32}}})
    status = await fleet.status(other)
    assert status["opponents"][0]["opponent"] == names[1] and status["candidate"] != names[0]
    error = "the build failed: search.cpp:3: error"
    await fleet.post("/work/fail", work_id=item["work_id"], token=item["lease"]["token"], error=error, retryable=False)
    fleet.api.node.clock.advance_ms(5000)
    await control(fleet.api.node)
    assert (await fleet.status(started))["why"] == Naming(error) and not fleet.tables.faults
    assert {item["group"] for item in await fleet.claim()} == {other["id"]}


CLOCKED = GAME.replace("agents:", "params: {clock: 1, unused: 0}\nagents:").replace("[m,", '[m, "{params.clock}",')


@pytest.mark.parametrize("same", [{"source": "ab" * 32, "options": {"Hash": 8}, "signature": "7"}, None])
async def test_a_candidate_that_equals_its_base_is_refused(fleet, same):
    builds = BUILDS | {"old": same} if same else {"new": {"agent": "base"}}
    body = OF_BUILDS | {"builds": builds} | ({} if same else {"opponents": ["base"]})
    status, problem, _ = await fleet.api.post("/gauntlet/start", body)
    assert status == 422 and problem["detail"] == Naming("would play itself", "commit your patch")


async def test_a_status_names_the_clock_and_the_ratings_keep_clocks_apart(fleet):
    await fleet.add_version(CLOCKED)
    tests = [await fleet.post("/gauntlet/start", **OF_BUILDS, params=params) for params in ({}, {"clock": 6})]
    await fleet.add_version(CLOCKED.replace("clock: 1", "clock: 2"))
    short, long = [await fleet.status(test) for test in tests]
    assert (short["params"], long["params"]) == ({"clock": 1}, {"clock": 6})
    assert short["builds"].keys().isdisjoint(long["builds"]) and [test["warnings"] for test in tests] == [[], []]
    assert (await fleet.post("/gauntlet/start", **TEST, params={"clock": 2, "unused": 1}))["warnings"] == []
    other = await fleet.post("/gauntlet/start", **TEST, params={"clock": 6})
    assert other["warnings"] == [Naming("clock=6", "clock=2", "excluded from the ratings")]


@pytest.mark.parametrize(("more", "at_once"), [({}, 2), ({"requirements": {"cpus": 1}}, 5)])
async def test_a_match_reserves_a_core_for_each_thread(fleet, more, at_once):
    worker = {"incarnation": 1, "roles": ["worker"], "allow_code": True, "games": {"evaluation": []}, "slots": 12}
    await fleet.post("/nodes/register", node_id="w2", capabilities={"cpus": 5}, **worker)
    builds = BUILDS | {"old": BUILDS["old"] | {"options": {"Threads": 2}}}
    await fleet.post("/gauntlet/start", **OF_BUILDS | {"builds": builds}, **more)
    assert len(await fleet.claim(node_id="w2")) == at_once


@pytest.mark.parametrize("is_checked", [True, False])
async def test_a_commit_is_in_the_status_and_its_bench_line_is_the_signature_if_the_game_says_so(fleet, is_checked):
    await fleet.add_version(
        GAME.replace("{command: [make],", f"{{bench_line: {str(is_checked).lower()}, command: [make],")
    )
    git = {"commit": "1f" * 20, "has_changes": False}
    builds = BUILDS | {"old": BUILDS["old"] | {"git": git, "bench_line": "4711"}}
    started = await fleet.post("/gauntlet/start", **OF_BUILDS | {"builds": builds})
    config = (await fleet.claim(1))[0]["config"]
    assert config["builds"][config["opponent"]] == BUILDS["old"] | ({"signature": "4711"} if is_checked else {})
    assert (await fleet.status(started))["builds"][config["opponent"]]["git"] == git


async def test_the_list_of_tests_has_their_figures_and_no_gates(fleet):
    started = await fleet.post("/gauntlet/start", **TEST)
    await fleet.finish((await fleet.claim(1))[0])
    for number in range(3):
        config = fleet.tables.item(started["id"]).spec.new.config
        await fleet.post("/work/add", work_id=f"t{number}.gate", work_type="plan", config=msgpack.unpackb(config))
    fleet.api.node.archive = fleet.api.node.real_archive
    await archive(fleet.api.node)
    assert len((await ok(fleet.api.get("/gauntlet/list")))["items"]) == 4
    (row,) = (await ok(fleet.api.get("/gauntlet/list?gates=false&limit=1")))["items"]
    assert row["id"] == started["id"] and row["opponents"][0]["pentanomial"][2] == row["games"] // 2 > 0


@pytest.mark.parametrize(
    ("fields", "kind"),
    [
        ({"type": "int", "start": 100, "min": 0, "max": 250, "step": 12.5, "rate": 0.01}, int),
        ({"type": "float", "start": 0, "min": 0, "max": 1}, float),
        ({"start": 100, "min": 0, "max": 250, "step": 12.5}, None),
        ({"start": 0.0, "min": 0.0, "max": 1.0}, None),
        ({"type": "int", "start": 1, "min": 0.5, "max": 2}, None),
    ],
)
async def test_a_parameter_has_its_stated_type_and_one_that_may_be_either_is_refused(fleet, fields, kind):
    status, answer, _ = await fleet.api.post("/spsa/start", DUEL | {"candidate": "base", "parameters": {"P": fields}})
    if kind is None:
        assert status == 422 and answer["detail"] == Naming("/parameters/P", "int")
        return
    await control(fleet.api.node)
    values = [build["options"]["P"] for item in await fleet.claim() for build in item["config"]["builds"].values()]
    assert {type(value) for value in values} == {kind} and len(set(values)) > 2


async def test_the_games_of_a_worker_with_another_signature_do_not_count(fleet):
    for node_id in ("w2", "w3"):
        await fleet.register(node_id, 1)
    started = await fleet.post("/gauntlet/start", **OF_BUILDS, elo1=5)
    for node_id, signature in (("w1", "7"), ("w2", "9"), ("w3", "9")):
        (item,) = await fleet.claim(1, node_id)
        await fleet.finish(item, signatures={item["config"]["candidate"]: signature})
    status = await fleet.status(started)
    assert (status["games"], status["set_aside"]) == (40, {"w1": 20})
    assert status["warning"] == Naming("w1", "signature 7", "has 9")


async def test_the_leader_plans_a_tournament_of_builds_in_pairs(fleet):
    started = await fleet.post("/tournament/start", **DUEL, agents=["new", "old"], builds=BUILDS, cycles=2)
    items = await fleet.claim(types=["plan", "tournament"])
    assert [item["config"]["match"] for item in items] == [0, 0, 1, 1]
    assert len({item["config"]["seed"] for item in items}) == 2
    for item in items:
        await fleet.post(
            "/work/complete", work_id=item["work_id"], token=item["lease"]["token"], result={"points": [1, 0]}
        )
    elo = (await fleet.status(started, "tournament"))["standings"][0]["elo"]
    assert elo["low"] < elo["value"] == 0 < elo["high"]


async def test_a_tuning_moves_its_parameter_and_its_games_are_not_rated(fleet):
    started = await fleet.post("/spsa/start", **DUEL, **MARGIN, candidate="base", num_games=80, rate=0.05)
    while (status := await fleet.status(started, "spsa"))["state"] == "running":
        (item,) = await fleet.claim(1)
        own, other = (item["config"]["builds"][item["config"][role]] for role in ("candidate", "opponent"))
        await fleet.finish(item, 2 if own["options"]["Margin"] > other["options"]["Margin"] else 0)
        assert result_of(await ok(fleet.api.get(f"/work/item/{item['work_id']}")), 0) is None
    assert (status["state"], status["games"]) == ("done", 80) and status["estimate"]["Margin"] > 10


@pytest.mark.parametrize(
    ("kind", "body", "words"),
    [
        ("gauntlet", OF_BUILDS, ("/builds/new", "add 'build'")),
        (
            "gauntlet",
            TEST | {"candidate": "x", "builds": {"x": {"agent": "base", "options": {"a": 1}}}},
            ("{candidate_options}",),
        ),
        ("gauntlet", TEST | {"elo1": 200, "elo_model": "normalized"}, ("200", "normalized")),
        ("spsa", DUEL | MARGIN | {"candidate": "base"}, ("{candidate_options}",)),
        ("cmaes", DUEL | MARGIN, ("{options}",)),
    ],
)
async def test_what_the_game_would_ignore_is_refused(fleet, kind, body, words):
    await fleet.add_version("name: duel\nmatch: {command: [m]}\ntune: {command: [t]}\nagents: [base, patch]\n")
    status, problem, _ = await fleet.api.post(f"/{kind}/start", body)
    assert status == 422 and problem["detail"] == Naming(*words)


async def test_a_search_says_at_once_that_no_worker_has_the_package(fleet):
    assert (await fleet.post("/cmaes/start", **DUEL, **MARGIN))["warnings"] == []
    worker = {"node_id": "w1", "incarnation": 2, "roles": ["worker"], "allow_code": True}
    await fleet.post("/nodes/register", **worker, games={"cmaes_steps": []})
    assert (await fleet.post("/cmaes/start", **DUEL, **MARGIN))["warnings"] == [Naming("pip install cmaes")]


async def test_a_search_that_a_worker_of_the_last_release_ends_has_its_mean_as_best(fleet):
    started = await fleet.post("/cmaes/start", **DUEL, mean=[0])
    (step,) = await fleet.claim(types=["plan"])
    history = [{"best": 0.9, "mean": 0.4, "sigma": 1}, {"best": 0.8, "mean": 0.6, "sigma": 1}]
    result = {"state": "done", "best": {"score": 0.9, "weights": None}, "mean_weights": [2.5], "history": history}
    await fleet.post("/work/complete", work_id=step["work_id"], token=step["lease"]["token"], result=result)
    assert (await fleet.status(started, "cmaes"))["best"] == {"score": 0.6, "weights": [2.5]}


async def test_an_unknown_tuning_is_called_a_tuning(fleet):
    _, problem, _ = await fleet.api.get("/spsa/status?id=spsa-3f9c2a71b0d4")
    assert problem["detail"] == Naming("no tuning spsa-3f9c2a71b0d4", "spsa list")


async def test_only_a_developer_has_a_source_compiled(tmp_path):
    tokens = {role.value: Principal(role.value, role) for role in (Role.DEVELOPER, Role.SUBMITTER)}
    async with one_node(credentials=Credentials(SECRET, tokens)) as node:
        async with ApiClient(node, "submitter") as submitter, ApiClient(node, "developer") as developer:
            await ok(developer.post("/games", await upload(node, tmp_path, text=GAME)))
            await ok(developer.post("/gauntlet/start", OF_BUILDS))
            await ok(submitter.post("/spsa/start", DUEL | MARGIN | {"candidate": "base"}))
            match = {"work_type": "evaluation", "config": DUEL | {"candidate": "new", "builds": BUILDS}}
            for path, body in (("/gauntlet/start", OF_BUILDS), ("/work/add", match), ("/campaigns", match)):
                assert (await submitter.post(path, body))[0] == 403


@pytest.mark.parametrize("slots", [12, 400])
async def test_one_test_keeps_the_slots_busy(fleet, slots):
    """Items take 20 to 40 s of virtual time, and the controller looks once a second, after the claims."""
    node, rng, seconds = fleet.api.node, random.Random(1), 150
    await fleet.register("w1", slots)
    started = await fleet.post("/gauntlet/start", **TEST, elo1=1, elo_model="normalized")
    result = msgpack.packb({"wins": 10, "draws": 0, "losses": 10, "pairs": [0, 2, 1, 1, 1] * 2})
    ends, busy = {}, 0
    for second in range(seconds):
        for work_id in [work_id for work_id, end in ends.items() if end <= second]:
            node.cluster.append(Command(Complete(work_id, fleet.tables.items[work_id].grant.token, result)))
            del ends[work_id]
        for free in range(slots - len(ends), 0, -100):
            node.cluster.append(Command(Claim("w1", ("evaluation",), min(free, 100), 60_000, None)))
        ends = {
            work_id: ends.get(work_id) or second + rng.randint(20, 40) for work_id in fleet.tables.indexes.leases["w1"]
        }
        busy += len(ends)
        await control(node)
        node.clock.advance_ms(1000)
    assert (await fleet.status(started))["games"] > 60 * slots and busy / slots / seconds == 1
