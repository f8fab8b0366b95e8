"""Runs that differ only in their seed: which are a group, and the verdict on the groups."""

import pytest

from tests.api.finishing import archive
from tests.api.training.seeded_runs import SMALL, open_lab
from tests.wording import Naming

FAST = {"params": {"rate": 9}}
OTHER_CODE = {"agents": "[random]", "train": '{command: [learn, "{files_list}", "{model}"]}'}


@pytest.fixture
async def lab(tmp_path):
    async with open_lab(tmp_path) as lab:
        yield lab


async def members(lab, **query):
    return sorted(group["runs"] for group in (await lab.compare(**query))[0].values())


@pytest.mark.parametrize(
    ("in_the_match", "state", "words"),
    [(585, "clear", "agree"), (706, "unconfirmed", "no clear lead"), (900, "unconfirmed", "clearly lost")],
)
async def test_the_scatter_of_three_seeds_shows_a_lead_that_a_match_must_confirm(lab, in_the_match, state, words):
    await lab.train_seeds("fast", (730, 706, 665), **FAST)
    await lab.train_seeds("slow", (626, 585, 526))
    groups, verdict = await lab.compare()
    assert groups["fast"]["mean"] == pytest.approx({"value": 700, "low": 619, "high": 782}, abs=1)
    assert groups["slow"]["difference"] == pytest.approx({"value": -121, "low": -224, "high": -19}, abs=1)
    assert [group["differs"] for group in groups.values()] == [{"params.rate": 9}, {"params.rate": 1}]
    assert (verdict["state"], verdict["answer"], verdict["warning"]) == ("unconfirmed", "fast is rated higher", None)
    assert "elo match toy_2p:fast-seed2@1 toy_2p:slow-seed2@1" in verdict["detail"]

    lab.strengths["slow-seed2"] = in_the_match
    await lab.post("/training/match", config="toy", names=["fast-seed2", "slow-seed2"], generations=[1, 1])
    await lab.work()
    _, verdict = await lab.compare()
    assert verdict["state"] == state and words in verdict["detail"]


async def test_groups_without_rating_games_are_compared_at_a_generation_that_all_have_measured(lab):
    for rate, (name, generations) in enumerate([("short", 8), ("long", 10)]):
        for seed in (1, 2):
            settings = SMALL | {"generations": generations, "gate": False, "rating_share": 0, "params": {"rate": rate}}
            await lab.post("/loop/start", board_type="toy", name=f"{name}-seed{seed}", **settings)
            await lab.work()
    groups, verdict = await lab.compare()
    assert len({result["generation"] for group in groups.values() for result in group["results"]}) == 1
    assert "ringraft elo match toy_2p:long-seed" in verdict["warning"]


async def test_one_lucky_seed_is_no_better_setting(lab):
    await lab.train("fast-seed1", 900, **FAST)
    await lab.train("slow-seed1", 600)
    assert (await lab.compare())[1] is None
    await lab.train("fast-seed2", 560, **FAST)
    assert (await lab.compare())[1]["state"] == "too_few"
    assert (await lab.compare(names="fast"))[1]["answer"] == "One group"
    await lab.train("slow-seed2", 590)
    await lab.train("single", 990, params={"rate": 5})
    _, verdict = await lab.compare()
    assert (verdict["state"], verdict["top"]) == ("unclear", "fast") and "single" in verdict["warning"]
    assert verdict["detail"] == Naming("loop start toy_2p:fast --seeds 4", "loop start toy_2p:slow --seeds 4")


async def test_the_code_the_starting_point_and_every_setting_but_the_length_set_runs_apart(lab):
    await lab.train("a")
    await lab.train("b", generations=2, budget=5, seed=7, params={"rate": 1})
    await lab.train("guarded", on_collapse="rollback")
    for name, parent in (("fork1", "toy:b@1"), ("fork2", "toy:b@1"), ("later", "toy:b@2")):
        await lab.train(name, **{"from": parent})
    await lab.train("warm", model=lab.tables.best_model("toy_2p:a").hex())
    await lab.add(**OTHER_CODE)
    await lab.train("new")
    assert await members(lab) == [["a", "b"], ["fork1", "fork2"], ["guarded"], ["later"], ["new"], ["warm"]]
    groups, _ = await lab.compare(names="a,b,new")
    assert (groups["a+b"]["differs"], groups["new"]["differs"]) == ({"version": "1"}, {"version": "2"})


async def test_runs_that_changed_on_the_way_are_a_group_if_they_changed_alike(lab):
    await lab.train("always", generations=2, **FAST)
    for name, generations in (("early1", 1), ("early2", 1), ("late", 2)):
        lab.api.node.clock.advance_ms(120_000)
        await lab.train(name, generations=generations)
        await lab.train(name, **FAST)
    assert await members(lab) == [["always"], ["early1", "early2"], ["late"]]
    assert (await lab.compare())[0]["late"]["differs"] == {"changed": "params.rate from 1 to 9 at generation 3"}
    assert await members(lab, generation=1) == [["always"], ["early1", "early2", "late"]]


async def test_endless_seeds_that_are_changed_together_stay_a_group_at_different_generations(lab):
    settings = {name: value for name, value in SMALL.items() if name not in ("generations", "final_games")}
    loops = []
    for name, generation in (("e-seed1", 1), ("e-seed2", 3)):
        loops.append((await lab.post("/loop/start", board_type="toy", name=name, endless=True, **settings))["id"])
        await lab.finish(
            await lab.until(lambda item, key=(f"toy_2p:{name}", generation): key in lab.tables.generations)
        )
        await lab.post("/loop/pause", id=loops[-1])
    for loop in loops:
        await lab.post("/loop/set", id=loop, **FAST)
        await lab.post("/loop/resume", id=loop)
    await lab.add(**OTHER_CODE)
    assert await members(lab) == [["e-seed1", "e-seed2"]]


async def test_all_groups_are_as_long_as_the_shortest_run_and_count_each_seed_once(lab):
    await lab.train_seeds("long", (600, 610), generations=3, **FAST)
    await lab.train("short-seed1", generations=3, seed=1)
    await lab.train("short-seed2", generations=2, seed=2)
    await lab.train("short-seed3", generations=2, seed=1)
    await lab.post("/loop/start", board_type="toy", name="short-seed4", **SMALL)
    groups, verdict = await lab.compare()
    assert [(result["name"], result["generation"]) for result in groups["short"]["results"]] == [
        ("short-seed1", 2),
        ("short-seed2", 2),
    ]
    assert groups["short"]["left_out"] == {
        "short-seed3": "has the same seed as short-seed1",
        "short-seed4": "has not trained generation 2",
    }
    assert verdict["warning"] == Naming("up to generation 2", "the last of short-seed2")
    assert [group["generation"] for group in groups.values()] == [2, 2]
    groups, _ = await lab.compare(generation=1)
    assert [group["generation"] for group in groups.values()] == [1, 1]


async def test_seeds_that_arrive_at_one_file_keep_the_error_of_its_rating(lab):
    report = lab.report

    async def report_one_model_a_setting(item):
        body = await report(item)
        if item["work_type"] == "training":
            body["result"]["model"] = str(item["config"].get("params", {}).get("rate", 1)) * 64
        return body

    lab.report = report_one_model_a_setting
    await lab.train_seeds("fast", (501, 501), **FAST)
    await lab.train_seeds("slow", (500, 500))
    groups, verdict = await lab.compare()
    assert groups["slow"]["difference"]["value"] < 0 < groups["slow"]["difference"]["high"]
    assert verdict["state"] == "unclear" and verdict["warning"] == Naming("same model file", "{seed}")


async def test_groups_whose_matches_differ_get_no_verdict(tmp_path):
    async with open_lab(tmp_path, match='{command: [match, "{candidate}", "{opponent}", "{params.rate}"]}') as lab:
        await lab.train_seeds("fast", (900, 901), **FAST)
        await lab.train_seeds("slow", (500, 501))
        groups, verdict = await lab.compare()
        assert (verdict["state"], groups["slow"]["difference"]) == ("different_params", None)


async def test_mean_scores_of_one_player_need_no_match(tmp_path):
    async with open_lab(tmp_path, players="1", points="true", match='{command: [match, "{candidate}"]}') as lab:
        lab.is_solo = True
        await lab.train_seeds("fast", (730, 706, 665), num_games=400, **FAST)
        await lab.train_seeds("slow", (626, 585, 526), num_games=400)
        groups, verdict = await lab.compare()
        assert [result["value"] for result in groups["fast"]["results"]] == [730.5, 706.5, 665.5]
        assert (groups["fast"]["unit"], verdict["answer"]) == ("score", "fast is stronger")
        assert "121 (18.6 to 224) points" in verdict["detail"]


async def test_the_default_runs_come_with_their_other_seeds(lab, monkeypatch):
    monkeypatch.setattr("ringraft.api.training.experiments.RECENT_RUNS", 1)
    for name in ("a-seed1", "b", "a-seed2"):
        await lab.train(name)
    assert await members(lab) == [["a-seed1", "a-seed2"]]


async def test_groups_that_no_games_link_get_no_verdict(lab):
    await lab.train_seeds("fast", (730, 706), **FAST)
    report = lab.report

    async def report_matches_within_the_run(item):
        body = await report(item)
        if item["config"].get("opponent") == "random":
            body["result"] = {"wins": 0, "draws": 0, "losses": 0, "errors": item["config"]["num_games"]}
        return body

    lab.report = report_matches_within_the_run
    for name in ("slow-seed1", "slow-seed2"):
        await lab.post("/loop/start", board_type="toy", name=name, **SMALL | {"generations": 2})
        await lab.work()
    groups, verdict = await lab.compare()
    assert (verdict["state"], groups["slow"]["mean"], groups["slow"]["difference"]) == ("unlinked", None, None)
    assert verdict["detail"] == Naming("No rating games link", "ringraft elo match", "toy_2p:slow-seed1")


async def test_groups_whose_models_beat_themselves_get_no_verdict(lab, monkeypatch):
    await lab.train_seeds("fast", (900, 901), **FAST)
    await lab.train_seeds("slow", (500, 501))
    best = lab.tables.best_model("toy_2p:fast-seed1").hex()
    item = {"board_type": "toy", "candidate": best, "opponent": best, "num_games": 400}
    monkeypatch.setattr(lab, "result_of", lambda *_: {"wins": 300, "draws": 0, "losses": 100})
    await lab.post("/work/add", work_type="evaluation", config=item)
    await lab.work()
    await archive(lab.api.node)
    groups, verdict = await lab.compare()
    assert (verdict["state"], groups["slow"]["difference"]) == ("uneven", None) and "themselves" in verdict["detail"]


@pytest.mark.parametrize(
    ("source", "deleted"), [({"from": "toy:parent@1"}, "parent~deleted-"), ({"games_from": "parent"}, "(deleted)")]
)
async def test_runs_that_started_from_two_runs_of_one_name_are_no_group(lab, source, deleted):
    [setting] = source
    await lab.train("parent")
    await lab.train_seeds("old", (500, 510), **source)
    await lab.post("/training/delete", runs=["toy:parent"])
    await lab.train("parent")
    await lab.train("new", **source)
    assert await members(lab) == [["new"], ["old-seed1", "old-seed2"], ["parent"]]
    comparison = await lab.get("/training/experiments?config=toy&names=new,old-seed1")
    new, old = (run["settings"][setting] for run in comparison["experiments"])
    assert new == source[setting] and deleted in old
    added = {"board_type": "toy", "name": "old-seed3", "same_as": "old-seed1"}
    status, refusal, _ = await lab.api.post("/loop/start", added)
    assert status == 409 and "deleted" in refusal["detail"]
