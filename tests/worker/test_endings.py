"""Every way that a task can end, under ``ringraft-worker`` and the client library's ``Worker``, on a real cluster."""

import asyncio
import json
import re
import threading

import pytest

from ringraft.client import Client, Queue, SyncQueue, Worker
from tests.integration.cluster import Cluster, fresh
from tests.waiting import HANG_S
from tests.worker import endings
from tests.worker.kit import HERE

ATTEMPTS = 2
QUICK_RETRIES = ("--set", "queue.backoff_base_s=0.01", "--set", "queue.quarantine_nodes=100")


def done(result):
    return "COMPLETED", 0, result


def fails_once(error):
    return "FAILED", 1, error


def fails_each_time(error):
    return "FAILED", ATTEMPTS, error


TABLE = {
    "plain": done({"n": 1}),
    "number": done(0.5),
    "outcome": done({"loss": "NaN"}),
    "not_finite": done({"loss": "NaN", "range": ["-Infinity", "Infinity"]}),
    "numpy_values": done({
        "loss": 0.5, "half": "NaN", "steps": 3, "done": True, "wins": {"0": 2}, "policy": [[0.25, "Infinity"]],
        "zero_d": 7,
    }),
    "containers": done({"path": "/models/a.pt", "last": [1, 2], "seats": {"0": 2}}),
    "bad_progress": done({"n": 1}),
    "exit_0": done(None),
    "an_object": fails_once(r"^result\.metrics\[0\]\.model cannot be stored: it is of type object"),
    "raw_bytes": fails_once(r"^result\.weights cannot be stored: it is of type bytes"),
    "long_integer": fails_once(r"^result\.seed cannot be stored: .*as a string"),
    "half_surrogate": fails_once(r"^result\.name cannot be stored"),
    "many_keys": fails_once(r"^result\.visits cannot be stored: it has 1001 keys"),
    "cycle": fails_once(r"^result\.tree\.parent.*contains itself"),
    "large": fails_once(r"the (limit|maximum) is 65536.*largest: result\.history\.loss"),
    "huge_array": fails_once(r"^result\.weights cannot be stored: the array has 1000000000000 elements"),
    "bad_spawn": fails_once(r"^the cluster refused the result: .*/spawn/0"),
    "refuses": fails_once("^bad arguments: n must be even$"),
    "exit_64": fails_once("^exit code 64$"),
    "raises": fails_each_time("^ValueError: shapes differ$"),
    "raises_surrogate": fails_each_time(r"^ValueError: no file \?$"),
    "raises_unprintable": fails_each_time("^Odd: "),
    "exit_3": fails_each_time("^exit code 3$"),
    "exit_text": fails_each_time("^exit code 1: no data$"),
    "interrupt": fails_each_time("^KeyboardInterrupt"),
    "cancelled": fails_each_time("^CancelledError"),
    "stop_iteration": fails_each_time("StopIteration"),
    "generator_exit": fails_each_time("^GeneratorExit"),
    "no_message": fails_each_time("^AssertionError$"),
    "subtask_exits": fails_each_time("^exit code 3$"),
    "forgotten_subtask_exits": fails_once("^exit code 64"),
    "subtask_exits_0": done(None),
    "subtask_raises": fails_each_time("^ValueError: shapes differ$"),
    "subtask_never_starts": done({"n": 1}),
    "cancels_itself": fails_each_time("^CancelledError$"),
}  # fmt: skip
OWN_PROCESS = {
    "thread_lives": done({"n": 1}),
    "pool_thread_lives": done({"n": 1}),
    "subtask_lives": done({"n": 1}),
    "exit_hangs": done({"n": 1}),
    "exit_crashes": done({"n": 1}),
    "child_lives": fails_each_time("^ValueError: shapes differ$"),
    "exits_with_thread": fails_each_time("^exit code 3$"),
    "fork_returns": fails_each_time("^exit code 3$"),
    "realtime_signal": fails_each_time("^ended by signal 40$"),
}


@pytest.fixture(scope="module")
def url(tmp_path_factory):
    executors = {
        name: {"entry_point": f"endings:{name}", "environment": {"PYTHONPATH": str(HERE)}}
        for name in ("run", "run_async")
    }
    cluster = Cluster(tmp_path_factory.mktemp("endings"), *QUICK_RETRIES, voters=1)
    try:
        cluster.start().worker("w1", "--set", f"worker.executors={json.dumps(executors)}", "--set", "worker.slots=2")
        yield cluster.nodes["n1"].url
    finally:
        cluster.close()


async def check(queue, work_type, table):
    added = {name: await queue.add(work_type, {"ending": name}, max_attempts=ATTEMPTS) for name in table}
    for name, (state, spent, expected) in table.items():
        item = await queue.wait(added[name].work_id, wait_s=HANG_S)
        assert (name, item.state, item.attempt) == (name, state, spent), item.error
        assert item.result == expected if state == "COMPLETED" else re.search(expected, item.error), (name, item)


@pytest.mark.parametrize(
    ("work_type", "table"),
    [("run", OWN_PROCESS | TABLE), ("run_async", {name: TABLE[name] for name in ("not_finite", "exit_3")})],
    ids=["function", "async"],
)
async def test_ringraft_worker_handles_every_ending(url, work_type, table):
    async with Client([url]) as client:
        await check(Queue(client), work_type, table)


@pytest.mark.parametrize("function", [endings.run, endings.run_async], ids=["function", "async"])
async def test_client_library_worker_handles_every_ending_and_keeps_running(url, function):
    async with Client([url]) as client:
        work_type, worker = fresh(), Worker(client, node_id=fresh())
        worker.task(work_type)(function)
        running = asyncio.create_task(worker.run())
        try:
            await check(Queue(client), work_type, TABLE)
            assert not running.done()
        finally:
            running.cancel()
            await asyncio.wait({running})


async def test_cancelling_the_client_library_worker_spends_no_attempt(url):
    async with Client([url]) as client:
        queue, work_type, began = Queue(client), fresh(), asyncio.Event()
        worker = Worker(client, node_id=fresh())

        @worker.task(work_type)
        async def wait(work):
            began.set()
            await asyncio.Event().wait()

        added = await queue.add(work_type)
        running = asyncio.create_task(worker.run())
        await began.wait()
        running.cancel()
        await asyncio.wait({running})
        item = await queue.item(added.work_id)
        assert (item.state, item.attempt) == ("PENDING", 0)


async def test_client_library_worker_has_a_thread_for_each_slot(url):
    slots = 33  # An event loop's default thread pool has at most 32 threads.
    async with Client([url]) as client:
        queue, work_type, together = Queue(client), fresh(), threading.Barrier(slots, timeout=HANG_S)
        worker = Worker(client, node_id=fresh(), slots=slots)
        worker.task(work_type)(lambda work: together.wait())
        added = await queue.add_many(work_type, [{}] * slots, max_attempts=1)
        running = asyncio.create_task(worker.run())
        try:
            assert {(await queue.wait(one.work_id, wait_s=HANG_S)).result for one in added} == set(range(slots))
        finally:
            running.cancel()
            await asyncio.wait({running})


def test_claim_block_that_exits_or_sets_a_bad_result_fails_its_item(url):
    with SyncQueue([url]) as queue:
        work_type = fresh()
        exits = queue.add(work_type, max_attempts=1)
        with pytest.raises(SystemExit), queue.claim("w-block", [work_type]):
            raise SystemExit(3)
        assert queue.item(exits.work_id).error == "exit code 3"
        bad = queue.add(work_type)
        with pytest.raises(ValueError, match=r"result\.model"), queue.claim("w-block", [work_type]) as work:
            work.result = {"model": object()}
        assert queue.item(bad.work_id).state == "FAILED"
