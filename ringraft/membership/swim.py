"""SWIM with Lifeguard, using the kinship library.

The protocol runs on its own thread in Rust, so a node with a busy interpreter is not declared dead. This module gives
the library a name, keys, metadata and seed nodes, and converts its events. Heartbeats advertise each node's SWIM
address, so one reachable REST port is enough to find all nodes.

The library's thread can abort the interpreter during shutdown. A process that started SWIM must call ``stop`` and then
exit through ``node.process.exit_immediately``.
"""

from __future__ import annotations

import asyncio
import ipaddress
import logging
import random
import socket
from collections.abc import Callable, Mapping
from dataclasses import asdict
from typing import Any

import kinship

from ringraft.base.address import split_address
from ringraft.base.clock import Clock
from ringraft.membership.base import MemberState, Report
from ringraft.membership.sightings import ForeignMember, Sightings, member_name, metadata, read_member
from ringraft.membership.swim_setup import SUSPICION_MULT, SwimEndpoint, SwimRefused, SwimTimers
from ringraft.membership.warnings import DedupedWarnings

log = logging.getLogger(__name__)

LEAVE_S = 2.0
"""Time allowed for the leave message to spread."""
SETTLE_S = 0.5
"""Delay after ``close``. The library's thread runs on briefly, and a process that exits in that time may abort."""
SEEDS_PER_JOIN = 3
SUSPICION_MAX_MULT = 2
"""An unconfirmed suspicion lasts this many times the minimum.

With 20 nodes and a 1 s heartbeat, a death is then detected within 5 s: one probe round, its timeouts, and 3.9 s.
"""
LABEL = "ringraft"

STATES = {
    kinship.State.ALIVE: MemberState.ALIVE,
    kinship.State.SUSPECT: MemberState.SUSPECT,
    kinship.State.DEAD: MemberState.DEAD,
    kinship.State.LEFT: MemberState.LEFT,
}


class Swim:
    """Runs the SWIM failure detector on this node, between ``start`` and ``stop``."""

    def __init__(
        self,
        *,
        place: SwimEndpoint,
        timers: SwimTimers,
        clock: Clock,
        own: Callable[[], Report],
        seeds: Callable[[], Mapping[str, str]],
        on_change: Callable[[], None],
        on_failure: Callable[[str], None],
    ) -> None:
        """``seeds`` returns SWIM addresses by node id. ``on_change`` is called after each change."""
        self._place = place
        self._timers = timers
        self._clock = clock
        self._own = own
        self._seeds = seeds
        self._on_change = on_change
        self._on_failure = on_failure
        self.sightings = Sightings(own().node_id)
        self._cluster: kinship.Cluster | None = None
        self._name = ""
        self._tasks: list[asyncio.Task[None]] = []
        self._warnings = DedupedWarnings()

    async def start(self) -> str:
        """Bind and start. Return the advertised ``host:port``. Raises SwimRefused."""
        kinship.log_to_python(logging.WARNING)
        cluster = await self._open()
        self._tasks = [
            asyncio.create_task(self._follow(cluster, cluster.events()), name="swim-events"),
            asyncio.create_task(self._rejoin_loop(), name="swim-tend"),
        ]
        return cluster.local.addr

    async def stop(self, *, graceful: bool = True) -> None:
        """Stop within three seconds. If ``graceful``, send a leave message first."""
        tasks, self._tasks = self._tasks, []
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        cluster, self._cluster = self._cluster, None
        if cluster is None:
            return
        if graceful:
            await cluster.leave(LEAVE_S)
        await cluster.close()
        await asyncio.sleep(SETTLE_S)

    def status(self) -> dict[str, Any]:
        """Return the data of ``/swim/status``: name, address, timers and the library's counters."""
        if self._cluster is None:
            return {"name": self._name, "address": None, "counters": {}}
        return {
            "name": self._name,
            "address": self._cluster.local.addr,
            "encrypted": bool(self._place.keys),
            "probe_s": self._timers.probe_s,
            "probe_timeout_s": self._timers.probe_timeout_s,
            "counters": asdict(self._cluster.stats()),
        }

    # Internals.

    async def _open(self) -> kinship.Cluster:
        own, timers, place = self._own(), self._timers, self._place
        self._name = member_name(own.node_id, own.incarnation)
        make = kinship.Config.lan if place.keys else kinship.Config.local
        try:
            cluster = kinship.Cluster(
                make(
                    name=self._name,
                    bind=await numeric(place.bind),
                    cluster=LABEL,
                    meta=metadata(own),
                    probe_interval=timers.probe_s,
                    probe_timeout=timers.probe_timeout_s,
                    suspicion_mult=SUSPICION_MULT,
                    suspicion_max_mult=SUSPICION_MAX_MULT,
                    gossip_interval=timers.gossip_s,
                    push_pull_interval=timers.push_pull_s,
                    reconnect_interval=timers.rejoin_s,
                    tcp_fallback_ping=True,
                    tcp_timeout=2 * timers.rejoin_s,
                    **({"keys": list(place.keys)} if place.keys else {}),
                    **({"advertise": await numeric(place.advertise)} if place.advertise is not None else {}),
                )
            )
            await cluster.start()
        except kinship.ConfigError as fault:
            raise SwimRefused(f"SWIM at membership.swim_bind {place.bind} cannot be set up: {fault}") from fault
        except OSError as fault:
            raise SwimRefused(
                f"membership.swim_bind {place.bind} cannot be bound ({fault}); "
                "stop the process that uses this UDP or TCP port, or choose another port"
            ) from fault
        self._cluster = cluster
        return cluster

    async def _follow(self, cluster: kinship.Cluster, events: Any) -> None:
        try:
            # A node that joined between the library's start and the subscription has caused no event.
            if self._resync(cluster):
                self._on_change()
            async for event in events:
                if self._take(cluster, event):
                    self._on_change()
        except kinship.KinshipClosed as fault:
            self._on_failure(f"SWIM stopped unexpectedly: {fault}")

    def _take(self, cluster: kinship.Cluster, event: kinship.Event) -> bool:
        match event:
            case kinship.EventsLost():
                return self._resync(cluster)
            case kinship.NameConflict(member=member, other_addr=address):
                self._warnings.log(
                    log, member.name, "duplicate SWIM name action=swim_name_conflict name=%s at=%s other=%s",
                    member.name, member.addr, address,
                )  # fmt: skip
                return False
            case kinship.UserMessage():
                return False
            case _:
                return self._see(event.member)

    def _resync(self, cluster: kinship.Cluster) -> bool:
        """Resynchronise with the member list after events were lost."""
        current = cluster.members()
        news = [self._see(member) for member in current]
        names = {member.name for member in current}
        for node_id, sighting in list(self.sightings.all().items()):
            name = member_name(node_id, sighting.report.incarnation)
            if name not in names:
                tombstone = cluster.member(name)
                state = MemberState.DEAD if tombstone is None else STATES[tombstone.state]
                news.append(self.sightings.see(sighting.report, state, self._clock.monotonic_s()))
        return any(news)

    def _see(self, member: kinship.Member) -> bool:
        try:
            report = read_member(member.name, member.addr, member.meta)
        except ForeignMember as fault:
            self._warnings.log(
                log, member.addr, "ignoring an invalid SWIM member action=swim_odd_member at=%s %s", member.addr, fault
            )
            return False
        news = self.sightings.see(report, STATES[member.state], self._clock.monotonic_s())
        if news:
            log.debug("swim: %s is %s action=swim_sighting at=%s", member.name, member.state, member.addr)
        return news

    async def _rejoin_loop(self) -> None:
        """Join known nodes that SWIM has not seen, and rejoin under a new name when the incarnation rises."""
        while True:
            own = self._own()
            if self._cluster is not None and self._name != member_name(own.node_id, own.incarnation):
                await self._rename()
            missing = [
                address
                for node_id, address in self._seeds().items()
                if node_id != own.node_id and not self.sightings.is_live(node_id)
            ]
            if missing and self._cluster is not None:
                try:
                    await self._cluster.join(random.sample(missing, min(SEEDS_PER_JOIN, len(missing))))
                except kinship.JoinError as fault:
                    log.debug("no SWIM seed node answered action=swim_join_failed fault=%s", fault)
            self.sightings.forget_old(self._clock.monotonic_s())
            await asyncio.sleep(self._timers.rejoin_s)

    async def _rename(self) -> None:
        assert self._cluster is not None
        before = self._tasks[0]
        before.cancel()
        await asyncio.gather(before, return_exceptions=True)
        await self._cluster.leave(LEAVE_S)
        await self._cluster.close()
        self._cluster = None
        self.sightings.clear()
        try:
            cluster = await self._open()
        except SwimRefused as fault:
            self._on_failure(str(fault))
            return
        log.info("rejoined SWIM under a new name action=swim_renamed name=%s", self._name)
        self._tasks[0] = asyncio.create_task(self._follow(cluster, cluster.events()), name="swim-events")


async def numeric(address: str) -> str:
    """Resolve the host of ``host:port`` to an IP address, which the library requires. Raises OSError."""
    host, port = split_address(address)
    try:
        ipaddress.ip_address(host.strip("[]"))
    except ValueError:
        found = await asyncio.get_running_loop().getaddrinfo(host, port, type=socket.SOCK_DGRAM)
        number = str(found[0][4][0])
        host = f"[{number}]" if ":" in number else number
    return f"{host}:{port}"
