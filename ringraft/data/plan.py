"""Plans which copies of files to make and which to delete. A pure function of the leader's catalog.

The files pass through in batches, and only a bounded number of candidates is kept. So neither memory nor any single
step grows with the number of files.

A file is fully replicated when ``copies`` nodes hold it and ``VOTER_COPIES_MIN`` of them are voters. Workers alone are
not enough: a rented machine can report anything, and can disappear.
"""

from __future__ import annotations

import heapq
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Set
from dataclasses import dataclass, field
from typing import Final, Literal

from ringraft.responses.files import SyncPlan

VOTER_COPIES_MIN: Final = 2
"""Copies on voters. With two, a file survives the loss of one voter's disk, as the Raft log does."""
SPARE_FILES: Final = 200
"""A node with inodes for fewer files is short of space."""
COPIES_PLANNED_MAX: Final = 10_000
"""Maximum copies in one plan. The rest is left to the next plan."""
REMOVALS_PLANNED_MAX: Final = 20_000
"""A plan stops adding expired files at this many removals, and surplus copies likewise."""
ONLY_HERE_MAX: Final = 1000
"""A list in ``Plan.only_here`` of this length is incomplete."""
STEP_FILES: Final = 50
"""Candidates that are decided between two yields, which takes a few milliseconds with 50 nodes."""

Link = tuple[str, str]
"""A (source, target) pair of node ids. Each link has its own rate limit."""
SHOWN_MAX = 1000
"""The number of copies, and of removals, that the response lists for a replication plan. Its totals count all."""


@dataclass(frozen=True, slots=True)
class ReplicationRules:
    """The replication settings."""

    copies: int
    retention_s: float
    """Unreferenced files expire after this time."""
    spare_bytes: int
    """Free space to preserve. A node with less receives no copies, and deletes its surplus ones."""
    link_bytes: int
    """The byte budget of a link for one plan. Files are not split, so the last one may exceed the budget."""
    has_store: bool = False
    """Workers upload to an object store. Only the files that voters have yet to move there are replicated."""


@dataclass(frozen=True, slots=True)
class StorageNode:
    """A node that can hold files."""

    node_id: str
    room_bytes: int
    """The space that is available for files."""
    is_voter: bool = False
    is_trainer: bool = False
    is_up: bool = True
    """False for a node that went down recently. Its copies still count, but it gets no orders."""
    is_trusted: bool = True
    """False for a worker with an untrusted token. It gets no copies, because any file may be a job's."""


@dataclass(frozen=True, slots=True)
class File:
    """A file in the content store, and the nodes that hold it."""

    sha256: str
    size_bytes: int
    age_s: float
    holders: frozenset[str]
    in_transit: frozenset[str] = frozenset()
    """Nodes that have an order to fetch the file."""
    is_stored: bool = False
    """The object store has the file, so every copy on a node is surplus."""


@dataclass(frozen=True, slots=True)
class Copy:
    """An order for node ``to`` to fetch a file."""

    sha256: str
    size_bytes: int
    source: str
    to: str


@dataclass(frozen=True, slots=True)
class Removal:
    """An order for node ``at`` to delete a file."""

    sha256: str
    size_bytes: int
    at: str
    why: Literal["expired", "surplus"]
    """``expired``: nothing refers to the file; ``surplus``: the node is short of space and enough other copies exist.
    """


@dataclass(frozen=True, slots=True)
class Plan:
    """The copies and deletions to order in one replication round, and the number of under-replicated files."""

    copies: tuple[Copy, ...] = ()
    removals: tuple[Removal, ...] = ()
    lacking: int = 0
    """Files with too few copies. Copies in transit do not count."""
    waiting: int = 0
    """Under-replicated files for which no copy can be planned, for lack of space, link budget or a source."""
    only_here: Mapping[str, list[str]] = field(default_factory=dict, compare=False)
    """By worker, its under-replicated files that no voter has. Its cache must keep them."""


Rank = tuple[float, float, str]


class _TopFiles:
    """The ``count`` files of the highest rank."""

    def __init__(self, count: int) -> None:
        self._count = count
        self._heap: list[tuple[Rank, File]] = []

    def add(self, rank: Rank, file: File) -> File | None:
        """Return the file that no longer fits, if any."""
        if len(self._heap) < self._count:
            heapq.heappush(self._heap, (rank, file))
            return None
        return heapq.heappushpop(self._heap, (rank, file))[1]

    def files(self) -> list[File]:
        """The highest rank comes first."""
        return [file for _, file in sorted(self._heap, key=lambda entry: entry[0], reverse=True)]


class Planner:
    """Plans one replication round: ``add`` the files, run ``decide`` to its end, and read ``plan``."""

    def __init__(
        self,
        sites: Mapping[str, StorageNode],
        rules: ReplicationRules,
        *,
        links: Mapping[Link, int],
        kept: Set[str] | None = None,
        may_delete: bool = True,
        retention: Callable[[str], float] | None = None,
        unannounced_s: float = 0.0,
    ) -> None:
        """``links`` has the bytes that each recently used pair of nodes may still transfer.

        ``kept`` are the referenced files, which never expire. If it is None the references are unknown: nothing is
        deleted, and files past their retention are not copied. ``retention`` gives each file's own, in place of
        ``rules.retention_s``. Without ``may_delete`` only copies are planned, so ``kept`` may be out of date.

        Voters may have stored files in the last ``unannounced_s`` without having said so. No copy of such a new file is
        planned, because its upload has usually made them all.
        """
        self._unannounced_s = unannounced_s
        self._sites, self._rules, self._kept = sites, rules, kept
        self._may_delete = may_delete and kept is not None
        self._retention = retention or (lambda sha256: rules.retention_s)
        self._placer = _Placer(sites, rules, links)
        self._up = {name for name, site in sites.items() if site.is_up}
        short = {name: rules.spare_bytes - sites[name].room_bytes for name in sorted(self._up)}
        self._short = {name: bytes_ for name, bytes_ in short.items() if bytes_ > 0 and self._may_delete}
        self._rarest = _TopFiles(COPIES_PLANNED_MAX)
        self._surplus = {name: _TopFiles(max(1, REMOVALS_PLANNED_MAX // len(self._short))) for name in self._short}
        self._copies: list[Copy] = []
        self._removals: list[Removal] = []
        self._only_here: dict[str, list[str]] = {}
        self._lacking = self._waiting = 0

    def is_concerned(self, holders: frozenset[str]) -> bool:
        """False if files with these holders need not be added."""
        return self._may_delete or self._placer.lacks(holders)

    def add(self, files: Iterable[File]) -> None:
        kept, placer = self._kept, self._placer
        for file in files:
            is_kept = kept is not None and file.sha256 in kept
            if not is_kept and file.age_s > self._retention(file.sha256):
                if self._may_delete and len(self._removals) < REMOVALS_PLANNED_MAX:
                    names = sorted(file.holders & self._up)
                    self._removals += [Removal(file.sha256, file.size_bytes, name, "expired") for name in names]
                continue
            if placer.lacks(file.holders) and placer.is_replicated(file, kept):
                self._add_lacking(file)
            for name in file.holders & self._short.keys() if self._short else ():
                if self._may_go(file, file.holders & self._up - {name}):
                    self._surplus[name].add((not is_kept, file.age_s, file.sha256), file)

    def _add_lacking(self, file: File) -> None:
        if self._placer.voters.isdisjoint(file.holders):
            for name in file.holders:
                if len(listed := self._only_here.setdefault(name, [])) < ONLY_HERE_MAX:
                    listed.append(file.sha256)
        self._lacking += 1
        if self._unannounced_s and file.age_s < self._unannounced_s:
            return
        left_out: File | None = file
        if self._placer.has_target(file):
            left_out = self._rarest.add((-len(file.holders), -file.age_s, file.sha256), file)
        self._waiting += left_out is not None and not left_out.in_transit

    def _may_go(self, file: File, others: Set[str]) -> bool:
        return file.is_stored or has_enough_copies(others, self._sites, self._rules)

    def decide(self) -> Iterator[None]:
        """Place the copies, rarest files first, and choose the surplus copies. Yields regularly.

        A node that is short of space loses unreferenced files first, then the oldest. Referenced files may go too: a
        running item has already read its inputs, and a later one fetches them again.
        """
        for number, file in enumerate(self._rarest.files()):
            found = list(self._placer.copies(file)) if len(self._copies) < COPIES_PLANNED_MAX else []
            self._copies += found
            self._waiting += not found and not file.in_transit
            if number % STEP_FILES == 0:
                yield
        leaving: dict[str, set[str]] = {}
        for name, short_bytes in self._short.items():
            for number, file in enumerate(self._surplus[name].files()):
                if short_bytes <= 0:
                    break
                if self._may_go(file, file.holders & self._up - {name} - leaving.get(file.sha256, set())):
                    leaving.setdefault(file.sha256, set()).add(name)
                    short_bytes -= file.size_bytes
                    self._removals.append(Removal(file.sha256, file.size_bytes, name, "surplus"))
                if number % STEP_FILES == 0:
                    yield

    @property
    def plan(self) -> Plan:
        return Plan(tuple(self._copies), tuple(self._removals), self._lacking, self._waiting, self._only_here)


class _Placer:
    """Chooses nodes for new copies, within their free space and the rate limits between them."""

    def __init__(self, sites: Mapping[str, StorageNode], rules: ReplicationRules, links: Mapping[Link, int]) -> None:
        self._sites = sites
        self._rules = rules
        self._links = dict(links)
        self._room = {name: site.room_bytes - rules.spare_bytes for name, site in sites.items() if site.is_up}
        self.voters = {name for name, site in sites.items() if site.is_voter}
        self._trusted = {name for name, site in sites.items() if site.is_trusted}
        self._copies = min(rules.copies, len(self._trusted))
        self._voter_copies = min(rules.copies, VOTER_COPIES_MIN, len(self.voters))
        self._lacks: dict[frozenset[str], bool] = {}
        self._largest: dict[frozenset[str], int] = {}

    def is_replicated(self, file: File, kept: Set[str] | None) -> bool:
        """Whether nodes must keep copies of the file."""
        if not self._rules.has_store:
            return True
        return not file.is_stored and (not self.voters.isdisjoint(file.holders) or file.sha256 in (kept or ()))

    def lacks(self, holders: frozenset[str]) -> bool:
        """Whether a file needs more copies than those on ``holders``."""
        if (found := self._lacks.get(holders)) is None:
            present = holders & self._sites.keys()
            found = len(present) < self._copies or len(present & self.voters) < self._voter_copies
            self._lacks[holders] = found
        return found

    def has_target(self, file: File) -> bool:
        """Whether, before any copy is placed, a node that would help has room for the file, and a source is up."""
        holders = file.holders | file.in_transit if file.in_transit else file.holders
        if (largest := self._largest.get(holders)) is None:
            allowed = self._trusted if len(holders & self._sites.keys()) < self._copies else self.voters
            rooms = [self._room.get(name, -1) for name in allowed - holders] if self.lacks(holders) else []
            largest = self._largest[holders] = max(rooms, default=-1)
        return file.size_bytes <= largest and not self._room.keys().isdisjoint(file.holders)

    def copies(self, file: File) -> Iterable[Copy]:
        """Yield the new copies of a file that free space and the rate limits between nodes allow now."""
        holders = file.holders | file.in_transit
        sources = [name for name in file.holders if name in self._room]
        sources = [name for name in sources if name in self.voters] or sources  # Workers pay for their bandwidth.
        while sources and self.lacks(holders):
            route = None
            if len(holders & self.voters) < self._voter_copies:
                route = self._place(file, holders, sources, self.voters)
            if route is None and len(holders & self._sites.keys()) < self._copies:
                route = self._place(file, holders, sources, self._trusted)
            if route is None:
                return
            source, to = route
            self._room[to] -= file.size_bytes
            self._links[source, to] = self._left((source, to)) - file.size_bytes
            holders |= {to}
            yield Copy(file.sha256, file.size_bytes, source, to)

    def _place(
        self, file: File, holders: Set[str], sources: Collection[str], allowed: Collection[str]
    ) -> tuple[str, str] | None:
        """The source and target of the next copy.

        Prefers a target that runs training, then the one with the most space.
        """
        candidates = [name for name in allowed if name not in holders and self._room.get(name, -1) >= file.size_bytes]
        for to in sorted(candidates, key=lambda name: (not self._sites[name].is_trainer, -self._room[name], name)):
            source = max(sources, key=lambda name: (self._left((name, to)), name))
            if self._left((source, to)) > 0:
                return source, to
        return None

    def _left(self, link: Link) -> int:
        return self._links.get(link, self._rules.link_bytes)


def has_enough_copies(holders: Set[str], sites: Mapping[str, StorageNode], rules: ReplicationRules) -> bool:
    """Whether the copies on ``holders``, which must all be up, satisfy the replication settings."""
    on_voters = sum(sites[name].is_voter for name in holders)
    return len(holders) >= rules.copies and on_voters >= min(rules.copies, VOTER_COPIES_MIN)


def plan_view(plan: Plan) -> SyncPlan:
    """The plan as the API shows it."""
    return {
        "copies": [
            {"sha256": one.sha256, "size_bytes": one.size_bytes, "from": one.source, "to": one.to}
            for one in plan.copies[:SHOWN_MAX]
        ],
        "copies_count": len(plan.copies),
        "copies_bytes": sum(one.size_bytes for one in plan.copies),
        "removals": [
            {"sha256": one.sha256, "size_bytes": one.size_bytes, "at": one.at, "why": one.why}
            for one in plan.removals[:SHOWN_MAX]
        ],
        "removals_count": len(plan.removals),
        "removals_bytes": sum(one.size_bytes for one in plan.removals),
        "lacking": plan.lacking,
        "waiting": plan.waiting,
    }
