"""What becomes of a pool's machines when requests, hosts, lists and leaders fail."""

from __future__ import annotations

from copy import copy as copy_of

import pytest

from ringraft.base.clock import SteadyTime
from ringraft.pools import status
from ringraft.pools.providers.base import Cause, Phase, ProviderError
from ringraft.state import commands as ops
from ringraft.state.cluster.decide import enrolment
from ringraft.state.pools.machines import label_prefix, spend_of
from ringraft.state.records import VoterRecord
from tests.pools.world import simulated
from tests.wording import Naming


async def running(world, count=1, **fields):
    world.add_pool(machines_max=count, **fields)
    world.play_for_ever()
    await world.until(lambda: world.states() == ["running"] * count, 60)
    await world.after(2)


@pytest.mark.parametrize("how", ["502 after", "timeout after"])
@simulated
async def test_a_machine_whose_request_got_no_answer_is_found_in_the_list_by_the_next_leader(world, how):
    world.market.script, world.market.lag_s_max, world.boot_s = [how], 40, 50
    world.add_pool()
    world.add()
    await world.until(world.market.live, 70)
    await world.kill_leader()
    world.elect()
    await world.until(world.completed, 90)
    assert len(world.market.requests) == 1


@simulated
async def test_a_request_that_made_nothing_is_followed_by_another_only_when_the_list_cannot_be_late(world):
    world.market.script = ["502 before"]
    world.add_pool()
    world.add()
    assert await world.until(world.market.live, 150) > 120


@simulated
async def test_an_offer_that_is_gone_is_no_failure(world):
    world.market.script = ["gone"] * 12
    world.add_pool()
    world.add()
    await world.until(world.market.live, 30)
    assert len({offer.id for _, offer in world.market.requests}) == 13


@simulated
async def test_requests_that_no_person_can_mend_back_off_and_become_a_problem_only_when_that_lasts(world):
    world.market.refusing["create"] = ProviderError(Cause.UNAVAILABLE, "no connection")
    world.add_pool()
    world.add()
    await world.after(100)
    [wait] = world.leader.duty.problems_and_waits()
    assert (wait.code, wait.detail) == ("pool_waiting", Naming("tries again in", "no connection"))
    await world.after(1000)
    [problem] = world.leader.duty.problems_and_waits()
    assert (problem.code, problem.detail) == ("pool_failing", Naming("10 tries", "no connection"))
    world.market.refusing.clear()
    await world.until(world.completed, 950)
    assert not world.problems()


@simulated
async def test_bad_hosts_in_a_row_cost_a_working_pool_one_machine_at_a_time_and_no_pause(world):
    await running(world, 2, boot_timeout_s=20)
    await world.until(lambda: all(one.has_worked for one in world.machines()), 30)
    world.broken_hosts = {f"h{number}" for number in range(2, 7)}
    world.add_pool(machines_max=5, boot_timeout_s=20)
    await world.until(lambda: len(world.tables.pools["cheap"].ended) == 3, 120)
    while world.states().count("running") < 3:
        assert len(world.market.live()) <= 3 and world.tables.pools["cheap"].state == "ACTIVE"
        await world.after(1)
    await world.until(lambda: world.states() == ["running"] * 5, 60)


@simulated
async def test_a_first_machine_that_hangs_does_not_hold_back_the_others_until_its_time_out(world):
    world.broken_hosts = {"h0"}
    world.add_pool(boot_timeout_s=None)
    world.play_for_ever()
    await world.until(lambda: world.states().count("running") == 3, 660)


@simulated
async def test_requests_that_a_person_must_mend_pause_a_pool_that_has_never_worked(world):
    world.market.refusing["create"], tries = ProviderError(Cause.CREDIT, "add credit"), 3
    world.add_pool()
    world.add()
    took_s = await world.until(lambda: world.tables.pools["cheap"].state == "PAUSED", 1100)
    assert len(world.market.requests) == tries and took_s >= 2**tries - 2
    assert world.problems()["pool_paused"].detail.endswith("in a row failed; the last: on voter v1: add credit")
    assert world.tables.pools["cheap"].spent_micros == 0
    world.market.refusing.clear()
    world.done(ops.ControlPool("cheap", "resume"))
    await world.until(world.market.live, 5)


@simulated
async def test_machines_that_never_join_are_given_back_their_hosts_avoided_and_the_pool_paused(world):
    world.broken_hosts = {"h0", "h1", "h2"}
    world.add_pool(boot_timeout_s=20)
    world.add()
    await world.after(120)
    assert [one.host for one in world.market.rented] == ["h0", "h1", "h2"] and not world.market.live()
    assert "did not join within boot_timeout_s (20 s)" in world.verdict().detail
    world.done(ops.ControlPool("cheap", "resume"))
    await world.until(world.completed, 40)


@simulated
async def test_some_dead_hosts_among_good_ones_do_not_pause_the_pool(world):
    world.broken_hosts = {"h1", "h2", "h3"}
    world.add_pool(machines_max=6, boot_timeout_s=50)
    world.play_for_ever()
    await world.until(lambda: world.states() == ["running"] * 6, 120)


@pytest.mark.parametrize("lack", ["gpu", "claims"])
@simulated
async def test_a_pool_whose_machines_turn_out_not_to_take_the_items_does_not_rent_for_ever(world, lack):
    world.capabilities["gpus"], world.claims = [] if lack == "gpu" else world.capabilities["gpus"], lack != "claims"
    world.add_pool()
    world.add(gpu="RTX 4090")
    await world.after(200)
    assert len(world.market.requests) == 3 and not world.machines()
    assert world.verdict().code == "paused"


@simulated
async def test_an_image_without_the_work_type_is_rented_once(world):
    world.work_types = ("plan",)
    world.add_pool()
    world.add()
    await world.after(100)
    assert len(world.market.requests) == 1 and not world.machines()
    assert "(work_type)" in world.verdict().detail


@simulated
async def test_a_worker_that_lacks_what_the_first_had_is_replaced_and_does_not_stop_the_pool(world):
    world.work_types = ("plan", "selfplay")
    await running(world)
    world.work_types = ("plan",)
    world.market.end(world.market.live()[0])
    await world.until(lambda: len(world.tables.pools["cheap"].ended) == 2, 60)
    assert "lacks selfplay" in world.tables.pools["cheap"].ended[1].why
    world.work_types = ("plan", "selfplay")
    await world.until(lambda: world.states() == ["running"], 40)


@simulated
async def test_a_machine_whose_gpu_fails_is_replaced_on_another_host(world):
    world.run_s = 10_000
    await running(world)
    [machine] = world.machines()
    world.unwell[machine.node_id] = "the GPU RTX 4090 no longer responds"
    await world.until(lambda: len(world.market.rented) == 2, 240)
    assert [one.host for one in world.market.live()] == ["h1"]
    assert "no longer responds" in world.tables.pools["cheap"].ended[0].why


@simulated
async def test_a_machine_that_is_taken_out_of_service_is_given_back(world):
    world.run_s = 2
    await running(world, 2)
    bad = world.machines()[0].node_id
    world.workers.pop(bad)
    for _ in range(8):
        world.do(ops.Claim(bad, None, 1, None, None))
        for work_id in list(world.tables.indexes.leases.get(bad, ())):
            world.done(ops.Fail(work_id, world.tables.items[work_id].grant.token, "CUDA error"))
        await world.after(3)
    assert bad not in world.tables.machines
    assert "out of service" in world.tables.pools["cheap"].ended[0].why


@simulated
async def test_a_machine_that_is_billed_above_the_limit_is_given_back_at_once(world):
    world.market.surcharge = 0.2
    world.add_pool()
    world.add()
    await world.after(60)
    assert len(world.market.rented) == 3 and all(one.ended_ms - one.made_ms < 4000 for one in world.market.rented)
    assert "above price_max_per_hour" in world.verdict().detail


@simulated
async def test_a_spent_budget_releases_the_items_and_empties_the_pool_until_it_is_raised(world):
    world.run_s = 10_000
    await running(world, 2, budget=0.02)
    await world.until(lambda: "pool_budget_low" in world.problems(), 120)
    await world.until(lambda: world.states() == ["draining"] * 2, 60)
    await world.until(lambda: not world.machines(), 100)
    assert list(world.problems()) == ["pool_budget_spent"]
    assert [(item.state.value, item.attempt) for item in world.tables.items.values()] == [("PENDING", 0)] * 2
    world.add_pool(budget=1)
    await world.until(world.market.live, 5)


@simulated
async def test_a_removed_pool_stays_until_the_list_confirms_every_deletion(world):
    await running(world, 2)
    world.market.refusing["delete"] = ProviderError(Cause.UNAVAILABLE, "503")
    assert world.done(ops.ControlPool("cheap", "remove"))["status"] == "removing"
    await world.after(340)
    assert world.states() == ["deleting"] * 2 and world.problems()["pool_not_deleted"].is_urgent
    assert set(world.leader.duty.notes(world.tables.pools["cheap"]).values()) == {"on voter v1: 503"}
    world.market.refusing = {"list": ProviderError(Cause.UNAVAILABLE, "503")}
    await world.until(lambda: not world.market.live(), 70)
    await world.after(20)
    assert "cheap" in world.tables.pools
    world.market.refusing.clear()
    await world.until(lambda: not world.tables.pools, 100)


@simulated
async def test_a_machine_with_the_label_and_no_record_is_given_back_and_no_other(world):
    await running(world)
    [own], prefix = world.market.live(), label_prefix(world.tables)
    strays = [world.market.make(label) for label in (f"{prefix}cheap-0badf00d", f"{prefix}Gone-1", own.label)]
    others = [world.market.make(label) for label in ("rr-0000000000-cheap-1", "mine")]
    await world.until(lambda: all(one.ended_ms for one in strays) and len(world.machines()) == 1, 40)
    assert world.market.live() == [own, *others]


@simulated
async def test_a_deposed_leader_does_not_take_the_new_leaders_machine_for_a_stray(world):
    world.add_pool()
    await world.after(3)
    world.depose_leader()
    world.elect()
    world.play_for_ever()
    await world.after(90)
    assert len(world.market.live()) == 4 and not any(one.deletions for one in world.market.rented)


@simulated
async def test_a_restored_copy_neither_gives_back_the_originals_machines_nor_rents_until_it_is_resumed(world):
    await running(world, 2)
    originals, prefix = world.market.live(), label_prefix(world.tables)
    copy = world.refounded(world.copy(), is_copy=True)
    await copy.after(30)
    assert world.market.live() == originals and not copy.machines()
    assert f"(2 at the time). If the original is gone, delete those whose label starts with {prefix}" in (
        copy.problems()["pool_paused"].detail
    )
    copy.done(ops.ControlPool("cheap", "resume"))
    await copy.until(copy.machines, 60)
    copy.done(ops.ControlPool("cheap", "remove"))
    await copy.until(lambda: not copy.tables.pools, 140)
    await copy.close()
    assert world.market.live() == originals


@simulated
async def test_a_recovered_cluster_keeps_its_machines_and_gives_back_those_that_its_log_missed(world):
    await running(world)
    behind = world.copy()
    world.add_pool(machines_max=2)
    await world.until(lambda: len(world.market.live()) == 2, 30)
    await world.close()
    known, missed = world.market.live()
    recovered = world.refounded(behind, is_copy=False)
    await recovered.until(lambda: missed.ended_ms, 10)
    assert known.ended_ms is None
    recovered.done(ops.ControlPool("cheap", "remove"))
    await recovered.until(lambda: not world.market.live(), 120)
    await recovered.close()


@pytest.mark.parametrize("delay", ["it was draining already", "there was no leader"])
@simulated
async def test_items_get_their_time_to_save_however_late_they_are_released(world, delay):
    world.run_s = 10_000
    await running(world)
    [rented] = world.market.live()
    if delay == "it was draining already":
        world.add_pool(machines_max=0)
        await world.after(200)
    world.done(ops.ControlPool("cheap", "remove"))
    if delay == "there was no leader":
        await world.after(5)
        await world.kill_leader()
        await world.after(90)
        world.clock.ahead_s -= 90  # The log's time stands still without a leader, so the lease holds.
        world.elect()
    await world.until(lambda: "WORK_RELEASED" in dict(world.events), 5)
    assert 28 <= await world.until(lambda: rented.ended_ms, 40)


@pytest.mark.parametrize("is_cancelled", [False, True])
@simulated
async def test_a_removed_pool_keeps_a_machine_until_its_worker_has_saved(world, is_cancelled):
    world.run_s = 10_000
    await running(world)
    [rented], [machine], [item] = world.market.live(), world.machines(), world.tables.items.values()
    world.attempts[machine.node_id] = 1
    if is_cancelled:
        world.done(ops.Cancel(item.spec.work_id))
        await world.after(5)
    world.done(ops.ControlPool("cheap", "remove"))
    await world.after(400)
    assert rented.ended_ms is None
    world.attempts.clear()
    await world.until(lambda: rented.ended_ms, 10)


@simulated
async def test_a_released_item_is_not_granted_before_its_worker_hears_of_it_and_a_hung_save_is_given_up(world):
    world.run_s = 10_000
    await running(world)
    [rented], [machine] = world.market.live(), world.machines()
    world.attempts[machine.node_id] = 1
    world.done(ops.ControlPool("cheap", "remove"))
    await world.until(lambda: "WORK_RELEASED" in dict(world.events), 70)
    [item] = world.tables.items.values()
    assert item.wake_log_ms - world.tables.log_ms > item.grant.lease_ms / 2
    assert 895 <= await world.until(lambda: rented.ended_ms, 910)


@simulated
async def test_a_removed_pool_does_not_start_an_item_with_one_attempt_again(world):
    world.run_s = 10_000
    world.add_pool()
    world.add(fields={"max_attempts": 1})
    await world.until(lambda: world.states() == ["running"], 60)
    await world.after(2)
    world.done(ops.ControlPool("cheap", "remove"))
    await world.after(70)
    [item] = world.tables.items.values()
    assert (item.state.value, item.error) == ("FAILED", Naming("pool", "max_attempts"))


@simulated
async def test_deletions_that_hang_do_not_keep_the_others_from_their_turn(world):
    world.run_s = 2
    await running(world, 16, price_max_per_hour=1)
    world.market.hanging = {one.machine_id for one in world.machines()[:12]}
    world.done(ops.ControlPool("cheap", "remove"))
    await world.until(lambda: len(world.market.live()) == 12, 110)


@pytest.mark.parametrize("is_new_leader", [False, True])
@simulated
async def test_a_clock_that_is_set_back_keeps_no_idle_machine(world, is_new_leader):
    right_ms = world.clock.wall_ms
    world.market.clock, world.clock.wall_ms = copy_of(world.clock), lambda: right_ms() + 86_400_000
    world.boot_s = 86_410
    world.add_pool()
    world.add()
    await world.until(world.completed, 60)
    world.clock.wall_ms = right_ms
    if is_new_leader:
        await world.kill_leader()
        world.elect()
    await world.until(lambda: not world.machines(), 50)
    assert not world.market.live() and world.tables.pools["cheap"].spent_micros > 0


@pytest.mark.parametrize("step_s", [86_400, -86_400])
@simulated
async def test_a_clock_that_is_a_day_off_for_six_seconds_charges_ends_and_delays_nothing(world, step_s):
    right_ms, off_s = world.clock.wall_ms, [0]
    steady = SteadyTime(lambda: right_ms() / 1000 + off_s[0], world.clock.monotonic_s)
    world.market.clock, world.clock.wall_ms = copy_of(world.clock), lambda: round(1000 * steady.now_s())
    world.broken_hosts = {"h1", "h2"}
    world.add_pool(budget=1, boot_timeout_s=200)
    world.play_for_ever()
    await world.until(lambda: sorted(world.states()) == ["booting", "booting", "running", "running"], 60)
    before = world.market.live()
    before[1].phase, off_s[0] = Phase.STOPPED, step_s
    await world.after(6)
    off_s[0] = 0
    await world.until(lambda: world.states().count("running") == 3, 60)
    record, now_ms = world.tables.pools["cheap"], world.clock.wall_ms()
    assert [one for one in before if one.ended_ms] == [before[1]] and not world.problems()
    assert spend_of(world.tables, record, now_ms) / 1e6 == pytest.approx(world.market.bill(), rel=0.1)
    assert [(host, round((until - now_ms) / 3_600_000)) for host, until in record.avoided] == [("h1", 24)]


@simulated
async def test_an_absurd_price_in_the_list_does_not_stop_the_pools(world):
    await running(world)
    [rented] = world.market.live()
    rented.price = 1e308
    await world.until(lambda: rented.ended_ms, 60)


@simulated
async def test_the_providers_reason_is_shown_when_it_refuses_every_offer(world):
    world.market.stock = world.market.stock[:1]
    world.market.refusing["create"] = ProviderError(Cause.OFFER_GONE, "the disk is too large")
    world.add_pool()
    world.add()
    await world.after(90)
    assert "the disk is too large" in world.verdict().detail
    assert "the disk is too large" in world.problems()["pool_no_offer"].detail


@simulated
async def test_a_key_of_another_account_forgets_nothing_rents_nothing_and_names_the_way_out(world):
    world.boot_s = 5
    world.add_pool(machines_max=1)
    world.play_for_ever()
    await world.until(world.market.live, 10)
    [rented], [machine], [join] = world.market.live(), world.machines(), world.tables.tokens.values()
    world.done(ops.Enrol(join.token_id, join.sha256, machine.node_id, bytes(32)))
    await world.until(lambda: world.states() == ["running"], 20)
    world.market.key, rented.phase = "b1", Phase.STOPPED
    world.add_pool(machines_max=3)
    await world.after(160)
    assert world.market.rented == [rented] and world.states() == ["deleting"] and not world.market.misdirected
    assert enrolment.token_of(world.tables, machine.node_id) is None, "a machine that runs must end itself"
    [problem] = world.problems().values()
    assert (problem.code, problem.is_urgent) == ("pool_other_account", True)
    assert "on voter v1, its key is not known to be of the vast account that rented 1 machine" in problem.detail
    assert "a key of the first account" in problem.fix and label_prefix(world.tables) in problem.fix
    world.market.key = "a2"
    await world.until(lambda: rented.ended_ms and len(world.market.live()) == 1, 90)
    assert not world.problems()


@pytest.mark.parametrize("proof", ["user", "bill", "another machine"])
@simulated
async def test_a_new_key_of_the_same_account_confirms_the_end_of_a_machine_that_it_never_saw(world, proof):
    world.market.proof = proof
    await running(world, 2 if proof == "another machine" else 1)
    gone = world.machines()[0]
    world.market.end(world.market.live(gone.label)[0])
    world.market.key, seen = "a2", set()
    world.each_second = lambda: seen.update(world.problems())
    await world.until(lambda: gone.node_id not in world.tables.machines and set(world.states()) == {"running"}, 60)
    assert not seen


@simulated
async def test_a_copy_of_the_data_directories_at_other_addresses_touches_no_machine_until_it_is_resumed(world):
    await running(world)
    copy = world.twin(address="10.203.0.7:8770")
    world.add_pool(machines_max=2)
    await world.after(150)
    assert len(world.market.live()) == 2 and not any(one.deletions for one in world.market.rented)
    assert len(world.market.requests) == 2 and not world.problems()
    copy.done(ops.ControlPool("cheap", "pause"))
    copy.add_pool(name="more")
    for action in ("remove", "forget"):
        assert "may be a copy" in copy.do(ops.ControlPool("cheap", action)).detail
    for name in ("cheap", "more"):
        assert "no voter is left at 10.203.0.1:8770, so this cluster may be a copy" in copy.verdict(name).detail
        copy.done(ops.ControlPool(name, "resume"))
        copy.done(ops.ControlPool(name, "remove"))
    await world.close()
    await copy.until(lambda: not world.market.live(), 120)
    await copy.close()


@simulated
async def test_a_machine_that_is_paid_for_while_its_worker_stays_down_is_a_problem_until_it_is_given_back(world):
    world.add_pool(machines_min=1, machines_max=1, boot_timeout_s=200)
    await world.until(lambda: world.states() == ["running"], 60)
    [machine] = world.machines()
    del world.workers[machine.node_id]
    world.done(ops.NodeStatus(machine.node_id, 1, False))
    await world.after(110)
    assert not world.problems(), "it may be restarting"
    await world.after(15)
    [problem] = world.problems().values()
    assert (problem.code, problem.is_urgent) == ("pool_worker_down", False)
    assert f"1 machine whose worker is down ({machine.node_id}), at $0." in problem.detail
    assert "boot_timeout_s (200 s)" in problem.fix
    await world.until(lambda: not world.market.live(machine.label), 90)
    assert not world.problems()


@simulated
async def test_a_leader_that_has_moved_while_another_voter_stayed_is_no_copy(world):
    voters = [VoterRecord(f"v{number}", f"10.203.0.{number}:8770", is_voter=True) for number in (1, 2)]
    world.done(ops.FormVoters("f1", tuple(voters)))
    await running(world)
    await world.kill_leader()
    world.address, world.voters_up = "10.203.0.7:8770", ("v1", "v2")
    world.elect()
    await world.after(25)
    assert world.address in world.tables.pools["cheap"].home and not world.problems()


@simulated
async def test_two_clusters_with_one_label_and_the_same_addresses_stop_fighting_and_say_why(world):
    world.add_pool(machines_max=1)
    await world.after(3)
    rival = world.twin()
    rival.play_for_ever()
    await rival.until(world.problems, 300)
    assert "a copy of the voters' data directories" in world.problems()["pool_paused"].detail
    await rival.after(60)
    assert [bool(one.deletions) for one in world.market.rented] == [True, True, False]
    await rival.close()
    world.done(ops.ControlPool("cheap", "resume"))
    await world.until(lambda: not world.market.live(), 30)


@simulated
async def test_many_machines_without_a_record_at_once_are_no_rival(world):
    world.add_pool()
    for number in range(8):
        world.market.make(f"{label_prefix(world.tables)}cheap-{number:08x}")
    await world.until(lambda: not world.market.live(), 30)
    assert not world.problems()


@simulated
async def test_machines_of_an_older_pool_yaml_are_named_until_they_are_drained(world):
    def outdated():
        return list(status.outdated(world.tables, world.tables.pools["cheap"]))

    await running(world)
    [old] = world.machines()
    world.add_pool(machines_max=1, budget=50, idle_s=5, price_max_per_hour=0.5)
    world.done(ops.ControlPool("cheap", "resume"))
    assert not outdated()
    for change in ({"image": "newer"}, {"worker": {"slots": 2}}):
        world.add_pool(machines_max=1, idle_s=5, **change)
        assert outdated()[0].fix.endswith(f"ringraft node drain {old.node_id}")
    [shown] = status.pool_view(world.tables, world.tables.pools["cheap"], None, {}, [], 0)["machines"]
    assert (shown["is_outdated"], shown["detail"]) == (True, "it runs an older pool.yaml")
    world.done(ops.DrainNode(old.node_id))
    await world.until(lambda: world.states() == ["running"] and old.node_id not in world.tables.machines, 90)
    assert not outdated() and "WORK_RELEASED" not in dict(world.events)


@pytest.mark.parametrize(("phase", "is_stuck"), [(Phase.QUEUED, False), (Phase.STARTING, True)])
@simulated
async def test_a_machine_that_waits_or_cannot_start_is_replaced_when_pool_yaml_is_corrected(world, phase, is_stuck):
    world.market.first_phase, world.market.is_stuck, world.boot_s = phase, is_stuck, 10_000
    world.add_pool()
    world.add()
    await world.after(40)
    [old] = world.machines()
    world.add_pool(idle_s=5)
    await world.after(20)
    assert [one.node_id for one in world.machines()] == [old.node_id]
    world.add_pool(image="corrected")
    await world.until(lambda: len(world.market.requests) == 2 and old.node_id not in world.tables.machines, 50)
    record = world.tables.pools["cheap"]
    assert (record.ended[0].why, record.failed_starts, record.avoided) == (Naming("pool.yaml has changed"), 0, ())


@simulated
async def test_the_advice_to_drain_an_older_machine_says_that_it_must_join_first(world):
    world.boot_s = 100
    world.add_pool()
    world.add()
    await world.until(lambda: world.states() == ["booting"], 60)
    world.add_pool(image="newer")
    await world.after(20)
    [problem] = status.outdated(world.tables, world.tables.pools["cheap"])
    assert (world.states(), problem.fix) == (["booting"], Naming("has joined", "ringraft node drain"))


@simulated
async def test_machines_that_cannot_start_go_before_the_boot_timeout_and_pause_the_pool_with_the_reason(world):
    world.market.is_stuck, world.market.detail, world.boot_s = True, "ImagePullBackOff", 10_000
    world.add_pool(boot_timeout_s=1800)
    world.add()
    assert await world.until(lambda: world.verdict() and world.verdict().code == "paused", 500) > 3 * 120
    assert (world.verdict().detail, world.tables.pools["cheap"].avoided) == (Naming("ImagePullBackOff"), ())


@simulated
async def test_a_machine_that_is_preempted_while_it_starts_keeps_the_reason_and_its_host_is_not_avoided(world):
    world.market.first_phase, world.market.detail = Phase.ENDING, "PreemptionByScheduler"
    world.add_pool()
    world.add()
    await world.until(lambda: world.tables.pools["cheap"].ended, 60)
    pool = world.tables.pools["cheap"]
    assert (pool.ended[0].why, pool.avoided) == ("PreemptionByScheduler", ())
