"""The table that compares items: its columns, its order and its limits."""

from __future__ import annotations

import json
import time

import pytest

from ringraft.api.work import compare
from ringraft.api.work.output_sync import OUTPUT_SYNC
from ringraft.data.comparison import extremes
from ringraft.data.comparison import table as tables
from ringraft.data.output import Point, Position, Update
from ringraft.state.commands import Tick
from ringraft.state.model import Command
from tests.api.fake_node import ApiClient, one_node
from tests.api.finishing import archive, finish, ok


@pytest.fixture
async def api(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "data" / "p2p").mkdir(parents=True)
    async with one_node() as node, ApiClient(node) as api:
        yield api


async def sweep(api, *rows, group="g"):
    """Each row is a config and a result. A result that is an exception fails the item."""
    for number, (config, result) in enumerate(rows):
        ending = {"error": str(result)} if isinstance(result, Exception) else {"result": result}
        await finish(api, {"work_type": "t", "work_id": f"{group}{number}", "group": group, "config": config}, **ending)


async def report(api, work_id, *points, token=1, created_at=None):
    """Store the metrics of one attempt."""
    kinds = list(dict.fromkeys(frozenset(point) for point in points))
    numbered = [Point(n, kinds.index(frozenset(one)), n, json.dumps(one)) for n, one in enumerate(points)]
    update = Update(work_id, token, "w1", 0, Position(), Position(0, len(points)), b"", numbered, [1] * len(kinds))
    created_at = created_at or (await ok(api.get(f"/work/item/{work_id}")))["created_at"]
    sync = api.node.app[OUTPUT_SYNC]
    await sync.on_disk(sync.store.apply, [(update, created_at, time.time())])


async def table(api, **params):
    return await ok(api.get("/work/compare", params=params if "ids" in params else {"group": "g", **params}))


def column(found, name):
    return [row[name] for row in found["items"]]


def names(found):
    return [one["name"] for one in found["columns"]]


async def test_the_columns_are_the_parameters_that_vary_and_the_numbers_reported(api):
    await sweep(
        api,
        (
            {"data": "x", "opt": {"lr": 0.1}, "sizes": [1, 2]},
            {"loss": 2, "val": {"acc": 0.5}, "note": "hi", "ok": True},
        ),
        ({"data": "x", "opt": {"lr": 0.2}, "sizes": [1], "amp": True}, {"loss": "0.25", "curve": [1, 2]}),
    )
    found = await table(api, sort="loss")
    assert names(found) == ["opt.lr", "sizes", "amp", "loss", "ok", "val.acc"]
    assert found["items"][0] == {
        "work_id": "g1", "state": "COMPLETED", "opt.lr": 0.2, "sizes": "[1]", "amp": True, "loss": 0.25,
        "val.acc": None, "ok": None, "diverged": False, "error": None,
    }  # fmt: skip


async def test_failed_diverged_and_missing_rows_come_last_in_both_directions(api):
    results = [{"loss": "NaN"}, {"loss": 3}, Exception("boom\ntrace"), {"loss": "-Infinity"}, {}, {"loss": -1.5}]
    await sweep(api, *(({"n": number}, result) for number, result in enumerate(results)))
    await report(api, "g2", {"loss": -9})
    found = await table(api)
    assert (found["sort"], column(found, "loss")) == ("loss", [-1.5, 3, -9, "-Infinity", "NaN", None])
    assert column(await table(api, sort="-loss"), "loss") == [3, -1.5, -9, "-Infinity", "NaN", None]
    assert column(found, "diverged") == [False, False, False, True, True, False]
    assert (found["diverged"], found["by_state"]) == (2, {"COMPLETED": 5, "FAILED": 1})
    assert column(await table(api, state="FAILED"), "error") == ["boom"]
    assert column(await table(api, diverged="true", sort="-n"), "n") == [3, 0]
    page = await table(api, limit=2, cursor=1)
    assert (column(page, "loss"), page["total"], page["next_cursor"]) == ([3, -9], 6, "3")


async def test_a_column_of_mixed_types_sorts_numbers_before_text(api):
    values = ["b", "18446744073709551615", None, True, 0.5, "a", "inf"]
    await sweep(api, *(({"x": value}, {"seed": "9007199254740993"}) for value in values))
    found = await table(api, sort="x")
    assert column(found, "x") == [0.5, True, "18446744073709551615", "inf", "a", "b", None]
    assert set(column(found, "seed")) == {"9007199254740993"}


async def test_a_name_that_is_taken_gets_its_kind_and_an_echoed_parameter_is_one_column(api):
    await sweep(
        api,
        ({"lr": 0.1, "loss": "mse", "state": 1, "clip": "inf"}, {"lr": 0.10000000149, "loss": 2, "error": 0.3}),
        ({"lr": 0.2, "loss": "l1", "state": 2, "clip": "inf"}, {"lr": 0.2, "loss": 1, "clip": "Infinity"}),
    )
    await report(api, "g0", {"lr": 0.001})
    found = await table(api)
    assert names(found) == ["param.loss", "lr", "param.state", "result.error", "loss", "clip", "metric.lr"]
    assert (found["sort"], found["diverged"]) == ("loss", 0)
    assert column(await table(api, sort="-param.lr"), "lr") == [0.2, 0.1]
    status, problem, _ = await api.get("/work/compare?group=g&sort=-los")
    assert status == 422 and "did you mean loss?" in problem["detail"] and "param.loss, lr," in problem["detail"]


async def test_an_item_without_a_result_is_compared_by_its_last_metrics(api):
    await sweep(api, ({"n": 0}, {}), ({"n": 1}, {}), ({"n": 2}, {}))
    await report(api, "g0", {"step": 1, "loss": 5}, {"step": 1, "val_acc": 0.9}, {"step": 2, "loss": 4})
    await report(api, "g0", {"step": 3, "loss": 3}, token=2)
    await report(api, "g1", {"step": 1, "val_acc": 0.95}, {"step": 2, "loss": "NaN"})
    await report(api, "g2", {"val_acc": 1}, created_at="an earlier item with this id")
    found = await table(api)
    assert (found["sort"], found["metrics"]) == ("-val_acc", ["val_acc", "loss"])
    assert [(row["step"], row["loss"], row["val_acc"]) for row in found["items"]] == [
        (2, "NaN", 0.95), (3, 3, 0.9), (None, None, None),
    ]  # fmt: skip
    assert column(found, "diverged") == [True, False, False]


def losses(*values, start=1):
    return [{"step": step, "val": {"lös": value}} for step, value in enumerate(values, start)]


async def test_rows_are_ranked_by_the_lowest_or_the_highest_value_of_a_metric(api):
    await sweep(api, *(({"n": number}, {}) for number in range(5)))
    await report(api, "g0", *losses(1, 0.7, 0.6))
    await report(api, "g1", *losses(2, 0.2, 0.9), {"step": 3, "train": {"lös": -1}})
    await report(api, "g2", *losses(3, 0.4, "-Infinity", "NaN"))
    await report(api, "g3", *losses(1.5, 0.1, 9))
    await report(api, "g3", *losses(0.5, start=2), token=2)
    last = await table(api, sort="val.lös")
    assert column(last, "n") == [3, 0, 1, 2, 4] and "min.val.lös" not in names(last)
    found = await table(api, sort="min.val.lös")
    assert [(row["n"], row["min.val.lös"], row["max.val.lös"], row["val.lös"]) for row in found["items"]] == [
        (1, 0.2, 2, 0.9), (2, 0.4, 3, "NaN"), (3, 0.5, 1.5, 0.5), (0, 0.6, 1, 0.6), (4, None, None, None),
    ]  # fmt: skip
    assert (found["sort"], found["metrics"], found["diverged"]) == ("min.val.lös", last["metrics"], 1)
    assert column(await table(api, sort="-max.val.lös"), "n") == [2, 1, 3, 0, 4]
    assert await table(api, sort="val.lös") == last
    await report(api, "g0", *losses(0.05, start=4), token=2)
    assert column(await table(api, sort="min.val.lös"), "n") == [0, 1, 2, 3, 4]
    status, problem, _ = await api.get("/work/compare?group=g&sort=min.val.los")
    assert status == 422 and "did you mean min.val.lös?" in problem["detail"]


async def test_a_reported_name_is_not_taken_by_the_lowest_value_of_a_metric(api):
    await sweep(api, ({}, {"min": {"q": 7}}))
    await report(api, "g0", {"q": 1}, {"q": 2})
    found = await table(api, sort="extreme.min.q")
    assert (column(found, "min.q"), column(found, "extreme.min.q"), column(found, "max.q")) == ([7], [1], [2])


async def test_a_request_reads_a_limited_number_of_points_and_the_next_reads_on(api, monkeypatch):
    monkeypatch.setattr(extremes, "TABLE_POINTS_MAX", 4)
    monkeypatch.setattr(extremes, "CALL_POINTS_MAX", 1)
    await sweep(api, *(({"n": number}, {}) for number in range(3)))
    for number in range(3):
        await report(api, f"g{number}", {"loss": number}, {"loss": 9})
    found = await table(api, sort="min.loss")
    assert column(found, "min.loss") == [0, 1, None] and "rows without min.loss: 1" in found["notes"][0]
    found = await table(api, sort="min.loss")
    assert (column(found, "min.loss"), found["notes"]) == ([0, 1, 2], [])


async def test_one_attempt_is_shown_as_written_and_the_curve_without_repeated_steps(api):
    await sweep(api, ({}, {}))
    points = [*losses(3, 2, 1), *losses(5, start=2)]
    [attempt] = (await ok(api.get("/work/item/g0/attempts")))["items"]
    await report(api, "g0", *points, token=attempt["token"])
    assert (await ok(api.get("/work/item/g0/metrics")))["items"] == losses(3, 5)
    assert (await ok(api.get("/work/item/g0/metrics?attempt=1")))["items"] == points


async def test_retired_and_waiting_items_are_compared_together(api, monkeypatch):
    monkeypatch.setattr(compare, "BATCH_ITEMS", 2)
    await sweep(api, *(({"n": number}, {"score": number}) for number in range(3)))
    api.node.clock.advance_ms(30 * 86_400_000)
    api.node.cluster.append(Command(Tick()))
    assert len(api.node.replica.machine.tables.items) == 0
    await ok(api.post("/work/add", {"work_type": "u", "work_id": "Late", "group": "g", "config": {"n": 9}}))
    found = await table(api)
    assert (column(found, "work_id"), names(found)) == (["g2", "g1", "g0", "Late"], ["work_type", "n", "score"])
    assert column(await table(api, ids="late,g0"), "n") == [0, 9]
    assert names(await table(api, work_type="t")) == ["n", "score"]
    for query, status in (("group=nope", 404), ("ids=g0,nope", 404), ("", 404), ("group=g&ids=g0", 409)):
        assert (await api.get(f"/work/compare?{query}"))[0] == status
    monkeypatch.setattr(compare, "COMPARED_ROWS_MAX", 2)
    found = await table(api)
    assert column(found, "work_id") == ["g2", "Late"] and "newest 2 items" in found["notes"][0]


async def test_a_table_is_reused_only_until_an_item_or_its_metrics_change(api, monkeypatch):
    await sweep(api, ({"n": 0}, Exception("first")), ({"n": 1}, {"loss": 1}))
    await finish(api, {"work_type": "t", "work_id": "other"}, result={})
    await report(api, "g1", {"acc": 0.1})
    first = await table(api)
    with monkeypatch.context() as patch:
        patch.delattr(compare, "Builder")
        await report(api, "other", {"acc": 1})
        assert await table(api) == first
        assert column(await table(api, sort="n"), "n") == [0, 1]
    await report(api, "g1", {"acc": 0.2}, token=2)
    assert column(await table(api), "acc") == [0.2, None]
    await ok(api.post("/work/retry", {"work_id": "g0"}))
    token = (await ok(api.post("/work/claim", {"node_id": "w1"})))["work"]["lease"]["token"]
    api.node.clock.advance_ms(1000)
    await ok(api.post("/work/fail", {"work_id": "g0", "token": token, "error": "second", "retryable": False}))
    await archive(api.node)
    assert column(await table(api), "error") == [None, "second"]


async def test_too_many_columns_keep_the_objective_and_the_sorted_one(api, monkeypatch):
    monkeypatch.setattr(tables, "COLUMNS_MAX", 3)
    await sweep(api, *(({}, {f"m{k}": n for k in range(9)} | {"val_loss": -n}) for n in range(2)))
    found = await table(api)
    assert (names(found), found["sort"]) == (["m0", "m1", "m2", "val_loss"], "val_loss")
    assert "columns are left out" in found["notes"][0]
    assert column(await table(api, sort="-m8"), "m8") == [1, 0]
