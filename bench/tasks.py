"""Measures the overhead per item: no-op items on one worker, beside xargs, HyperQueue, Dask and Ray.

    python -m bench.tasks                                  with the peers of the extra ``bench-tasks``
    python -m bench.tasks --peers-python VENV/bin/python   with the peers of another virtual environment
    python -m bench.tasks --peer xargs --json

A command is ``/bin/true`` through ``ringraft run --array --wait``, timed from that command's start to its exit, and
also with a ``--workdir`` of ten small files. A program is ``/bin/true`` as a declared executor, and a function is an
empty Python function in a warm executor. Their rates count from the first submission until the caller has every result.
A generation is one of a default training loop whose stages only write a file or print a score. It is compared with the
time that xargs takes for as many commands.

ringraft runs three voters that sync every step, with default settings. The peers keep their tasks in the memory of one
process, and each of the first three rows shows their figure for ``/bin/true``. The systems run one after the other.

CPU time is the limit. A start is a fork of a small Python process, because the cheaper ``posix_spawn`` cannot set the
signal that kills a program with its worker, switch users or join a control group. The worker's largest costs are the
checks that let it reuse directories, the link in ``/tmp``, and the pipes. Each voter applies and archives every item.
"""

from __future__ import annotations

import argparse
import asyncio
import itertools
import json
import secrets
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import psutil
from rich.console import Console

from bench import task_peers
from bench.cluster import plan_nodes, run_command
from bench.task_peers import KINDS, PAUSE_S, PROGRAM, WARM_UP_ITEMS
from chaos.live.processes import Nodes
from chaos.machine import machine_line
from ringraft.client import Client

PEERS = ("xargs", "hyperqueue", "dask", "ray")
BATCH_ITEMS = 1000
ROUND_S_MAX = 300.0
HOW_TO_INSTALL = "The peers need the extra bench-tasks, here or in the environment of --peers-python."
EXECUTORS = {
    "program": {"command": [PROGRAM]},
    "function": {
        "entry_point": "task_peers:function",
        "warm": True,
        "environment": {"PYTHONPATH": str(Path(__file__).parent)},
    },
}
GAME = {
    "name": "empty",
    "selfplay": {"command": ["sh", "-c", "echo {seed} > {out}/games"]},
    "train": {"command": ["sh", "-c", "echo {seed} > {out}/model"]},
    "match": {"command": ["echo", '{{"wins": {num_games}, "draws": 0, "losses": 0}}']},
}
WORKDIR_FILES = 10
RATES = {
    "command": "commands a second",
    "workdir": "  with a --workdir",
    "program": "programs a second",
    "function": "functions a second",
}


class Driver:
    """Submits items to a ringraft cluster and collects their results."""

    def __init__(self, client: Client, directory: Path, target: tuple[str, ...]) -> None:
        """``target`` are the flags that point a command at the cluster."""
        self._client = client
        self._target = target
        self._groups = itertools.count()
        self._workdir = directory / "code"
        self._workdir.mkdir()
        (self._workdir / "game.yaml").write_text(json.dumps(GAME))
        for number in range(1, WORKDIR_FILES):
            (self._workdir / f"module{number}.py").write_text("pass\n" * 200)

    async def array(self, kind: str, count: int) -> float:
        """Return the seconds that ``ringraft run`` takes to add ``count`` items and wait for them."""
        workdir = ("--workdir", str(self._workdir)) if kind == "workdir" else ()
        begun_s = time.perf_counter()
        await run_command("run", *self._target, *workdir, "--array", f"1-{count}", "--wait", "--", PROGRAM)
        return time.perf_counter() - begun_s

    async def loop(self, generations: int) -> dict[str, float]:
        """Return the seconds and the items of one generation, from the command's start to its exit."""
        await run_command("game", "add", str(self._workdir), *self._target)
        begun_s = time.perf_counter()
        fields = ("board_type=empty", f"generations={generations}", "final_games=40")
        await run_command("loop", "start", *fields, "--wait", *self._target)
        took_s = time.perf_counter() - begun_s
        groups = (await self._client.get("/work/groups", params={"limit": BATCH_ITEMS}))["items"]
        items = sum(sum(one["by_state"].values()) for one in groups if one["group"].startswith("loop"))
        return {"s": took_s / generations, "items": items / generations}

    async def single(self, kind: str) -> float:
        """Return the seconds from adding one item until its result arrives."""
        await asyncio.sleep(PAUSE_S)
        begun_s = time.perf_counter()
        added = await self._client.post("/work/add", {"work_type": kind})
        await self._completed(added["work_id"])
        return time.perf_counter() - begun_s

    async def many(self, kind: str, count: int) -> float:
        """Return the seconds from adding ``count`` items until all their results have arrived."""
        begun_s, group, last = time.perf_counter(), f"g{next(self._groups)}", ""
        for first in range(0, count, BATCH_ITEMS):
            items = [{"work_type": kind, "group": group}] * min(BATCH_ITEMS, count - first)
            last = (await self._client.post("/work/add_batch", {"items": items}))["items"][-1]["work_id"]
        await self._completed(last)
        seen, params = 0, {"group": group, "limit": BATCH_ITEMS}
        while True:
            page = await self._client.get("/work/items", params=params)
            for item in page["items"]:
                if item["state"] != "COMPLETED":
                    await self._completed(item["work_id"])
            seen += len(page["items"])
            if page["next_cursor"] is None:
                assert seen == count, f"{seen} of {count} items were listed"
                return time.perf_counter() - begun_s
            params["cursor"] = page["next_cursor"]

    async def _completed(self, work_id: str) -> None:
        async with asyncio.timeout(ROUND_S_MAX):
            while True:
                item = await self._client.get(f"/work/item/{work_id}", params={"wait_s": 30}, wait_s=30)
                if item["finished_at"] is not None:
                    assert item["state"] == "COMPLETED", item
                    return


def cpu_s(cluster: Nodes) -> dict[str, float]:
    """The CPU time used so far by the voters, the worker, and the worker's descendants."""

    def used(process: psutil.Process) -> float:
        return float(sum(process.cpu_times()[:4]))

    worker = psutil.Process(cluster.workers[0].pid)
    return {
        "voters": sum(used(psutil.Process(node.pid)) for node in cluster.voters),
        "worker": used(worker),
        "programs": sum(map(used, worker.children(recursive=True))),
    }


async def measure_rate(
    cluster: Nodes, run_items: Callable[[int], Awaitable[float]], options: argparse.Namespace
) -> dict[str, Any]:
    await run_items(min(WARM_UP_ITEMS, options.items))
    before, count = cpu_s(cluster), options.items * options.rounds
    per_s = [options.items / await run_items(options.items) for _ in range(options.rounds)]
    cpu_ms = {name: 1000 * (used - before[name]) / count for name, used in cpu_s(cluster).items()}
    return {"per_s": per_s, "cpu_ms": cpu_ms}


async def measure_ringraft(directory: Path, options: argparse.Namespace) -> dict[str, Any]:
    found: dict[str, Any] = {}
    secret = directory / "secret"
    secret.touch(0o600)
    secret.write_text(token := secrets.token_hex(24))
    settings = {"slots": str(options.slots), "executors": json.dumps(EXECUTORS), "allow_code": "true"}
    cluster = plan_nodes(directory, 3, 1, secret, {f"worker.{name}": value for name, value in settings.items()})
    async with cluster.running():
        async with Client(cluster.urls, token=token, timeout_s=30) as client:
            driver = Driver(client, directory, ("--addr", ",".join(cluster.urls), "--token-file", str(secret)))
            for kind in options.only or (*RATES, "generation"):
                if kind == "generation":
                    found[kind] = await driver.loop(options.generations)
                elif kind in KINDS:
                    found[kind] = await measure_rate(cluster, partial(driver.many, kind), options)
                    found[kind]["single_s"] = [await driver.single(kind) for _ in range(options.singles)]
                else:
                    found[kind] = await measure_rate(cluster, partial(driver.array, kind), options)
    return found


def measure_xargs(options: argparse.Namespace) -> dict[str, Any]:
    def run_items(kind: str, count: int) -> None:
        command = ["xargs", f"-P{options.slots}", "-n1", PROGRAM]
        subprocess.run(command, input=b"x\n" * count, check=True, timeout=options.peer_limit_s / options.rounds)

    rounds = [task_peers.timed(run_items, "program", options.items) for _ in range(options.rounds)]
    return {"program": {"per_s": [options.items / took_s for took_s in rounds]}}


def measure_peer(peer: str, options: argparse.Namespace) -> dict[str, Any]:
    numbers = map(str, (options.slots, options.items, options.rounds, options.singles))
    command = [options.peers_python, "-P", task_peers.__file__, peer, *numbers]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as process:
        try:
            output, errors = process.communicate(timeout=options.peer_limit_s)
        except subprocess.TimeoutExpired:
            driver = psutil.Process(process.pid)
            for each in (*driver.children(recursive=True), driver):
                with suppress(psutil.NoSuchProcess):
                    each.kill()
            raise
    if process.returncode:
        raise subprocess.CalledProcessError(process.returncode, command, output, errors)
    found: dict[str, Any] = json.loads(output.splitlines()[-1])
    return found


def measure_peers(options: argparse.Namespace, show: Callable[[str], None]) -> tuple[dict[str, Any], list[str]]:
    """Return the figures of the peers that finished, and why each of the others did not."""
    found, faults = {}, []
    for peer in options.peer or PEERS:
        show(f"measuring {peer}, for at most {options.peer_limit_s:g} s")
        try:
            found[peer] = measure_xargs(options) if peer == "xargs" else measure_peer(peer, options)
        except subprocess.TimeoutExpired:
            faults.append(f"{peer} did not finish in {options.peer_limit_s:g} s; raise --peer-limit-s or lower --items")
        except subprocess.CalledProcessError as error:
            faults.append(f"{peer} failed:\n{(error.stderr or '')[-2000:]}\n{HOW_TO_INSTALL}")
    return found, faults


def medians(found: dict[str, dict[str, Any]]) -> dict[str, dict[str, float]]:
    """Return the table's rows, each with the median of every system that was measured for it."""
    rows: dict[str, dict[str, float]] = {}
    wanted = [(label, kind, "per_s", 1) for kind, label in RATES.items()]
    wanted += [(f"one {kind} alone, ms", kind, "single_s", 1000) for kind in KINDS]
    for label, kind, figure, scale in wanted:
        if kind in found["ringraft"]:
            rows[label] = {
                name: round(scale * statistics.median(values), 1)
                for name, system in found.items()
                if (values := system.get(kind if kind in KINDS or name == "ringraft" else "program", {}).get(figure))
            }
    if generation := found["ringraft"].get("generation"):
        rows["one generation, ms"] = {"ringraft": round(1000 * generation["s"], 1)}
        if "xargs" in found:
            per_s = statistics.median(found["xargs"]["program"]["per_s"])
            rows["one generation, ms"]["xargs"] = round(1000 * generation["items"] / per_s, 1)
    return rows


def print_table(found: dict[str, dict[str, Any]]) -> None:
    names = [f"{name} {system.get('version', '')}".strip() for name, system in found.items()]
    print(f"{'':24}" + "".join(f"{name:>18}" for name in names))
    for label, row in medians(found).items():
        cells = [f"{row[name]:g}" if name in row else "" for name in found]
        ratios = ", ".join(f"{row['ringraft'] / row[name]:.2f} × {name}" for name in row if name != "ringraft")
        print(f"{label:24}" + "".join(f"{cell:>18}" for cell in cells) + f"   {ratios}")
    for kind, measured in found["ringraft"].items():
        if kind == "generation":
            print(f"a generation has {measured['items']:.1f} items")
        else:
            parts = ", ".join(f"{name} {ms:.2f}" for name, ms in measured["cpu_ms"].items())
            print(f"ringraft's CPU time for each item ({kind}), ms: {parts}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--peer", action="append", choices=PEERS, help="may be repeated; default: all")
    parser.add_argument("--peers-python", default=sys.executable, help="the interpreter that has the peers")
    parser.add_argument("--peer-limit-s", type=float, default=ROUND_S_MAX, help="the time limit of each peer")
    parser.add_argument("--slots", type=int, default=2)
    parser.add_argument("--items", type=int, default=2000, help="items in each round")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--singles", type=int, default=50, help="items that are timed alone")
    parser.add_argument("--generations", type=int, default=20)
    parser.add_argument("--only", action="append", choices=(*RATES, "generation"), help="may be repeated; default: all")
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    if min(options.slots, options.items, options.rounds, options.singles, options.generations) < 1:
        parser.error("--slots, --items, --rounds, --singles and --generations must be at least 1")
    with Console(stderr=True).status("measuring ringraft") as status:
        with tempfile.TemporaryDirectory(prefix="ringraft-bench-") as directory:
            found = {"ringraft": asyncio.run(measure_ringraft(Path(directory), options))}
        peers, faults = measure_peers(options, status.update)
    found |= peers
    if options.json:
        print(json.dumps({"machine": machine_line(), "medians": medians(found), "measured": found}))
    else:
        print(machine_line())
        print_table(found)
    if faults:
        raise SystemExit("\n".join(faults))


if __name__ == "__main__":
    main()
