"""Runs item lifecycles (add, claim, complete) on ringraft, NATS JetStream and etcd, alternating on one machine.

    python -m bench.peers                                  ringraft's stream, nats-durable and etcd; about 2 minutes
    python -m bench.peers --peer nats --rounds 9 --json    NATS with its default of one sync every two minutes
    python -m bench.peers --peer nats-durable --row 8x100  one row: 8 in flight, 100 items per call

Each system has three replicas on loopback, and all are up at the same time. A round drives one after the other, so a
slow minute of the machine affects them all. A figure is the median of the rounds, and a ratio is the median of each
round's own ratio. ``nats-server`` (2.10 or later for ``nats-durable``) and ``etcd`` must be on the PATH, and
``pip install 'ringraft[bench]'`` installs the NATS client.

With one item in flight, each of its three writes is a log entry, and the entries cost most. With more, commands share
entries, and what remains is that every voter applies each one. ``pytest -s tests/test_write_cost.py`` lists the calls.
"""

from __future__ import annotations

import argparse
import asyncio
import base64
import json
import shutil
import statistics
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import aiohttp
import psutil

from bench.cluster import Cluster
from chaos.machine import machine_line
from ringraft import __version__
from ringraft.cli.demo.ports import LOCALHOST, free_ports
from ringraft.client import Client

REPLICAS = 3
START_S = 30.0
STOP_S = 5.0
WARM_UP_S = 0.5
CONFIG = {"board_type": "hex8", "num_players": 2, "payload": "x" * 150}
"""A 200-byte config once encoded."""
PAYLOAD = json.dumps(CONFIG).encode()
SCENARIOS = ((1, 1), (16, 1), (64, 1), (8, 100))
"""(in flight, items per call)."""

Call = Callable[[str, dict[str, object]], Awaitable[dict[str, object]]]
"""Sends one request. Takes the verb and the request body, and returns the response body."""

Lifecycle = Callable[[int, int], Awaitable[int]]
"""Takes the worker's number and the items per call, and returns the number of lifecycles done."""


async def one_lifecycle(call: Call, node_id: str) -> int:
    """Add, claim and complete one item; the claim may take any item of the queue."""
    await call("add", {"work_type": "bench", "config": CONFIG})
    claimed = await call("claim", {"node_id": node_id, "wait_s": 5})
    item = claimed["work"]
    assert isinstance(item, dict), f"nothing to claim although an add was acknowledged: {claimed}"
    await call("complete", {"work_id": item["work_id"], "token": item["lease"]["token"], "result": {"ok": 1}})
    return 1


async def batch_lifecycle(call: Call, node_id: str, per_call: int) -> int:
    """Add, claim and complete ``per_call`` items in batches. Claims repeat until that many were granted."""
    await call("add_batch", {"items": [{"work_type": "bench", "config": CONFIG}] * per_call})
    left = per_call
    while left:
        claimed = await call("claim", {"node_id": node_id, "max_items": min(left, 100), "wait_s": 5})
        items = claimed["items"]
        assert isinstance(items, list) and items, f"nothing to claim although an add was acknowledged: {claimed}"
        done = [{"work_id": i["work_id"], "token": i["lease"]["token"], "result": {"ok": 1}} for i in items]
        answer = await call("complete_batch", {"items": done})
        outcomes = answer["items"]
        assert isinstance(outcomes, list)
        assert all(o["status"] == "completed" for o in outcomes), outcomes
        left -= len(items)
    return per_call


@dataclass(frozen=True, slots=True)
class Contender:
    """A running replicated queue."""

    name: str
    version: str
    lifecycle: Lifecycle
    pids: Callable[[], list[int]]


@dataclass(frozen=True, slots=True)
class Round:
    """One contender's figures in one round."""

    lifecycles_per_s: float
    server_cpu_ms: float
    client_cpu_ms: float


@asynccontextmanager
async def replicas(commands: list[list[str]], folder: Path) -> AsyncIterator[list[int]]:
    """Run server processes, each with a log file, until the block ends."""
    processes = []
    try:
        for number, command in enumerate(commands):
            with (folder / f"{number}.log").open("wb") as log:
                processes.append(await asyncio.create_subprocess_exec(*command, stdout=log, stderr=log))
        yield [process.pid for process in processes]
    finally:
        for process in processes:
            if process.returncode is None:
                process.terminate()
        for process in processes:
            try:
                async with asyncio.timeout(STOP_S):
                    await process.wait()
            except TimeoutError:
                process.kill()
                await process.wait()


def installed(program: str, package: str) -> str:
    """Return the path of a server's executable. Exits with an install hint if it is missing."""
    found = shutil.which(program)
    if found is None:
        sys.exit(f"{program} is not installed: apt-get install {package}")
    return found


# -- ringraft ----------------------------------------------------------------------------------------------------


@asynccontextmanager
async def ringraft(folder: Path) -> AsyncIterator[Contender]:
    async with Cluster(voters=REPLICAS) as cluster:
        leader = await cluster.wait_leader()
        async with Client([cluster.url(leader)], timeout_s=30) as client, client.stream() as stream:

            async def lifecycle(worker: int, per_call: int) -> int:
                if per_call == 1:
                    return await one_lifecycle(stream.call, f"bench{worker}")
                return await batch_lifecycle(stream.call, f"bench{worker}", per_call)

            yield Contender("ringraft", __version__, lifecycle, cluster.pids)


# -- NATS JetStream ------------------------------------------------------------------------------------------------


@asynccontextmanager
async def nats(folder: Path, name: str = "nats", more: str = "") -> AsyncIterator[Contender]:
    """A work-queue stream with three file replicas and a pull consumer. ``more`` adds JetStream settings.

    A batch is published asynchronously and all confirmations are awaited together. Its acknowledgements are
    pipelined too, and only the last one waits for the server.
    """
    program = installed("nats-server", "nats-server")
    try:
        import nats as client
        from nats.js.api import AckPolicy, ConsumerConfig, RetentionPolicy, StorageType
    except ModuleNotFoundError:
        sys.exit("the client for NATS is not installed: pip install 'ringraft[bench]'")
    ports = free_ports(2 * REPLICAS)
    clients, routes = ports[:REPLICAS], ports[REPLICAS:]
    peers = ",".join(f"nats://{LOCALHOST}:{port}" for port in routes)
    configs = [folder / f"n{n}.conf" for n in range(REPLICAS)]
    for n, config in enumerate(configs):
        config.write_text(f'jetstream {{ store_dir: "{folder / f"n{n}"}"{more} }}\n')
    commands = [
        [program, "-c", str(configs[n]), "-a", LOCALHOST, "-p", str(clients[n]), "-n", f"n{n}",
         "--cluster", f"nats://{LOCALHOST}:{routes[n]}", "--cluster_name", "bench", "--routes", peers]
        for n in range(REPLICAS)
    ]  # fmt: skip
    async with replicas(commands, folder) as pids, AsyncExitStack() as stack:
        urls = [f"nats://{LOCALHOST}:{port}" for port in clients]

        async def connected(url: str) -> Any:
            connection = await client.connect(url, connect_timeout=2, allow_reconnect=False, error_cb=quiet)
            stack.push_async_callback(connection.close)
            return connection

        async def stream_made() -> Any:
            jetstream = (await connected(urls[0])).jetstream()
            return await jetstream.add_stream(
                name="work", subjects=["work"], num_replicas=REPLICAS,
                storage=StorageType.FILE, retention=RetentionPolicy.WORK_QUEUE,
            )  # fmt: skip

        made = await retried(stream_made)
        # Like ringraft's client, this one connects to the leader.
        leader = int(made.cluster.leader.removeprefix("n"))
        connection = await connected(urls[leader])
        jetstream = connection.jetstream(timeout=START_S)
        await jetstream.add_consumer(
            "work", ConsumerConfig(durable_name="workers", ack_policy=AckPolicy.EXPLICIT, max_ack_pending=100_000)
        )
        pulls: dict[int, Any] = {}

        async def lifecycle(worker: int, per_call: int) -> int:
            pull = pulls.get(worker)
            if pull is None:
                pull = pulls[worker] = await jetstream.pull_subscribe_bind("workers", stream="work")
            await asyncio.gather(*[await jetstream.publish_async("work", PAYLOAD) for _ in range(per_call)])
            left = per_call
            while left:
                messages = await pull.fetch(left, timeout=START_S)
                for message in messages[:-1]:
                    await message.ack()
                await messages[-1].ack_sync(timeout=START_S)
                left -= len(messages)
            return per_call

        version = connection.connected_server_version
        yield Contender(name, f"{version.major}.{version.minor}.{version.patch}", lifecycle, lambda: pids)


def nats_durable(folder: Path) -> AbstractAsyncContextManager[Contender]:
    """NATS with ``sync_interval: always``."""
    return nats(folder, "nats-durable", ", sync_interval: always")


async def quiet(error: Exception) -> None:
    """Ignore the client's errors while the servers start; ``retried`` tries again."""


# -- etcd ------------------------------------------------------------------------------------------------------


@asynccontextmanager
async def etcd(folder: Path) -> AsyncIterator[Contender]:
    """Items as keys, moved by transactions over etcd's JSON gateway. etcd syncs every write.

    etcd has no claim, so each worker takes its own items and never conflicts with another, which favours etcd. The
    gateway costs etcd more than gRPC would.
    """
    program = installed("etcd", "etcd-server")
    ports = free_ports(2 * REPLICAS)
    clients, peers = ports[:REPLICAS], ports[REPLICAS:]
    members = ",".join(f"n{n}=http://{LOCALHOST}:{peers[n]}" for n in range(REPLICAS))
    commands = []
    for n in range(REPLICAS):
        url, peer = f"http://{LOCALHOST}:{clients[n]}", f"http://{LOCALHOST}:{peers[n]}"
        commands.append(
            [program, "--name", f"n{n}", "--data-dir", str(folder / f"n{n}"), "--initial-cluster", members,
             "--listen-client-urls", url, "--advertise-client-urls", url,
             "--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer]
        )  # fmt: skip
    async with replicas(commands, folder) as pids, aiohttp.ClientSession() as session:
        urls = [f"http://{LOCALHOST}:{port}" for port in clients]

        async def call(url: str, path: str, body: dict[str, Any]) -> dict[str, Any]:
            async with session.post(f"{url}/v3/{path}", json=body) as answer:
                answer.raise_for_status()
                found: dict[str, Any] = await answer.json()
                return found

        async def leader_url() -> str:
            for url in urls:
                status = await call(url, "maintenance/status", {})
                if status.get("leader") == status["header"]["member_id"]:
                    return url
            raise ConnectionError("etcd has no leader yet")

        leader = await retried(leader_url)
        numbers = iter(range(1 << 62))

        async def lifecycle(worker: int, per_call: int) -> int:
            await etcd_lifecycle(lambda path, body: call(leader, path, body), worker, per_call, numbers)
            return per_call

        yield Contender("etcd", (await call(leader, "maintenance/status", {}))["version"], lifecycle, lambda: pids)


async def etcd_lifecycle(call: Any, worker: int, per_call: int, numbers: Any) -> None:
    """Add, claim and complete ``per_call`` items in etcd, with one transaction for each step."""
    value = base64.b64encode(PAYLOAD).decode()
    ready, taken, done = (f"{state}/{worker}/" for state in ("ready", "taken", "done"))

    def moved(names: list[str], source: str, target: str) -> dict[str, Any]:
        return {
            "compare": [
                {"target": "CREATE", "result": "GREATER", "key": key(source + name), "create_revision": 0}
                for name in names
            ],
            "success": [{"request_delete_range": {"key": key(source + name)}} for name in names]
            + [{"request_put": {"key": key(target + name), "value": value}} for name in names],
        }

    # A transaction has at most 128 operations by default, and moving an item takes two.
    for start in range(0, per_call, 60):
        names = [f"{next(numbers):016d}" for _ in range(min(60, per_call - start))]
        puts = [{"request_put": {"key": key(ready + name), "value": value}} for name in names]
        await call("kv/txn", {"success": puts})
        found = await call("kv/range", {"key": key(ready), "range_end": key(ready + "~"), "limit": len(names)})
        held = [base64.b64decode(one["key"]).decode().removeprefix(ready) for one in found["kvs"]]
        for source, target in ((ready, taken), (taken, done)):
            answer = await call("kv/txn", moved(held, source, target))
            assert answer.get("succeeded"), answer


def key(name: str) -> str:
    return base64.b64encode(name.encode()).decode()


# -- the comparison ----------------------------------------------------------------------------------------------------


async def retried(attempt: Callable[[], Awaitable[Any]]) -> Any:
    """Retry ``attempt`` until the starting cluster is ready, and return its result."""
    stop_at = time.monotonic() + START_S
    while True:
        try:
            return await attempt()
        except Exception as error:
            # Each client raises its own exception types while its servers start.
            if time.monotonic() > stop_at:
                raise TimeoutError(f"the compared system was not ready within {START_S:g} s") from error
            await asyncio.sleep(0.2)


def cpu_s(pids: list[int]) -> float:
    """Return the CPU seconds that these processes have used."""
    return sum(sum(psutil.Process(pid).cpu_times()[:2]) for pid in pids)


async def drive(contender: Contender, in_flight: int, per_call: int, seconds: float) -> Round:
    """Run lifecycles with ``in_flight`` workers for ``seconds``, and return their rate and CPU cost."""
    finished = 0
    began, server_s, client_s = time.monotonic(), cpu_s(contender.pids()), time.process_time()
    stop_at = began + seconds

    async def work(worker: int) -> None:
        nonlocal finished
        while time.monotonic() < stop_at:
            done = await contender.lifecycle(worker, per_call)
            finished += done

    await asyncio.gather(*(work(worker) for worker in range(in_flight)))
    took = time.monotonic() - began
    server_s, client_s = cpu_s(contender.pids()) - server_s, time.process_time() - client_s
    return Round(finished / took, server_s / finished * 1000, client_s / finished * 1000)


CONTENDERS = {"nats": nats, "nats-durable": nats_durable, "etcd": etcd}


async def race(
    peers: list[str], scenarios: Sequence[tuple[int, int]], rounds: int, seconds: float
) -> list[dict[str, object]]:
    """Measure all systems alternately, and return one row per system and scenario."""
    rows: list[dict[str, object]] = []
    async with AsyncExitStack() as stack:
        contenders = []
        for entry in (ringraft, *(CONTENDERS[name] for name in peers)):
            folder = stack.enter_context(
                tempfile.TemporaryDirectory(prefix="ringraft-peer-", ignore_cleanup_errors=True)
            )
            contenders.append(await stack.enter_async_context(entry(Path(folder))))
        for in_flight, per_call in scenarios:
            results: dict[str, list[Round]] = {contender.name: [] for contender in contenders}
            for contender in contenders:
                await drive(contender, in_flight, per_call, WARM_UP_S)
            for number in range(rounds):
                for contender in contenders:
                    results[contender.name].append(await drive(contender, in_flight, per_call, seconds))
                rates = ", ".join(f"{name} {done[-1].lifecycles_per_s:,.0f}/s" for name, done in results.items())
                print(f"{in_flight} x {per_call}, round {number + 1}/{rounds}: {rates}", file=sys.stderr)
            rows.extend(row(one, in_flight, per_call, results) for one in contenders)
    return rows


def row(contender: Contender, in_flight: int, per_call: int, results: dict[str, list[Round]]) -> dict[str, object]:
    own = results[contender.name]
    ratios = [
        ours.lifecycles_per_s / result.lifecycles_per_s for ours, result in zip(results["ringraft"], own, strict=True)
    ]
    return {
        "contender": f"{contender.name} {contender.version}",
        "in_flight": in_flight,
        "per_call": per_call,
        "lifecycles_per_s": round(statistics.median(result.lifecycles_per_s for result in own)),
        "server_cpu_ms_per_lifecycle": round(statistics.median(result.server_cpu_ms for result in own), 3),
        "client_cpu_ms_per_lifecycle": round(statistics.median(result.client_cpu_ms for result in own), 3),
        "ringraft_is_times": round(statistics.median(ratios), 2),
    }


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    rows_by_name = {f"{in_flight}x{per_call}": (in_flight, per_call) for in_flight, per_call in SCENARIOS}
    parser.add_argument("--peer", action="append", choices=sorted(CONTENDERS), help="default: nats-durable and etcd")
    parser.add_argument("--row", action="append", choices=rows_by_name, help="in flight x items per call; default: all")
    parser.add_argument("--rounds", type=int, default=4, help="rounds per row (4)")
    parser.add_argument("--seconds", type=float, default=2.0, help="time for each system in each round (2)")
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    scenarios = [rows_by_name[name] for name in options.row or rows_by_name]
    rows = asyncio.run(race(options.peer or ["nats-durable", "etcd"], scenarios, options.rounds, options.seconds))
    if options.json:
        print(json.dumps({"machine": machine_line(), "rows": rows}, indent=2))
    else:
        print(machine_line())
        print("| " + " | ".join(rows[0]) + " |")
        print("|" + "---|" * len(rows[0]))
        for one in rows:
            print("| " + " | ".join(str(value) for value in one.values()) + " |")
    return 0


if __name__ == "__main__":
    sys.exit(main())
