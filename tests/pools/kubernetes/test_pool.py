"""How a pool treats Pods that wait, cannot start or die, on virtual time."""

import pytest

from ringraft.pools import lifecycle
from ringraft.pools.providers.base import Blame, MachineOffer, Phase
from ringraft.pools.providers.kubernetes.pod_status import machine_of
from ringraft.state import commands as ops
from tests.pools.world import simulated
from tests.wording import Naming

NO_DRIVER = "failed to create shim task: " * 12 + "nvidia-container-cli: initialization error: driver not loaded"


def add_pool(world, jobs, first_phase=Phase.STARTING, machines_max=8):
    world.market.stock, world.market.first_phase, world.run_s = (
        [MachineOffer("pod", "RTX 4090", 1, 0)],
        first_phase,
        10_000,
    )
    world.add_pool(provider="kubernetes", price_max_per_hour=None, machines_max=machines_max, start_within_s=10)
    world.add(jobs)


def stop(world, **ended):
    """End all Pods on the node ``bad``, as the provider reads this state of their workers."""
    status = {"phase": "Failed", "containerStatuses": [{"name": "worker", "state": {"terminated": ended}}]}
    entry = machine_of({"metadata": {"name": "pod", "labels": {}}, "spec": {}, "status": status}, 0)
    world.market.detail, world.market.is_stuck, world.market.blame = entry.detail, entry.is_stuck, entry.blame
    for pod in world.market.live():
        pod.phase, pod.host = entry.phase, "bad"


@pytest.mark.parametrize(("jobs", "machines_max", "pods"), [(40, 8, 8), (3, 8, 3), (40, 20, 20)])
@simulated
async def test_the_needed_pods_wait_together_and_no_more(world, jobs, machines_max, pods):
    add_pool(world, jobs, Phase.QUEUED, machines_max)
    await world.until(lambda: world.states() == ["queued"] * pods, 45)
    await world.after(150)
    assert (world.states(), len(world.market.rented)) == (["queued"] * pods, pods)


@simulated
async def test_pods_wait_together_beside_one_that_runs(world):
    add_pool(world, 40)
    await world.until(lambda: world.states() == ["booting"], 10)
    world.market.first_phase = Phase.QUEUED
    await world.until(lambda: world.states() == ["running"] + ["queued"] * 7, 45)


@pytest.mark.parametrize("is_resumed", [False, True])
@simulated
async def test_a_node_that_starts_no_container_is_left_out_for_a_time(world, monkeypatch, is_resumed):
    monkeypatch.setattr(lifecycle, "BROKEN_HOST_MS", 120_000)
    add_pool(world, 12, Phase.QUEUED, 12)
    await world.until(lambda: world.states() == ["queued"] * 12, 45)
    stop(world, reason="StartError", exitCode=128, message=NO_DRIVER)
    await world.until(lambda: len(world.market.starts) == 24, 60)
    pool = world.tables.pools["cheap"]
    assert (pool.state, pool.failed_starts, pool.error) == ("ACTIVE", 1, Naming("driver not loaded", "node"))
    assert {start.excluded_hosts for start in world.market.starts[12:]} == {("bad",)}
    if is_resumed:
        world.done(ops.ControlPool("cheap", "resume"))
    await world.until(lambda: len(world.market.starts) > 24, 20 if is_resumed else 150)
    assert (world.market.starts[-1].excluded_hosts, world.market.starts[-1].avoided_hosts) == ((), ("bad",))


@simulated
async def test_a_job_that_kills_its_pods_fails_with_their_reason_and_does_not_pause_the_pool(world):
    add_pool(world, 1)
    for _ in range(3):
        await world.until(lambda: world.tables.indexes.leases, 60)
        await world.after(2)
        stop(world, reason="OOMKilled", exitCode=137)
        await world.until(lambda: not world.tables.indexes.leases, 10)
    await world.after(2)
    assert [data["error"] for kind, data in world.events if kind == "WORK_FAILED"] == [Naming("OOMKilled", "memory_gb")]
    assert (world.tables.pools["cheap"].state, world.tables.pools["cheap"].avoided) == ("ACTIVE", ())


@pytest.mark.parametrize(
    ("status", "expected"),
    [
        ({"phase": "Failed", "reason": "UnexpectedAdmissionError"}, ("UnexpectedAdmissionError", Blame.HOST)),
        ({"phase": "Failed", "reason": "Evicted", "message": "The node was low"}, ("was low", Blame.UNKNOWN)),
        (
            {"phase": "Failed", "initContainerStatuses": [{"name": "mesh", "state": {"terminated": {"exitCode": 1}}}]},
            ("mesh", Blame.UNKNOWN),
        ),
        (
            {
                "phase": "Running",
                "containerStatuses": [
                    {"name": "mesh", "state": {"terminated": {"reason": "OOMKilled", "exitCode": 137}}},
                    {"name": "worker", "state": {"waiting": {}}, "lastState": {"terminated": {"exitCode": 3}}},
                ],
            },
            ("exit code 3", Blame.UNKNOWN),
        ),
    ],
)
def test_the_end_of_a_pod_is_blamed_on_what_has_failed(status, expected):
    entry = machine_of({"metadata": {"name": "pod", "labels": {}}, "spec": {"nodeName": "a"}, "status": status}, 0)
    assert (entry.phase, entry.detail, entry.blame) == (Phase.STOPPED, Naming(expected[0]), expected[1])
