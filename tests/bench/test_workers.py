"""Tests how ``bench.workers`` counts lost leases."""

from __future__ import annotations

from typing import Any

from bench.workers import Fleet
from ringraft.client import ApiError


class Voter:
    """A fake client that returns or raises the given results, one per renewal."""

    def __init__(self, *answers: Any) -> None:
        self._answers = list(answers)

    async def post(self, path: str, body: dict[str, Any]) -> Any:
        answer = self._answers.pop(0)
        if isinstance(answer, Exception):
            raise answer
        return {"leases": [{"ok": answer}]}


async def test_lost_lease_is_counted_once() -> None:
    fleet = Fleet(lease_s=0.003, run_s=3600)
    refused = ApiError(503, {"code": "unavailable"})
    voter = Voter(True, refused, True, False)
    assert not await fleet.hold(voter, "w1", {"work_id": "a", "token": 1}, 0.0)  # type: ignore[arg-type]
    assert dict(fleet.counts) == {"refused": 1, "lost": 1}
    assert len(fleet.used) == 3, "every renewal response records the elapsed fraction of the lease"
