"""File replication and garbage collection, planned by the leader.

Each node regularly announces its files to the leader, which keeps them in its ``Catalog``. In each round the leader
plans the copies that are missing. Every ``COLLECT_EVERY_S`` it also collects garbage (GC): it scans the state for
references, and plans deletions. The response to a node's next announcement lists its files to fetch and to delete.

References are read behind a read barrier before any deletion, so a deposed leader deletes nothing.

After a user has deleted files, or an eviction has chosen some, collection is *expedited*: for a while it runs about
once a second, so that the space is free soon.
"""

from __future__ import annotations

import asyncio
import logging
import math
import time
from collections.abc import Callable, Iterable, Mapping, Sequence, Set
from dataclasses import replace
from itertools import chain
from typing import Final

from ringraft.archive.store import ArchiveBusy
from ringraft.consensus.base import ProposalError
from ringraft.data.catalog import FILES_MAX, REMOVAL_S, Catalog, NodeReport
from ringraft.data.file_set import FileSet
from ringraft.data.objects.service import ObjectStore
from ringraft.data.plan import (
    REMOVALS_PLANNED_MAX,
    SPARE_FILES,
    Plan,
    Planner,
    Removal,
    ReplicationRules,
    StorageNode,
    has_enough_copies,
)
from ringraft.data.store import IDLE_S
from ringraft.duties.duty import Duty, DutyContext
from ringraft.duties.file_references import referenced, referenced_by_finished
from ringraft.duties.game_ages import GameAges
from ringraft.duties.gpu_throughput import speeds, vram_gb
from ringraft.duties.missing_files import Missing
from ringraft.duties.retention import (
    Archive,
    Evicted,
    Released,
    Retention,
    default_retention_s,
    read_permanent,
    released_retention_s,
    retention,
)
from ringraft.membership.base import Member, MemberState
from ringraft.requests.files import FileAnnouncement
from ringraft.responses.files import Announced, Replication
from ringraft.settings.tree import DataSettings
from ringraft.state.cluster.decide.enrolment import trust_of
from ringraft.state.commands import RecallModels
from ringraft.state.encoding.versions import why_not_live
from ringraft.state.pools.machines import is_given_back
from ringraft.state.training.decide.promotion import FORMER_MAX
from ringraft.training.history.models import promoted_models

log = logging.getLogger(__name__)

SETTLE_ROUNDS: Final = 3
"""The leader waits this many rounds for a worker to begin or to continue the list of its files."""
SLICE_S: Final = 0.002
"""Time spent on planning before yielding to the event loop."""
ABSENCE_GRACE_S: Final = 600.0
"""The replicas on an absent node count for this long, because most nodes return and copying is expensive."""
COLLECT_EVERY_S: Final = 600.0
"""Interval between garbage collections."""
EXPEDITE_FOR_S: Final = 60.0
"""Collection stays expedited for this long. A full plan of deletions extends that, if the catalog is shrinking."""
EXPEDITED_EVERY_S: Final = 1.0
"""While collection is expedited, voters announce their files this often, and the leader collects at most this often."""
EXPEDITED_PAUSE_FACTOR: Final = 3
"""The pause after an expedited collection, as a multiple of the time that it took."""
DEFICIT_SINCE: Final = 16
"""Voters of earlier versions refuse an announcement that has ``deficit_bytes`` or ``deficit_files``."""
DEADLINE_S: Final = 600.0
"""Timeout of one round. Scanning two million items takes a busy leader more than a minute."""
TRAINERS_MAX: Final = 2
"""Number of trainers that are preferred for missing copies. The second is a fallback in case the first is full."""
TRAINING: Final = "training"


class FileReplicator(Duty):
    """Plans file copies and deletions."""

    def __init__(
        self,
        context: DutyContext,
        *,
        archive: Archive,
        members: Callable[[], Mapping[str, Member]],
        settings: DataSettings,
    ) -> None:
        super().__init__(context)
        self._archive = archive
        self._members = members
        self._settings = settings
        self.every_s = settings.sync_s
        self._catalog: Catalog | None = None
        self._last_gc_s = self._clock.monotonic_s()
        self._last_gc_seq = -1
        """Sequence number of the newest item at the last garbage collection."""
        self._last_gc_leased_items: list[str] = []
        """The items that were leased at that time. They may complete later, with a file that they stored before."""
        self._last_gc_file_count = 0
        """The size of the catalog at that time."""
        self._expedited_until_s = self._pause_until_s = -math.inf
        self._referenced: Set[str] | None = None
        """The referenced files as of the last garbage collection. They are replicated even after their retention."""
        self._lock = asyncio.Lock()
        self._trainers: list[str] = []
        """The result of ``trainers``, cached by ``storage_nodes``. Computing it for each announcement is too slow."""
        self.last_plan = Plan()
        """The plan of the last round."""
        self.last_plan_s: float | None = None
        self.retention = Retention.longest(settings)
        """How long each unreferenced file stays, as of the last full scan for references."""
        self._retention_computed_s = self._clock.monotonic_s()
        self.released: Sequence[Released] = ()
        """The files of deleted runs and jobs that may be removed. The duty ``Deletions`` sets this."""
        self.release_fault: str | None = None
        """The error that kept ``Deletions`` from listing all such files."""
        self.evicted = Evicted()
        """The files that the duty ``Eviction`` has chosen to delete because a disk is short of space."""
        self.ages = GameAges()
        self.volume_fault: str | None = None
        """The last error of the duty ``Sealer``."""
        self.missing = Missing()
        """The result of the last check for missing files."""
        self.checked_catalog_id: str | None = None
        """The id of the catalog that this check used."""
        self.full_in_s: Mapping[str, float] = {}
        """The predicted time until the disk is full, for each voter whose files are growing."""
        link_bytes = int(settings.link_bytes_per_s * settings.sync_s)
        self._rules = ReplicationRules(
            settings.copies,
            default_retention_s(settings),
            settings.spare_bytes,
            link_bytes,
            has_store=settings.store is not None,
        )
        self.objects: ObjectStore | None = None

    @property
    def catalog(self) -> Catalog:
        """The files that nodes have reported to this leader during its term. Use it only on the leader."""
        catalog_id = "-".join(map(str, self._consensus.status().epoch))
        if self._catalog is None or self._catalog.catalog_id != catalog_id:
            self._catalog = Catalog(
                catalog_id,
                self._clock.monotonic_s(),
                link_bytes_per_s=self._settings.link_bytes_per_s,
                link_bytes=self._rules.link_bytes,
            )
        return self._catalog

    async def run(self) -> None:
        """Run one round of replication and, when it is due, garbage collection."""
        if not self.leads():
            self._catalog, self.missing, self.retention = None, Missing(), Retention.longest(self._settings)
            self._referenced, self.evicted = None, Evicted()
            self.ages.clear()
            return
        await self._recall_models()
        if self.has_settled():
            is_due = self._clock.monotonic_s() - self._last_gc_s >= COLLECT_EVERY_S
            await self.plan_and_dispatch(collect_garbage=is_due, skip_new_files=True)
        else:
            await _run_in_slices(self.catalog.sweep())

    def expedite_collection(self) -> None:
        """Collect garbage now and for the next ``EXPEDITE_FOR_S``, instead of waiting for the regular collection."""
        self._expedited_until_s = self._clock.monotonic_s() + EXPEDITE_FOR_S

    @property
    def is_expedited(self) -> bool:
        return self._clock.monotonic_s() < self._expedited_until_s

    @property
    def freeing_bytes(self) -> int:
        """The disk space that recent deletions are about to free. It is 0 once collection is no longer expedited."""
        now_ms = self._clock.wall_ms()
        recent = (files for files in self.released if now_ms - files.deleted_wall_ms < 1000 * COLLECT_EVERY_S)
        return sum(files.disk_bytes for files in recent) if self.is_expedited else 0

    async def collect_if_expedited(self) -> None:
        began_s = self._clock.monotonic_s()
        if self.is_expedited and began_s >= self._pause_until_s and self.leads() and self.has_settled():
            await self.plan_and_dispatch(collect_garbage=True, skip_new_files=True)
            ended_s = self._clock.monotonic_s()
            self._pause_until_s = ended_s + EXPEDITED_PAUSE_FACTOR * (ended_s - began_s)

    async def plan_and_dispatch(self, *, collect_garbage: bool, skip_new_files: bool = False) -> Plan:
        """Plan file copies and queue them for nodes. With ``collect_garbage``, also plan deletions (a full scan).

        With ``skip_new_files``, a file that is newer than some voter's last announcement is not copied yet. That voter
        has probably received it with the upload.
        """
        async with self._lock:
            catalog, newest_seq = self.catalog, self._tables.items.newest_seq
            leased_items = list(chain.from_iterable(self._tables.indexes.leases.values()))
            if collect_garbage:
                # Cancel older deletions first: they could remove a replica that the new plan counts on.
                catalog.cancel_removals()
            complete_reports = [report for report in catalog.nodes.values() if report.is_all]
            plan = await self._plan(collect_garbage=collect_garbage, skip_new_files=skip_new_files)
            if collect_garbage:
                self._last_gc_s, self._last_gc_seq = self._clock.monotonic_s(), newest_seq
                self._last_gc_leased_items = leased_items
                if len(plan.removals) >= REMOVALS_PLANNED_MAX:
                    # The plan is full, so there is probably more garbage. Collect again after ``REMOVAL_S``.
                    self._last_gc_s -= COLLECT_EVERY_S - REMOVAL_S
                    if self.is_expedited and len(catalog) < self._last_gc_file_count:
                        self.expedite_collection()
                self._last_gc_file_count = len(catalog)
            # If the epoch ended meanwhile, these orders go to a discarded catalog and reach no node.
            catalog.order(plan, self._clock.monotonic_s())
            self.last_plan, self.last_plan_s = plan, self._clock.monotonic_s()
            for report in complete_reports:
                report.is_planned = True
        if plan.removals:
            log.info("deleting files action=files_go count=%d first=%s", len(plan.removals), plan.removals[0].sha256)
        return plan

    async def preview(self) -> Plan:
        """Return the file copies and deletions that are due, without carrying them out."""
        async with self._lock:
            return await self._plan(collect_garbage=True)

    async def _plan(self, *, collect_garbage: bool, skip_new_files: bool = False) -> Plan:
        now_s, catalog = self._clock.monotonic_s(), self.catalog
        referenced_files = await self.references() if collect_garbage else None
        retention_of = self.retention.of
        if referenced_files is not None:
            self._referenced = referenced_files
        for name, node in self.storage_nodes().items():
            # A rented machine that its pool has released will not return with its copies.
            is_deleted = not node.is_up and is_given_back(self._tables, name)
            if is_deleted or now_s - catalog.nodes[name].at_s > ABSENCE_GRACE_S:
                catalog.forget(name)
        await _run_in_slices(catalog.sweep())
        planner = Planner(
            self.storage_nodes(),
            self._rules,
            links=catalog.links(now_s),
            kept=self._referenced,
            may_delete=referenced_files is not None,
            retention=retention_of,
            unannounced_s=self._unannounced_s(now_s) if skip_new_files else 0.0,
        )
        has_one_voter = len(self._tables.voters) < 2
        batches = catalog.files(
            now_s, is_wanted=planner.is_concerned, has_one_voter=has_one_voter, is_stored=self._is_in_object_store
        )
        await _run_in_slices(map(planner.add, batches))
        await _run_in_slices(planner.decide())
        return planner.plan

    def _unannounced_s(self, now_s: float) -> float:
        """Return the longest time since any voter's last announcement. A voter may be down, so cap it at two rounds."""
        reports = (report for name, report in self.catalog.nodes.items() if name.lower() in self._tables.voters)
        longest_s = max((now_s - report.at_s for report in reports), default=0.0)
        return min(longest_s, 2 * self._settings.sync_s)

    def _is_in_object_store(self, sha256: str) -> bool:
        return self.objects is not None and self.objects.size(sha256) is not None

    async def _recall_models(self) -> None:
        """After an upgrade, record the former best models that only the archive knows."""
        waiting = [key for key, config in self._tables.configs.items() if config.awaits_recall]
        try:
            promoted = await self._archive.read(promoted_models) if waiting else {}
            for key in waiting:
                op = RecallModels(key, tuple(promoted.get(key, ()))[-FORMER_MAX:])
                await self._propose(op)
        except (ArchiveBusy, ProposalError) as fault:
            log.info("cannot record the former best models yet action=keeper_waits fault=%s", fault)

    async def references(self, after_seq: int = -1, *, is_disk_short: bool = False) -> Set[str] | None:
        """Return the referenced files, or None if nothing may be deleted now.

        With ``after_seq`` the scan is incremental: of the items up to that one, it reads only those that were leased at
        the last garbage collection. A full scan also updates ``retention``.
        """
        if not await self._is_current():
            return None
        tables = self._tables
        awaits_recall = any(config.awaits_recall for config in tables.configs.values())
        if why_not_live(self._replica.machine.voter_table) or awaits_recall:
            log.info("no files are deleted until the former best models are recalled action=keeper_waits")
            return None
        began_s, began_wall_ms = self._clock.monotonic_s(), self._clock.wall_ms()
        is_disk_short = is_disk_short or len(self.evicted.keys) > 0
        referenced_files = await referenced(tables, after_seq, is_disk_short=is_disk_short)
        if after_seq >= 0:
            referenced_files.update(referenced_by_finished(tables, self._last_gc_leased_items))
        else:
            try:
                # Drop the old retention's large arrays before the new ones are built.
                self.retention = Retention.longest(self._settings)
                by_kind = await retention(tables, self._archive, self.ages, self._settings, referenced_files)
                released = tuple((files.keys, files.retention_s(began_wall_ms)) for files in self.released)
                if len(self.evicted.keys):
                    released += ((self.evicted.keys, released_retention_s(self.evicted.wall_ms, began_wall_ms)),)
                self.retention, self._retention_computed_s = replace(by_kind, released=released), began_s
            except ArchiveBusy as fault:
                log.info("no files are deleted: the archive cannot be read action=keeper_waits fault=%s", fault)
                return None
        return referenced_files

    async def references_for_eviction(self) -> Set[str] | None:
        """Return the files that an eviction must keep, or None if nothing may be deleted now.

        The scan resets ``retention`` for a moment. A plan made then would copy evicted files back, so hold the lock.
        """
        async with self._lock:
            return await self.references(is_disk_short=True)

    async def permanent_files(self) -> FileSet:
        """Return the files that stay without a reference, until they are deleted. Raises ArchiveBusy."""
        return await read_permanent(
            self._tables, self._archive, self._settings, lambda files: FileSet(map(bytes.hex, files))
        )

    def knows_every_file(self) -> bool:
        """Return whether this node leads, has a complete catalog, and has scanned the state for references."""
        is_listed = self.objects is None or self.objects.is_listed
        return self.leads() and self._referenced is not None and is_listed and self.has_settled() and not self.untracked

    def exists(self, sha256: str) -> bool:
        """Return whether a file is on a node or in the object store."""
        return self.catalog.holders(sha256) is not None or self._is_in_object_store(sha256)

    def sizes_of(self, files: Sequence[str]) -> list[int | None]:
        """Return the size of each file that a node has announced or the object store has, or else None."""
        sizes, objects = self.catalog.sizes(files), self.objects
        if objects is None:
            return sizes
        return [objects.size(name) if size is None else size for name, size in zip(files, sizes, strict=True)]

    def has_settled(self) -> bool:
        """Return whether the catalog is complete enough for planning.

        The object store must have been listed, and every live node must have announced all its files. A store that
        fails, or a node whose announcements make no progress for too long, is not waited for.
        """
        if self.objects is not None and not self.objects.is_listed and self.objects.fault is None:
            return False
        catalog, voters = self.catalog, self._tables.voters
        reports = {name.lower(): report for name, report in catalog.nodes.items()}
        now_s = self._clock.monotonic_s()

        def is_awaited(name: str, report: NodeReport | None) -> bool:
            timeout_s = ABSENCE_GRACE_S if name in voters else SETTLE_ROUNDS * self._settings.sync_s
            if report is None:
                return now_s - catalog.begun_s < timeout_s
            return not report.is_all and now_s - report.grown_s < timeout_s

        live_nodes = (name.lower() for name, member in self._members().items() if member.state is MemberState.ALIVE)
        return not any(is_awaited(name, reports.get(name)) for name in live_nodes)

    def storage_nodes(self) -> dict[str, StorageNode]:
        """Return the nodes that have announced their files."""
        tables, members = self._tables, self._members()
        live_nodes = {name.lower() for name, member in members.items() if member.state is MemberState.ALIVE}
        self._trainers = self.trainers()
        trainers = {name.lower() for name in self._trainers}
        return {
            name: StorageNode(
                name,
                0 if report.room_files == 0 else report.room_bytes,
                is_voter=name.lower() in tables.voters,
                is_trainer=name.lower() in trainers,
                is_up=name.lower() in live_nodes,
                is_trusted=name.lower() in tables.voters or trust_of(tables, name) is not False,
            )
            for name, report in self.catalog.nodes.items()
        }

    def trainers(self) -> list[str]:
        """Return the likeliest trainers: first the workers that train now, then by speed, then by GPU memory."""
        tables = self._tables
        capable = [
            node
            for name, node in tables.nodes.items()
            if node.is_up and node.is_worker and TRAINING in (node.work_types or ()) and name not in tables.drained
        ]
        speed = speeds(tables, TRAINING)
        capable.sort(key=lambda node: (-speed[node.node_id.lower()], -vram_gb(node), node.node_id))
        current_trainers = {dataset.trainer for dataset in tables.datasets.values()}
        capable.sort(key=lambda node: node.node_id.lower() not in current_trainers)
        return [node.node_id for node in capable[:TRAINERS_MAX]]

    @property
    def untracked(self) -> int:
        """A lower bound on the number of files that were left out because the catalog was full."""
        return max((report.untracked for report in self.catalog.nodes.values()), default=0)

    def status(self) -> Replication:
        """Return the replication status as of the last round."""
        catalog, now_s, storage_nodes = self.catalog, self._clock.monotonic_s(), self.storage_nodes()
        return {
            "is_settled": self.has_settled() and not self.untracked,
            "files_max": FILES_MAX,
            "files": len(catalog),
            "by_copies": catalog.by_copies(),
            "copies": self._rules.copies,
            "lacking": self.last_plan.lacking,
            "waiting": self.last_plan.waiting,
            "coming": sum(len(nodes) for nodes in catalog.in_transit(now_s).values()),
            "freeing_bytes": self.freeing_bytes,
            "missing": len(self.missing.files),
            "awaits_check": self._awaits_check(),
            "planned_s": None if self.last_plan_s is None else round(now_s - self.last_plan_s, 3),
            "nodes": [
                {
                    "node_id": name,
                    "files": report.files,
                    "size_bytes": report.size_bytes,
                    "disk_bytes": report.disk_bytes,
                    "room_bytes": report.room_bytes,
                    "room_files": report.room_files,
                    "full_in_s": round(self.full_in_s[name]) if name in self.full_in_s else None,
                    "is_short": report.room_bytes < self._rules.spare_bytes or _lacks_inodes(report),
                    "is_up": storage_nodes[name].is_up,
                    "is_all": report.is_all,
                    "is_trainer": storage_nodes[name].is_trainer,
                    "told_s": round(now_s - report.at_s, 3),
                }
                for name, report in sorted(catalog.nodes.items())
            ],
            "faults": list(reversed(catalog.faults)),
            "store": None if self.objects is None else self.objects.status(),
            "file_bytes_max": self._settings.file_bytes_max,
        }

    def _awaits_check(self) -> bool:
        """Return whether there are games, models or pins, and this leader has not looked for missing files yet."""
        tables = self._tables
        has_files = any((tables.games, tables.datasets, tables.configs, tables.lineages, tables.pins))
        return has_files and self.checked_catalog_id != self.catalog.catalog_id

    def _still_removable(self, removals: Sequence[Removal], referenced_files: Set[str]) -> list[str]:
        """Filter a node's deletions to those that are still safe.

        An expired file must still be unreferenced. A surplus replica needs enough other replicas on live nodes.
        """
        storage_nodes = self.storage_nodes()
        live_nodes = {name for name, node in storage_nodes.items() if node.is_up}

        def is_safe(removal: Removal) -> bool:
            if removal.why != "surplus":
                return removal.sha256 not in referenced_files
            if self._is_in_object_store(removal.sha256):
                return True
            live_holders = self.catalog.remaining_holders(removal.sha256) & live_nodes
            return has_enough_copies(live_holders, storage_nodes, self._rules)

        return [removal.sha256 for removal in removals if is_safe(removal)]

    async def handle_announcement(self, announcement: FileAnnouncement) -> Announced:
        """Record the files that a node says it has, and return the files that it should fetch and delete."""
        catalog, now_s = self.catalog, self._clock.monotonic_s()
        is_voter = announcement.node_id.lower() in self._tables.voters
        is_known = catalog.take(announcement, now_s, is_voter=is_voter)
        copies, removals = catalog.orders(announcement.node_id, now_s) if is_known else ((), ())
        report = catalog.nodes.get(announcement.node_id)
        is_planned = report is not None and report.is_planned
        removable: list[str] = []
        if removals:
            # A file may have been pinned, referenced or lost elsewhere since the deletions were planned.
            referenced_files = await self.references(self._last_gc_seq)
            removable = [] if referenced_files is None else self._still_removable(removals, referenced_files)
        return {
            "catalog": catalog.catalog_id,
            "is_known": is_known,
            "trainers": self._trainers,
            "has_store": self.objects is not None,
            "only_here": self.last_plan.only_here.get(announcement.node_id, []) if is_planned else None,
            "fetch": [{"sha256": copy.sha256, "size_bytes": copy.size_bytes, "from": copy.source} for copy in copies],
            "remove": removable,
            "idle_s": self._idle_s(removable),
            "again_s": EXPEDITED_EVERY_S if is_voter and self.is_expedited else None,
            "takes_room_files": True,  # A node of release 0.11 waits for it.
            "takes_deficit": self._tables.version >= DEFICIT_SINCE,
        }

    def _idle_s(self, files: Iterable[str]) -> dict[str, float]:
        """Return how long each file must have been unused before a node deletes it, if that is less than ``IDLE_S``."""
        elapsed_s = self._clock.monotonic_s() - self._retention_computed_s
        idle_s = {sha256: self.retention.of(sha256) + elapsed_s for sha256 in files}
        return {sha256: round(seconds, 1) for sha256, seconds in idle_s.items() if seconds < IDLE_S}


def _lacks_inodes(report: NodeReport) -> bool:
    return report.room_files is not None and report.room_files < SPARE_FILES


async def _run_in_slices(steps: Iterable[None]) -> None:
    """Exhaust ``steps``, and yield to the event loop every ``SLICE_S``."""
    slice_end_s = time.perf_counter() + SLICE_S
    for _ in steps:
        if time.perf_counter() >= slice_end_s:
            await asyncio.sleep(0)
            slice_end_s = time.perf_counter() + SLICE_S
