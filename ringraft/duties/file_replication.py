"""The leader's duty to files: as many copies as are wanted, and none of what nothing keeps any more."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping, Sequence, Set
from typing import Any, Final, Protocol

from ringraft.base.clock import Clock
from ringraft.consensus.base import Consensus, ProposalError
from ringraft.data.catalog import Catalog, by_copies, files_of
from ringraft.data.plan import Plan, Removal, Rules, Site, are_enough, plan
from ringraft.duties.file_references import referenced
from ringraft.duties.gpu_throughput import speeds, vram_gb
from ringraft.membership.base import Member, MemberState
from ringraft.settings.tree import DataSettings
from ringraft.state.decide.file import LINEAGES_SINCE
from ringraft.state.tables import Tables

log = logging.getLogger(__name__)

BARRIER_S: Final = 5.0
SETTLE_ROUNDS: Final = 3
"""So many rounds a new leader waits for nodes to tell what they have, unless all have done so before."""
AWAY_S: Final = 600.0
"""So long the copies of a node that is away count: most come back, and copying costs."""
LOOK_S: Final = 600.0
"""How often it is looked at what may go."""
DEADLINE_S: Final = 600.0
"""Of a round: two million items take a busy leader more than a minute."""
TRAINERS_TOLD: Final = 2
"""Trainers that files of games are brought to: one is enough, the other is there if it is full."""
TRAINING: Final = "training"


class State(Protocol):
    """The state machine, to be read."""

    @property
    def tables(self) -> Tables: ...


class StateHolder(Protocol):
    """What it reads of the replica."""

    @property
    def machine(self) -> State: ...


class Keeper:
    """Of one voter; does something only while that leads."""

    def __init__(
        self,
        *,
        replica: StateHolder,
        consensus: Consensus,
        members: Callable[[], Mapping[str, Member]],
        settings: DataSettings,
        clock: Clock,
        leads: Callable[[], bool],
    ) -> None:
        self._replica = replica
        self._consensus = consensus
        self._members = members
        self._settings = settings
        self._clock = clock
        self.leads = leads
        self.every_s = settings.sync_s
        self._catalog: Catalog | None = None
        self._looked_s = clock.monotonic_s()
        self._looked_seq = -1
        """The youngest item there was when it was looked at what may go."""
        self._turn = asyncio.Lock()
        self.last = Plan()
        """What the newest round found."""
        self.last_s: float | None = None
        self.by_copies: Mapping[str, int] = {}
        link_bytes = int(settings.link_bytes_per_s * settings.sync_s)
        self._rules = Rules(settings.copies, settings.retention_s, settings.spare_bytes, link_bytes)

    @property
    def catalog(self) -> Catalog:
        """What nodes have told in the present epoch. Only for who leads."""
        name = "-".join(map(str, self._consensus.status().epoch))
        if self._catalog is None or self._catalog.catalog_id != name:
            self._catalog = Catalog(
                name,
                self._clock.monotonic_s(),
                link_bytes_per_s=self._settings.link_bytes_per_s,
                link_bytes=self._rules.link_bytes,
            )
        return self._catalog

    async def run(self) -> None:
        """One round: see what lacks or may go, and have it done."""
        if not self.leads():
            self._catalog = None
            return
        if self.has_settled():
            is_due = self._clock.monotonic_s() - self._looked_s >= LOOK_S
            await self.carry_out(looks=is_due)

    async def carry_out(self, *, looks: bool) -> Plan:
        """Make a plan and ask the nodes to do it. ``looks``: see as well what may go, which reads every item."""
        async with self._turn:
            catalog, newest = self.catalog, self._replica.machine.tables.items.newest_seq
            if looks:
                # Not after the plan: a copy that it counts on must not go by an older one meanwhile.
                catalog.recall()
            found = await self._plan(looks=looks)
            if looks:
                self._looked_s, self._looked_seq = self._clock.monotonic_s(), newest
            # Of an epoch that ended meanwhile nobody is told: its catalog is gone with it.
            catalog.order(found, self._clock.monotonic_s())
            self.last, self.last_s = found, self._clock.monotonic_s()
        for removal in found.removals[:1]:
            log.info("files may go action=files_go count=%d first=%s", len(found.removals), removal.sha256)
        return found

    async def preview(self) -> Plan:
        """What would be done now, removals included; nothing is."""
        async with self._turn:
            return await self._plan(looks=True)

    async def _plan(self, *, looks: bool) -> Plan:
        now_s, catalog = self._clock.monotonic_s(), self.catalog
        kept = await self._kept() if looks else None
        for node_id in [name for name, told in catalog.nodes.items() if now_s - told.at_s > AWAY_S]:
            catalog.forget(node_id)
        for _ in catalog.sweep():
            await asyncio.sleep(0)
        rows, coming, links, sites = catalog.rows(), catalog.coming(now_s), catalog.links(now_s), self.sites()

        is_lone = len(self._replica.machine.tables.voters) < 2

        def make() -> tuple[Plan, Mapping[str, int]]:
            files = files_of(rows, coming, now_s, is_lone=is_lone)
            return plan(files, sites, self._rules, links=links, kept=kept), by_copies(rows)

        # Seconds of a million files' worth: not on the loop.
        found, self.by_copies = await asyncio.to_thread(make)
        return found

    async def _kept(self, after_seq: int = -1) -> set[str] | None:
        """What must stay; None when nobody can tell whether this is all that the log says.

        ``after_seq``: of items only what those younger than that name.
        """
        try:
            await self._consensus.read_barrier(deadline_s=BARRIER_S)
        except ProposalError as fault:
            log.info("nothing may go now action=keeper_waits fault=%s", fault)
            return None
        tables = self._replica.machine.tables
        if tables.version < LINEAGES_SINCE:
            log.info("nothing may go before all voters are upgraded action=keeper_waits")
            return None
        return await referenced(tables, after_seq)

    def has_settled(self) -> bool:
        """Whether everybody who is up has told what it has, or has had the time to."""
        catalog = self.catalog
        told = {name.lower() for name, each in catalog.nodes.items() if each.is_all}
        is_up = {name.lower() for name, member in self._members().items() if member.state is MemberState.ALIVE}
        waited_s = self._clock.monotonic_s() - catalog.begun_s
        return is_up <= told or waited_s >= SETTLE_ROUNDS * self._settings.sync_s

    def sites(self) -> dict[str, Site]:
        """The nodes that have told of their files."""
        tables, members = self._replica.machine.tables, self._members()
        is_up = {name.lower() for name, member in members.items() if member.state is MemberState.ALIVE}
        trainers = {name.lower() for name in self.trainers()}
        return {
            name: Site(
                name,
                told.room_bytes,
                is_lasting=name.lower() in tables.voters,
                is_trainer=name.lower() in trainers,
                is_up=name.lower() in is_up,
            )
            for name, told in self.catalog.nodes.items()
        }

    def trainers(self) -> list[str]:
        """Workers that train, the fastest first; of equals those with the most GPU memory."""
        tables = self._replica.machine.tables
        able = [
            node
            for name, node in tables.nodes.items()
            if node.is_up and node.is_worker and TRAINING in (node.work_types or ()) and name not in tables.drained
        ]
        speed = speeds(tables, TRAINING)
        able.sort(key=lambda node: (-speed[node.node_id.lower()], -vram_gb(node), node.node_id))
        return [node.node_id for node in able[:TRAINERS_TOLD]]

    def status(self) -> dict[str, Any]:
        """How it stands with files, as of the newest round."""
        catalog, now_s = self.catalog, self._clock.monotonic_s()
        sites = self.sites()
        return {
            "is_settled": self.has_settled(),
            "files": len(catalog),
            "by_copies": dict(self.by_copies),
            "copies": self._rules.copies,
            "lacking": self.last.lacking,
            "waiting": self.last.waiting,
            "coming": sum(len(nodes) for nodes in catalog.coming(now_s).values()),
            "planned_s": None if self.last_s is None else round(now_s - self.last_s, 3),
            "nodes": [
                {
                    "node_id": name,
                    "files": len(told.files),
                    "size_bytes": told.size_bytes,
                    "room_bytes": told.room_bytes,
                    "is_short": told.room_bytes < self._rules.spare_bytes,
                    "is_up": sites[name].is_up,
                    "is_all": told.is_all,
                    "is_trainer": sites[name].is_trainer,
                    "told_s": round(now_s - told.at_s, 3),
                }
                for name, told in sorted(catalog.nodes.items())
            ],
            "faults": list(reversed(catalog.faults)),
        }

    def _may_go(self, removals: Sequence[Removal], kept: Set[str]) -> list[str]:
        """Those of one node that still may: what has expired while nothing names it, the rest while enough others
        have it who are up and are to keep it."""
        sites = self.sites()
        is_up = {name for name, site in sites.items() if site.is_up}
        return [
            one.sha256
            for one in removals
            if (
                are_enough(self.catalog.staying(one.sha256) & is_up, sites, self._rules)
                if one.why == "surplus"
                else one.sha256 not in kept
            )
        ]

    async def take(self, said: Mapping[str, Any]) -> dict[str, Any]:
        """Take in an announcement; what the node is to do."""
        catalog, now_s = self.catalog, self._clock.monotonic_s()
        is_lasting = said["node_id"].lower() in self._replica.machine.tables.voters
        is_known = catalog.take(said, now_s, is_lasting=is_lasting)
        copies, removals = catalog.orders(said["node_id"], now_s) if is_known else ((), ())
        going: list[str] = []
        if removals:
            # Something may have been pinned, named or lost since it was decided that these go.
            kept = await self._kept(self._looked_seq)
            going = [] if kept is None else self._may_go(removals, kept)
        return {
            "catalog": catalog.catalog_id,
            "is_known": is_known,
            "trainers": self.trainers(),
            "fetch": [{"sha256": one.sha256, "size_bytes": one.size_bytes, "from": one.source} for one in copies],
            "remove": going,
        }
