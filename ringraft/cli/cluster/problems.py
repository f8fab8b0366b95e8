"""Fetches the leader's list of problems for ``status`` and ``doctor``."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Any

from ringraft.base.problem_kinds import Kind
from ringraft.cli.support.reasons import readable
from ringraft.client import ApiError, ClientError
from ringraft.client.errors import OVERLOADED
from ringraft.client.files import Files

if TYPE_CHECKING:
    from ringraft.client import Client

LEADER_S = 2.0
UNCHECKED = {
    "code": "files_unchecked",
    "is_urgent": False,
    "detail": "the files are not checked yet",
    "fix": "wait, or run ringraft data check",
}


async def problems_of(client: Client, cluster: Mapping[str, Any]) -> Mapping[str, Any]:
    """``cluster`` is its ``/status``. Without a leader there is no list."""
    if not cluster["leader_id"]:
        return {"items": [], "total": 0}
    try:
        found = await client.problems(deadline_s=LEADER_S)
    except ClientError as error:
        if isinstance(error, ApiError) and error.problem.get("reason") == OVERLOADED:
            return {
                "items": [_row(Kind.OVERLOADED.value, "", "error", error.detail, "other problems are unknown")],
                "total": 1,
            }
        # The voters' rows and the problems of files stand in for the list.
        down = [one["node_id"] for one in cluster["voters"] if not one.get("alive", True)]
        items = [_row(Kind.VOTER_DOWN.value, name, "error", f"no answer from {name}", f"start {name}") for name in down]
        for one in await file_problems(client, cluster):
            items.append(_row(one["code"], "", "error" if one["is_urgent"] else "warning", one["detail"], one["fix"]))
        cause = f"the leader has not listed all problems: {error}"
        items.append(_row("list_incomplete", "", "warning", cause, "try again"))
        return {"items": sorted(items, key=lambda one: one["severity"] != "error"), "total": len(items)}
    return {"items": [one | {"cause": readable(one["cause"])} for one in found["items"]], "total": found["total"]}


def _row(kind: str, subject: str, severity: str, cause: str, fix: str) -> dict[str, Any]:
    return {"kind": kind, "subject": subject, "severity": severity, "since": None, "cause": cause, "fix": fix,
            "page": ""}  # fmt: skip


async def file_problems(client: Client, cluster: Mapping[str, Any]) -> list[Mapping[str, Any]]:
    """The part of the list that ``/sync/status`` has, in that route's form."""
    if cluster["leader_id"]:
        with suppress(ClientError):
            found = await Files(client, deadline_s=LEADER_S).status()
            return [*found.get("problems", ()), *([UNCHECKED] if found.get("awaits_check") else ())]
    return []
