"""Finishes items on an in-process node and copies them into its real archive."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from typing import Any

import pytest

from ringraft.archive.row import to_row
from ringraft.auth.principals import ADMIN
from ringraft.duties.controller import Controller
from ringraft.duties.duty import DutyContext
from ringraft.state.commands import Add
from ringraft.state.model import Command, Origin, Purpose
from ringraft.state.tables import Tables
from ringraft.state.training.loops import CONTROLLER_SINCE
from tests.api.fake_node import ApiClient, FakeNode


async def ok(request: Any) -> Any:
    status, body, _ = await request
    assert status == 200, body
    return body


async def finish(
    api: ApiClient, item: dict[str, Any], *, node_id: str = "w1", purpose: Purpose | None = None, **ending: Any
) -> None:
    """Add an item and end it a second later: ``error`` fails it, ``result`` and ``artifacts`` complete it."""
    if purpose is None:
        work_id = (await ok(api.post("/work/add", {"priority": 100, **item})))["work_id"]
    else:
        new = api.node.service.submission.new_item({"priority": 100, **item}, ADMIN, "", [])
        work_id = api.node.cluster.append(Command(Add(replace(new, origin=Origin("", 0, purpose))))).value["work_id"]
    claimed = (await ok(api.post("/work/claim", {"node_id": node_id, "work_types": [item["work_type"]]})))["work"]
    assert claimed["work_id"] == work_id
    api.node.clock.advance_ms(1000)
    body = {"work_id": work_id, "token": claimed["lease"]["token"], **ending}
    await ok(
        api.post("/work/fail", body | {"retryable": False}) if "error" in ending else api.post("/work/complete", body)
    )
    await archive(api.node)


async def archive(node: FakeNode) -> None:
    """Store the finished items in the archive, as a voter's archive backlog does."""
    machine = node.replica.machine
    items = list(machine.tables.items.values())
    final = [to_row(item, machine.pack(item)) for item in items if item.is_final]
    await node.real_archive.store(final, [item.spec.work_id for item in items if not item.is_final], machine.index)


async def control(node: FakeNode) -> None:
    """Run the leader's controller until no run needs anything."""
    controller = Controller(DutyContext(node.replica, node.consensus, node.clock, lambda: True))
    while node.replica.machine.tables.version >= CONTROLLER_SINCE and await controller.run_round():
        pass


@contextmanager
def as_release_4(tables: Tables) -> Iterator[None]:
    """Build up a state as that release left it: items have no origins, and workers compute a loop's steps."""
    newest, tables.version = tables.version, CONTROLLER_SINCE - 1
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("ringraft.state.encoding.versions.OLDEST_LIVE_VERSION", tables.version)
        patch.setattr("ringraft.api.training.loops.Origin", lambda *_: None)
        yield
    tables.version = newest


def purpose_of(item: dict[str, Any]) -> str | None:
    """Return an item's ``Purpose``, which the API gives in two fields."""
    origin = item.get("origin", {})
    return (
        {"rating": "milestone", "test": "final"}[origin["purpose"]]
        if "is_milestone" in origin
        else origin.get("purpose")
    )
