"""Tests fault schedules: determinism, serialization, and the limit of data loss to a minority of the voters."""

from __future__ import annotations

import json
import random

import pytest

from chaos.live.environment import Ability, Setup
from chaos.nemesis.base import Effect, Family, Harm, Scene
from chaos.nemesis.catalogue import ALL, CATALOGUE, build, of_families, parameters, possible
from chaos.nemesis.schedule import Schedule, Strike, draw, replacements

SEEDS = range(60)


@pytest.mark.parametrize("voters", [1, 3, 5])
def test_the_same_seed_draws_the_same_schedule(voters: int) -> None:
    for seed in SEEDS:
        first, second = (draw(seed, Setup(voters=voters, workers=2), 60.0, ALL) for _ in range(2))
        assert first.as_json() == second.as_json()
    assert draw(1, Setup(), 60.0, ALL) != draw(2, Setup(), 60.0, ALL)


def test_a_saved_schedule_is_read_again() -> None:
    for seed in SEEDS:
        schedule = draw(seed, Setup(voters=5, workers=3), 60.0, ALL)
        assert Schedule.from_json(schedule.as_json()) == schedule


def test_every_schedule_restarts_all_and_repeats_a_fault_in_the_recovery() -> None:
    for seed in SEEDS:
        strikes = draw(seed, Setup(), 60.0, ALL).strikes
        assert any(strike.name == "restart_all" for strike in strikes)
        assert any(
            (first.name, first.given) == (second.name, second.given)
            and 0 < second.at_s - first.at_s - first.for_s <= 1.6
            for first in strikes
            for second in strikes
        )


def test_faults_heal_before_the_schedule_is_over() -> None:
    for seed in SEEDS:
        schedule = draw(seed, Setup(), 30.0, ALL)
        assert all(strike.at_s < 30.0 for strike in schedule.strikes)
        steps = schedule.steps()
        assert len(steps) == 2 * len(schedule.strikes)
        assert steps == sorted(steps)


@pytest.mark.parametrize("voters", [1, 3, 5])
def test_disks_come_to_harm_only_on_a_minority(voters: int) -> None:
    for seed in SEEDS:
        harmed: set[str] = set()
        for strike in draw(seed, Setup(voters=voters), 600.0, ALL).strikes:
            if CATALOGUE[strike.name].harm is Harm.DISK:
                harmed |= set(strike.given["targets"])
        assert len(harmed) <= (voters - 1) // 2
        assert harmed <= set(Setup(voters=voters).voter_names), "targets are fixed names, not roles"


def test_every_fault_comes_back_from_its_parameters() -> None:
    rng = random.Random(3)
    scene = Scene.of(Setup(voters=5, workers=3), rng)
    for nemesis in ALL:
        for _ in range(20):
            drawn = nemesis.drawn(rng, scene)
            given = json.loads(json.dumps(parameters(drawn)))
            assert parameters(build(nemesis.name, given)) == parameters(drawn)


def test_names_are_unique_and_families_complete() -> None:
    assert len(CATALOGUE) == len(ALL)
    assert {nemesis.name for family in Family for nemesis in of_families([family])} == set(CATALOGUE)


def test_what_a_machine_cannot_do_is_left_out_by_name() -> None:
    done, missing = possible(ALL, dict.fromkeys(Ability, ""))
    assert (done, missing) == (list(ALL), {})
    done, missing = possible(ALL, dict.fromkeys(Ability, "not here"))
    assert done == []
    assert missing["kill"] == "signal (not here)"


@pytest.mark.parametrize(
    ("text", "fault"),
    [
        ("[]", "not a schedule"),
        ('{"format": 9}', "format 9"),
        ('{"format": 1, "seed": 1, "seconds": 2, "strikes": [{"at_s": 1}]}', "for_s"),
        (Schedule(1, 2.0, (Strike(0.0, 1.0, "kill", {"targets": []}),)).as_json().replace("kill", "kil"), "'kil'"),
        (Schedule(1, 2.0, (Strike(0.0, 1.0, "kill", {"target": []}),)).as_json(), "target"),
    ],
)
def test_a_bad_schedule_is_refused_with_what_is_wrong(text: str, fault: str) -> None:
    with pytest.raises(ValueError, match=fault):
        Schedule.from_json(text)


def test_a_fault_that_never_bit_is_missing_unless_something_explains_it() -> None:
    assert Effect(0, "packets dropped").is_missing
    assert not Effect(0, "packets dropped", "n1 was down").is_missing
    assert not Effect(1, "packets dropped").is_missing


def test_replacements_go_on_all_the_time_and_are_in_the_order_of_their_time() -> None:
    schedule = draw(1, Setup(), 60.0, ALL).also(replacements(60.0))
    times = [strike.at_s for strike in schedule.strikes]
    assert times == sorted(times)
    replaced = [strike for strike in schedule.strikes if strike in replacements(60.0)]
    assert len(replaced) == 7
    assert {strike.given["targets"][0] for strike in replaced} == {"leader", "follower"}
    assert Schedule.from_json(schedule.as_json()) == schedule
    assert len(replacements(3.0)) == 1
