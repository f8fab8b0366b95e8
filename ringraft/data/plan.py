"""Plans which copies of files to make and which to delete. A pure function of the leader's catalog.

A file is fully replicated when ``copies`` nodes hold it and ``VOTER_COPIES_MIN`` of them are voters. Workers alone are
not enough: a rented machine can report anything, and can disappear.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping, Set
from dataclasses import dataclass
from typing import Final

VOTER_COPIES_MIN: Final = 2
"""Copies on voters. With two, a file survives the loss of one voter's disk, as the Raft log does."""
COPIES_PLANNED_MAX: Final = 10_000
"""Maximum copies in one plan. The rest is left to the next plan."""

Link = tuple[str, str]
"""A (source, target) pair of node ids. Each link has its own rate limit."""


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
    why: str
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


def plan(
    files: Collection[File],
    sites: Mapping[str, StorageNode],
    rules: ReplicationRules,
    *,
    links: Mapping[Link, int],
    kept: Set[str] | None = None,
    retention: Callable[[str], float] | None = None,
) -> Plan:
    """Plan the next replication round.

    ``links`` has the bytes that each recently used pair of nodes may still transfer.

    ``kept`` are the referenced files, which never expire. If it is None the references are unknown: nothing is deleted,
    and files past their retention are not copied. ``retention`` overrides ``rules.retention_s`` by file.
    """
    placer = _Placer(sites, rules, links)
    live: list[File] = []
    old: list[File] = []
    for file in files:
        is_young = file.age_s <= (rules.retention_s if retention is None else retention(file.sha256))
        (live if is_young or (kept is not None and file.sha256 in kept) else old).append(file)
    lacking = [file for file in live if placer.is_replicated(file, kept) and placer.lacks(file, file.holders)]
    lacking.sort(key=lambda file: (len(file.holders), file.age_s, file.sha256))
    copies: list[Copy] = []
    waiting = 0
    for file in lacking:
        found = list(placer.copies(file)) if len(copies) < COPIES_PLANNED_MAX else []
        copies += found
        waiting += not found and not file.in_transit
    removals: list[Removal] = []
    if kept is not None:
        removals += _expired(old, sites)
        removals += _surplus(live, sites, rules, kept)
    return Plan(tuple(copies), tuple(removals), len(lacking), waiting)


class _Placer:
    """Chooses nodes for new copies, within their free space and the rate limits between them."""

    def __init__(self, sites: Mapping[str, StorageNode], rules: ReplicationRules, links: Mapping[Link, int]) -> None:
        self._sites = sites
        self._rules = rules
        self._links = dict(links)
        self._room = {name: site.room_bytes - rules.spare_bytes for name, site in sites.items() if site.is_up}
        self._voters = {name for name, site in sites.items() if site.is_voter}
        self._copies = min(rules.copies, len(sites))
        self._voter_copies = min(rules.copies, VOTER_COPIES_MIN, len(self._voters))

    def is_replicated(self, file: File, kept: Set[str] | None) -> bool:
        """Whether nodes must keep copies of the file."""
        if not self._rules.has_store:
            return True
        return not file.is_stored and (not self._voters.isdisjoint(file.holders) or file.sha256 in (kept or ()))

    def lacks(self, file: File, holders: Set[str]) -> bool:
        """Whether the file needs more copies than those on ``holders``."""
        present = holders & self._sites.keys()
        return len(present) < self._copies or len(present & self._voters) < self._voter_copies

    def copies(self, file: File) -> Iterable[Copy]:
        """Yield the new copies of a file that free space and the rate limits between nodes allow now."""
        holders = file.holders | file.in_transit
        sources = [name for name in file.holders if name in self._room]
        while sources and self.lacks(file, holders):
            found = None
            if len(holders & self._voters) < self._voter_copies:
                found = self._place(file, holders, sources, self._voters)
            if found is None and len(holders & self._sites.keys()) < self._copies:
                found = self._place(file, holders, sources, self._room.keys())
            if found is None:
                return
            source, to = found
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


def _expired(files: Iterable[File], sites: Mapping[str, StorageNode]) -> Iterable[Removal]:
    for file in files:
        for name in sorted(file.holders):
            if name in sites and sites[name].is_up:
                yield Removal(file.sha256, file.size_bytes, name, "expired")


def _surplus(
    files: Iterable[File], sites: Mapping[str, StorageNode], rules: ReplicationRules, kept: Set[str]
) -> Iterable[Removal]:
    """Yield removals of surplus copies on nodes that are short of space: unreferenced files first, then the oldest.

    Referenced files may be deleted too. A running item has already read its inputs, and a later one fetches them again.
    """
    short = {name: rules.spare_bytes - site.room_bytes for name, site in sites.items() if site.is_up}
    short = {name: bytes_ for name, bytes_ in short.items() if bytes_ > 0}
    if not short:
        return
    for file in sorted(files, key=lambda file: (file.sha256 in kept, -file.age_s, file.sha256)):
        present = {name for name in file.holders if name in sites and sites[name].is_up}
        for name in sorted(present & short.keys()):
            if short[name] > 0 and (file.is_stored or has_enough_copies(present - {name}, sites, rules)):
                present.discard(name)
                short[name] -= file.size_bytes
                yield Removal(file.sha256, file.size_bytes, name, "surplus")
