"""The leader's record of which node holds which file, and of its pending copy and delete orders.

The catalog lasts for one leader's term and is not in the Raft log. A new leader starts with an empty one, and every
node sends its full inventory. A node reports only its own files. A file's age is taken from the voters that hold it, if
any do. This module does no I/O and takes the time as an argument.

A file's entry is one integer, with a bit for each node that holds it, in one of ``SHARDS`` dictionaries. So Python's
garbage collector has nothing to visit, and no step on the event loop touches more than one shard.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import islice
from typing import Final

from ringraft.base.disk_use import disk_bytes
from ringraft.data.plan import Copy, File, Link, Plan, Removal
from ringraft.requests.files import FileAnnouncement
from ringraft.responses.files import FileFault

FILES_MAX: Final = 2_000_000
"""Maximum number of tracked files, at about 200 bytes each. Further files are counted in ``NodeReport.untracked``."""
ORDER_S: Final = 600.0
"""Time allowed for a node to fetch a file before another node may be chosen. Large files get more time."""
REMOVAL_S: Final = 60.0
"""A removal that was not delivered within this time is planned again, since an item may refer to the file by then."""
ORDERS_AT_ONCE: Final = 64
FAULTS_KEPT: Final = 20
SHARDS: Final = 1024

# An entry's fields, from the lowest bits: the size, when the newest copy was stored, when the newest copy on a voter
# was stored (0 without one), and the holders. Using the newest copy means that one wrong clock cannot expire a file.
_BITS: Final = 48
_FIELD: Final = (1 << _BITS) - 1
_HOLDERS: Final = 3 * _BITS
_ZERO_MS: Final = 1 << _BITS - 1
"""Added to times, which may be negative."""


@dataclass(slots=True)
class NodeReport:
    """The files and free space that one node has reported to the leader."""

    node_id: str
    bit: int
    at_s: float
    grown_s: float
    """When the node last announced a file for the first time."""
    room_bytes: int = 0
    room_files: int | None = None
    """For how many more files it has inodes. None if their number is not fixed, or not known."""
    deficit_bytes: int = 0
    deficit_files: int = 0
    """What it must free before it has any room, because something else has taken a part of its reserve."""
    is_all: bool = False
    """True once the node has announced its whole inventory."""
    is_planned: bool = False
    """True once a plan was made with that inventory."""
    files: int = 0
    size_bytes: int = 0
    disk_bytes: int = 0
    untracked: int = 0
    """The files that the node announced while the catalog was full."""


@dataclass(frozen=True, slots=True)
class Order:
    """A pending order to fetch a copy."""

    copy: Copy
    until_s: float


class Catalog:
    """Tracks which node holds which file, and the pending orders to copy or delete files.

    Lasts for one leader's term.
    """

    def __init__(self, catalog_id: str, now_s: float, *, link_bytes_per_s: int, link_bytes: int) -> None:
        """``link_bytes`` is the burst size of the rate limit between two nodes."""
        self.catalog_id = catalog_id
        self.begun_s = now_s
        self.nodes: dict[str, NodeReport] = {}
        self.faults: list[FileFault] = []
        self._rate = link_bytes_per_s
        self._link_bytes = link_bytes
        self._shards: list[dict[str, int]] = [{} for _ in range(SHARDS)]
        self._count = 0
        self._by_holders: Counter[int] = Counter()
        """The number of files for each set of holders. There are far fewer such sets than files."""
        self._names: dict[int, frozenset[str]] = {}
        self._node_at: dict[int, str] = {}
        """The nodes by the position of their bit."""
        self._links: dict[Link, tuple[int, float]] = {}
        self._orders: dict[str, dict[str, Order]] = {}
        self._removals: dict[str, dict[str, tuple[Removal, float]]] = {}
        """By node and file: the removal, and the deadline for delivering it."""
        self._present = 0
        """The bits of ``nodes``."""
        self._leaving = 0
        """The bits of forgotten nodes that ``sweep`` has yet to clear."""

    # Announcements.

    def take(self, announcement: FileAnnouncement, now_s: float, *, is_voter: bool) -> bool:
        """Apply a node's validated report of its files.

        Returns False if the node must announce all its files again: it has sent a delta against another leader's
        catalog, or its untracked files fit now.
        """
        node_id = announcement.node_id
        if announcement.catalog is None:
            self.forget(node_id)
        elif announcement.catalog != self.catalog_id or node_id not in self.nodes:
            return False
        elif 0 < self.nodes[node_id].untracked <= FILES_MAX - self._count:
            return False
        if (report := self.nodes.get(node_id)) is None:
            used = self._leaving | self._present
            report = self.nodes[node_id] = NodeReport(node_id, ~used & used + 1, now_s, now_s)
            self._present |= report.bit
            self._node_at[report.bit.bit_length()] = node_id
        before = report.files
        report.at_s, report.room_bytes, report.is_all = now_s, announcement.room_bytes, announcement.is_all
        report.room_files = announcement.room_files
        report.deficit_bytes, report.deficit_files = announcement.deficit_bytes, announcement.deficit_files
        orders = self._orders.get(node_id, {})
        for file in announcement.files:
            self._put(report, file.sha256, file.size_bytes, now_s - file.age_s, is_voter=is_voter)
            orders.pop(file.sha256, None)
        if report.files > before:
            report.grown_s = now_s
        for sha256 in announcement.gone:
            self._drop(report, sha256)
            self._removals.get(node_id, {}).pop(sha256, None)
        for fault in announcement.faults:
            orders.pop(fault.sha256, None)
            self.faults.append({"node_id": node_id, "sha256": fault.sha256, "detail": fault.detail})
        del self.faults[:-FAULTS_KEPT]
        return True

    def forget(self, node_id: str) -> None:
        """Drop a node, its copies and its pending orders. ``sweep`` frees the memory."""
        report = self.nodes.pop(node_id, None)
        if report is not None:
            del self._node_at[report.bit.bit_length()]
            self._present ^= report.bit
            if report.files:
                self._leaving |= report.bit
        self._names.clear()
        self._orders.pop(node_id, None)
        self._removals.pop(node_id, None)

    def sweep(self) -> Iterator[None]:
        """Clear the copies of forgotten nodes from the entries. Yields after each shard."""
        while leaving := self._leaving:
            bits = leaving << _HOLDERS
            for shard in filter(None, self._shards):
                for sha256 in [sha256 for sha256, entry in shard.items() if entry & bits]:
                    self._set(shard, sha256, shard[sha256] & ~bits)
                yield
            self._leaving &= ~leaving
            self._names.clear()

    def _put(self, report: NodeReport, sha256: str, size_bytes: int, since_s: float, *, is_voter: bool) -> None:
        shard = self._shard(sha256)
        packed = shard.get(sha256, 0)
        if not packed and self._count >= FILES_MAX:
            report.untracked += 1
            return
        holders, since = packed >> _HOLDERS, min(max(1, round(since_s * 1000) + _ZERO_MS), _FIELD)
        # If nodes report different sizes, trust a voter.
        size = min(size_bytes, _FIELD) if is_voter or not packed else packed & _FIELD
        if not holders & report.bit:
            report.files += 1
            report.size_bytes += size
            report.disk_bytes += disk_bytes(size)
        voter_since = max(packed >> 2 * _BITS & _FIELD, since if is_voter else 0)
        since = max(packed >> _BITS & _FIELD, since)
        self._set(shard, sha256, (holders | report.bit) << _HOLDERS | voter_since << 2 * _BITS | since << _BITS | size)

    def _drop(self, report: NodeReport, sha256: str) -> None:
        shard = self._shard(sha256)
        if (known := shard.get(sha256, 0)) >> _HOLDERS & report.bit:
            report.files -= 1
            report.size_bytes -= min(report.size_bytes, known & _FIELD)
            report.disk_bytes -= min(report.disk_bytes, disk_bytes(known & _FIELD))
            self._set(shard, sha256, known ^ report.bit << _HOLDERS)
        elif report.untracked:
            report.untracked -= 1

    def _set(self, shard: dict[str, int], sha256: str, entry: int) -> None:
        """Replace an entry, or delete it if it has no holders."""
        if before := shard.get(sha256, 0) >> _HOLDERS:
            self._count -= 1
            self._by_holders[before] -= 1
            if not self._by_holders[before]:
                self._by_holders.pop(before)
                self._names.pop(before, None)
        if holders := entry >> _HOLDERS:
            self._count += 1
            self._by_holders[holders] += 1
            shard[sha256] = entry
        else:
            del shard[sha256]

    def _shard(self, sha256: str) -> dict[str, int]:
        return self._shards[hash(sha256) % SHARDS]

    def _named(self, holders: int) -> frozenset[str]:
        if (names := self._names.get(holders)) is None:
            found = (self._node_at.get(position) for position in _positions(holders))
            names = self._names[holders] = frozenset(filter(None, found))
        return names

    # Queries.

    def __len__(self) -> int:
        return self._count

    def holders(self, sha256: str) -> tuple[int, frozenset[str]] | None:
        """The size of a file and the nodes that hold it; None if no node has announced it."""
        known = self._shard(sha256).get(sha256, 0)
        return (known & _FIELD, names) if (names := self._named(known >> _HOLDERS)) else None

    def sizes(self, files: Iterable[str]) -> list[int | None]:
        """The size of each file; None if no node has announced it."""
        shards, present = self._shards, self._present << _HOLDERS
        entries = [shards[hash(sha256) % SHARDS].get(sha256, 0) for sha256 in files]
        return [entry & _FIELD if entry & present else None for entry in entries]

    def names(self) -> Iterator[list[str]]:
        """The files, as many at once as a shard of a full catalog has."""
        names: list[str] = []
        for shard in self._shards:
            names += shard
            if len(names) >= FILES_MAX // SHARDS:
                yield names
                names = []
        yield names

    def age_s(self, sha256: str, now_s: float) -> float:
        """The time since any node stored or used a file, as far as they have announced it."""
        since = self._shard(sha256).get(sha256, 0) >> _BITS & _FIELD
        return now_s - (since - _ZERO_MS) / 1000

    def remaining_holders(self, sha256: str) -> set[str]:
        """The nodes that hold a file and have no order to delete it."""
        _, names = self.holders(sha256) or (0, frozenset[str]())
        return {name for name in names if sha256 not in self._removals.get(name, {})}

    def by_copies(self) -> dict[str, int]:
        """A histogram: for each number of copies, the number of files that have that many."""
        counted: Counter[int] = Counter()
        for holders, count in self._by_holders.items():
            counted[(holders & ~self._leaving).bit_count()] += count
        return {str(copies): counted[copies] for copies in sorted(counted) if copies}

    def files(
        self,
        now_s: float,
        *,
        is_wanted: Callable[[frozenset[str]], bool] = lambda holders: True,
        has_one_voter: bool = False,
        is_stored: Callable[[str], bool] = lambda sha256: False,
    ) -> Iterator[list[File]]:
        """The planner's input, shard by shard: the files whose holders pass ``is_wanted``. If none does, it is free.

        With ``has_one_voter``, a file's age comes from its newest copy on any node, so that the only voter's clock
        cannot expire the file by itself.
        """
        wanted = {holders for holders in self._by_holders if is_wanted(self._named(holders))}
        in_transit, nobody = self.in_transit(now_s), frozenset[str]()

        def file(sha256: str, entry: int) -> File:
            since = (0 if has_one_voter else entry >> 2 * _BITS & _FIELD) or entry >> _BITS & _FIELD
            age_s, holders = now_s - (since - _ZERO_MS) / 1000, self._named(entry >> _HOLDERS)
            return File(sha256, entry & _FIELD, age_s, holders, in_transit.get(sha256, nobody), is_stored(sha256))

        for shard in filter(None, self._shards if wanted else ()):
            yield [file(sha256, entry) for sha256, entry in shard.items() if entry >> _HOLDERS in wanted]

    def in_transit(self, now_s: float) -> dict[str, frozenset[str]]:
        """Return the nodes that have an order to fetch each file. Drops expired orders."""
        targets: dict[str, set[str]] = {}
        for node_id, orders in self._orders.items():
            for sha256 in [name for name, order in orders.items() if order.until_s <= now_s]:
                del orders[sha256]
            for sha256 in orders:
                targets.setdefault(sha256, set()).add(node_id)
        return {sha256: frozenset(nodes) for sha256, nodes in targets.items()}

    def links(self, now_s: float) -> dict[Link, int]:
        """Return the remaining byte budget of each recently used (source, target) pair of nodes."""
        for link, (left, at_s) in list(self._links.items()):
            left += int((now_s - at_s) * self._rate)
            if left >= self._link_bytes:
                del self._links[link]
            else:
                self._links[link] = left, now_s
        return {link: left for link, (left, _) in self._links.items()}

    # Orders.

    def order(self, plan: Plan, now_s: float) -> None:
        """Queue the plan's copies and deletions. Each node receives them in the answer to its next report of its files.

        Copies that were announced while the plan was computed are skipped. A node announces a file only once, so such
        an order would never be cleared.
        """
        left = self.links(now_s)
        for copy in plan.copies:
            if self._holds(copy.to, copy.sha256):
                continue
            until_s = now_s + ORDER_S + copy.size_bytes / self._rate
            self._orders.setdefault(copy.to, {})[copy.sha256] = Order(copy, until_s)
            link = copy.source, copy.to
            left[link] = left.get(link, self._link_bytes) - copy.size_bytes
            self._links[link] = left[link], now_s
        for removal in plan.removals:
            if self._holds(removal.at, removal.sha256):
                self._removals.setdefault(removal.at, {})[removal.sha256] = removal, now_s + REMOVAL_S

    def _holds(self, node_id: str, sha256: str) -> bool:
        report = self.nodes.get(node_id)
        return report is not None and bool(self._shard(sha256).get(sha256, 0) >> _HOLDERS & report.bit)

    def cancel_removals(self) -> None:
        """Cancel all pending orders to delete files."""
        self._removals.clear()

    def orders(self, node_id: str, now_s: float) -> tuple[Sequence[Copy], Sequence[Removal]]:
        """The files that a node must fetch and delete. Orders are repeated until the node reports them done."""
        copies = (order.copy for order in self._orders.get(node_id, {}).values() if order.until_s > now_s)
        removals = (removal for removal, until_s in self._removals.get(node_id, {}).values() if until_s > now_s)
        return list(islice(copies, ORDERS_AT_ONCE)), list(islice(removals, 16 * ORDERS_AT_ONCE))


def _positions(bits: int) -> Iterator[int]:
    """The positions of the bits that are set, counted from 1."""
    while position := bits.bit_length():
        yield position
        bits ^= 1 << position - 1
