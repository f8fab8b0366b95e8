"""Tests fault schedules: determinism, serialization, and the limit of data loss to a minority of the voters."""

from __future__ import annotations

import json
import random

import pytest

from chaos.live.environment import Ability, Setup
from chaos.nemesis.base import Effect, Family, Harm, TargetPool
from chaos.nemesis.catalogue import ALL, CATALOGUE, build, of_families, parameters, possible
from chaos.nemesis.schedule import Schedule, ScheduledFault, generate_schedule, replacements

SEEDS = range(60)


@pytest.mark.parametrize("voters", [1, 3, 5])
def test_same_seed_generates_the_same_schedule(voters: int) -> None:
    for seed in SEEDS:
        first, second = (generate_schedule(seed, Setup(voters=voters, workers=2), 60.0, ALL) for _ in range(2))
        assert first.as_json() == second.as_json()
    assert generate_schedule(1, Setup(), 60.0, ALL) != generate_schedule(2, Setup(), 60.0, ALL)


def test_schedule_round_trips_through_json() -> None:
    for seed in SEEDS:
        schedule = generate_schedule(seed, Setup(voters=5, workers=3), 60.0, ALL)
        assert Schedule.from_json(schedule.as_json()) == schedule


def test_every_schedule_restarts_all_and_repeats_a_fault_in_the_recovery() -> None:
    for seed in SEEDS:
        faults = generate_schedule(seed, Setup(), 60.0, ALL).faults
        assert any(fault.name == "restart_all" for fault in faults)
        assert any(
            (first.name, first.given) == (second.name, second.given)
            and 0 < second.at_s - first.at_s - first.for_s <= 1.6
            for first in faults
            for second in faults
        )


def test_faults_heal_before_the_schedule_is_over() -> None:
    for seed in SEEDS:
        schedule = generate_schedule(seed, Setup(), 30.0, ALL)
        assert all(fault.at_s < 30.0 for fault in schedule.faults)
        steps = schedule.steps()
        assert len(steps) == 2 * len(schedule.faults)
        assert steps == sorted(steps)


@pytest.mark.parametrize("voters", [1, 3, 5])
def test_data_loss_hits_only_a_minority(voters: int) -> None:
    for seed in SEEDS:
        harmed: set[str] = set()
        for fault in generate_schedule(seed, Setup(voters=voters), 600.0, ALL).faults:
            if CATALOGUE[fault.name].harm is Harm.DISK:
                harmed |= set(fault.given["targets"])
        assert len(harmed) <= (voters - 1) // 2
        assert harmed <= set(Setup(voters=voters).voter_names), "targets are fixed names, not roles"


def test_every_fault_round_trips_through_its_parameters() -> None:
    rng = random.Random(3)
    pool = TargetPool.of(Setup(voters=5, workers=3), rng)
    for nemesis in ALL:
        for _ in range(20):
            generate = nemesis.generate(rng, pool)
            given = json.loads(json.dumps(parameters(generate)))
            assert parameters(build(nemesis.name, given)) == parameters(generate)


def test_names_are_unique_and_families_complete() -> None:
    assert len(CATALOGUE) == len(ALL)
    assert {nemesis.name for family in Family for nemesis in of_families([family])} == set(CATALOGUE)


def test_unsupported_faults_are_skipped_with_a_reason() -> None:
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
        (
            Schedule(1, 2.0, (ScheduledFault(0.0, 1.0, "kill", {"targets": []}),)).as_json().replace("kill", "kil"),
            "'kil'",
        ),
        (Schedule(1, 2.0, (ScheduledFault(0.0, 1.0, "kill", {"target": []}),)).as_json(), "target"),
    ],
)
def test_invalid_schedule_is_rejected_with_the_cause(text: str, fault: str) -> None:
    with pytest.raises(ValueError, match=fault):
        Schedule.from_json(text)


def test_zero_effect_is_missing_unless_it_has_a_reason() -> None:
    assert Effect(0, "packets dropped").is_missing
    assert not Effect(0, "packets dropped", "n1 was down").is_missing
    assert not Effect(1, "packets dropped").is_missing


def test_replacements_are_regular_and_sorted_by_time() -> None:
    schedule = generate_schedule(1, Setup(), 60.0, ALL).with_added(replacements(60.0))
    times = [fault.at_s for fault in schedule.faults]
    assert times == sorted(times)
    replaced = [fault for fault in schedule.faults if fault in replacements(60.0)]
    assert len(replaced) == 7
    assert {fault.given["targets"][0] for fault in replaced} == {"leader", "follower"}
    assert Schedule.from_json(schedule.as_json()) == schedule
    assert len(replacements(3.0)) == 1
