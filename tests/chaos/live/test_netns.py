"""Tests faults in network namespaces: each has an effect, heals, and leaves nothing behind on the machine."""

from __future__ import annotations

import asyncio
import os
import random
from collections.abc import Callable
from pathlib import Path

import pytest

from chaos.live import groups, namespaces, tracer, volume
from chaos.live.environment import Ability, Setup, why_unsupported
from chaos.live.groups import Groups
from chaos.live.netns import Netns
from chaos.nemesis.base import ClusterUnderTest, Nemesis
from chaos.nemesis.catalogue import CATALOGUE
from chaos.nemesis.disks import FullDisk, KillAtSyscall, PowerCut, ReadOnlyDisk, SlowSync, SyscallError
from chaos.nemesis.networks import BandwidthLimit
from chaos.nemesis.runner import ScheduleRunner
from chaos.nemesis.schedule import Schedule, ScheduledFault
from tests.waiting import leave_time_async, until

needs_hosts = pytest.mark.skipif(namespaces.missing() != "", reason=namespaces.missing())
needs_groups = pytest.mark.skipif(groups.missing("freezer") != "", reason=groups.missing("freezer"))
PREFIX = f"ringraft-test-{os.getpid()}"


def fault(at_s: float, for_s: float, name: str, **given: object) -> ScheduledFault:
    return ScheduledFault(at_s, for_s, name, given)


FAULTS = (
    fault(0.0, 0.5, "isolate", targets=["n1"], way="both"),
    fault(0.1, 0.3, "isolate", targets=["n2"], way="in"),
    fault(0.1, 0.5, "halves", side=["n2", "w1"]),
    fault(0.2, 0.3, "bridge", order=["n1", "n2", "n3"]),
    fault(0.2, 0.3, "ring", order=["n1", "n2", "n3"]),
    fault(0.3, 0.5, "flapping_link", first="leader", second="n3", period_s=0.1, way="both"),
    fault(0.7, 0.3, "cable_out", targets=["n3"]),
    fault(0.9, 1.2, "slow_cpu", targets=["n1"], share=0.05),
    fault(1.2, 0.3, "freeze", targets=["n2", "n3"]),
    fault(1.6, 0.5, "resets", targets=["n1"], every_s=0.1),
    fault(2.2, 2.0, "out_of_memory", targets=["n3"]),
    fault(3.3, 0.6, "reject", targets=["n1"]),
)


async def add_items(cluster: ClusterUnderTest) -> None:
    """Keep adding large items, so that the nodes must allocate memory."""
    while True:
        for name in cluster.voters:
            await cluster.request(name, "POST", "/work/add", {"work_type": "test", "config": {"x": "x" * 50_000}})
        await leave_time_async(0.02, for_="the nodes to work")


async def packets_held_of_a_large_answer(cluster: ClusterUnderTest) -> int:
    """A follower's own traffic may fit the burst that a limit of bandwidth allows."""
    narrow = BandwidthLimit(("n2",), kbit_per_s=8)
    await narrow.start(cluster)
    await cluster.request("n2", "GET", "/openapi.json")
    await narrow.heal(cluster)
    return narrow.effect().count


@pytest.mark.long
@needs_hosts
@pytest.mark.host
@needs_groups
async def test_network_and_resource_faults_have_an_effect(tmp_path: Path) -> None:
    async with Netns(PREFIX, tmp_path) as netns:
        await netns.start(Setup(voters=3, workers=1))
        async with ClusterUnderTest(netns, random.Random(1)) as cluster:
            runner = ScheduleRunner(Schedule(1, 4.2, FAULTS), cluster)
            load = asyncio.create_task(add_items(cluster))
            await runner.run()
            load.cancel()
            await asyncio.gather(load, return_exceptions=True)
            effects = {event.fault.describe(): event.effect for event in runner.events}
            assert runner.problems() == [], effects
            await until(cluster.leader)
            await until(lambda: packets_held_of_a_large_answer(cluster))
            assert not +netns.network.held, "every cut is healed"
    assert list(groups.ROOT.glob(f"*/{PREFIX}-*")) == []


@pytest.mark.long
@needs_hosts
@pytest.mark.host
@needs_groups
async def test_cpu_limit_slows_a_node_that_needs_less_than_its_share(tmp_path: Path) -> None:
    async with Netns(PREFIX, tmp_path) as netns:
        await netns.start(Setup(voters=3, workers=0))
        async with ClusterUnderTest(netns, random.Random(1)) as cluster:
            await until(cluster.leader)
            slow = fault(1.0, 3.0, "slow_cpu", targets=["leader"], share=0.2)
            runner = ScheduleRunner(Schedule(1, 4.0, (slow,)), cluster)
            await runner.run()
            assert runner.problems() == []


@needs_hosts
def test_each_fault_is_supported_or_has_a_reason() -> None:
    netns = Netns(PREFIX)
    for nemesis in CATALOGUE.values():
        reason = why_unsupported(netns, *nemesis.needs)
        assert reason == "" or ": " in reason


@pytest.mark.host
@needs_groups
async def test_frozen_processes_of_a_killed_run_are_cleaned_up() -> None:
    ended = await asyncio.create_subprocess_exec("true")
    await ended.wait()
    left = Groups(PREFIX, ["n1"], owner=ended.pid)
    left.make()
    sleeper = await asyncio.create_subprocess_exec("sleep", "1000")
    for path in left.paths("n1"):
        (path / "cgroup.procs").write_text(str(sleeper.pid))
    assert await left.freeze("n1")
    again = Groups(PREFIX, ["n1"])
    again.make()
    assert await sleeper.wait() == -9
    again.close()
    assert list(groups.ROOT.glob(f"*/{PREFIX}-*")) == []


@pytest.mark.host
@needs_groups
async def test_runs_that_start_together_both_clean_up_after_a_killed_one() -> None:
    ended = await asyncio.create_subprocess_exec("true")
    await ended.wait()
    Groups(PREFIX, [f"n{number}" for number in range(30)], owner=ended.pid).make()
    runs = [Groups(PREFIX, [name]) for name in ("first", "second")]
    errors = await asyncio.gather(*(asyncio.to_thread(run.make) for run in runs), return_exceptions=True)
    runs[0].close()
    assert errors == [None, None]
    assert list(groups.ROOT.glob(f"*/{PREFIX}-*")) == []


no_volumes = volume.missing() or tracer.missing()


async def inject(cluster: ClusterUnderTest, *faults: Nemesis, lasts_until: Callable[[], object]) -> list[int]:
    """Keep the faults active until the condition holds. Returns the count of each effect once all nodes are back."""

    async def has_recovered() -> bool:
        await cluster.restart_exited()
        return all(node.is_ready for node in cluster.nodes.values()) and await cluster.leader() is not None

    try:
        for one in faults:
            await one.start(cluster)
        await until(lasts_until)
    finally:
        for one in faults:
            await one.heal(cluster)
    await until(has_recovered)
    return [one.effect().count for one in faults]


@pytest.mark.long
@needs_hosts
@pytest.mark.skipif(no_volumes is not None, reason=str(no_volumes))
async def test_disk_faults_have_an_effect(tmp_path: Path) -> None:
    def exited(name: str) -> Callable[[], bool]:
        return lambda: not netns.nodes[name].is_running

    async with Netns(PREFIX, tmp_path) as netns:
        await netns.start(Setup(voters=3, prepare=frozenset({Ability.VOLUME})))
        async with ClusterUnderTest(netns, random.Random(1)) as cluster:
            load = asyncio.create_task(add_items(cluster))
            try:
                slow = SlowSync(("n1",), longer_ms=50)
                await inject(cluster, slow, lasts_until=lambda: slow.effect().count)
                unwritable = FullDisk(("n2",)), ReadOnlyDisk(("n3",))
                assert await inject(cluster, *unwritable, lasts_until=exited("n3")) == [1, 1]
                cuts = PowerCut(("n1", "n2", "n3")), PowerCut(("n1",))
                assert await inject(cluster, *cuts, lasts_until=exited("n1")) == [3, 0], "n1 had no power already"
                failing = SyscallError(("n3",), "fdatasync", "EIO", when=1)
                assert await inject(cluster, failing, lasts_until=exited("n3")) != [0]
                killing = KillAtSyscall(("n2",), "pwrite64", when=2)
                assert await inject(cluster, killing, lasts_until=exited("n2")) == [1]
            finally:
                load.cancel()
                await asyncio.gather(load, return_exceptions=True)
            assert cluster.failures == []


BAD_LINKS = (
    fault(0.0, 1.0, "bad_links", targets=[], delay_ms=20.0, jitter_ms=5.0, loss=0.1, duplicate=0.2, reorder=0.2),
    fault(0.5, 1.0, "isolate", targets=["leader"], way="both"),
    fault(1.0, 1.0, "changing_delay", round_trips_ms=[20.0, 200.0], every_s=0.3),
)


@needs_hosts
async def test_bad_links_delay_drop_duplicate_and_reorder_frames(tmp_path: Path) -> None:
    async with Netns(PREFIX, tmp_path) as netns:
        await netns.start(Setup(voters=3, prepare=frozenset({Ability.LINK})))
        async with ClusterUnderTest(netns, random.Random(1)) as cluster:
            runner = ScheduleRunner(Schedule(1, 2.0, BAD_LINKS), cluster)
            load = asyncio.create_task(add_items(cluster))
            await runner.run()
            load.cancel()
            await asyncio.gather(load, return_exceptions=True)
            assert runner.problems() == []
            effect = runner.events[0].effect
            assert effect is not None
            for what in ("delayed", "lost", "duplicated", "reordered"):
                assert what in effect.unit, effect
            await until(cluster.leader)
