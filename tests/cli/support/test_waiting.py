"""A command says on stderr what it is waiting for."""

import asyncio
import json
import threading

import pytest
from aiohttp import web

from ringraft.cli.support import waiting
from ringraft.client import Client
from ringraft.client.waits import Waits
from tests.client.servers import problem, serving
from tests.waiting import HANG_S


@pytest.fixture
def run_against(run_at, monkeypatch):
    """Run a command against a node that gives these answers in turn, each after the command has looked at its waits."""
    has_looked, newest_first = threading.Event(), Waits.newest_first

    def look(waits):
        has_looked.set()
        return newest_first(waits)

    def let_look():
        has_looked.clear()
        assert has_looked.wait(HANG_S)

    monkeypatch.setattr(Waits, "newest_first", look)
    monkeypatch.setattr(waiting, "LOOK_S", 0.01)

    async def run(answers, *words, notice_after_s=0.0):
        monkeypatch.setattr(waiting, "NOTICE_AFTER_S", notice_after_s)

        async def node(request):
            if "--json" not in words:
                await asyncio.to_thread(let_look)
            return answers.pop(0)

        async with serving(node) as address:
            return await asyncio.to_thread(run_at, address, *words)

    return run


def drained():
    return web.json_response({"node_id": "w1", "status": "drained"})


async def test_a_slow_answer_and_the_cause_of_a_retry_are_each_told_once(run_against):
    answers = [problem(503, "no_leader"), problem(503, "no_leader"), drained()]
    code, out, err = await run_against(answers, "node", "drain", "w1")
    assert (code, out) == (0, "")
    assert err.splitlines() == [
        "waiting for an answer to POST /admin/drain",
        "waiting, and trying again: it is no_leader",
        "w1 is drained",
    ]


@pytest.mark.parametrize(
    ("code", "told"), [("upgrading", "waiting, and trying again: it is upgrading\n"), ("no_leader", "")]
)
async def test_only_a_wait_for_an_upgrade_is_told_at_once(run_against, code, told):
    answers = [problem(503, code), drained()]
    _, _, err = await run_against(answers, "node", "drain", "w1", "--timeout", "600", notice_after_s=600)
    assert err == f"{told}w1 is drained\n"


async def test_with_json_a_scripts_stderr_is_still_one_document(run_against):
    answers = [problem(503, "upgrading", retry_after_s=0.1), problem(404, "not_found")]
    code, out, err = await run_against(answers, "node", "drain", "w1", "--json", "--timeout", "600")
    assert (code, out, json.loads(err)["code"]) == (4, "", "not_found")


async def test_a_long_poll_is_no_delay():
    async def node(request):
        (wait,) = client.waits.newest_first()
        return web.json_response(waiting._is_long(wait, wait.since_s + 30))

    async with serving(node) as address, Client([address]) as client:
        assert await client.get("/events", params={"wait_s": 30}, wait_s=30) is False
        assert await client.get("/work/compare", wait_s=30) is True


async def test_a_wait_for_a_lock_names_it(run_against):
    answers = [problem(409, "lease_held", expires_in_s=0.3), problem(403, "forbidden")]
    _, _, err = await run_against(answers, "lock", "acquire", "nightly", "--wait", "600")
    assert "waiting for the lock nightly\n" in err
