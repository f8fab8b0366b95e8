"""What ``pool try`` prints while it waits."""

import asyncio

from ringraft.cli.cluster import pool_trial
from tests.pools.world import POOL


def test_a_trial_says_once_why_its_machine_is_queued(monkeypatch, capsys):
    reasons = ["", "Insufficient cpu", "Insufficient cpu", "untolerated taint"]
    states = [*(("queued", reason) for reason in reasons), ("booting", "pulling the image"), ("running", "")]

    async def get(_pools, _name):
        state, detail = states.pop(0)
        machine = {"state": state, "detail": detail, "host": "", "price_per_hour": 0}
        return {"state": "active", "machines": [machine], "ended": [], "spend": 0, "problems": []}

    monkeypatch.setattr(pool_trial.Pools, "get", get)
    monkeypatch.setattr(pool_trial, "POLL_S", 0)
    trial = pool_trial.Trial(None, POOL, None, 60, any_image=False)
    asyncio.run(trial._until(lambda one: one["state"] == "running"))
    assert capsys.readouterr().err.splitlines() == ["queued: Insufficient cpu", "queued: untolerated taint"]
