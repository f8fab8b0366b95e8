"""Loops share the machines' time by their weights, however long and large their items are."""

from collections import Counter

import pytest

from ringraft.duties import weights
from ringraft.scheduling import upkeep
from ringraft.scheduling.weights import weights_of
from ringraft.state import commands as ops
from ringraft.state import invariants
from tests.scheduling.leader import HEX, Leader, gpus

GO = "go_2p"


@pytest.fixture
def leader(monkeypatch):
    monkeypatch.setattr(invariants, "check", lambda _: None)  # It reads every item after every entry.
    made = Leader()
    made.register("w")
    return made


def time_of_first(leader, item_s):
    """Play 400 items, and return the part of the time that ``loop-1`` got."""
    spent_s = Counter()
    for _ in range(400):
        [lease] = leader.start("w")
        loop = leader.item(lease[0])["group"]
        spent_s[loop] += item_s[loop]
        leader.finish(lease, item_s[loop] / 60)
        leader.advance(0)
    assert not upkeep.decide(leader.tables, leader.log_ms)
    return spent_s["loop-1"] / spent_s.total()


def weight_at(curriculum):
    return weights.weight(weights.points({"curriculum": curriculum, "velocity": 0, "freshness": 0, "gpu": 1}))


def test_a_favoured_variant_with_short_items_gets_most_of_the_time(leader):
    leader.start_loop(9999)
    leader.start_loop(9999, "loop-2", class_key=GO)
    leader.done(ops.SetFactors((), ((HEX, weight_at(1), ()), (GO, weight_at(0), ()))))
    wanted = weight_at(1) / (weight_at(1) + weight_at(0))
    assert time_of_first(leader, {"loop-1": 0.5, "loop-2": 4}) == pytest.approx(wanted, abs=0.02)


def test_a_variant_that_is_too_new_for_factors_gets_an_equal_part(leader):
    leader.start_loop(9999)
    leader.done(ops.SetFactors((), ((HEX, 17, ()),)))
    leader.start_loop(9999, "loop-2", class_key=GO)
    assert time_of_first(leader, {"loop-1": 1, "loop-2": 1}) == pytest.approx(0.5, abs=0.02)


def test_a_set_weight_counts_against_the_default_whatever_the_factors(leader):
    leader.start_loop(9999)
    leader.start_loop(9999, "loop-2", class_key=GO)
    leader.done(ops.SetFactors((), ((HEX, 17, ()), (GO, 17, ()))))
    leader.done(ops.SetWeights(configs=((HEX, 30),)))
    assert time_of_first(leader, {"loop-1": 0.5, "loop-2": 4}) == pytest.approx(0.75, abs=0.02)


@pytest.mark.parametrize(("set_weight", "ratio"), [(None, 6), (1, 10), (20, 0.5)])
def test_a_work_types_set_weight_replaces_its_part_of_the_mix(leader, set_weight, ratio):
    leader.done(ops.SetFactors((("selfplay", 60), ("tournament", 10)), ((HEX, 17, ()),)))
    if set_weight:
        leader.done(ops.SetWeights(types=(("tournament", set_weight),)))
    play, tournament, match = (("gpu", "", f"{name}/{HEX}") for name in ("selfplay", "tournament", "evaluation"))
    weights = weights_of(leader.tables, [(*kind, "") for kind in (play, tournament, match)])
    assert (weights[play] / weights[tournament], weights[match]) == pytest.approx((ratio, 1))


def test_a_variants_set_weight_multiplies_with_the_mix(leader):
    leader.done(ops.SetFactors((("selfplay", 60), ("tournament", 10)), ((HEX, 17, ()), (GO, 4, ()))))
    leader.done(ops.SetWeights(configs=((HEX, 30),)))
    kinds = [("gpu", "", name) for name in (f"selfplay/{HEX}", f"tournament/{HEX}", f"selfplay/{GO}")]
    weights = weights_of(leader.tables, [(*kind, "") for kind in kinds])
    assert [weights[kinds[0]] / weights[kind] for kind in kinds[1:]] == pytest.approx([6, 3])


def test_two_experiments_of_a_variant_get_the_same_time(leader):
    leader.start_loop(9999, experiment="small")
    leader.start_loop(9999, "loop-2", experiment="large")
    assert time_of_first(leader, {"loop-1": 0.5, "loop-2": 4}) == pytest.approx(0.5, abs=0.02)


def test_an_item_on_two_gpus_counts_twice(leader):
    leader.start_loop(9999, requirements=gpus(2))
    leader.start_loop(9999, "loop-2", class_key=GO, requirements=gpus(1))
    assert time_of_first(leader, {"loop-1": 1, "loop-2": 1}) == pytest.approx(1 / 3, abs=0.02)
