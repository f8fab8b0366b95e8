"""A rolling update: installs the release on all hosts, then restarts them in an order that keeps the cluster up.

Installing first finds a full disk, or a release that cannot start, before any node is stopped. The update holds a
cluster lock and stops at the first failure. A node that is unhealthy on the new release is rolled back.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from enum import Enum, auto
from typing import Any

from ringraft.fleet.deploy import (
    RELEASES_KEPT,
    SWITCH_S,
    Deployment,
    configure,
    restore_settings,
    stage,
    start_node,
    stop_node,
    wait_healthy,
)
from ringraft.fleet.drift import restart_notice, unapplied
from ringraft.fleet.facts import Facts
from ringraft.fleet.fanout import HostPool, Result
from ringraft.fleet.hosts import Host, names
from ringraft.fleet.onhost.settings import SETTINGS_FILES
from ringraft.fleet.remote import HostFailed, Kind
from ringraft.fleet.rollback import installed_release, newest_update, release_before
from ringraft.fleet.rollout import View, Wave, is_caught_up, stop_blocker, successor, waves
from ringraft.fleet.survey import ask, deployed_scheme, probe, view
from ringraft.fleet.unit import STOP_S
from ringraft.fleet.way_back import announced_versions, settings_fault, too_old

POLL_S = 0.5
TRANSFER_S = 10.0
TRANSFERS_MAX = 5
LOCK = "ringraft-fleet"
LOCK_SLACK_S = 60.0
LOCK_TTL_MAX_S = 86400.0
OUT_OF_REACH = (Kind.UNREACHABLE, Kind.REFUSED, Kind.TIMEOUT)
"""A host that fails so does not hold up a rollback, because it may be what stopped the update."""


@dataclass(frozen=True, slots=True)
class UpdateOptions:
    """The batch size, delays and scope of an update."""

    batch_size: int = 3
    batch_delay_s: float = 0.0
    settle_s: float = 120.0
    """Time allowed for the voters to catch up, before and after each voter's restart."""
    skips_voters: bool = False
    skips_workers: bool = False
    restarts: bool = True

    def skips(self, host: Host) -> bool:
        return self.skips_voters if host.is_voter else self.skips_workers


class Goal(Enum):
    """Which nodes an update restarts."""

    RELEASE = auto()
    """Those that lack the plan's release or settings. Without a release, it is a rollback."""
    SETTINGS = auto()
    """Those that lack the plan's settings. They keep their release."""
    RESTART = auto()
    """All. They keep their release."""


@dataclass(slots=True)
class Update:
    """One rolling update. ``results`` has an entry for every host, including those not reached."""

    pool: HostPool
    hosts: Sequence[Host]
    plan: Deployment
    options: UpdateOptions
    holder: str
    goal: Goal = Goal.RELEASE
    back_to: str | None = None
    """The release that a rollback goes to, or the start of its id. By default the newest update is undone."""
    undone: str | None = None
    """The release of the update that a rollback undoes."""
    targets: dict[str, str] = field(default_factory=dict)
    """The release that each host should run. In a rollback it can differ by host."""
    results: dict[str, Result] = field(default_factory=dict)
    _probed: dict[str, Facts] = field(default_factory=dict)
    _announced: dict[str, int] = field(default_factory=dict)
    _lock_token: int | None = None
    _started_s: float = field(default_factory=time.time)

    @property
    def is_rollback(self) -> bool:
        return self.goal is Goal.RELEASE and self.plan.release is None

    @property
    def voters(self) -> list[Host]:
        """All voters in the host list. Those that are not updated still count for the quorum."""
        return list(self.plan.cluster.voters)

    @property
    def lock_ttl_s(self) -> float:
        """The TTL of the update lock. It is renewed before each wave of restarts, so it must exceed the longest wave.

        A wave may stop and start a node twice, and waits for the voters before and after.
        """
        wave_s = 2 * (STOP_S + self.plan.health_s) + 3 * self.options.settle_s + self.options.batch_delay_s
        return min(wave_s + LOCK_SLACK_S, LOCK_TTL_MAX_S)

    async def run(self) -> list[Result]:
        """Install everywhere, then restart wave by wave. Return a result for every host."""
        if self.plan.configures:
            answered = (await view(self.pool, self.voters)).scheme
            self.plan = self.plan.for_scheme(answered or await deployed_scheme(self.pool, self.voters))
        self._announced = await announced_versions(self.pool, self.voters)
        if self.is_rollback and self.back_to is None:
            self.undone = await newest_update(self.pool, self.hosts)
        staged = await self.pool.each(self.hosts, self._stage)
        self.results = {result.name: result for result in staged}
        ready = [host for host in self.hosts if self.results[host.name].is_ok]
        if self.options.restarts and not any(map(self._holds_up_others, staged)):
            due = [host for host in ready if self._is_due(host)]
            for host in ready:
                if host not in due:
                    self._record(Result(host.name, self.results[host.name].detail or "skipped"))
            if due:
                await self._restart_all(due)
        elif self.options.restarts:
            self._mark_not_reached(ready, "not restarted: another host is not ready, so no node was stopped")
        return [self.results[host.name] for host in self.hosts]

    def _holds_up_others(self, staged: Result) -> bool:
        return not staged.is_ok and not (self.is_rollback and staged.kind in OUT_OF_REACH)

    def _target(self, seen: Facts) -> str:
        """Return the release that a host should run. Raises HostFailed."""
        if self.plan.release is not None:
            return self.plan.release.release_id
        if not self.is_rollback:
            return str(seen["current"])
        if self.back_to is not None:
            return installed_release(self.back_to, seen)
        return release_before(self.undone, seen)

    async def _stage(self, host: Host) -> Result:
        """Install the release, and find out whether the node is to be restarted and could start again."""
        if self.plan.release is not None and self.options.restarts and not self.options.skips(host):
            # This comes first, so that a rollback after a failed installation does not undo the update before it.
            remote = await self.pool.remote(host)
            release = self.plan.release.release_id
            await remote.call("note_update", timeout_s=SWITCH_S, release=release, at_s=self._started_s)
        seen = await stage(self.pool, host, self.plan)
        target = self.targets[host.name] = self._target(seen)
        runs = seen["pid"] is not None and seen["current"] == target
        changes = await self._changes(host, seen) if runs else []
        is_current = runs and not changes and self.goal is not Goal.RESTART
        if seen["current"] != target and target not in seen["command_versions"]:
            seen = {**seen, "command_versions": (await probe(self.pool, host))["command_versions"]}
        self._probed[host.name] = seen
        has_started_so = runs and set(changes) <= {"secret"}
        if not has_started_so and not self.options.skips(host):
            await self._check_start(host, target, seen)
        facts: Facts = {"from": seen["current"], "to": target, "is_current": is_current, "needs_restart_for": changes}
        detail = f"already runs {target}" if is_current else restart_notice(changes) if changes else f"has {target}"
        return Result(host.name, detail, facts=facts)

    async def _changes(self, host: Host, seen: Facts) -> list[str]:
        """Name what only a restart applies. Settings files that need none, as for a new host, are written at once."""
        if not self.plan.configures:
            return await unapplied(self.pool, host, None, seen)
        planned = (await configure(self.pool, host, self.plan, seen, dry=True))["changed"]
        changes = await unapplied(self.pool, host, self.plan.cluster, seen)
        changes += [name for name in planned if name not in (*SETTINGS_FILES, *changes)]
        if planned and not changes:
            await configure(self.pool, host, self.plan, seen)
        return changes

    async def _check_start(self, host: Host, target: str, seen: Facts) -> None:
        """Raise HostFailed if the release would refuse to start on the host."""
        if reason := too_old(host, target, seen, self._announced):
            raise HostFailed(Kind.CANNOT_START, reason)
        if fault := await settings_fault(self.pool, host, self.plan, seen, target):
            then = "" if self.plan.configures else ", run ringraft fleet deploy to write it,"
            raise HostFailed(
                Kind.CANNOT_START,
                f"{target} does not start with these settings ({fault}); correct the host list{then} and try again",
            )

    def _is_due(self, host: Host) -> bool:
        return not self.options.skips(host) and not self.results[host.name].facts["is_current"]

    async def _restart_all(self, due: Sequence[Host]) -> None:
        seen = await view(self.pool, self.voters)
        # A voter that is down goes first, because the others cannot be stopped without it.
        stopped_first = sorted(due, key=lambda host: self._probed[host.name]["pid"] is not None)
        plan = waves(stopped_first, seen.leader_id, self.options.batch_size)
        left = list(due)
        try:
            await self._lock(seen)
            for number, wave in enumerate(plan):
                if number and self.options.batch_delay_s:
                    await asyncio.sleep(self.options.batch_delay_s)
                await self._renew()
                await self._restart(wave)
                left = [host for host in left if host not in wave.hosts]
                if not all(self.results[host.name].is_ok for host in wave.hosts):
                    break
        except HostFailed as failure:
            self._record(Result(left[0].name, failure.detail, failure.kind.value))
            left = left[1:]
        finally:
            await self._unlock()
        self._mark_not_reached(left, "not restarted: the update stopped at the first failure")

    async def _restart(self, wave: Wave) -> None:
        """Restart one batch of hosts and record their results."""

        async def one(host: Host) -> Result:
            if wave.is_voter:
                await self._prepare_voter_restart(host)
            return await self._replace(host)

        for result in await self.pool.each(wave.hosts, one):
            self._record(result)

    async def _prepare_voter_restart(self, voter: Host) -> None:
        """Wait until the other voters are a caught-up majority, and move leadership away. Raises HostFailed."""
        until_s = time.monotonic() + self.options.settle_s
        transfers = 0
        while True:
            seen = await view(self.pool, self.voters)
            reason = stop_blocker(seen, voter.name)
            if reason is None and (seen.leader_id != voter.name or len(seen.voters) == 1):
                return
            if reason is None and transfers == TRANSFERS_MAX:
                reason = "leadership keeps returning to this voter; check whether it has the highest node.priority"
            if reason is None:
                reason = await self._transfer_leadership(voter, seen)
                transfers += 1
                if reason is None:
                    continue
            if time.monotonic() >= until_s:
                raise HostFailed(Kind.QUORUM, f"not restarted: {reason}")
            await asyncio.sleep(POLL_S)

    async def _transfer_leadership(self, leader: Host, seen: View) -> str | None:
        """Transfer leadership to the most up-to-date follower. Return the reason if that fails, or else None."""
        to = successor(seen)
        self.pool.report(leader.name, f"transferring leadership to {to}")
        try:
            await ask(self.pool, leader, "POST", "/election/transfer", {"to": to}, timeout_s=TRANSFER_S)
        except HostFailed as failure:
            return f"this voter is the leader, and the leadership transfer failed: {failure.detail}"
        return None

    async def _replace(self, host: Host) -> Result:
        """Stop the node, switch the release, start it and wait. Roll back on failure."""
        target, seen = self.targets[host.name], self._probed[host.name]
        earlier: str | None = seen["current"]
        settings: dict[str, str | None] = {}
        self.pool.report(host.name, "stopping")
        await self._stop(host)
        remote = await self.pool.remote(host)
        try:
            await remote.call("switch", timeout_s=SWITCH_S, release=target)
            if self.plan.configures:
                settings = (await configure(self.pool, host, self.plan, seen))["earlier"]
            await start_node(self.pool, host, None)
            version = self.plan.release.version if self.plan.release is not None else None
            await self._wait(host, version)
        except HostFailed as failure:
            if earlier is None or failure.kind in (Kind.UNREACHABLE, Kind.TIMEOUT, Kind.BUSY):
                raise
            await self._roll_back(host, settings, failure)
        remote = await self.pool.remote(host)
        try:
            await remote.call("prune", timeout_s=SWITCH_S, keep=RELEASES_KEPT)
        except HostFailed as failure:
            self.pool.report(host.name, f"older releases were not removed: {failure.detail}")
        self.pool.report(host.name, f"runs {target}")
        applied = ", ".join(self.results[host.name].facts["needs_restart_for"])
        how = f"restarted to apply {applied}" if applied else "restarted"
        how = how if earlier == target else f"previously {earlier or 'none'}"
        return Result(host.name, f"runs {target}, {how}", facts={"needs_restart_for": []})

    async def _stop(self, host: Host) -> None:
        """Stop the node. A long grace period may outlast the lock's TTL, so the lock is renewed meanwhile."""

        async def keep_lock() -> None:
            while True:
                await asyncio.sleep(STOP_S)
                with suppress(HostFailed):  # The renewal before the next wave stops an update that has lost its lock.
                    await self._renew()

        keeping = asyncio.create_task(keep_lock())
        try:
            await stop_node(self.pool, host, works=self.plan.cluster.works(host))
        finally:
            keeping.cancel()

    async def _roll_back(self, host: Host, settings: Mapping[str, str | None], failure: HostFailed) -> None:
        """Roll a host back to its previous release and settings. Always raises HostFailed, with the outcome."""
        earlier, previous = self._probed[host.name]["current"], self._probed[host.name]["previous"]
        # The last voter raises the command version as soon as it has started.
        if reason := too_old(
            host, earlier or "", self._probed[host.name], await announced_versions(self.pool, self.voters)
        ):
            raise HostFailed(failure.kind, f"{failure.detail}; not rolled back, because {reason}")
        self.pool.report(host.name, f"unhealthy on release {self.targets[host.name]}, rolling back to {earlier}")
        remote = await self.pool.remote(host)
        try:
            await self._stop(host)
            await remote.call("revert", timeout_s=SWITCH_S, release=earlier, previous=previous)
            await restore_settings(self.pool, host, settings)
            await start_node(self.pool, host, None)
            await self._wait(host, None)
        except HostFailed as second:
            message = f"{failure.detail}; and rolling back to {earlier} failed too: {second.detail}"
            raise HostFailed(failure.kind, message) from None
        raise HostFailed(failure.kind, f"rolled back to {earlier}: {failure.detail}")

    async def _wait(self, host: Host, version: str | None) -> None:
        """Wait until the node is healthy and, if it is a voter, has caught up."""
        await wait_healthy(self.pool, host, self.plan.health_s, version)
        if not host.is_voter:
            return
        until_s = time.monotonic() + self.options.settle_s
        while True:
            seen = await view(self.pool, self.voters)
            row = seen.voters.get(host.name)
            if seen.leader_id is not None and row is not None and is_caught_up(row):
                return
            if time.monotonic() >= until_s:
                lag = "no leader" if seen.leader_id is None else f"entries behind: {row.behind if row else 'unknown'}"
                raise HostFailed(
                    Kind.UNHEALTHY, f"the voter has not caught up after {self.options.settle_s:g} s: {lag}"
                )
            await asyncio.sleep(POLL_S)

    async def _lock(self, seen: View) -> None:
        """Take the cluster lock that excludes other updates. If there is no leader, proceed without the lock."""
        if seen.leader_id is not None:
            granted = await self._request_lock("/lease/request", {"ttl_s": self.lock_ttl_s, "lease_id": self.holder})
            self._lock_token = granted["token"]

    async def _renew(self) -> None:
        if self._lock_token is not None:
            await self._request_lock("/lease/renew", {"token": self._lock_token, "ttl_s": self.lock_ttl_s})

    async def _unlock(self) -> None:
        if self._lock_token is not None:
            token, self._lock_token = self._lock_token, None
            try:
                await self._request_lock("/lease/release", {"token": token})
            except HostFailed as failure:
                self.pool.report("lock", f"could not be released, and will expire: {failure.detail}")

    async def _request_lock(self, path: str, body: dict[str, Any]) -> Any:
        """Send a request to the first voter that answers. Any voter forwards it to the leader."""
        failure = HostFailed(Kind.FAILED, "the host list has no voter")
        for voter in self.voters:
            try:
                return await ask(self.pool, voter, "POST", path, {"name": LOCK, "holder": self.holder, **body})
            except HostFailed as error:
                failure = error
        raise HostFailed(Kind.QUORUM, f"the request for the update lock ({LOCK}) failed: {failure.detail}")

    def _record(self, result: Result) -> None:
        known = self.results.get(result.name, Result(result.name, ""))
        took_s = known.took_s + result.took_s
        self.results[result.name] = replace(result, took_s=took_s, facts={**known.facts, **result.facts})

    def _mark_not_reached(self, hosts: Sequence[Host], why: str) -> None:
        for host in hosts:
            self._record(Result(host.name, why, "not_reached"))
        if hosts:
            self.pool.report(names(hosts), why)
