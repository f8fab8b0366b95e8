"""What a worker sends when the voters of a large cluster ask for less."""

import asyncio
from types import SimpleNamespace

import pytest

from ringraft.client.errors import Unreachable
from ringraft.worker.files.prefetch import prefetch_models
from ringraft.worker.leases import renewals
from tests.waiting import until


class Over(Exception):
    pass


@pytest.mark.parametrize(
    ("stretches", "failures", "expected"),
    [((3, 3), 0, [3, 6]), ((3, 1), 0, [1, 2, 3, 4, 5, 6, 7]), ((3,), 1, [3, 4, 7])],
)
async def test_renewals_follow_the_shortest_lease_and_a_failed_one_is_repeated(
    monkeypatch, stretches, failures, expected
):
    pauses, renewed = [], []

    async def pause(seconds):
        if len(pauses) == 7:
            raise Over
        pauses.append(seconds)

    async def renew(*arguments):
        renewed.append(len(pauses))
        if len(renewed) <= failures:
            raise Unreachable("no answer", "unknown")

    monkeypatch.setattr(renewals, "asyncio", SimpleNamespace(sleep=pause))
    monkeypatch.setattr(renewals, "_renew", renew)
    attempts = {token: SimpleNamespace(stretch=stretch) for token, stretch in enumerate(stretches)}
    node = SimpleNamespace(clock=SimpleNamespace(monotonic_s=lambda: 0), last_contact_s=0)
    with pytest.raises(Over):
        await renewals.renew_leases(attempts, node, None, every_s=10, orphan_s=3600)
    assert renewed == expected


async def test_the_models_are_listed_once_for_each_change_and_the_new_best_is_fetched():
    best, looks, listed, fetched = ["first"], [], [], []

    def tag():
        looks.append(best[-1])
        return best[-1]

    async def get(path):
        listed.append(best[-1])
        return {"items": [{"config": "hex8_2p", "model": best[-1], "trained": []}]}

    async def try_fetch(names):
        fetched.extend(names)

    cluster, staging = SimpleNamespace(get=get), SimpleNamespace(try_fetch=try_fetch)
    task = asyncio.create_task(prefetch_models(lambda: {"first": "item"}, cluster, staging, every_s=0.001, tag=tag))
    await until(lambda: looks.count("first") > 3)
    best.append("second")
    await until(lambda: looks.count("second") > 3)
    task.cancel()
    assert listed == fetched == ["first", "second"]
