"""The simulator runs every consensus mode, and its monitors detect violations of each mode's invariants."""

from __future__ import annotations

import os
import random
import subprocess
import sys
from pathlib import Path

import pytest

from chaos.sim.batch import SeedSpec, quiet, simulate
from chaos.sim.disk import Inode, SimDisk
from chaos.sim.monitors import DurabilityObserver, InvariantViolated, Lease, Monitors
from chaos.sim.plan import MODES, Fault, Plan, draw
from chaos.sim.voter_tracker import VoterTracker
from chaos.sim.world import World
from ringraft.consensus.modes.lease_voter import GrantReason
from ringraft.consensus.modes.messages import Granted, Victory, encode
from ringraft.consensus.storage.lease_grant import GRANT, GRANT_NAME
from tests.breadth import sampled


@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize("seed", sampled([11, 12], usual=[11]))
def test_seed_has_no_violation(mode: str, seed: int) -> None:
    with quiet():
        result = simulate(SeedSpec(seed, 20.0, 3, mode=mode))
    assert result.violation is None, str(result.violation)
    assert result.plan.mode == mode


def test_forcing_a_mode_leaves_the_faults_unchanged() -> None:
    plans = [draw(5, mode=mode) for mode in MODES]
    assert [plan.mode for plan in plans] == list(MODES)
    assert all(plan.faults == plans[0].faults for plan in plans)


def test_stale_linearizable_read_is_reported() -> None:
    watched = monitors()
    watched.read("n1", 7, applied=7)
    with pytest.raises(InvariantViolated, match="stale_read"):
        watched.read("n1", 6, applied=7)


class NullObserver:
    def on_operation(self, node_id: str, operation: str, path: Path, inode: Inode) -> None:
        """Ignore the operation."""


def monitors() -> Monitors:
    return Monitors(random.Random(0), lambda kind, text: None)


def test_two_holders_of_one_epoch_are_found() -> None:
    watch = monitors()
    watch.on_lease_message("n1", "n2", encode(Victory(3, 0)))
    with pytest.raises(InvariantViolated, match="two_holders"):
        watch.on_lease_message("n2", "n1", encode(Victory(3, 0)))


def holding(voters: set[str]) -> Monitors:
    """Return monitors in which n1 holds the leader lease of epoch 3 and relies on the grants of ``voters``."""
    watch = monitors()
    watch.voters = VoterTracker(["n1", "n2", "n3"])
    watch.leases = lambda: {"n1": Lease(3, frozenset(voters))}
    return watch


def test_grant_after_expiry_is_reported_if_the_holder_still_relies_on_the_old_grant() -> None:
    watch = holding({"n1", "n3"})
    watch.on_lease_granted("n3", "n1", GrantReason.NONE)
    watch.on_lease_granted("n3", "n1", GrantReason.HOLDER)
    with pytest.raises(InvariantViolated, match="grant_cut_short"):
        watch.on_lease_granted("n3", "n2", GrantReason.EXPIRED)


def test_grant_that_moved_to_a_higher_ranked_candidate_may_expire() -> None:
    watch = holding({"n1", "n3"})
    watch.on_lease_granted("n3", "n1", GrantReason.NONE)
    watch.on_lease_granted("n3", "n2", GrantReason.HIGHER)
    watch.on_lease_granted("n3", "n4", GrantReason.NONE)
    watch.on_lease_message("n2", "n3", encode(Victory(4, 0)))


def test_lease_holder_without_a_majority_of_grants_is_reported() -> None:
    with pytest.raises(InvariantViolated, match="lease_outlived"):
        holding({"n1"}).on_lease_message("n1", "n3", encode(Victory(3, 0)))


def test_grant_sent_before_it_is_durable_is_reported() -> None:
    with pytest.raises(InvariantViolated, match="grant_not_kept"):
        monitors().on_lease_message("n3", "n2", encode(Granted(1, 4)))


def test_grant_is_seen_as_durable_when_another_directory_is_synced_first() -> None:
    watch, disk = monitors(), SimDisk("n1", random.Random(0), NullObserver())
    observer, log = DurabilityObserver(watch, {"n1": disk}), Path("/data/log")
    inode = Inode()
    inode.write(GRANT.pack(b"ringgrnt", 1, 2, 7, 0, 2000, 1) + b"n2", 0)
    disk.names[log / GRANT_NAME] = inode
    observer.on_operation("n1", "rename", log / GRANT_NAME, inode)
    observer.on_operation("n1", "sync_directory", Path("/data/snapshot"), Inode())
    observer.on_operation("n1", "sync_directory", log, Inode())
    watch.on_lease_message("n1", "n2", encode(Granted(1, 7)))


def test_a_snapshot_of_entries_that_the_log_may_lose_is_found() -> None:
    watch = monitors()
    watch.log_of = lambda node_id: (9, 6)
    watch.on_snapshot_stored("n1", 6)
    watch.on_snapshot_stored("n1", 10)
    with pytest.raises(InvariantViolated, match="snapshot_ahead"):
        watch.on_snapshot_stored("n1", 7)


def test_trace_does_not_depend_on_the_hash_seed() -> None:
    command = [sys.executable, "-m", "chaos.sim", "replay", "2", "--seconds", "10", "--mode", "hybrid"]
    outputs = {
        subprocess.run(
            command, env={**os.environ, "PYTHONHASHSEED": order}, capture_output=True, text=True, check=True
        ).stdout
        for order in ("1", "2")
    }
    assert len(outputs) == 1, outputs


def test_the_mode_changes_back_and_forth_while_every_disk_is_lost_in_turn() -> None:
    """After the wipes no voter remembers a grant, so the lease reuses an epoch number in a new generation."""
    wipes = (Fault("wipe", 3.0 + 1.5 * node, 0.1, nodes=(node,)) for node in range(3))
    switches = (Fault("switch_mode", at_s, args={"mode": mode}) for at_s, mode in ((2.0, "hybrid"), (8.0, "bully")))
    away = Fault("kill", 7.2, 2.5, nodes=(2,))
    world = World(Plan(seed=1, voters=3, fault_s=10.0, mode="bully", faults=(*wipes, *switches, away)))
    with quiet():
        result = world.run()
    assert result.violation is None, str(result.violation)
    assert (world.monitors.modes, result.counts["repaired"]) == ({0: "bully", 1: "hybrid", 2: "bully"}, 3)
