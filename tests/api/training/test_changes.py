"""The record of a run's changes of settings and code."""

from dataclasses import replace

import pytest

from ringraft.games.loop_settings import SETTINGS
from ringraft.state.cluster.decide import audit
from ringraft.state.training.decide import change
from ringraft.training.history.changes import changes_view, settings_at
from tests.api.finishing import ok
from tests.api.training import test_rollback
from tests.api.training.test_rollback import KEY, SIZES, TOY
from tests.api.training.test_safeguards import SUBMITTER
from tests.wording import Naming

run, add = test_rollback.run, test_rollback.add


@pytest.mark.parametrize("kind", ["endless", "with an end"])
@pytest.mark.parametrize(("gives_model", "first"), [(True, 3), (False, 2)])
async def test_a_change_begins_with_the_first_training_that_has_it(run, kind, gives_model, first):
    loop = (await run.start(kind))["id"]
    report = await run.report(await run.until_after(1, "training"))
    await run.post("/loop/set", id=loop, params={"width": 100})
    assert changes_view(run.tables, KEY)[0]["generation"] == 3
    await run.post("/work/complete", **report | ({} if gives_model else {"result": {"model": None}}))
    await run.until_after(3, "training")
    [found] = changes_view(run.tables, KEY)
    assert (found["generation"], found["settings"]) == (first, [{"name": "params.width", "old": 1, "new": 100}])
    assert [settings_at(run.tables, KEY, number)["params.width"] for number in (first - 1, first)] == [1, 100]
    assert (await run.get("/admin/audit"))["items"][0]["detail"] == Naming(loop, "params.width from 1 to 100")


async def test_other_code_and_the_next_loop_of_a_run_are_changes(run, add):
    loop = (await run.start("endless"))["id"]
    await add("other")
    await run.post("/games/toy/restore", version=1)
    await run.post("/loop/set", id=loop, params={"width": 1})
    await run.post("/loop/cancel", id=loop)
    await run.post("/loop/start", **TOY, **SIZES | {"num_games": 4})
    texts = ["the code from version 1 to 2", "the code from version 2 to 1", "num_games from 2 to 4"]
    assert [one["text"] for one in changes_view(run.tables, KEY)] == texts


async def test_a_setting_is_refused_while_a_voter_would_ignore_it(run, monkeypatch):
    loop = (await run.start("endless"))["id"]
    monkeypatch.setitem(SETTINGS, "on_plateau", replace(SETTINGS["on_plateau"], since=run.tables.version + 1))
    for path, body in (("/loop/set", {"id": loop}), ("/loop/start", TOY | {"name": "other"})):
        _, problem, *_ = await run.api.post(path, body | {"on_plateau": "pause"}, headers=SUBMITTER)
        assert (problem["code"], problem["detail"]) == ("upgrading", Naming("on_plateau", "upgrade"))


async def test_many_changes_are_bounded_and_leave_the_audit_trail_to_administrators(run, monkeypatch):
    monkeypatch.setattr(change, "CHANGES_MAX", 3)
    monkeypatch.setattr(audit, "AUDIT_MAX", 2)
    loop = (await run.start("endless"))["id"]
    for width in range(2, 8):
        await ok(run.api.post("/loop/set", {"id": loop, "params": {"width": width}}, headers=SUBMITTER))
    assert [one["settings"][0]["new"] for one in changes_view(run.tables, KEY)] == [5, 6, 7]
    assert [one.action for one in run.tables.audit.values()] == [
        "POST /games",
        "POST /loop/start",
        *["POST /loop/set"] * 2,
    ]
    await run.post("/loop/set", id=loop, params={"width": "x" * change.CHANGES_BYTES_MAX})
    assert len(changes_view(run.tables, KEY)) == 1


async def test_uploads_are_no_changes_of_a_finished_run_and_one_when_it_goes_on(run, add, monkeypatch):
    monkeypatch.setattr(change, "CHANGES_MAX", 3)
    loop = (await run.post("/loop/start", **TOY, **SIZES, generations=2, final_games=2))["id"]
    await run.post("/loop/set", id=loop, params={"width": 2})
    await add("while it runs")
    await run.until(lambda _: False)
    own = [(1, "params.width from 1 to 2"), (1, "the code from version 1 to 2")]
    await add("taken back")
    await run.post("/games/toy/restore", version=2)
    assert len(run.tables.run_changes[KEY].changes) == len(own)
    for number in range(3):
        await add(f"afterwards {number}")
        assert [(one["generation"], one["text"]) for one in changes_view(run.tables, KEY)] == own
    await run.post("/loop/start", **TOY, keep_settings=True)
    later = (3, "the code from version 2 to 6")
    assert [(one["generation"], one["text"]) for one in changes_view(run.tables, KEY)] == [*own, later]
