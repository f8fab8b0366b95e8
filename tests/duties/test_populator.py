"""The queue populator, the scheduler and the weights that they compute, on a real state machine."""

from __future__ import annotations

import math
import sqlite3
import zoneinfo
from datetime import UTC, datetime
from types import SimpleNamespace
from typing import Any

import msgpack
import pytest

from ringraft.duties import weights
from ringraft.duties.cron import InvalidSchedule, check, next_after
from ringraft.duties.duty import DutyContext
from ringraft.duties.populator import Populator, elo_a_day, gpu_share
from ringraft.duties.scheduler import Scheduler
from ringraft.scheduling.weights import weights_of
from ringraft.settings.tree import CampaignSettings
from ringraft.state import commands as ops
from ringraft.state.model import NewItem
from ringraft.state.records import ScheduleOrder
from ringraft.training import campaign_view
from ringraft.training.ratings.elo import Rating
from tests.duties.kit import LONG, WALL_MS, Log, campaign
from tests.state.support import Queue, new_item, restored
from tests.wording import Naming

OLD, NEW, PROVISIONAL, UNANCHORED = "a" * 64, "b" * 64 + "@32", "c" * 64, "d" * 64
DAY_MS = 86_400_000
SETTINGS = CampaignSettings(
    campaigns_max=10, item_s=600, first_units=10, units_max=1000, failures_max=5, training_games_min=10,
    training_cooldown_s=1, training_window=4, schedules_max=10, populate_s=60, pending_high=5, pending_low=2,
    mix_selfplay=0.6, mix_training=0.3, mix_tournament=0.1, kept_states_max=16, kept_states_per_doubling=1,
    listed_files_max=1000,
)  # fmt: skip


class FakeResults:
    """A fake results table with fixed ratings."""

    def __init__(self, *models: tuple[str, float, int]) -> None:
        self._ratings = [rating(model, elo) for model, elo, _ in models]
        self._seen = {model: seen for model, _, seen in models}

    async def leaderboard(self, config: str) -> list[Rating]:
        return self._ratings

    async def first_seen(self, config: str) -> dict[str, int]:
        return self._seen


def rating(model: str, elo: float, is_pinned: bool = False) -> Rating:
    is_provisional, is_anchored = model == PROVISIONAL, model != UNANCHORED
    return Rating("hex8_2p", model, elo, 50, 10, 5, 0, 5, is_pinned, is_provisional, is_anchored)


def populator(log: Log, rated: Any = None, leads: bool = True, now_ms: int = WALL_MS) -> Populator:
    clock = SimpleNamespace(wall_ms=lambda: now_ms)
    return Populator(DutyContext(log, log, clock, lambda: leads), results=rated or FakeResults(), settings=SETTINGS)


async def test_only_the_leader_proposes_and_only_changes() -> None:
    queue = Queue(limits=LONG)
    campaign(queue, "k")
    log = Log(queue)
    await populator(log, leads=False).run()
    assert log.proposed == []
    await populator(log).run()
    await populator(log).run()
    assert [type(op).__name__ for op in log.proposed] == ["SetFactors"], "the second round changes nothing"


def worker(queue: Queue, name: str = "w1") -> None:
    queue.done(ops.RegisterNode(name, 1, ("worker",), None, b"", (), "1"))


async def test_campaigns_are_throttled_with_hysteresis() -> None:
    queue = Queue(limits=LONG)
    worker(queue)
    campaign(queue, "k")
    log = Log(queue)
    queue.done(ops.AddBatch(tuple(new_item(work_type="sync") for _ in range(5))))
    held = []
    for _ in range(5):
        await populator(log).run()
        held.append(bool(queue.machine.tables.held))
        [work_id] = queue.done(ops.Claim("n1", ("sync",), 1, None, None))["claimed"]
        queue.done(ops.Complete(work_id, queue.item(work_id)["lease"]["token"]))
    assert held == [True, True, True, False, False], "held at 5, 4 and 3 pending items; released at 2 and 1"


async def test_items_of_users_do_not_throttle_campaigns() -> None:
    queue = Queue(limits=LONG)
    worker(queue)
    campaign(queue, "k")
    queue.done(ops.AddBatch(tuple(new_item() for _ in range(20)), by="eve"))
    await populator(Log(queue)).run()
    assert not queue.machine.tables.held, "a user's backlog has its own share and must not stop self-play"


async def test_items_that_cannot_run_do_not_throttle_campaigns() -> None:
    queue = Queue(limits=LONG)
    worker(queue)
    campaign(queue, "k")
    log = Log(queue)
    stuck = (
        new_item(target_node="gone"),
        new_item(requirements=msgpack.packb({"cpus": 999})),
        new_item(work_type="off"),
    )
    queue.done(ops.AddBatch(tuple(one for one in stuck for _ in range(5))))
    queue.done(ops.PauseType("off"))
    await populator(log).run()
    assert not queue.machine.tables.held
    queue.done(ops.ResumeType("off"))
    await populator(log).run()
    assert queue.machine.tables.held


async def test_freshness_and_weights_are_computed_without_a_campaign() -> None:
    queue = Queue(limits=LONG)
    queue.done(ops.AddBatch(tuple(new_item(class_key=name) for name in ("old_2p", "new_2p", "new_2p"))))
    [work_id] = queue.done(ops.Claim("n1", None, 1, None, None))["claimed"]
    queue.done(ops.Complete(work_id, queue.item(work_id)["lease"]["token"]))
    await populator(Log(queue), now_ms=queue.machine.wall_ms).run()
    tables = queue.machine.tables
    fresh = {name: dict(record.points)["freshness"] for (_, name), record in tables.factors.items()}
    assert fresh == {"new_2p": 0, "old_2p": 300}, "the first claim takes the class whose name sorts first"


async def test_unreadable_ratings_of_one_config_do_not_stop_the_round() -> None:
    class UnreadableResults(FakeResults):
        async def leaderboard(self, config: str) -> list[Rating]:
            if config == "hex5_2p":
                raise sqlite3.DatabaseError("database disk image is malformed")
            return await super().leaderboard(config)

    queue = Queue(limits=LONG)
    campaign(queue, "ill", class_key="hex5_2p", target_elo=1800)
    campaign(queue, "well", target_elo=1800)
    worker(queue)
    queue.done(ops.AddBatch(tuple(new_item(work_type="sync") for _ in range(5))))
    await populator(Log(queue), UnreadableResults((NEW, 1801.0, 0))).run()
    tables = queue.machine.tables
    assert tables.held and ("config", "hex5_2p") in tables.factors
    assert [tables.campaigns[name].state for name in ("ill", "well")] == ["ACTIVE", "DONE"]


async def test_the_mix_counts_how_many_classes_share_a_type() -> None:
    queue = Queue(limits=LONG)
    for number in range(4):
        campaign(queue, f"play{number}", class_key=f"board{number}_2p")
    campaign(queue, "judge", work_type="tournament", class_key="board0_2p")
    queue.done(ops.Add(NewItem("training", b"\x80", class_key="board1_2p", priority=0)))
    queue.done(ops.AddBatch(tuple(NewItem("training", b"\x80", class_key="board1_2p") for _ in range(900))))
    queue.done(ops.HoldCampaigns(False))
    log = Log(queue)
    populator_ = populator(log)
    populator_._settings = SimpleNamespace(  # type: ignore[assignment]
        pending_high=10_000, pending_low=1, mix_selfplay=0.6, mix_training=0.3, mix_tournament=0.1
    )
    await populator_.run()
    had: dict[str, int] = {}
    for _ in range(40):
        for item in queue.claim(max_items=20):
            had[item["work_type"]] = had.get(item["work_type"], 0) + 1
    total = sum(had.values())
    for work_type, share in (("selfplay", 0.6), ("training", 0.3), ("tournament", 0.1)):
        assert abs(had[work_type] / total - share) < 0.05, f"{had} of {total}"


async def test_the_mix_holds_for_a_tournament_that_comes_between_two_updates() -> None:
    queue = Queue(limits=LONG)
    campaign(queue, "play", class_key="hex5_2p")
    await populator(Log(queue)).run()
    play, tournament = (("gpu", "", f"{work_type}/hex5_2p") for work_type in ("selfplay", "tournament"))
    weights = weights_of(queue.machine.tables, [(*play, ""), (*tournament, "")])
    assert weights[play] / weights[tournament] == pytest.approx(6, rel=0.05)


@pytest.mark.parametrize("weight", [3, 11, 30])
async def test_the_mix_holds_beside_a_variants_set_weight(weight) -> None:
    queue = Queue(limits=LONG)
    kinds = [("selfplay", "hex5_2p"), ("selfplay", "go9_2p"), ("tournament", "go9_2p")]
    for number, (work_type, variant) in enumerate(kinds):
        campaign(queue, f"c{number}", work_type=work_type, class_key=variant)
    queue.done(ops.SetWeights(configs=(("go9_2p", weight),)))
    await populator(Log(queue)).run()
    accounts = [("gpu", "", "/".join(kind)) for kind in kinds]
    weights = weights_of(queue.machine.tables, [(*account, "") for account in accounts])
    of_hex, of_go, of_tournament = (weights[account] for account in accounts)
    assert (of_go / of_hex, (of_hex + of_go) / of_tournament) == pytest.approx((weight / 10, 6), rel=0.05)


async def test_computed_weights_are_removed_when_the_last_campaign_ends() -> None:
    queue = Queue(limits=LONG)
    campaign(queue, "k")
    log = Log(queue)
    await populator(log).run()
    assert queue.machine.tables.factors
    queue.done(ops.EndCampaign("k"))
    await populator(log).run()
    assert not queue.machine.tables.factors


async def test_a_campaign_ends_at_its_target_elo_or_sprt_decision() -> None:
    queue = Queue(limits=LONG)
    campaign(queue, "elo", target_elo=1800)
    campaign(queue, "test", work_type="evaluation", sprt=(0, 50, 50_000, 50_000))
    log = Log(queue)
    others = [(name, 1900, 0) for name in (PROVISIONAL, UNANCHORED, "mcts-64")]
    await populator(log, FakeResults((NEW, 1799.0, 0), *others)).run()
    assert {one.state for one in queue.machine.tables.campaigns.values()} == {"ACTIVE"}
    await populator(log, FakeResults((NEW, 1801.0, 0))).run()
    record = queue.machine.tables.campaigns["elo"]
    assert (record.state, record.why) == ("DONE", Naming("1801", "1800"))
    [work_id] = queue.done(ops.Claim("n1", ("evaluation",), 1, None, None))["claimed"]
    result = msgpack.packb({"wins": 400, "draws": 0, "losses": 200})
    queue.done(ops.Complete(work_id, queue.item(work_id)["lease"]["token"], result))
    await populator(log).run()
    assert queue.machine.tables.campaigns["test"].why.startswith("its test is decided: better, +400")


@pytest.mark.parametrize(("config", "decision"), [("hex8_2p", "not_better"), ("maedn4_4p", "better")])
async def test_the_sprt_accounts_for_the_number_of_players(config: str, decision: str) -> None:
    queue = Queue(limits=LONG)
    campaign(queue, "test", work_type="evaluation", class_key=config, sprt=(0, 50, 50_000, 50_000))
    [work_id] = queue.done(ops.Claim("n1", ("evaluation",), 1, None, None))["claimed"]
    result = msgpack.packb({"wins": 240, "draws": 0, "losses": 360})
    queue.done(ops.Complete(work_id, queue.item(work_id)["lease"]["token"], result))
    await populator(Log(queue)).run()
    assert queue.machine.tables.campaigns["test"].why.startswith(f"its test is decided: {decision}, +240")


def report(queue: Queue, item: dict, **result: int) -> None:
    queue.done(ops.Complete(item["work_id"], item["lease"]["token"], msgpack.packb({"draws": 0, **result})))


async def test_losses_that_arrive_first_do_not_decide_a_campaigns_test() -> None:
    queue = Queue(limits=LONG)
    campaign(queue, "test", work_type="evaluation", sprt=(0, 50, 50_000, 50_000), item_units=100)
    slow, short, late, cancelled, last = queue.claim(max_items=5)
    log, tables = Log(queue), queue.machine.tables
    report(queue, short, wins=20, losses=80)
    report(queue, last, wins=0, losses=100)
    await populator(log).run()
    assert (tables.campaigns["test"].state, tables.tallies["test"].losses) == ("ACTIVE", 0)
    report(queue, late, wins=80, losses=20)
    report(queue, slow, wins=90, losses=10)
    await populator(log).run()
    assert tables.campaigns["test"].why == "its test is decided: better, +190 =0 -110"
    assert queue.item(cancelled["work_id"])["state"] == "CANCELLED" and not tables.tallies["test"].waiting
    shown = campaign_view.view(tables, tables.campaigns["test"])
    assert (shown["games"]["losses"], shown["stop"]["sprt"]["decision"]) == (110, "better")


async def test_an_item_that_never_ends_holds_back_only_so_many_results(monkeypatch) -> None:
    monkeypatch.setattr("ringraft.state.training.decide.campaign.WAITING_MAX", 2)
    queue = Queue(limits=LONG)
    campaign(queue, "test", work_type="evaluation", sprt=(0, 50, 50_000, 50_000))
    _, *others = queue.claim(max_items=4)
    for wins, item in enumerate(reversed(others)):
        report(queue, item, wins=wins, losses=10 - wins)
    restored(queue)
    tally = queue.machine.tables.tallies["test"]
    assert (tally.wins, len(tally.waiting)) == (2, 2)


@pytest.mark.parametrize(("distinct", "why"), [(20, "decided: better"), (2, "undecided; distinct games: only about 2")])
async def test_repeated_games_are_no_evidence_in_a_campaigns_test(distinct: int, why: str) -> None:
    queue = Queue(limits=LONG)
    campaign(queue, "test", work_type="evaluation", sprt=(0, 50, 50_000, 50_000), item_units=20)
    for item in queue.claim(max_items=5):
        report(queue, item, wins=10, draws=10, losses=0, distinct=distinct)
    await populator(Log(queue)).run()
    assert queue.machine.tables.campaigns["test"].why.startswith(f"its test is {why}")


def test_no_factor_outweighs_all_others() -> None:
    assert sum(weights.POINTS.values()) == 1000
    for name, most in weights.POINTS.items():
        alone = weights.weight(weights.points({other: float(other == name) for other in weights.POINTS}))
        rest = weights.weight(weights.points({other: float(other != name) for other in weights.POINTS}))
        assert most < 500 and alone < rest, f"{name} alone outweighs all others"
    low = weights.weight(weights.points(dict.fromkeys(weights.POINTS, -5.0)))
    high = weights.weight(weights.points(dict.fromkeys(weights.POINTS, 1e9)))
    assert (low, high) == (5, 40)


def test_factors_have_their_documented_values() -> None:
    assert weights.staleness(None) == weights.staleness(5 * 3600) == 1.0
    assert (weights.staleness(3600), weights.staleness(2.5 * 3600)) == (0.0, 0.5)
    assert weights.velocity(None) == weights.velocity(-5) == 0.0
    assert math.isclose(weights.velocity(33.3), 1 - math.exp(-1))
    models = [rating("random", 0.0, True), rating(OLD, 1000.0), rating(NEW, 1040.0)]
    assert elo_a_day(models, {OLD: 0, NEW: 3 * DAY_MS}, 3 * DAY_MS + 1) == 40.0
    assert elo_a_day(models[:2], {OLD: 5}, 10) is None
    assert elo_a_day(models, {OLD: 5, NEW: 6}, 10) == 40.0, "the config is less than a day old"


def test_a_fixed_agent_does_not_count_in_the_elo_velocity() -> None:
    ratings = [rating("mcts-64", 1218.0), rating(OLD, 590.0), rating(NEW, 630.0)]
    assert elo_a_day(ratings[:2], {OLD: 1, "mcts-64": 2}, 10) is None
    assert elo_a_day(ratings, {"mcts-64": 0, OLD: 1, NEW: 2}, 10) == 40.0


def test_gpu_memory_that_can_run_a_config_is_its_share() -> None:
    queue = Queue(limits=LONG)
    for name, vram_gb in (("w1", 24), ("w2", 8)):
        offered = msgpack.packb({"gpus": [{"name": "x", "vram_gb": vram_gb}]})
        queue.done(ops.RegisterNode(name, 1, ("worker",), None, offered, (), "1"))
    campaign(queue, "k", requirements=msgpack.packb({"gpu": {"min_vram_gb": 20}}))
    assert gpu_share(queue.machine.tables, "hex8_2p") == 0.75
    assert gpu_share(queue.machine.tables, "unknown_2p") == 0.0


def wall(text: str) -> int:
    return round(datetime.fromisoformat(text).replace(tzinfo=UTC).timestamp() * 1000)


@pytest.mark.parametrize(
    ("cron", "zone", "after", "expected"),
    [
        ("0 3 * * *", "UTC", "2026-01-01T02:59:59.500", "2026-01-01T03:00:00"),
        ("0 3 * * *", "UTC", "2026-01-01T03:00:00", "2026-01-02T03:00:00"),
        ("0 3 * * *", "Europe/Berlin", "2026-07-01T00:00:00", "2026-07-01T01:00:00"),
        # Clocks go from 2 to 3: the time that does not exist fires right after the change.
        ("30 2 * * *", "Europe/Berlin", "2026-03-28T12:00:00", "2026-03-29T01:00:00"),
        # Clocks go from 3 to 2: the time that occurs twice fires once.
        ("30 2 * * *", "Europe/Berlin", "2026-10-24T12:00:00", "2026-10-25T00:30:00"),
        ("30 2 * * *", "Europe/Berlin", "2026-10-25T00:30:00", "2026-10-26T01:30:00"),
        ("0 0 29 2 *", "UTC", "2026-01-01T00:00:00", "2028-02-29T00:00:00"),
    ],
)
def test_cron_in_a_time_zone(cron: str, zone: str, after: str, expected: str) -> None:
    order = ScheduleOrder(new_item(), cron, time_zone=zone)
    assert next_after(order, wall(after)) == wall(expected)


def test_time_zones_work_without_a_system_tz_database() -> None:
    zoneinfo.reset_tzpath(to=())
    zoneinfo.ZoneInfo.clear_cache()
    try:
        for zone in ("UTC", "Europe/Berlin"):
            check(ScheduleOrder(new_item(), "0 3 * * *", time_zone=zone))
    finally:
        zoneinfo.reset_tzpath()
        zoneinfo.ZoneInfo.clear_cache()


def test_intervals_do_not_drift_and_errors_name_their_field() -> None:
    order = ScheduleOrder(new_item(), every_ms=60_000)
    assert next_after(order, 1_000) == 61_000
    assert next_after(order, 250_000, from_wall_ms=1_000) == 301_000
    bad = {"often": "/cron", "0 0 30 2 *": "/cron", "* * * * *": "/time_zone"}
    for cron, pointer in bad.items():
        wrong = ScheduleOrder(new_item(), cron, time_zone="UTC" if pointer == "/cron" else "../etc")
        with pytest.raises(InvalidSchedule) as caught:
            check(wrong)
        assert caught.value.pointer == pointer


async def test_the_scheduler_fires_once_and_skips_times_before_the_catch_up_window() -> None:
    queue = Queue(limits=LONG)
    log = Log(queue)
    order = ScheduleOrder(new_item(), every_ms=60_000, overlap="allow", catch_up_ms=120_000)
    queue.done(ops.CreateSchedule(order, WALL_MS + 60_000, "s"))

    def scheduler(leads: bool = True) -> Scheduler:
        clock = SimpleNamespace(wall_ms=lambda: WALL_MS + queue.log_ms)
        return Scheduler(DutyContext(log, log, clock, lambda: leads))

    await scheduler().run()
    assert log.proposed == []
    queue.do(ops.Tick(), step_ms=60_000)
    await scheduler(leads=False).run()
    await scheduler().run()
    await scheduler().run()
    assert (queue.machine.tables.schedules["s"].fired, len(log.proposed)) == (1, 1)
    queue.do(ops.Tick(), step_ms=3_600_000)
    for _ in range(5):
        await scheduler().run()
    record = queue.machine.tables.schedules["s"]
    assert (record.missed, record.fired) == (1, 1 + 3), "one miss skips the hour, then the catch-up window fires"
    assert record.due_wall_ms == WALL_MS + 3_660_000 + 60_000


@pytest.mark.parametrize("when", [{"every_ms": 60_000}, {"cron": "* * * * *"}])
@pytest.mark.parametrize(("ahead_ms", "is_moved"), [(DAY_MS, True), (30_000, False)])
async def test_a_due_time_from_a_clock_that_was_ahead_is_brought_forward(when, ahead_ms, is_moved):
    queue = Queue(limits=LONG)
    log, order = Log(queue), ScheduleOrder(new_item(), **when)
    wrong_ms = next_after(order, WALL_MS + ahead_ms)
    queue.done(ops.CreateSchedule(order, wrong_ms, "s"))
    await Scheduler(DutyContext(log, log, SimpleNamespace(wall_ms=lambda: WALL_MS), lambda: True)).run()
    assert queue.machine.tables.schedules["s"].due_wall_ms == (next_after(order, WALL_MS) if is_moved else wrong_ms)
