"""The leader records outliers, and the scheduler, campaigns and the list of problems follow the record."""

import itertools
import random
from dataclasses import replace
from types import SimpleNamespace

import msgpack
import pytest

from ringraft.archive.row import render_body, to_row
from ringraft.archive.store import Archive
from ringraft.duties.duty import DutyContext
from ringraft.duties.outliers import Outliers
from ringraft.problems.outliers import of_outliers
from ringraft.state import commands as ops
from ringraft.state.training import outliers
from ringraft.state.training.outliers import set_aside
from ringraft.training.campaign_view import view
from ringraft.training.history.result_table import ResultTable
from ringraft.training.history.results import Results
from tests.duties.kit import LONG, Log, campaign
from tests.state.support import Queue, code, new_item, restored

MATCH = msgpack.packb({"board_type": "hex8", "candidate": "mcts-8", "opponent": "random"})
NODES = ("w1", "w2", "W3")


def workers(*nodes):
    queue = Queue(limits=LONG)
    for node in nodes:
        queue.done(ops.RegisterNode(node, 1, ("worker",), None, b"", (), "0.4.0"))
    return queue


def play(queue, node, wins):
    [item] = queue.claim(node, step_ms=1000)
    result = msgpack.packb({"wins": wins, "draws": 0, "losses": 20 - wins})
    queue.done(ops.Complete(item["work_id"], item["lease"]["token"], result))


class Leader:
    def __init__(self, archive, nodes):
        self.queue, self.archive, self.numbers, self.rng = workers(*nodes), archive, itertools.count(), random.Random(0)
        self.tables = self.queue.machine.tables
        self.results = Results(archive, set_aside=lambda: set_aside(self.tables))
        log = Log(self.queue)
        self.duty = Outliers(DutyContext(log, log, SimpleNamespace(), lambda: True), self.results)

    async def watch(self, group="g", **items):
        """Let each node play so many items, of which W3 loses all games. Return the problems."""
        for node in (node for node, count in items.items() for _ in range(count)):
            name = f"g.test.o0.{20 * next(self.numbers)}"
            self.queue.done(ops.Add(new_item(name, work_type="evaluation", config=MATCH, group=group)))
            play(self.queue, node, 0 if node == "W3" else sum(self.rng.random() < 2 / 3 for _ in range(20)))
            item = self.tables.items[name]
            await self.archive.store([to_row(item, self.queue.machine.pack(item))], [], 1)
        await self.duty.run()
        return list(of_outliers(self.tables, self.results.recent.suspects))

    async def rated_games(self):
        return (await self.results.leaderboard("hex8_2p"))[0].games


@pytest.fixture
async def leader(tmp_path):
    archive = Archive(tmp_path / "state.db", render_body=render_body, derived=(ResultTable(render_body),))
    await archive.open()
    found = Leader(archive, NODES)
    yield found
    found.results.close()
    await archive.close()


async def test_an_outlier_is_listed_and_leaves_the_ratings_until_it_is_trusted(leader):
    [problem] = await leader.watch(w1=6, w2=6, W3=4)
    assert (problem.kind, problem.subject) == ("worker_outlier", "W3") and "ringraft node ban W3" in problem.fix
    assert await leader.rated_games() == 240
    leader.queue.done(ops.DistrustNode("w3"))
    assert (await leader.watch(), await leader.rated_games()) == ([], 240)
    leader.queue.done(ops.TrustNode("w3"), step_ms=1000)
    assert (await leader.watch(w1=1), await leader.rated_games()) == ([], 340)
    assert [one.subject for one in await leader.watch(W3=4)] == ["W3"], "it is still watched"
    assert await leader.rated_games() == 340


async def test_items_that_are_only_named_alike_are_not_compared(leader):
    assert await leader.watch(group=None, w1=6, w2=6, W3=4) == []


async def test_two_workers_that_disagree_are_listed_and_both_count(leader):
    [problem] = await leader.watch(w1=10, W3=10)
    assert problem.kind == "workers_disagree" and "w1 and w3" in problem.cause
    assert (set_aside(leader.tables), await leader.rated_games()) == ({}, 400)
    assert [one.kind for one in await leader.watch(w2=4)] == ["worker_outlier"]


def test_an_outlier_gets_no_matches_but_other_work():
    queue = workers(*NODES)
    queue.done(ops.MarkOutlier("w3", 0, "why"))
    for work_type in ("evaluation", "tournament", "selfplay"):
        queue.done(ops.Add(new_item(work_type, work_type=work_type)))
    restored(queue)
    assert [item["work_id"] for item in queue.claim("W3", 5)] == ["selfplay"]
    queue.done(ops.TrustNode("W3"))
    assert len(queue.claim("W3", 5)) == 2
    assert code(queue.do(ops.MarkOutlier("w3", 0, "from a search that began before the trust"))) == "conflict"


def test_at_the_limit_of_records_a_trusted_worker_makes_room(monkeypatch):
    monkeypatch.setattr(outliers, "OUTLIERS_MAX", 2)
    queue = workers()
    assert [code(queue.do(ops.MarkOutlier(node, 0, ""))) for node in "abc"] == ["done", "done", "conflict"]
    queue.done(ops.TrustNode("a"))
    queue.done(ops.MarkOutlier("c", 0, ""))
    assert set(queue.machine.tables.outliers) == {"b", "c"}


def test_a_campaigns_sequential_test_leaves_out_distrusted_and_doubted_workers():
    queue = workers(*NODES)
    campaign(queue, "k", work_type="evaluation", sprt=(0, 50, 50_000, 50_000))

    def counted():
        found = view(queue.machine.tables, queue.machine.tables.campaigns["k"])
        return found["games"]["wins"], found["games"]["losses"], found["stop"]["sprt"]["decision"]

    for node, wins in [("w1", 13), ("w2", 14), ("W3", 0)] * 2:
        play(queue, node, wins)
    assert counted() == (54, 26, "better")
    queue.done(ops.DistrustNode("w3"))
    queue.done(ops.DistrustNode("w2"))
    restored(queue)
    assert counted() == (26, 14, "undecided")
    queue.done(ops.TrustNode("w2"))
    assert counted() == (54, 26, "better")


@pytest.mark.parametrize("nodes", [("w1",), ("w1", "w2")])
def test_an_item_waits_for_another_worker_than_the_avoided_one_only_while_that_makes_sense(nodes):
    queue = workers(*nodes)
    queue.done(ops.Add(new_item("i", avoided_nodes=("w1",))))
    restored(queue)
    if len(nodes) > 1:
        assert queue.claim("w1") == []
        for _ in range(2):
            queue.do(ops.Tick(), step_ms=30_000)
    assert [item["work_id"] for item in queue.claim("w1")] == ["i"]


def test_avoided_workers_do_not_take_the_shapes_beyond_their_limit():
    queue = workers("w1")
    queue.done(ops.Configure(replace(LONG, shapes_max=12)))
    queue.done(ops.AddBatch(tuple(new_item(avoided_nodes=(f"x{number}",)) for number in range(8))))
    queue.done(ops.AddBatch(tuple(new_item(avoided_nodes=(f"y{number}",)) for number in range(40))))
    assert 1 < len(queue.machine.tables.indexes.shapes) <= 12 and len(queue.claim("w1", 100)) == 48
