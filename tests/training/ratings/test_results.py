"""Game results and a voter's ratings, which must not depend on order, duplicates or restarts."""

from __future__ import annotations

import asyncio
import hashlib
import json
import random
import sqlite3
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from ringraft.archive.row import ArchiveRow
from ringraft.archive.store import Archive
from ringraft.training.history import result_table
from ringraft.training.history.result_table import ResultTable, digest_of
from ringraft.training.history.results import Results
from ringraft.training.ratings.results import GameResult, identity, model_of
from ringraft.training.requests.game_catalog import with_players
from ringraft.training.stages.results import result_of
from tests.breadth import examples
from tests.node.fakes import sealed
from tests.training.ratings.rating import rate

MODEL = "ab" * 32
agents = st.sampled_from(["random", "mcts-8", f"{MODEL}@32", "x", "y"])

ATTEMPT = {"node_id": "w1", "outcome": "completed", "reason": None}


@st.composite
def items(draw: st.DrawFn) -> dict[str, Any]:
    """Generate a finished item. Most have a game result, and some have none."""
    second, work_id = draw(st.integers(0, 9)), draw(st.sampled_from([f"i{n}" for n in range(9)]))
    kind = draw(st.sampled_from(["evaluation", "tournament", "elo_result", "selfplay"]))
    players = draw(st.sampled_from([2, 3]))
    seats = draw(st.lists(agents, min_size=players, max_size=players))
    counts = draw(st.tuples(*(st.integers(0, 5) for _ in range(3))))
    points = [float(each) for each in draw(st.lists(st.integers(0, 2), min_size=players, max_size=players))]
    board = "hex5" if players == 2 else "maedn3"
    item: dict[str, Any] = {
        "work_id": work_id,
        "work_type": kind,
        "state": draw(st.sampled_from(["COMPLETED", "COMPLETED", "FAILED"])),
        "group": None,
        "history": [ATTEMPT],
        "finished_at": f"2026-01-01T00:00:{second:02d}.000Z",
        "result": None,
    }
    if kind == "tournament":
        return item | {"config": {"board_type": board, "seats": seats}, "result": {"points": points}}
    if kind == "elo_result":
        where = f"{board}_{players}p"
        outcome = {"points": points} if players == 3 else {"counts": list(counts)}
        return item | {"config": {"config": where, "agents": seats, **outcome}}
    config = {"board_type": board, "candidate": seats[0], "opponent": seats[1]}
    return item | {"config": config, "result": dict(zip(("wins", "draws", "losses"), counts, strict=True))}


async def store_and_read(path: Path, batches: list[list[ArchiveRow]]) -> tuple[str, list[GameResult], dict[str, Any]]:
    """Store the batches with a restart before each. Return the archive's digest, results and leaderboards."""
    archive, results = None, None
    for batch in [*batches, []]:
        archive = Archive(path, render_body=json.loads, derived=(ResultTable(json.loads),))
        await archive.open()
        results = Results(archive)
        await archive.store(batch, [], 1)
        boards = {config: await results.leaderboard(config) for config in await results.configs()}
        digest = digest_of(await results.buckets())
        history, _ = await results.history(None, None, 1000)
        results.close()
        await archive.close()
    return digest, history, boards


@settings(max_examples=examples(25), deadline=None)
@given(known=st.lists(items(), max_size=12), rng=st.randoms(use_true_random=False))
def test_neither_order_nor_repeats_nor_restarts_matter(
    known: list[dict[str, Any]], rng: random.Random, tmp_path_factory: pytest.TempPathFactory
) -> None:
    rows = [sealed(item) for item in known]
    shuffled = [*rows, *rows]
    rng.shuffle(shuffled)
    half = len(shuffled) // 2
    folder = tmp_path_factory.mktemp("logs")
    at_once = asyncio.run(store_and_read(folder / "a.db", [rows]))
    in_parts = asyncio.run(store_and_read(folder / "b.db", [shuffled[:half], shuffled[half:]]))
    assert at_once == in_parts
    expected: dict[str, GameResult] = {}
    for item, row in zip(known, rows, strict=True):
        found = result_of(item, row.finished_wall_ms, row.node_id)
        if found is not None:
            other = expected.get(found.key, found)
            expected[found.key] = min(found, other, key=lambda one: (one.at_wall_ms, one.body()))
    assert {one.key: one for one in at_once[1]} == expected
    for config, board in at_once[2].items():
        assert board == rate(one for one in expected.values() if one.config == config).rows


async def test_result_table_is_rebuilt_from_the_archive(tmp_path: Path) -> None:
    item = {
        "work_id": "e1", "work_type": "evaluation", "state": "COMPLETED", "group": None, "history": [ATTEMPT],
        "finished_at": "2026-01-01T00:00:00.000Z", "result": {"wins": 3, "draws": 0, "losses": 1},
        "config": {"board_type": "hex5", "candidate": MODEL, "opponent": "random"},
    }  # fmt: skip
    before = Archive(tmp_path / "state.db", render_body=json.loads)
    await before.open()
    await before.store([sealed(item)], [], 1)
    await before.close()
    after = Archive(tmp_path / "state.db", render_body=json.loads, derived=(ResultTable(json.loads),))
    await after.open()
    results = Results(after)
    [found] = (await results.history(None, None, 10))[0]
    assert (found.agents, found.counts) == ((f"{MODEL}@32", "random"), (3, 0, 1))
    results.close()
    await after.close()


json_values = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(max_size=5),
    lambda inner: st.lists(inner, max_size=4) | st.dictionaries(st.text(max_size=5), inner, max_size=4),
    max_leaves=6,
)
FIELDS = ("board_type", "num_players", "candidate", "opponent", "seats", "points", "wins", "draws", "losses",
          "simulations", "config", "agents", "counts")  # fmt: skip


@settings(deadline=None)
@given(
    work_type=st.sampled_from(["evaluation", "tournament", "elo_result"]),
    config=st.dictionaries(st.sampled_from(FIELDS), json_values | st.sampled_from(["hex5", "hex5_2p", 2]), max_size=6),
    result=json_values | st.dictionaries(st.sampled_from(FIELDS), json_values, max_size=4),
)
def test_any_item_yields_a_valid_result_or_none(work_type: str, config: Any, result: Any) -> None:
    item = {"work_id": "a", "work_type": work_type, "state": "COMPLETED", "config": config, "result": result}
    found = result_of(item, 1)
    assert found is None or GameResult.of_body(found.body()) == found


@pytest.mark.parametrize("body", [b"", b"[]", b"{}", b"\xff", b'{"key": 1}', b"[" * 100_000])
def test_malformed_result_from_a_peer_is_rejected(body: bytes) -> None:
    assert GameResult.of_body(body) is None


@pytest.mark.parametrize("config", [{"board_type": "maedn", "num_players": 4}, {"board_type": "maedn4"}])
def test_ratings_use_the_scheduling_class_key(config: dict[str, Any]) -> None:
    item = {"work_id": "m", "work_type": "tournament", "state": "COMPLETED", "config": {**config, "seats": ["x"] * 4}}
    found = result_of({**item, "result": {"points": [3, 2, 1, 0]}}, 0)
    assert found is not None and found.config == with_players(None, config)[1] == "maedn4_4p"
    assert [with_players(None, each)[1] for each in ({"board_type": "go9"}, {}, {"board_type": 5})] == [
        "go9_2p",
        "",
        "",
    ]


def test_agent_identity_is_the_model_and_its_simulations() -> None:
    assert identity(MODEL, 32) == identity(f"{MODEL}@32", 64) == identity(MODEL.upper(), 32) == f"{MODEL}@32"
    assert identity(f"{MODEL}@16", 32) != identity(MODEL, 32)
    assert (identity("random", 32), identity("mcts-64", 32)) == ("random", "mcts-64")
    assert model_of(f"{MODEL}@16") == (MODEL, 16)
    assert model_of("mcts-64") == (None, None)


async def test_results_of_earlier_releases_are_kept_and_completed_from_their_items(tmp_path: Path) -> None:
    """One result has left the archive, and was not rated. The other lacks its node and its distinct games."""
    item = {
        "work_id": "e1", "work_type": "evaluation", "state": "COMPLETED", "group": None, "history": [ATTEMPT],
        "finished_at": "2026-01-01T00:00:00.000Z", "result": {"wins": 30, "draws": 0, "losses": 10, "distinct": 4},
        "config": {"board_type": "hex5", "candidate": MODEL, "opponent": "random"},
    }  # fmt: skip
    gone = GameResult("l.g1.judge.0@1", "maedn3_3p", "l.g1.judge.0", "evaluation", 1, ("a", "random"), (20, 0, 20))
    archive = Archive(tmp_path / "state.db", render_body=json.loads)
    await archive.open()
    await archive.store([sealed(item)], [], 1)
    await archive.close()
    with closing(sqlite3.connect(tmp_path / "state.db")) as old, old:
        old.executescript("CREATE TABLE result (key TEXT PRIMARY KEY, is_rated INTEGER, body BLOB)")
        for one in (gone, replace(result_of(item, sealed(item).finished_wall_ms), distinct=None)):
            old.execute("INSERT INTO result VALUES (?, ?, ?)", (one.key, one.players == 2, one.body()))
        old.execute("INSERT INTO meta VALUES ('results_version', 2)")
    _, history, boards = await store_and_read(tmp_path / "state.db", [[]])
    assert [(one.distinct, one.node) for one in history] == [(4, "w1"), (None, None)]
    assert (boards["hex5_2p"][0].games, boards["hex5_2p"][0].error > 300) == (40, True)
    assert (boards["maedn3_3p"][0].elo, boards["maedn3_3p"][0].is_provisional) == (pytest.approx(520.41), True)


def test_the_digest_leaves_out_the_node_and_a_second_one_shows_missing_nodes() -> None:
    whole = GameResult("e@1", "hex5_2p", "E", "evaluation", 1, ("a", "random"), (15, 0, 5), node="w1")
    sent = b'{"agents":["a","random"],"at_wall_ms":1,"config":"hex5_2p","counts":[15,0,5],"key":"e@1",'
    sent += b'"source":"evaluation","work_id":"E"}'
    with closing(sqlite3.connect(":memory:")) as connection:
        result_table.create(connection)
        result_table.add(connection, [GameResult.of_body(sent)])
        copied = result_table.buckets(connection)[whole.bucket]
        assert result_table.add(connection, [whole, GameResult.of_body(sent)]) == 1
        complete = result_table.buckets(connection)[whole.bucket]
        assert result_table.after(connection, 1, 10) == [(whole, 2)]
    assert (copied.count, copied.digest) == (complete.count, complete.digest) == (1, hashlib.sha256(sent).hexdigest())
    assert complete.may_add_to(copied) and not complete.may_add_to(complete)


async def test_the_ratings_leave_out_a_worker_from_a_time_on_and_take_it_back(tmp_path: Path) -> None:
    played = [
        GameResult(
            f"e{at}@{at}", "hex5_2p", f"e{at}", "evaluation", at, ("a", "random"), (wins, 0, 20 - wins), node=node
        )
        for at, (node, wins) in enumerate([("w1", 14), ("W'7", 15), ("W'7", 0), (None, 13), ("W'7", 1)])
    ]
    archive = Archive(tmp_path / "state.db", render_body=json.loads, derived=(ResultTable(json.loads),))
    await archive.open()
    set_aside: dict[str, int] = {}
    results = Results(archive, set_aside=lambda: dict(set_aside))
    await results.add(played)
    assert await results.leaderboard("hex5_2p") == rate(played).rows
    set_aside["w'7"] = 2
    assert await results.leaderboard("hex5_2p") == rate([*played[:2], played[3]]).rows
    assert (await results.played_by("w'7", 2), await results.played_by("w'7", 0)) == ((2, 40), (3, 60))
    set_aside.clear()
    assert await results.leaderboard("hex5_2p") == rate(played).rows
    results.close()
    await archive.close()
