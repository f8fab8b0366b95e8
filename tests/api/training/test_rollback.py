"""Rollbacks and promotions in every kind of loop and campaign, with the real planners; and warnings about lineages."""

import hashlib
from collections import Counter
from dataclasses import replace
from functools import partial

import pytest

from ringraft.archive.backlog import Backlog
from ringraft.auth.principals import Credentials, Principal, Role
from ringraft.cli.training.generations import rollback_lines
from ringraft.client import ApiError
from ringraft.duties import generations as recalling
from ringraft.duties.duty import DutyContext
from ringraft.duties.missing_files import Missing
from ringraft.problems.lineage import of_lineages
from ringraft.problems.strength import COLLAPSED_MIN, of_strength
from ringraft.state import invariants
from ringraft.state.commands import Configure
from ringraft.state.model import Command
from ringraft.state.records import AncestryRecord
from ringraft.training.controller.run import decide
from ringraft.training.planners.planning import outcome_of
from ringraft.training.stages import resolve
from ringraft.worker.item import read_item
from tests.api.fake_node import SECRET, ApiClient, one_node
from tests.api.finishing import archive, as_release_4, control, ok
from tests.api.training.test_games import upload
from tests.breadth import sampled
from tests.waiting import HANG_S
from tests.wording import Naming

GAME = """
name: toy
params: {width: 1}
selfplay: {command: [play, "{model}"]}
train: {command: [train, "{files_list}", "{params.width}", "{%s}"]}
match: {command: [match, "{candidate}", "{opponent}"]}
"""
TOY, KEY = {"board_type": "toy"}, "toy_2p"
SIZES = {"num_games": 2, "games_per_item": 2, "judge_games": 2, "rating_share": 0.5}
KINDS = ("endless", "with an end", "campaign")


class Run:
    """A worker whose every candidate wins, unless it is told otherwise."""

    def __init__(self, api):
        self.api, self.seen, self.wins = api, [], True

    @property
    def tables(self):
        return self.api.node.replica.machine.tables

    async def get(self, path, **options):
        status, body, _ = await self.api.get(path, **options)
        if status != 200:
            raise ApiError(status, body)
        return body

    async def post(self, path, **body):
        return await ok(self.api.post(path, body))

    async def start(self, kind, generations=7):
        if kind != "campaign":
            more = {"endless": True} if kind == "endless" else {"generations": generations, "final_games": 2}
            return await self.post("/loop/start", **TOY, **SIZES, **more)
        await self.post("/campaigns", work_type="selfplay", config=TOY, item_units=2, priority=10)
        judge = {"judge": {"num_games": 2, "games_per_round": 2, "gate": False}}
        rule = {"min_games": 2, "cooldown_s": 0}
        return await self.post("/campaigns", work_type="training", config=TOY | judge, training=rule)

    async def claim(self):
        await control(self.api.node)
        for work_type in ("plan", "evaluation", "training", "selfplay"):
            if item := (await self.post("/work/claim", node_id="w1", work_types=[work_type]))["work"]:
                self.seen.append(item)
                return item
        return None

    async def report(self, item):
        made = hashlib.sha256(item["work_id"].encode()).hexdigest()
        body, games = {"work_id": item["work_id"], "token": item["lease"]["token"]}, item["config"].get("num_games")
        if item["work_type"] == "plan":
            found = await resolve.plan(self, read_item(item))
            step = outcome_of(item["work_id"], found.config, **found.surroundings)
            return body | {"result": dict(step.result), "spawn": list(step.spawn), "then": step.then}
        if item["work_type"] == "training":
            has_state = item["game_dataset"].get("has_state")
            return body | {
                "result": {"model": made},
                "trainer_state": {"files": [made], "bytes": 1} if has_state else None,
            }
        played = {"wins": games, "draws": 0, "losses": 0} if self.wins else {"wins": 0, "draws": 0, "losses": games}
        return body | {"result": played if item["work_type"] == "evaluation" else {"games": games, "sha256": made}}

    async def until(self, is_reached):
        """Run items until ``is_reached`` holds for one, which is returned unfinished; or until none is left."""
        for _ in range(300):
            if (item := await self.claim()) is None or is_reached(item):
                invariants.check(self.api.node.replica.machine)
                return item
            self.api.node.clock.advance_ms(10)
            await self.post("/work/complete", **await self.report(item))
        raise AssertionError("the run does not get there")

    async def until_after(self, generation, work_type):
        """Run until this generation is trained, and then until an item of this type."""
        return await self.until(
            lambda item: (KEY, generation) in self.tables.generations and item["work_type"] == work_type
        )

    async def late_report(self, generation, work_type):
        """Run as ``until_after``, and return a function that reports the item, or proposes the leader's step."""
        if work_type != "plan":
            report = await self.report(await self.until_after(generation, work_type))
            return partial(self.api.post, "/work/complete", report)
        await self.post("/work/complete", **await self.report(await self.until_after(generation, "evaluation")))
        [step] = decide(self.tables, KEY, self.tables.wall_ms)
        return partial(self.api.node.replica.submit, Command(step), deadline_s=HANG_S)

    def model(self, generation):
        return self.tables.generations[KEY, generation].model.hex()

    def problems(self):
        return {one.kind: one for one in of_lineages(self.tables)}


@pytest.fixture
async def run(request, tmp_path):
    tokens = {role.value: Principal(role.value, role) for role in (Role.DEVELOPER, Role.SUBMITTER)}
    async with one_node(credentials=Credentials(SECRET, tokens)) as node, ApiClient(node) as api:
        await ok(api.post("/games", await upload(node, tmp_path, text=GAME % getattr(request, "param", "state"))))
        yield Run(api)


@pytest.fixture
def add(run, tmp_path_factory):
    """Adds a version of the game whose trainer has this name."""

    async def add(name, stage="train", fields=""):
        text = (GAME % "state").replace("[train,", f"[{name},").replace(f"{stage}: {{", f"{stage}: {{{fields}")
        return await ok(run.api.post("/games", await upload(run.api.node, tmp_path_factory.mktemp(name), text=text)))

    return add


def models_in(items):
    return {item["config"].get(name) for item in items for name in ("model", "candidate", "opponent")}


@pytest.mark.parametrize("in_flight", sampled(["training", "evaluation", "plan", "selfplay"], usual=["evaluation"]))
@pytest.mark.parametrize("kind", KINDS)
async def test_a_run_goes_on_from_the_generation_whatever_was_in_flight(run, kind, in_flight):
    started = await run.start(kind)
    report_late, run.seen = await run.late_report(4, in_flight), []
    rating = [work_id for work_id in run.tables.items if ".rating." in work_id]
    done = await run.post("/models/toy/rollback", to=2)
    assert done["abandoned"] == [{"first": 3, "last": 4}] and done["next_generation"] == 5
    await report_late()
    training = await run.until(lambda item: item["work_type"] == "training")
    window = training["game_dataset"]["window"]
    games = await run.get(f"/datasets/toy/items?first={window['first']}&end={window['end']}&born={window['born']}")
    assert {one["generation"] for one in games["items"] if not one.get("is_excluded")} == {0, 1, 2}
    assert (await run.get("/datasets/toy"))["state"]["files"] == [run.model(2)]
    await run.post("/work/complete", **await run.report(training))
    training = await run.until_after(6, "training")
    # Rating games that were added before the rollback may finish.
    games = (one for one in run.seen if one["work_type"] != "plan" and one["work_id"] not in rating)
    assert models_in(games).isdisjoint(map(run.model, (3, 4)))
    await archive(run.api.node)
    models = (await run.get("/training/progress?config=toy"))["models"]
    rows = [(one["generation"], one["parent_generation"], one["is_abandoned"]) for one in models]
    assert rows == [(1, None, False), (2, 1, False), (3, 2, True), (4, 3, True), (5, 2, False), (6, 5, False)]
    assert (await run.get("/models/toy"))["generation"] == 6 and not run.problems()
    if kind != "campaign":
        history = (await run.get(f"/loop/status?id={started['id']}"))["history"]
        assert all(one["model"] == run.model(one["number"]) for one in history) and history[-1]["number"] == 6
        assert {one["number"] for one in history if one.get("is_abandoned")} in ({3}, {3, 4})
        outcomes = {entry["number"]: entry["outcome"] for entry in history}
        assert (outcomes[3], outcomes[6]) == ("abandoned", "promoted")
    if kind == "with an end":
        await run.post("/work/complete", **await run.report(training))
        await run.until(lambda _: False)
        status = await run.get(f"/loop/status?id={started['id']}")
        assert (status["state"], status["final"]["against"], "gauntlet" in status) == ("done", run.model(1), False)


@pytest.mark.parametrize("run", ["model"], indirect=True)
@pytest.mark.parametrize("in_flight", sampled(["training", "evaluation", "plan"], usual=["training", "plan"]))
@pytest.mark.parametrize("kind", KINDS)
async def test_a_promotion_holds_whatever_was_in_flight(run, kind, in_flight):
    await run.start(kind)
    report_late = await run.late_report(4, in_flight)
    assert (await run.post("/models", config="toy", model=run.model(1)))["warnings"] == []
    await report_late()
    training = await run.until(lambda item: item["work_type"] == "training")
    assert training["config"]["model"] == (await run.get("/models/toy"))["model"] == run.model(1)
    await run.post("/work/complete", **await run.report(training))
    await run.until_after(5, "training")
    newest = (await run.get("/models/toy/generations?limit=1"))["items"]
    assert [(one["generation"], one["parent_generation"], one["through"]) for one in newest] == [(5, 1, "model")]
    assert (await run.get("/models/toy"))["generation"] == 5


@pytest.mark.parametrize("kind", KINDS[:2])
@pytest.mark.parametrize("stop", ["pause", "fail"])
async def test_a_stopped_loop_goes_on_from_the_generation_when_it_is_resumed(run, kind, stop):
    loop = (await run.start(kind))["id"]
    item = await run.until_after(3, "training")
    if stop == "pause":
        await run.post("/loop/pause", id=loop)
    while stop == "fail" and item is not None:
        await run.post("/work/fail", work_id=item["work_id"], token=item["lease"]["token"], error="no", retryable=False)
        item = await run.until(lambda item: item["work_type"] == "training")
    await run.post("/models/toy/rollback", to=1)
    assert await run.claim() is None
    await run.post("/loop/resume", id=loop)
    assert (await run.until(lambda item: item["work_type"] == "training"))["config"]["model"] == run.model(1)


async def test_the_leader_takes_over_a_campaign_s_gate_at_the_upgrade(run):
    with as_release_4(run.tables):
        await run.start("campaign")
        step = await run.until_after(1, "plan")
    run.seen = []
    await run.post("/work/complete", **await run.report(step))
    await run.until_after(3, "training")
    assert (await run.get("/models/toy"))["generation"] == 3
    assert {item["work_type"] for item in run.seen} == {"selfplay", "training", "evaluation"}


async def test_a_dry_run_changes_nothing_and_only_a_developer_rolls_back(run):
    await run.start("endless")
    await run.until_after(3, "training")
    body, before = {"to": 1}, await run.get("/models/toy")
    dry = await run.post("/models/toy/rollback", **body, dry_run=True)
    assert dry["cancelled"] == {"training": 1} and await run.get("/models/toy") == before
    async with ApiClient(run.api.node, "submitter") as submitter, ApiClient(run.api.node, "developer") as developer:
        assert (await submitter.post("/models/toy/rollback", body))[0] == 403
        assert await ok(developer.post("/models/toy/rollback", body)) == dry | {"dry_run": False}
    assert [one.action for one in run.tables.audit.values() if one.by == "developer"] == ["POST /models/toy/rollback"]
    assert (await run.get("/models/toy"))["rollbacks"][0]["by"] == "developer"
    status, problem, _ = await run.api.post("/models/toy:other/rollback", body)
    assert status == 404 and "its game has the runs toy_2p" in problem["detail"]


@pytest.mark.parametrize("kind", KINDS[:2])
async def test_the_undo_brings_the_best_model_back_and_a_rejected_generation_is_a_warning(run, kind):
    await run.start(kind)
    await run.post("/work/complete", **await run.report(await run.until_after(2, "training")))
    run.wins = False
    await run.until_after(4, "training")
    before = await run.get("/models/toy")
    done = await run.post("/models/toy/rollback", to=2)
    assert (done["warnings"], done["excluded_games"]) == ([], 0) and "played no games" in "".join(rollback_lines(done))
    assert rollback_lines(done)[-1].endswith(f"rollback {KEY}@4 --best 2")
    undone = await run.post("/models/toy/rollback", to=4, best=2)
    after = await run.get("/models/toy")
    assert (after["model"], after["earlier"], after["abandoned"]) == (run.model(2), before["earlier"], [])
    assert (await run.get("/datasets/toy"))["state"]["files"] == [run.model(4)]
    assert undone["warnings"] == [Naming("rejected generation 4", "generation 2 is the best")]
    assert (await run.until(lambda item: item["work_type"] == "training"))["config"]["model"] == run.model(2)
    plain = await run.post("/models/toy/rollback", to=4)
    assert plain["warnings"] == [Naming("rejected generation 4", "toy_2p@4 --best 2")]
    assert rollback_lines(plain)[-1].endswith("toy_2p@4 --best 2") and (await run.get("/models/toy"))["generation"] == 4
    assert (await run.api.post("/models/toy/rollback", {"to": 4, "best": 9}))[0] == 404


async def test_a_rollback_counts_the_games_that_it_excludes(run):
    await run.start("endless")
    await run.until_after(4, "training")
    dry = await run.post("/models/toy/rollback", to=2, dry_run=True)
    done = await run.post("/models/toy/rollback", to=2)
    games = (await run.get("/datasets/toy"))["excluded"]["games"]
    assert dry["excluded_games"] == done["excluded_games"] == games > 0
    assert f"{games}, which generations 3-4 played" in "".join(rollback_lines(done)) and rollback_lines(done)[
        -1
    ].endswith("toy_2p@4")


async def test_a_rollback_does_not_count_what_another_rule_had_excluded(run):
    await run.start("endless")
    await run.until_after(4, "training")
    before = (await run.post("/datasets/toy/exclude", generations=[3]))["excluded"]["games"]
    done = await run.post("/models/toy/rollback", to=2)
    assert done["excluded_games"] == (await run.get("/datasets/toy"))["excluded"]["games"] - before
    assert done["already_excluded_games"] == before > 0


@pytest.mark.parametrize("kind", KINDS)
async def test_a_rollback_to_the_newest_generation_stops_the_training_in_flight(run, kind):
    await run.start(kind)
    report_late = await run.late_report(2, "training")
    done = await run.post("/models/toy/rollback", to=2)
    assert (done["status"], done["cancelled"], done["abandoned"]) == ("rolled_back", {"training": 1}, [])
    errors = [item.error for item in run.tables.items.values() if item.error]
    assert errors == [f"{KEY} was rolled back to generation 2"]
    await report_late()
    assert (await run.get("/datasets/toy"))["state"]["files"] == [run.model(2)]
    assert await run.until_after(3, "training") and run.tables.generations[KEY, 3].parent == 2


async def test_a_best_model_that_the_rollback_abandons_is_refused(run):
    await run.start("endless")
    await run.until_after(3, "training")
    status, problem, _ = await run.api.post("/models/toy/rollback", {"to": 1, "best": 3})
    assert (status, problem["detail"]) == (409, Naming("best is 3", "generation 1"))
    assert (await run.get("/models/toy"))["abandoned"] == []


async def imported(run, name, **origin):
    """Import an item of five games, and return its position."""
    made = hashlib.sha256(name.encode()).hexdigest()
    item = {"games": 5, "files": [{"sha256": made, "bytes": 1}], **origin}
    await run.post("/datasets/toy/import", source=made, items=[item])
    return run.tables.datasets[KEY].totals[0] - 1


async def kept_games(run):
    return {one["position"]: one for one in (await run.get("/datasets/toy/items"))["items"]}


async def test_games_without_a_generation_stay_and_the_warning_has_their_positions(run):
    early = await imported(run, "before any model")
    await run.start("endless")
    await run.until_after(3, "selfplay")
    unknown = await imported(run, "as in release 0.3")
    renumbered = await imported(run, "of an export", model=run.model(3), generation=40)
    good = await imported(run, "of a model that stays", model=run.model(1))
    done = await run.post("/models/toy/rollback", to=2)
    assert done["warnings"] == [Naming("10 games", f"dataset exclude {KEY} --positions {unknown}-{renumbered}")]
    assert "played no games" not in "".join(rollback_lines(done))
    for span in ([unknown, renumbered], [early]):
        await run.post("/datasets/toy/exclude", positions=span)
    assert (await kept_games(run)).keys() & {early, unknown, renumbered, good} == {good}
    assert (await run.post("/models/toy/rollback", to=2))["warnings"] == []
    await run.post("/datasets/toy/include", positions=[early])
    assert (await kept_games(run)).keys() & {early, unknown, renumbered} == {early}
    for wrong, code in (({"positions": [0, 999]}, 404), ({"positions": [0], "node": "w1"}, 409)):
        assert (await run.api.post("/datasets/toy/exclude", wrong))[0] == code


async def test_imported_games_that_only_have_an_abandoned_number_stay(run):
    await run.start("endless")
    training = await run.until_after(3, "training")
    foreign = await imported(run, "of another run", model="f" * 64, generation=3)
    await run.post("/work/complete", **await run.report(training))
    await run.until_after(5, "training")
    before = await kept_games(run)
    done = await run.post("/models/toy/rollback", to=2)
    assert (done["excluded"], done["warnings"]) == ([{"first": 3, "last": 5}], [])
    assert [position for position, one in (await kept_games(run)).items() if one["generation"] > 2] == [foreign]
    assert (await run.post("/models/toy/rollback", to=2))["status"] == "unchanged"
    await run.post("/models/toy/rollback", to=5)
    assert await kept_games(run) == before


async def test_a_rollback_warns_of_games_that_are_gone(run):
    limits = replace(run.tables.limits, training_window=1)
    await run.api.node.replica.submit(Command(Configure(limits)), deadline_s=HANG_S)
    await run.post("/loop/start", **TOY, **SIZES, endless=True, window=2)
    await run.until_after(4, "training")
    for is_dry in (True, False):
        done = await run.post("/models/toy/rollback", to=2, dry_run=is_dry)
        assert done["warnings"] == [Naming("2 of the 2 files", "gone")]


async def test_a_loop_that_continues_a_run_warns_of_other_settings_or_keeps_them(run):
    async def settings(loop):
        return (await run.get(f"/loop/status?id={loop}"))["settings"]

    assert (await run.api.post("/loop/start", TOY | {"keep_settings": True}))[0] == 404
    first = (await run.post("/loop/start", **TOY, **SIZES, generations=1, final_games=2, params={"width": 7}))["id"]
    await run.until(lambda _: False)
    second = await run.post("/loop/start", **TOY, **SIZES | {"num_games": 4})
    line = f"""ringraft loop set {second["id"]} num_games=2 'params={{"width": 7}}'"""
    assert Naming("num_games from 2 to 4", "params.width from 7 to 1", "keep_settings", line) in second["warnings"]
    [change] = (await run.get("/training/progress?config=toy"))["changes"]
    assert "generations" not in change["text"]
    await run.post("/loop/cancel", id=second["id"])
    third = await run.post("/loop/start", **TOY, keep_settings=True, judge_games=4)
    assert await settings(third["id"]) == await settings(first) | {"judge_games": 4}
    assert Naming("continues") not in third["warnings"]


@pytest.mark.parametrize("is_same_loop", [False, True])
async def test_after_a_rollback_the_old_settings_are_those_that_trained_its_generation(run, is_same_loop):
    good = TOY | SIZES | {"endless": True, "params": {"width": 7}}
    await run.post("/loop/start", **good)
    await run.until_after(1, "selfplay")
    if is_same_loop:
        await run.post("/loop/set", id=KEY, params={"width": -500}, gate=False)
    else:
        await run.post("/loop/cancel", id=KEY)
        await run.post("/loop/start", **good | {"params": {"width": -500}, "gate": False})
    await run.until_after(2, "selfplay")
    await run.post("/loop/cancel", id=KEY)
    await run.post("/models/toy/rollback", to=1)
    exported = (await run.get("/models/toy/details"))["loop_settings"]
    assert exported == SIZES | {"endless": True, "params": {"width": 7}}
    started = await run.post("/loop/start", **TOY, **SIZES, endless=True, on_collapse="pause")
    assert Naming("changes params.width from 7 to 1;") in started["warnings"]
    await run.post("/loop/cancel", id=KEY)
    await run.post("/loop/start", **TOY, keep_settings=True)
    status = await run.get(f"/loop/status?id={KEY}")
    assert (status["params"], status["settings"]) == ({"width": 7}, SIZES)


async def test_a_model_does_not_reach_a_trainer_that_reads_only_its_state(run):
    await run.start("endless")
    await run.until_after(2, "training")
    started = await run.post("/loop/start", **TOY, name="fork", model="toy@2")
    assert Naming("from nothing", f"from={KEY}@2") in started["warnings"]
    forked = await run.post("/loop/start", **TOY, name="other", **{"from": f"{KEY}@2"})
    assert Naming("from nothing") not in forked["warnings"]


async def test_a_broken_trainer_is_a_collapse_that_outlasts_a_pause_and_ends_with_the_rollback(run, add):
    loop = (await run.start("endless"))["id"]
    await run.until_after(2, "selfplay")
    await add("broken")
    run.wins = False
    training = await run.until_after(1 + COLLAPSED_MIN, "training")
    assert not list(of_strength(run.tables))
    await run.post("/work/complete", **await run.report(training))
    await run.until_after(2 + COLLAPSED_MIN, "selfplay")
    await run.post("/loop/pause", id=loop)
    [problem] = of_strength(run.tables)
    assert problem.cause == Naming("collapsed", "since generation 3", "from version 1 to 2")
    assert problem.fix.endswith(f"ringraft loop recover {KEY}@2")
    await run.post("/loop/cancel", id=loop)
    await run.start("endless")
    await run.until_after(3 + 2 * COLLAPSED_MIN, "selfplay")
    [problem] = of_strength(run.tables)
    assert problem.cause == Naming("from version 1 to 2"), "also where an earlier loop trained that"
    await run.post("/models/toy/rollback", to=2)
    assert not list(of_strength(run.tables))


@pytest.mark.parametrize("repair", ["restore", "add"])
async def test_a_rollback_names_the_games_that_a_good_model_played_with_bad_code(run, add, repair):
    loop = (await run.start("endless"))["id"]
    await run.until_after(2, "selfplay")
    assert (await add("broken"))["loops"] == [loop]
    run.wins = False
    await run.until_after(4, "selfplay")
    await (add("corrected") if repair == "add" else run.post("/games/toy/restore", version=1))
    dry = await run.post("/models/toy/rollback", to=2, dry_run=True)
    done = await run.post("/models/toy/rollback", to=2)
    await run.post("/datasets/toy/exclude", version=2)
    games = (await run.get("/datasets/toy"))["excluded"]["games"]
    assert done["excluded_games"] == 0 < games
    assert dry["warnings"] == done["warnings"] == [Naming(f"the {games} games", f"dataset exclude {KEY} --version 2")]
    assert (await run.post("/models/toy/rollback", to=2))["warnings"] == []


@pytest.mark.parametrize(("best", "is_code_named"), [(3, True), (12, True), (13, False)])
async def test_a_collapse_names_new_code_although_its_first_models_passed_the_gate(run, add, best, is_code_named):
    await run.start("endless")
    await run.until_after(2, "selfplay")
    await add("broken")
    await run.until_after(best, "selfplay")
    run.wins = False
    await run.until_after(best + COLLAPSED_MIN, "selfplay")
    [problem] = of_strength(run.tables)
    assert ("from version 1 to 2" in problem.cause) == is_code_named
    assert problem.fix.endswith(f"toy_2p@{2 if is_code_named else best}")
    await add("corrected")
    assert (await run.post("/models/toy/rollback", to=best))["warnings"] == [Naming("--version 2")]


async def test_a_new_version_names_the_failed_loop_that_it_may_repair(run, add):
    loop = (await run.start("endless"))["id"]
    while item := await run.until(lambda item: item["work_type"] == "training"):
        await run.post("/work/fail", work_id=item["work_id"], token=item["lease"]["token"], error="x", retryable=False)
    added = await add("corrected")
    assert (added["loops"], added["failed_loops"]) == ([], [loop])


class Link:
    """What a worker needs of a client."""

    def __init__(self, api):
        self.api = api

    async def post(self, path, body, **_):
        status, answer, _ = await self.api.post(path, body)
        if status != 200:
            raise ApiError(status, answer)


async def test_a_model_whose_gate_the_next_one_overtakes_plays_that_one(run):
    loop = (await run.start("endless"))["id"]
    slow = await run.until_after(2, "evaluation")
    await run.until(lambda _: run.tables.configs[KEY].promotions == 2)
    await run.post("/work/complete", **await run.report(slow))
    await run.until(lambda _: run.tables.configs[KEY].model.hex() == run.model(2))
    history = (await run.get(f"/loop/status?id={loop}"))["history"]
    assert [one["against"] for one in history if one["number"] == 2] == [run.model(3)]


async def test_the_verdict_leaves_an_abandoned_branch_out(run):
    await run.start("endless")
    await run.until_after(5, "training")
    await run.post("/models/toy/rollback", to=3)
    await archive(run.api.node)
    found = await run.get("/training/progress?config=toy")
    assert (found["verdict"]["generation"], found["verdict"]["newer_models"]) == (3, 0)
    assert all(one["elo"] is not None for one in found["models"])


async def test_a_rollback_from_an_imported_model_says_that_it_cannot_be_undone(run):
    loop = (await run.start("endless"))["id"]
    await run.until_after(2, "selfplay")
    await run.post("/loop/cancel", id=loop)
    await run.post("/datasets/toy/import", source="0" * 64, models=["1" * 64], model="1" * 64)
    done = await run.post(f"/models/{KEY}/rollback", to=1)
    assert Naming("undo", "trained elsewhere") in done["warnings"] and not done["can_undo"]


async def test_a_promotion_that_the_state_would_undo_warns_and_so_does_one_of_an_abandoned_model(run):
    await run.start("endless")
    await run.until_after(3, "training")
    [warning] = (await run.post("/models", config="toy", model=run.model(2)))["warnings"]
    assert warning == Naming("generation 3", "ringraft model rollback toy_2p@2")
    await run.post("/models/toy/rollback", to=2)
    assert "abandoned" in (await run.post("/models", config="toy", model=run.model(3)))["warnings"][1]
    assert run.problems()["abandoned_best"].fix == Naming("toy_2p@3")


async def test_a_single_training_of_a_running_loop_warns_and_is_a_problem_until_the_rollback(run):
    loop = (await run.start("endless"))["id"]
    await run.until_after(2, "selfplay")
    item = {"work_type": "training", "config": TOY | {"params": {"width": 9}}, "priority": 100}
    apart = await run.post("/work/add", **item, game_dataset={"name": "wide"}, not_before="2999-01-01T00:00:00Z")
    added = await run.post("/work/add", **item)
    assert not any(loop in one for one in apart["warnings"]) and any(loop in one for one in added["warnings"])
    assert run.problems()["lineage_shared"].fix == Naming(added["work_id"])
    await run.until_after(4, "training")
    assert run.tables.generations[KEY, 3].work_id == added["work_id"]
    assert run.problems()["lineage_mixed"].fix == Naming("ringraft model rollback toy_2p@2")
    await run.post("/models/toy/rollback", to=2)
    assert not run.problems()


@pytest.mark.parametrize("second", KINDS[1:])
async def test_a_second_trainer_warns_and_is_a_problem(run, second):
    first = await run.start("endless")
    run.api.node.clock.advance_ms(10)
    assert Counter(first["id"] in one for one in (await run.start(second))["warnings"])[True] == 1
    assert run.problems()["lineage_shared"].cause == Naming(first["id"])


async def test_replacing_or_deleting_the_state_warns_and_so_does_a_start_from_nothing(run):
    loop = (await run.start("endless"))["id"]
    await run.until_after(2, "selfplay")
    imported = await run.post("/datasets/toy/import", source="0" * 64, state={"files": ["1" * 64], "bytes": 1})
    assert imported["warnings"] == [Naming(loop, "toy_2p@2")]
    await run.post("/loop/cancel", id=loop)
    again = await run.post("/loop/start", **TOY, endless=True, model=None)
    assert any("state of toy_2p stays" in one for one in again["warnings"])
    await run.post("/loop/cancel", id=again["id"])
    assert (await run.post("/datasets/toy/delete"))["warnings"] == [Naming("empty trainer's state")]
    assert any("no trainer's state" in one for one in (await run.start("endless"))["warnings"])
    await run.until_after(3, "selfplay")
    assert run.problems()["lineage_restarted"].cause == Naming("after generation 2")


async def test_the_generations_of_an_earlier_release_keep_their_numbers(run, monkeypatch):
    """Until the leader has recalled them, the archive numbers the models as that release did."""
    node, machine = run.api.node, run.api.node.replica.machine
    machine._put_records({("ancestry", KEY): AncestryRecord(KEY, awaits_recall=True)})
    await run.start("endless")
    training = await run.until(lambda item: ".g4.train" in item["work_id"])
    await archive(node)
    shown = lambda found: [(one["generation"], one["model"]) for one in found["models"]]  # noqa: E731
    before = shown(await run.get("/training/progress?config=toy"))
    assert (await run.api.post("/models/toy/rollback", {"to": 3}))[1]["code"] == "upgrading" and len(before) == 3
    monkeypatch.setattr(recalling, "RECALLED_MAX", 2)
    backlog = Backlog(node.real_archive, state=lambda: machine, find=machine.tables.item, to_row=None)
    context = DutyContext(node.replica, node.consensus, node.clock, lambda: True)
    await recalling.GenerationRecaller(context, archive=node.real_archive, backlog=backlog, results=node.results).run()
    assert shown(await run.get("/training/progress?config=toy")) == before
    await run.post("/work/complete", **await run.report(training))
    rows = (await run.get("/models/toy/generations"))["items"]
    assert [(one["parent_generation"], one["has_state"]) for one in rows] == [
        (None, False),
        (1, False),
        (2, True),
        (3, True),
    ]
    assert (await run.api.post("/models/toy/rollback", {"to": 2}))[1]["nearest"] == [3]


async def test_a_rollback_to_a_lost_state_is_refused_and_old_games_are_a_warning(run):
    await run.start("endless")
    await run.until_after(3, "training")
    run.api.node.replicator.missing = Missing(files=frozenset([run.tables.generations[KEY, 2].state[0].hex()]))
    status, problem, _ = await run.api.post("/models/toy/rollback", {"to": 2})
    assert (status, problem["detail"]) == (409, Naming("generation 2", "1, 3"))
    run.api.node.clock.advance_ms(30 * 86_400_000)
    assert (await run.post("/models/toy/rollback", to=1, dry_run=True))["warnings"] == []
    node = run.api.node
    node.settings = replace(node.settings, data=replace(node.settings.data, games_retention_s=86_400))
    assert (await run.post("/models/toy/rollback", to=1))["warnings"] == [Naming("data.games_retention_s")]


async def test_a_rollback_of_a_run_without_games_is_refused(run):
    await run.post("/models", config="toy", model="1" * 64)
    for dry_run in (True, False):
        status, problem, _ = await run.api.post("/models/toy/rollback", {"to": 5, "dry_run": dry_run})
        assert (status, problem["code"]) == (404, "not_found")
