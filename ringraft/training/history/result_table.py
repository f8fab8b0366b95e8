"""A voter's table of game results, in the archive's database.

Each row is derived from one finished item and keyed by it, so arrival order, duplicates and restarts do not change the
table. A voter that was down while items were retired copies the missing rows from the other voters. That merge is a set
union. Rows outlive their items, so the table can never be rebuilt from the archive.

A month has millions of results but only thousands of pairings, so a row names its variant and its agents by number.
Shared draws and void games have a table of their own: few results have any, and release 0.5 fills ``game_result`` by
position, so that table can gain no column. The sums of a game for points and the marks of milestones have others.
"""

from __future__ import annotations

import hashlib
import json
import sqlite3
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cache, partial
from typing import Any, Final, Literal, NamedTuple

from ringraft.archive.row import ArchiveRow
from ringraft.archive.store import backfill, parse_cursor
from ringraft.games.points import NO_POINTS, PointSums
from ringraft.responses.work import WorkItem
from ringraft.state.legacy import ids
from ringraft.state.model import LOOP_PREFIX
from ringraft.state.training.equal_results import EqualResults
from ringraft.state.training.match_counts import Shared, players_in
from ringraft.state.training.result_exclusions import ResultFilter
from ringraft.training.history.repeats import LoopSeeds, Repeats
from ringraft.training.ratings.results import RECORDED, WALL_MS_MAX, WORK_TYPES, GameResult
from ringraft.training.ratings.sums import Summed
from ringraft.training.stages.results import results_of

SCHEMA: Final = """
CREATE TABLE IF NOT EXISTS game_result (
    id INTEGER PRIMARY KEY,
    bucket INTEGER NOT NULL,
    key TEXT NOT NULL,
    variant INTEGER NOT NULL,
    pairing INTEGER NOT NULL,
    at_wall_ms INTEGER NOT NULL,
    work_id TEXT,  -- NULL if the key has it
    node TEXT,
    wins INTEGER,
    draws INTEGER,
    losses INTEGER,
    distinct_games INTEGER,
    points TEXT,
    UNIQUE (bucket, key)
);
CREATE INDEX IF NOT EXISTS game_result_by_end ON game_result (at_wall_ms);
CREATE INDEX IF NOT EXISTS game_result_by_variant ON game_result (variant, at_wall_ms);
CREATE TABLE IF NOT EXISTS game_detail (result INTEGER PRIMARY KEY, shared TEXT, void INTEGER NOT NULL);
CREATE TABLE IF NOT EXISTS game_points (summed INTEGER PRIMARY KEY, point_sums TEXT NOT NULL);
CREATE TABLE IF NOT EXISTS game_milestone (marked INTEGER PRIMARY KEY);
CREATE TABLE IF NOT EXISTS game_marked AS SELECT 0 AS last_row;  -- Release 0.7 has added any later rows.
CREATE TABLE IF NOT EXISTS game_pairing (
    id INTEGER PRIMARY KEY,
    config TEXT NOT NULL,
    agents TEXT NOT NULL,
    source TEXT NOT NULL,
    is_gate INTEGER NOT NULL,
    is_rated INTEGER NOT NULL,
    UNIQUE (config, agents, source, is_gate)
);
CREATE TABLE IF NOT EXISTS game_variant (
    id INTEGER PRIMARY KEY, config TEXT NOT NULL UNIQUE, rated INTEGER NOT NULL, replaced INTEGER NOT NULL
);
CREATE TABLE IF NOT EXISTS game_bucket (
    bucket INTEGER PRIMARY KEY, count INTEGER NOT NULL, digest TEXT NOT NULL, nodes_digest TEXT NOT NULL
);
"""
FILLED: Final = "game_results_filled"
"""The key in ``meta`` that says that the archived items have been read."""
OLD_TABLES: Final = ("result", "result_bucket", "result_config")
"""Those of releases up to 0.3."""
VOID_RESULTS: Final = 5000
"""Void games and repeated items are looked for among this many results, which one short read adds up."""
DIGEST_MOD: Final = 1 << 256
_JOINED: Final = "FROM game_result CROSS JOIN game_pairing ON game_pairing.id = pairing"
_DETAIL: Final = "LEFT JOIN game_detail ON result = game_result.id"
_POINTS: Final = "LEFT JOIN game_points ON summed = game_result.id"
_IS_OF_MILESTONE: Final = "game_result.id IN game_milestone"
_ARE_EQUAL: Final = "MIN(wins) = MAX(wins) AND MIN(draws) = MAX(draws)"
"""Of a group of results with equally many games."""
_ITEM_IN_LOOP: Final = (
    f"CASE WHEN key GLOB '{LOOP_PREFIX}*.*@*' "
    "THEN substr(key, instr(key, '.'), instr(key, '@') - instr(key, '.')) ELSE key END"
)
"""A result's key without its loop and time. Loops with one seed play the same games under it (``repeats.py``)."""
_ALL_ARE_MARKED: Final = "UPDATE game_marked SET last_row = (SELECT IFNULL(MAX(id), 0) FROM game_result)"
_SELECT: Final = (
    "SELECT key, config, work_id, source, at_wall_ms, agents, wins, draws, losses, points, distinct_games, node, "
    f"is_gate, game_result.id, shared, void, point_sums, {_IS_OF_MILESTONE} {_JOINED} {_DETAIL} {_POINTS}"
)
_OF_VARIANT: Final = "variant = (SELECT id FROM game_variant WHERE config = ?)"


@dataclass(frozen=True, slots=True)
class Bucket:
    """The number of results in one hash bucket, and the sums of their hashes."""

    count: int
    digest: str
    """Leaves out the nodes, which ``nodes_digest`` covers."""
    nodes_digest: str

    def may_add_to(self, ours: Bucket | None) -> bool:
        """Whether another voter's bucket can have something that ``ours`` lacks."""
        return ours is None or self.digest != ours.digest or self.nodes_digest != ours.nodes_digest


class VoidGames(NamedTuple):
    """How many of a worker's ``games`` had no result."""

    node_id: str
    void: int
    games: int


class RepeatedMatch(NamedTuple):
    """Two agents whose items have ended alike beyond luck."""

    config: str
    equal: EqualResults
    last_wall_ms: int


class ResultTable:
    """Maintains the result tables inside the archive's transactions (``archive.store.DerivedTables``)."""

    def __init__(self, render_body: Callable[[bytes], WorkItem]) -> None:
        self._render_body = render_body

    def opened(self, connection: sqlite3.Connection) -> None:
        create(connection)
        _mark_older_milestones(connection)
        _migrate(connection)
        backfill(connection, self, FILLED, f"work_type IN {WORK_TYPES}")

    def stored(self, connection: sqlite3.Connection, rows: Sequence[ArchiveRow]) -> None:
        results = (
            result
            for row in rows
            if row.state in ("COMPLETED", "FAILED") and row.work_type in WORK_TYPES
            for result in results_of(self._render_body(row.body), row.finished_wall_ms, row.node_id)
        )
        add(connection, results)


def create(connection: sqlite3.Connection) -> None:
    """Create the tables, outside of a transaction."""
    connection.executescript(SCHEMA)


def _mark_older_milestones(connection: sqlite3.Connection) -> None:
    """Mark the milestones among the results that an earlier release has stored, which knew them by their ids."""
    connection.create_function("has_milestone_id", 1, ids.is_of_milestone)
    with connection:
        connection.execute("BEGIN IMMEDIATE")
        connection.execute(
            "INSERT INTO game_milestone SELECT id FROM game_result "
            "WHERE id > (SELECT last_row FROM game_marked) AND has_milestone_id(IFNULL(work_id, key))"
        )
        connection.execute(_ALL_ARE_MARKED)


def _migrate(connection: sqlite3.Connection) -> None:
    """Take over an earlier release's results. Those whose items are still archived then get their nodes from them."""
    if connection.execute("SELECT 1 FROM sqlite_master WHERE name = 'result'").fetchone() is None:
        return
    with connection:
        connection.execute("BEGIN IMMEDIATE")
        old = (GameResult.of_body(bytes(body)) for (body,) in connection.execute("SELECT body FROM result"))
        add(connection, filter(None, old))
        for table in OLD_TABLES:
            connection.execute(f"DROP TABLE IF EXISTS {table}")
        connection.execute("DELETE FROM meta WHERE name IN ('results_version', ?)", (FILLED,))


def add(connection: sqlite3.Connection, results: Iterable[GameResult]) -> int:
    """Insert results and return the number of new ones. Of two with one key, the lower ``precedence`` wins."""
    writer = _Writer(connection)
    new = sum(map(writer.add, results))
    writer.finish()
    return new


class _Writer:
    """Inserts results in one transaction. It writes the totals once, because an import brings thousands."""

    def __init__(self, connection: sqlite3.Connection) -> None:
        self._connection = connection
        self._variant_number = cache(partial(_variant_number, connection))
        self._pairing_number = cache(partial(_pairing_number, connection))
        self._rated = defaultdict[str, int](int)
        self._replaced = defaultdict[str, int](int)
        """By variant, like ``_rated``. These counters invalidate its cached ratings."""
        self._counts = defaultdict[int, int](int)
        self._digests = defaultdict[int, int](int)
        self._nodes_digests = defaultdict[int, int](int)
        """By hash bucket, like the two before. They are sums, so they do not depend on the order of insertion."""

    def add(self, result: GameResult) -> bool:
        """Return whether the table has changed."""
        connection, bucket = self._connection, result.bucket
        if not self._insert(result, bucket, "IGNORE"):
            known = find(connection, result.key)
            assert known is not None
            if known == result or known.precedence <= result.precedence:
                return False
            self._replaced[known.config] += 1
            self._count(known, bucket, -1)
            row = "(SELECT id FROM game_result WHERE bucket = ? AND key = ?)"
            connection.execute(f"DELETE FROM game_detail WHERE result = {row}", (bucket, result.key))
            connection.execute(f"DELETE FROM game_points WHERE summed = {row}", (bucket, result.key))
            connection.execute(f"DELETE FROM game_milestone WHERE marked = {row}", (bucket, result.key))
            self._insert(result, bucket, "REPLACE")
        if result.shared or result.void:
            detail = " ".join(map(str, result.shared)) or None, result.void
            connection.execute("INSERT OR REPLACE INTO game_detail VALUES (last_insert_rowid(), ?, ?)", detail)
        if result.point_sums.rounds:
            # A row of game_detail has its result's rowid, so the last rowid is that in either case.
            sums = json.dumps(result.point_sums.stored(), separators=(",", ":"))
            connection.execute("INSERT OR REPLACE INTO game_points VALUES (last_insert_rowid(), ?)", (sums,))
        if result.is_of_milestone:
            connection.execute("INSERT OR REPLACE INTO game_milestone VALUES (last_insert_rowid())")
        self._rated[result.config] += result.is_rated or result.is_control
        self._count(result, bucket, 1)
        return True

    def _insert(self, result: GameResult, bucket: int, on_conflict: Literal["IGNORE", "REPLACE"]) -> bool:
        variant = self._variant_number(result.config)
        pairing = self._pairing_number(result.config, result.agents, result.source, result.is_gate, result.is_rated)
        work_id = None if result.work_id == result.key.partition("@")[0] else result.work_id
        points = None if result.points is None else json.dumps(result.points, separators=(",", ":"))
        cursor = self._connection.execute(
            f"INSERT OR {on_conflict} INTO game_result VALUES (NULL, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)",
            (bucket, result.key, variant, pairing, result.at_wall_ms, work_id, result.node,
             *(result.counts or (None, None, None)), result.distinct, points),
        )  # fmt: skip
        return cursor.rowcount > 0

    def _count(self, result: GameResult, bucket: int, sign: int) -> None:
        digest, nodes_digest = _hashes(result)
        self._counts[bucket] += sign
        self._digests[bucket] += sign * digest
        self._nodes_digests[bucket] += sign * nodes_digest

    def finish(self) -> None:
        if self._counts:
            self._connection.execute(_ALL_ARE_MARKED)
        for config in {*self._rated, *self._replaced}:
            sql = "UPDATE game_variant SET rated = rated + ?, replaced = replaced + ? WHERE config = ?"
            self._connection.execute(sql, (self._rated[config], self._replaced[config], config))
        sql = f"SELECT * FROM game_bucket WHERE bucket IN ({','.join(map(str, self._counts))})"
        for bucket, count, digest, nodes_digest in self._connection.execute(sql).fetchall():
            self._counts[bucket] += count
            self._digests[bucket] += int(digest, 16)
            self._nodes_digests[bucket] += int(nodes_digest, 16)
        rows = (
            (bucket, count, _digest_text(self._digests[bucket]), _digest_text(self._nodes_digests[bucket]))
            for bucket, count in self._counts.items()
        )
        self._connection.executemany("INSERT OR REPLACE INTO game_bucket VALUES (?, ?, ?, ?)", rows)


def _digest_text(total: int) -> str:
    return f"{total % DIGEST_MOD:064x}"


def _variant_number(connection: sqlite3.Connection, config: str) -> int:
    connection.execute("INSERT OR IGNORE INTO game_variant VALUES (NULL, ?, 0, 0)", (config,))
    return int(connection.execute("SELECT id FROM game_variant WHERE config = ?", (config,)).fetchone()[0])


def _pairing_number(
    connection: sqlite3.Connection, config: str, agents: tuple[str, ...], source: str, is_gate: bool, is_rated: bool
) -> int:
    names = config, _agents_column(agents), source, is_gate
    sql = "SELECT id FROM game_pairing WHERE config = ? AND agents = ? AND source = ? AND is_gate = ?"
    if (found := connection.execute(sql, names).fetchone()) is not None:
        return int(found[0])
    sql = "INSERT INTO game_pairing VALUES (NULL, ?, ?, ?, ?, ?)"
    return connection.execute(sql, (*names, is_rated)).lastrowid or 0


def _hashes(result: GameResult) -> tuple[int, int]:
    without_node = result if result.node is None else replace(result, node=None)
    return _hash(without_node.body()), _hash(f"{result.key} {result.node or ''}".encode())


def _hash(text: bytes) -> int:
    return int.from_bytes(hashlib.sha256(text).digest(), "big")


def buckets(connection: sqlite3.Connection) -> dict[int, Bucket]:
    return {number: Bucket(*rest) for number, *rest in connection.execute("SELECT * FROM game_bucket")}


def digest_of(found: Mapping[int, Bucket]) -> str:
    """Return one hash of all results. It is equal on nodes that hold the same results."""
    text = "".join(f"{number}:{each.digest}\n" for number, each in sorted(found.items()) if each.count)
    return hashlib.sha256(text.encode()).hexdigest()


def _read(connection: sqlite3.Connection, clauses: str, values: Sequence[Any]) -> list[tuple[GameResult, int]]:
    results = []
    for *row, shared, void, point_sums, of_milestone in connection.execute(f"{_SELECT} {clauses}", values).fetchall():
        key, config, work_id, source, at_ms, agents, wins, draws, losses, points, distinct, node, is_gate, rowid = row
        counts, points = ((wins, draws, losses), None) if points is None else (None, tuple(json.loads(points)))
        work_id = work_id or key.partition("@")[0]
        result = GameResult(key, config, work_id, source, at_ms, _agents_of(agents), counts, points, distinct, node)
        if shared or void:
            result = replace(result, shared=_shared_of(shared), void=void)
        if point_sums:
            result = replace(result, point_sums=_sums_of(point_sums, wins + draws + losses))
        results.append((result.with_gate(bool(is_gate)).with_milestone(bool(of_milestone)), rowid))
    return results


def _agents_column(agents: Sequence[str]) -> str:
    """Spaces separate the agents, so a tab stands for a space in a name. No name has a tab."""
    return " ".join(agent.replace(" ", "\t") for agent in agents)


def _agents_of(column: str) -> tuple[str, ...]:
    return tuple(agent.replace("\t", " ") for agent in column.split(" "))


def _shared_of(column: str | None) -> Shared:
    return tuple(map(int, (column or "").split()))


def _sums_of(joined: str, rounds: int) -> PointSums:
    """Return the total of some results' sums, which commas join. Each result has so many rounds."""
    return sum((PointSums.read(stored, rounds) for stored in json.loads(f"[{joined}]")), NO_POINTS)


def find(connection: sqlite3.Connection, key: str) -> GameResult | None:
    found = _read(connection, "WHERE bucket = ? AND key = ?", (GameResult.bucket_of(key), key))
    return found[0][0] if found else None


def work_ids(connection: sqlite3.Connection, config: str, keys: Iterable[str]) -> dict[str, str]:
    """Return the ``work_id`` of each of these results that the variant has, by key."""
    sql = f"SELECT work_id FROM game_result WHERE bucket = ? AND key = ? AND +{_OF_VARIANT}"
    rows = {key: connection.execute(sql, (GameResult.bucket_of(key), key, config)).fetchone() for key in keys}
    return {key: row[0] or key.partition("@")[0] for key, row in rows.items() if row is not None}


def recorded_agents(connection: sqlite3.Connection, config: str) -> set[str]:
    """Return the agents of a variant's games that were played elsewhere."""
    rows = connection.execute("SELECT agents FROM game_pairing WHERE config = ? AND source = ?", (config, RECORDED))
    return {agent for (agents,) in rows for agent in _agents_of(agents)}


def after(connection: sqlite3.Connection, rowid: int, limit: int) -> list[tuple[GameResult, int]]:
    """The results that arrived after ``rowid``, in that order, each with its own rowid."""
    return _read(connection, "WHERE game_result.id > ? ORDER BY game_result.id LIMIT ?", (rowid, limit))


def page(connection: sqlite3.Connection, bucket: int, key: str, limit: int) -> list[GameResult]:
    """A hash bucket's results after ``key``, in key order."""
    found = _read(connection, "WHERE bucket = ? AND key > ? ORDER BY key LIMIT ?", (bucket, key, limit))
    return [result for result, _ in found]


def newest(connection: sqlite3.Connection, config: str | None, cursor: str | None, limit: int) -> list[GameResult]:
    """Results, the newest first. Raises BadCursor."""
    at_ms, key = (WALL_MS_MAX + 1, "") if cursor is None else parse_cursor(cursor)
    where = "at_wall_ms <= ? AND (at_wall_ms < ? OR key < ?)" + ("" if config is None else f" AND {_OF_VARIANT}")
    values = (at_ms, at_ms, key, *(() if config is None else (config,)), limit)
    found = _read(connection, f"WHERE {where} ORDER BY at_wall_ms DESC, key DESC LIMIT ?", values)
    return [result for result, _ in found]


def configs(connection: sqlite3.Connection) -> list[str]:
    """The variants that have rated results."""
    # A rated result may have been replaced by an earlier, unrated result with the same key.
    sql = (
        "SELECT config FROM game_variant AS own WHERE rated > 0 AND EXISTS "
        f"(SELECT 1 {_JOINED} WHERE variant = own.id AND is_rated) ORDER BY config"
    )
    return [config for (config,) in connection.execute(sql)]


def version(connection: sqlite3.Connection, config: str) -> tuple[int, int]:
    """Return the counts of rated and of replaced results, which together identify the results of ``config``."""
    found = connection.execute("SELECT rated, replaced FROM game_variant WHERE config = ?", (config,)).fetchone()
    return (found[0], found[1]) if found else (0, 0)


def last_row(connection: sqlite3.Connection) -> int:
    return int(connection.execute("SELECT MAX(id) FROM game_result").fetchone()[0] or 0)


def covered(
    connection: sqlite3.Connection, config: str, rows: range, filters: Sequence[ResultFilter]
) -> list[dict[int, int]]:
    """For each filter, the games of the variant's results that it covers among these rowids, by rowid."""
    sql = (
        "SELECT game_result.id, IFNULL(wins + draws + losses, 1), key, work_id, agents, node, at_wall_ms "
        f"{_JOINED} WHERE game_result.id >= ? AND game_result.id < ? AND +{_OF_VARIANT}"
    )
    found = connection.execute(sql, (rows.start, rows.stop, config)).fetchall() if any(filters) else []
    return [
        {
            rowid: games
            for rowid, games, key, work_id, agents, node, at_ms in (found if one else ())
            if one.covers(work_id or key.partition("@")[0], _agents_of(agents), node, at_ms)
        }
        for one in filters
    ]


def read_seeds(connection: sqlite3.Connection, config: str, rows: range, seeds: LoopSeeds) -> None:
    """Add to ``seeds`` the loops that have results of a variant among these rowids."""
    sql = (
        "SELECT DISTINCT substr(key, 1, instr(key, '.') - 1) FROM game_result "
        f"WHERE id >= ? AND id < ? AND +{_OF_VARIANT} AND +key GLOB '{LOOP_PREFIX}*.*'"
    )
    loop_ids = [loop_id for (loop_id,) in connection.execute(sql, (rows.start, rows.stop, config))]
    seeds.add(connection, loop_ids)


def summed(
    connection: sqlite3.Connection,
    config: str,
    rows: range,
    set_aside: Mapping[str, int],
    excluded: ResultFilter,
    repeats: Repeats | None = None,
) -> list[Summed]:
    """Add up a variant's rated results and controls among these rowids, unless set aside, excluded or repeats."""
    left_out = ",".join(map(str, covered(connection, config, rows, [excluded])[0]))
    # The plus makes SQLite use the range of rowids.
    counted = f"id >= ? AND id < ? AND +{_OF_VARIANT} AND at_wall_ms < {_since(set_aside)} AND id NOT IN ({left_out})"
    if repeats is not None and repeats.are_possible:
        sql = f"SELECT id, key, pairing, wins, draws, losses, points FROM game_result WHERE {counted}"
        repeated = repeats.among(connection.execute(sql, (rows.start, rows.stop, config)))
        counted += f" AND id NOT IN ({','.join(map(str, repeated))})"
    sums = (
        "SELECT pairing, MIN(at_wall_ms) AS first_ms, COUNT(*) AS results, SUM(wins) AS won, SUM(draws) AS drawn, "
        "SUM(losses) AS lost, distinct_games, points, shared, TOTAL(void) AS void_games, "
        f"{_IS_OF_MILESTONE} AS of_milestone, group_concat(point_sums) AS all_sums, {_ARE_EQUAL} AS are_equal "
        f"FROM game_result {_DETAIL} {_POINTS} WHERE {counted} "
        "GROUP BY pairing, wins + draws + losses, distinct_games, points, shared, of_milestone"
    )
    sql = (
        "SELECT agents, is_gate, first_ms, results, won, drawn, lost, distinct_games, points, shared, void_games, "
        f"of_milestone, all_sums, source, are_equal FROM ({sums}) CROSS JOIN game_pairing ON game_pairing.id = pairing "
        "WHERE is_rated OR points IS NULL"
    )
    return [_summed_of(config, row) for row in connection.execute(sql, (rows.start, rows.stop, config)).fetchall()]


def _summed_of(config: str, row: Sequence[Any]) -> Summed:
    agents, is_gate, first_ms, results, won, drawn, lost, *details = row
    distinct, points, shared, void, of_milestone, all_sums, source, are_equal = details
    counts = won, drawn, lost
    is_of_match = source == "evaluation" and not points
    return Summed(
        config=config,
        agents=_agents_of(agents),
        is_gate=bool(is_gate),
        first_wall_ms=first_ms,
        results=results,
        counts=None if points else counts,
        points=tuple(json.loads(points)) if points else None,
        distinct=distinct,
        shared=_shared_of(shared),
        void=int(void),
        is_of_milestone=bool(of_milestone),
        point_sums=_sums_of(all_sums, sum(counts) // results) if all_sums else NO_POINTS,
        equal=_equal_of(counts, results, are_equal=are_equal) if is_of_match else EqualResults(),
    )


def _equal_of(totals: Sequence[int], results: int, *, are_equal: bool) -> EqualResults:
    """``totals`` are the wins, draws and losses of so many results of one size."""
    if not are_equal:
        return EqualResults.differing(sum(totals) // results)
    return EqualResults.of([total // results for total in totals], results)


def repeated_matches(connection: sqlite3.Connection) -> list[RepeatedMatch]:
    """Those among the newest ``VOID_RESULTS`` results, oldest first."""
    sql = (
        f"SELECT pairing, config, MAX(at_wall_ms), COUNT(DISTINCT {_ITEM_IN_LOOP}), {_ARE_EQUAL}, "
        "MIN(wins), MIN(draws), MIN(losses) "
        f"{_JOINED} WHERE game_result.id > ? AND source = 'evaluation' AND is_rated "
        "GROUP BY pairing, wins + draws + losses ORDER BY wins + draws + losses"
    )
    rows = connection.execute(sql, (last_row(connection) - VOID_RESULTS,))
    of_largest_items = {
        pairing: RepeatedMatch(config, EqualResults.of(counts, items if are_equal else 0), last_wall_ms)
        for pairing, config, last_wall_ms, items, are_equal, *counts in rows
    }
    repeated = (match for match in of_largest_items.values() if match.equal.are_repeats(players_in(match.config)))
    return sorted(repeated, key=lambda match: match.last_wall_ms)


def _since(set_aside: Mapping[str, int]) -> str:
    """An expression for the time from which a row's node is set aside. SQLite may allow only 999 parameters."""
    cases = (f"WHEN CAST(X'{node.encode().hex()}' AS TEXT) THEN {since_ms:d}" for node, since_ms in set_aside.items())
    return f"CASE lower(node) {' '.join(cases)} ELSE {WALL_MS_MAX + 1} END" if set_aside else str(WALL_MS_MAX + 1)


def void_by_worker(connection: sqlite3.Connection, config: str | None) -> list[VoidGames]:
    """Each worker's games among the newest ``VOID_RESULTS`` results, those with the most void games first."""
    where = "" if config is None else f"AND +{_OF_VARIANT}"
    sql = (
        "SELECT node, IFNULL(SUM(void), 0) AS void_games, TOTAL(void) + TOTAL(IFNULL(wins + draws + losses, 1)) "
        f"FROM game_result {_DETAIL} WHERE id > ? AND node NOT NULL {where} "
        "GROUP BY lower(node) ORDER BY void_games DESC, node"
    )
    values = (last_row(connection) - VOID_RESULTS, *(() if config is None else (config,)))
    return [VoidGames(node, void, int(games)) for node, void, games in connection.execute(sql, values)]


def played_by(connection: sqlite3.Connection, node_id: str, since_wall_ms: int, rows: range) -> tuple[int, int]:
    """The rated results of one worker since a time among these rowids, and their games."""
    sql = (
        f"SELECT COUNT(*), TOTAL(IFNULL(wins + draws + losses, 1)) {_JOINED} WHERE game_result.id >= ? "
        "AND game_result.id < ? AND node = ? COLLATE NOCASE AND +at_wall_ms >= ? AND is_rated"
    )
    results, games = connection.execute(sql, (rows.start, rows.stop, node_id, since_wall_ms)).fetchone()
    return results, int(games)
