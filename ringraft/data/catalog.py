"""The leader's record of which node holds which file, and of its pending copy and delete orders.

The catalog lasts for one leader's term and is not in the Raft log. A new leader starts with an empty one, and every
node sends its full inventory. A node reports only its own files. A file's age is taken from the voters that hold it, if
any do. This module does no I/O and takes the time as an argument.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from ringraft.data.plan import Copy, File, Link, Plan, Removal

FILES_MAX: Final = 1_000_000
"""Maximum number of tracked files, at about 300 bytes each. Further announced files are ignored."""
ORDER_S: Final = 600.0
"""Time allowed for a node to fetch a file before another node may be chosen. Large files get more time."""
REMOVAL_S: Final = 60.0
"""A removal that was not delivered within this time is planned again, since an item may refer to the file by then."""
ORDERS_AT_ONCE: Final = 64
FAULTS_KEPT: Final = 20
SWEPT_AT_ONCE: Final = 500
"""Files that ``sweep`` processes between two yields, which takes about a millisecond."""


@dataclass(frozen=True, slots=True)
class Entry:
    """The size and holders of one file. Entries are immutable, so another thread can read a list of them."""

    size_bytes: int
    holders: frozenset[str]
    since_s: float
    """When the newest copy was stored. Using the newest means that one wrong clock cannot expire a file."""
    voter_since_s: float | None = None
    """When the newest copy on a voter was stored."""


@dataclass(slots=True)
class NodeReport:
    """The files and free space that one node has reported to the leader."""

    node_id: str
    at_s: float
    room_bytes: int = 0
    is_all: bool = False
    """True once the node has announced its whole inventory."""
    files: set[str] = field(default_factory=set)
    size_bytes: int = 0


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
        self.faults: list[dict[str, Any]] = []
        self._rate = link_bytes_per_s
        self._link_bytes = link_bytes
        self._files: dict[str, Entry] = {}
        self._sets: dict[frozenset[str], frozenset[str]] = {}
        """Interned sets of holders; there are far fewer distinct sets than files."""
        self._links: dict[Link, tuple[int, float]] = {}
        self._orders: dict[str, dict[str, Order]] = {}
        self._removals: dict[str, dict[str, tuple[Removal, float]]] = {}
        """By node and file: the removal, and the deadline for delivering it."""
        self._leaving: dict[str, set[str]] = {}
        """For each forgotten node, the files that ``sweep`` has yet to drop. A node may have a hundred thousand."""

    # Announcements.

    def take(self, announcement: Mapping[str, Any], now_s: float, *, is_voter: bool) -> bool:
        """Apply a node's validated report of its files.

        Returns False if it is a delta against another leader's catalog.
        """
        node_id = announcement["node_id"]
        if announcement.get("catalog") is None:
            self.forget(node_id)
        elif announcement["catalog"] != self.catalog_id or node_id not in self.nodes:
            return False
        report = self.nodes.setdefault(node_id, NodeReport(node_id, now_s))
        report.at_s, report.room_bytes, report.is_all = now_s, announcement["room_bytes"], announcement["is_all"]
        orders = self._orders.get(node_id, {})
        for file in announcement.get("files", ()):
            self._put(report, file["sha256"], file["size_bytes"], now_s - file["age_s"], is_voter=is_voter)
            orders.pop(file["sha256"], None)
        for sha256 in announcement.get("gone", ()):
            self._drop(report, sha256)
            self._removals.get(node_id, {}).pop(sha256, None)
        for fault in announcement.get("faults", ()):
            orders.pop(fault["sha256"], None)
            self.faults = [*self.faults, {"node_id": node_id, **fault}][-FAULTS_KEPT:]
        return True

    def forget(self, node_id: str) -> None:
        """Drop a node and its pending copy and delete orders.

        Its copies stop counting once ``sweep`` has processed them.
        """
        report = self.nodes.pop(node_id, None)
        if report is not None:
            self._leaving.setdefault(node_id, set()).update(report.files)
        self._orders.pop(node_id, None)
        self._removals.pop(node_id, None)

    def sweep(self) -> Iterator[None]:
        """Drop the copies on nodes passed to ``forget``. Yields regularly, so that the event loop is not blocked."""
        while self._leaving:
            node_id, files = next(iter(self._leaving.items()))
            for _ in range(min(SWEPT_AT_ONCE, len(files))):
                self._remove(node_id, files.pop())
            if not files:
                del self._leaving[node_id]
            yield

    def _put(self, report: NodeReport, sha256: str, size_bytes: int, since_s: float, *, is_voter: bool) -> None:
        known = self._files.get(sha256)
        if known is None and len(self._files) >= FILES_MAX:
            return
        if known is None:
            known = Entry(size_bytes, frozenset(), since_s)
        self._leaving.get(report.node_id, set()).discard(sha256)
        if sha256 not in report.files:
            report.files.add(sha256)
            report.size_bytes += size_bytes
        voter_s = known.voter_since_s
        if is_voter:
            voter_s = since_s if voter_s is None else max(voter_s, since_s)
        # If nodes report different sizes, trust a voter.
        size = size_bytes if is_voter else known.size_bytes
        self._files[sha256] = Entry(
            size, self._shared(known.holders | {report.node_id}), max(known.since_s, since_s), voter_s
        )

    def _drop(self, report: NodeReport, sha256: str) -> None:
        if sha256 not in report.files:
            return
        report.files.discard(sha256)
        report.size_bytes -= min(report.size_bytes, self._files[sha256].size_bytes)
        self._remove(report.node_id, sha256)

    def _remove(self, node_id: str, sha256: str) -> None:
        known = self._files[sha256]
        holders = known.holders - {node_id}
        if holders:
            kept = Entry(known.size_bytes, self._shared(holders), known.since_s, known.voter_since_s)
            self._files[sha256] = kept
        else:
            del self._files[sha256]

    def _shared(self, holders: frozenset[str]) -> frozenset[str]:
        return self._sets.setdefault(holders, holders)

    # Queries.

    def __len__(self) -> int:
        return len(self._files)

    def holders(self, sha256: str) -> tuple[int, frozenset[str]] | None:
        """The size of a file and the nodes that hold it; None if no node has announced it."""
        known = self._files.get(sha256)
        return None if known is None else (known.size_bytes, known.holders)

    def remaining_holders(self, sha256: str) -> set[str]:
        """The nodes that hold a file and have no order to delete it."""
        known = self._files.get(sha256)
        return {name for name in known.holders if sha256 not in self._removals.get(name, {})} if known else set()

    def rows(self) -> list[tuple[str, Entry]]:
        """A snapshot of all files that is safe to read in another thread."""
        return list(self._files.items())

    def in_transit(self, now_s: float) -> dict[str, frozenset[str]]:
        """Return the nodes that have an order to fetch each file. Drops expired orders."""
        found: dict[str, set[str]] = {}
        for node_id, orders in self._orders.items():
            for sha256 in [name for name, order in orders.items() if order.until_s <= now_s]:
                del orders[sha256]
            for sha256 in orders:
                found.setdefault(sha256, set()).add(node_id)
        return {sha256: frozenset(nodes) for sha256, nodes in found.items()}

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
        return report is not None and sha256 in report.files

    def cancel_removals(self) -> None:
        """Cancel all pending orders to delete files."""
        self._removals.clear()

    def orders(self, node_id: str, now_s: float) -> tuple[Sequence[Copy], Sequence[Removal]]:
        """The files that a node must fetch and delete. Orders are repeated until the node reports them done."""
        copies = [order.copy for order in self._orders.get(node_id, {}).values() if order.until_s > now_s]
        removals = [removal for removal, until_s in self._removals.get(node_id, {}).values() if until_s > now_s]
        return copies[:ORDERS_AT_ONCE], removals[: 16 * ORDERS_AT_ONCE]


def files_of(
    rows: Iterable[tuple[str, Entry]],
    in_transit: Mapping[str, frozenset[str]],
    now_s: float,
    *,
    has_one_voter: bool = False,
    is_stored: Callable[[str], bool] = lambda sha256: False,
) -> list[File]:
    """Convert catalog rows to the planner's input.

    With ``has_one_voter``, a file's age comes from its newest copy on any node, so that the only voter's clock cannot
    expire the file by itself.
    """
    nobody: frozenset[str] = frozenset()
    return [
        File(
            sha256,
            known.size_bytes,
            now_s - (known.since_s if has_one_voter or known.voter_since_s is None else known.voter_since_s),
            known.holders,
            in_transit.get(sha256, nobody),
            is_stored(sha256),
        )
        for sha256, known in rows
    ]


def by_copies(rows: Iterable[tuple[str, Entry]]) -> dict[str, int]:
    """A histogram: for each number of copies, the number of files that have that many."""
    counted = Counter(len(known.holders) for _, known in rows)
    return {str(copies): counted[copies] for copies in sorted(counted)}
