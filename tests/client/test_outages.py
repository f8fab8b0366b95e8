"""Whatever waits goes on through an outage that ends any other call."""

import asyncio

import pytest
from aiohttp import web

from ringraft.client import ApiError, Client, Queue, Unreachable, batches, items, output
from ringraft.client.plans import Loops
from ringraft.client.records import Job
from tests.client.servers import problem, serving
from tests.waiting import until

TIMEOUT_S = 0.2


@pytest.fixture(autouse=True)
def short_polls(monkeypatch):
    for module, name in ((items, "LONG_POLL_S"), (output, "LONG_POLL_S"), (output, "POLL_S"), (batches, "POLL_S")):
        monkeypatch.setattr(module, name, 0.05)
    monkeypatch.setattr("ringraft.client.queue.LONG_POLL_S", 0.05)


class Node:
    """Answers once, has a fault until the client reconnects, and then has finished its work."""

    def __init__(self, fault):
        self.fault, self.told, self._has_answered = fault, [], False

    async def serve(self, request):
        if self._has_answered and not self.told:
            return await self.fault(request, self)
        is_done, self._has_answered = self._has_answered, True
        return web.json_response(self._answer(request, is_done))

    def _answer(self, request, is_done):
        state = "COMPLETED" if is_done else "RUNNING"
        if request.path.endswith("/output"):
            text = ("one\ntwo\n" if is_done else "one\n")[int(request.query["offset"]) :]
            end = int(request.query["offset"]) + len(text)
            page = {"attempt": 1, "attempts": 1, "node_id": "w1", "state": state}
            return page | {"text": text, "next_offset": end, "is_complete": is_done}
        if request.path == "/work/groups":
            return {"items": [{"by_state": {state: 1}}]}
        if request.path == "/loop/status":
            return {"state": "done" if is_done else "running"}
        if request.path == "/events":
            return {"items": [], "next": 1, "lost": is_done}
        return ITEM | {"state": state}


ITEM = {"work_id": "a", "work_type": "run", "config": {}, "attempt": 1, "max_attempts": 3}
ITEM |= dict.fromkeys(("lease", "progress", "result", "error", "finished_at")) | {"created_at": "2027-01-01T00:00:00Z"}


async def hanging_up(request, node=None):
    request.transport.close()
    return web.Response()


async def silent(request, node):
    await until(lambda: node.told)
    return await hanging_up(request, node)


async def leaderless(request, node):
    return problem(503, "no_leader")


async def wait(queue):
    return (await items.Items(queue.client).wait("a"))["state"] == "COMPLETED"


async def wait_all(queue):
    return [item.state for item in await queue.wait_all(Job("g", ("a",), is_array=False))] == ["COMPLETED"]


async def follow_logs(queue):
    return [text async for text in queue.follow_logs("a")] == ["one\n", "two\n"]


async def wait_for_loop(queue):
    return (await Loops(queue.client).wait("loop-1"))["state"] == "done"


async def events(queue):
    found = queue.events(since=0)
    event = await anext(found)
    await found.aclose()
    return event.type == "lost"


@pytest.mark.parametrize(
    ("waiter", "fault"),
    [
        *((waiter, hanging_up) for waiter in (wait, wait_all, follow_logs, wait_for_loop, events)),
        (wait, silent),
        (follow_logs, leaderless),
    ],
)
async def test_a_wait_outlasts_an_outage_and_says_so_once(waiter, fault):
    node = Node(fault)
    async with serving(node.serve) as address, Client([address], timeout_s=TIMEOUT_S) as client:
        client.waits.tell = node.told.append
        assert await waiter(Queue(client))
    assert [line.split()[0] for line in node.told] == ["reconnecting", "reconnected"]


async def test_only_the_users_limit_ends_a_wait_while_other_calls_give_up():
    node = Node(hanging_up)
    async with serving(node.serve) as address, Client([address], timeout_s=TIMEOUT_S) as client:
        client.waits.tell = lambda line: None
        await client.get("/work/item/a")
        waiting = asyncio.create_task(Queue(client).wait("a", wait_s=5 * TIMEOUT_S))
        with pytest.raises(Unreachable):
            await Queue(client).item("a")
        with pytest.raises(TimeoutError):
            await waiting


async def test_a_wait_at_an_address_that_has_never_answered_gives_up():
    async with serving(hanging_up) as address:
        async with Client([address], timeout_s=TIMEOUT_S) as client:
            with pytest.raises(Unreachable):
                await Queue(client).wait("a")


@pytest.mark.parametrize("exists", [True, False])
async def test_a_wait_believes_only_the_leader_that_its_item_is_unknown(exists):
    async def behind(request):
        is_known = exists and request.query.get("consistency") == "linearizable"
        return web.json_response(ITEM | {"state": "COMPLETED"}) if is_known else problem(404, "not_found")

    async with serving(behind) as address, Client([address]) as client:
        if exists:
            assert await wait(Queue(client))
        else:
            with pytest.raises(ApiError, match="not_found"):
                await wait(Queue(client))
