"""Checks that a healthy, connected majority elects a leader soon, whatever is wrong with the other nodes.

Draining the queue after healing does not prove this, and a real minority can stay down or partitioned for hours.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import combinations, permutations

from chaos.sim.context import WorldContext
from chaos.sim.node import Process
from chaos.sim.plan import NORMAL_CLOCK_RATES

RETRANSMIT_S = 2.0
"""Extra time for an election that allows for several packet losses in a row."""
ELECTIONS_MAX = 6
"""The time allowed for an election, in maximum election time-outs. Votes may split repeatedly."""


class ElectionMonitor:
    """Tracks how long each healthy majority has been without a leader."""

    def __init__(self, world: WorldContext) -> None:
        self._world = world
        self._since_s: dict[object, float] = {}

    def check(self, healthy: list[Process]) -> None:
        """Raise ``InvariantViolated`` if a healthy majority has had no leader for too long. Called at every step."""
        world = self._world
        now_s, before, self._since_s = world.queue.now_s, self._since_s, {}
        # A leader that is being removed is asked to transfer leadership four times a second, which causes elections.
        if world.replacements.in_progress or world.faults.is_network_degraded:
            return
        for majority in self._leaderless(healthy):
            links = tuple(source.links.open_to(target.node_id) for source, target in permutations(majority, 2))
            if all(links):
                since_s = self._since_s[majority, links] = before.get((majority, links), now_s)
                if now_s - since_s > self._limit_s(majority):
                    names = ", ".join(process.node_id for process in majority)
                    message = f"{names} are healthy and connected, but have had no leader for {now_s - since_s:.1f} s"
                    world.monitors.violate("no_leader", message)

    def _leaderless(self, healthy: list[Process]) -> Iterator[tuple[Process, ...]]:
        """Yield the majorities of voters that can campaign, know the full voter set, and have no leader.

        A voter with a vote floor may have to wait for every other voter, so it counts only when all are present.
        """
        voters, waiting = self._world.node_ids, []
        for process in healthy:
            node = process.consensus.node
            has_leader = node.access.live_leader_id() is not None and process.consensus.status().leader_id is not None
            if not has_leader and NORMAL_CLOCK_RATES[0] <= process.machine.rate <= NORMAL_CLOCK_RATES[1]:
                if (
                    node.voter_set.may_campaign()
                    and node.voter_set.voters() == voters
                    and not process.machine.is_degraded
                ):
                    waiting.append(process)
        yield from combinations([process for process in waiting if not process.has_vote_floor()], len(voters) // 2 + 1)
        if len(waiting) == len(voters):
            yield tuple(waiting)

    def _limit_s(self, majority: tuple[Process, ...]) -> float:
        plan = self._world.plan
        election_s = max(process.consensus.node.log.timing.election_max_s for process in majority)
        limit_s = RETRANSMIT_S + ELECTIONS_MAX * election_s
        # A newly admitted voter grants no leader lease for one lease duration.
        uses_lease = any(process.consensus.mode == "bully" for process in majority)
        return limit_s + (plan.leader_lease_ms / 1000 if uses_lease else 0.0)
