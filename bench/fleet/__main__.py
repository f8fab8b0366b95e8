"""An endless loop with lead_games=0 on three voters with TLS, and a fleet of workers that joined by token.

    python -m bench.fleet                           50 real workers with 8 slots and items of 30 s, for 200 s
    python -m bench.fleet --duration-s 600 --fault kill-leader
    python -m bench.fleet --duration-s 600 --tuning-s 40 --hang-percent 1
    python -m bench.fleet large                     a scenario, of which the help lists the options
    python -m bench.fleet --workers 2 --light 48    light workers share a process, and send the same requests
    python -m bench.fleet failover --light 498      an option beside a scenario wins

It reports the slots' time in programs, the voters' requests, CPU and memory, elections, and games that no training got.
The programs sleep for --item-s ± 40% and write 20 kB. Bytes are those of the whole loopback interface, so use an idle
machine. Only light workers have a lower priority than the voters. A real worker needs about 100 MB of memory.

To try a size, give ``--workers 2 --light N``, and the time of one item as both ``--item-s`` and ``--ramp-s``. Two cores
carry about 2,000 light workers with one slot and items of 5 minutes. A size works if the programs get 97% of the slots'
time, and there is no election and no problem. A cluster of under 20 nodes does not space its workers' reports out, so
its items take more requests.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import os
import secrets
import signal
import tempfile
import time
from collections import Counter
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any, Final

from rich.console import Console
from rich.progress import Progress

from bench.cluster import Cluster, run_command
from bench.fleet import game
from bench.fleet.meter import Meter, loopback_bytes
from bench.scenarios import parse_with_scenario
from chaos.live import object_store
from chaos.live.processes import NodeProcess
from chaos.live.starters import Interpreters
from chaos.machine import machine_line
from ringraft.cli.demo.local_cluster import usable_cpus
from ringraft.client import ClientError

LIGHT_MAX: Final = 5000
LIGHT_PER_PROCESS: Final = 1000
ENROLLED_BY_DEFAULT: Final = 2048
TUNING_S_MAX: Final = 3600
WARM_UP_S_MAX: Final = 150.0
READ_S: Final = 15.0
READY_S = 120.0
JOINING_STALL_S: Final = 180.0
PAUSE_S: Final = 15.0
LATE_S: Final = 5.0
"""A program that is this much overdue counts as stopped."""
REQUESTS_PER_ITEM_MAX: Final = 10
FAILOVER: Final = "--workers 2 --slots 1 --item-s 300 --curve X25519 --fault kill-leader"
SCENARIOS: Final = {
    "real": "--duration-s 180",
    "league": "--workers 5 --light 45 --duration-s 240 --league",
    "large": "--workers 2 --light 4998 --slots 1 --item-s 900 --ramp-s 600 --duration-s 480 --curve X25519 --no-relay",
    "failover": f"{FAILOVER} --light 998 --ramp-s 150 --duration-s 240",
    "large-failover": f"{FAILOVER} --light 2098 --ramp-s 240 --duration-s 300",
    "memory": "--workers 2 --light 48 --item-s 15 --duration-s 720 --bucket "
    "--set queue.retention_s=30 --set raft.snapshot_entries=2000",
}
FAULTS: Final = {
    "kill-leader": "kill the leader, and start it again",
    "pause-fleet": f"stop all workers for {PAUSE_S:g} s, so that they return at once",
}


class Run:
    """One measurement on a running cluster."""

    def __init__(self, cluster: Cluster, directory: Path, options: argparse.Namespace, progress: Progress) -> None:
        self._cluster = cluster
        self._client = cluster.client
        self._directory = directory
        self._journal = directory / "journal"
        self._options = options
        self._progress = progress
        self._processes: list[NodeProcess] = []

    async def measure(self) -> dict[str, Any]:
        options, cluster, folder = self._options, self._cluster, self._directory / game.NAME
        game.write(
            folder,
            self._journal,
            item_s=options.item_s,
            model_bytes=1000 * options.model_kb,
            prints=options.prints,
            tuning_s=options.tuning_s,
            hang_percent=options.hang_percent,
            has_league=options.league,
        )
        await cluster.wait_leader()
        await run_command("game", "add", str(folder), *cluster.flags())
        first_term = await self._term()
        if not options.ramp_s:
            await self._join()
        # The wait for the first model would leave the fleet idle in the measured span, and undo the ramp.
        request = {"board_type": game.NAME, "endless": True, "lead_games": 0}
        loop = (await self._client.post("/loop/start", request))["id"]
        if options.ramp_s:
            await self._join()
        await self._wait("warming up", READ_S if options.ramp_s else min(WARM_UP_S_MAX, 1.5 * options.item_s))
        meter, term = Meter(cluster), await self._term()
        await meter.read()
        began_s, sent_bytes = time.time(), loopback_bytes()
        await self._wait("first half", options.duration_s / 2, meter)
        await self._inject()
        await self._wait("second half", began_s + options.duration_s - time.time(), meter)
        figures = self._figures(meter, began_s, loopback_bytes() - sent_bytes)
        status = await self._client.get("/loop/status", params={"id": loop})
        use = status.get("use") or {}
        return figures | {
            "terms_while_starting": term - first_term,
            "new_terms": await self._term() - term,
            "election_timeout": (await self._client.get("/raft/status"))["election_timeout"],
            "league_members": len(status.get("league") or ()),
            "used_games": use.get("used_games", 0),
            "unused_games": use.get("unused_games", 0),
            "problems": [f"{one['kind']}: {one['cause']}" for one in (await self._client.problems())["items"]],
        }

    async def stop(self) -> None:
        await asyncio.gather(*(process.stop() for process in self._processes))

    async def _term(self) -> int:
        return int((await self._client.get("/status"))["term"])

    async def _join_token(self) -> str:
        return str((await self._client.post("/admin/tokens", {"role": "join"}))["token"])

    async def _join(self) -> None:
        """Start all workers, and wait until the leader has heard from each."""
        options, token = self._options, await self._join_token()
        settings = (
            f"worker.slots={options.slots}",
            "worker.allow_code=true",
            "worker.drain_s=0",
            "worker.groups=never",
        )
        for number in range(options.workers):
            directory = self._directory / f"w{number}"
            words = [
                f"--join-token={token}",
                f"--node-id=w{number}",
                f"--data-dir={directory}",
                f"--config={os.devnull}",
            ]
            words += [f"--set={setting}" for setting in settings]
            self._add_process("ringraft.cli.worker", words, directory)
        for number, first in enumerate(range(0, options.light, LIGHT_PER_PROCESS)):
            directory = self._directory / f"light{number}"
            words = [
                f"--join-token={await self._join_token()}",
                f"--directory={directory}",
                f"--journal={self._journal}",
            ]
            words += [f"--count={min(LIGHT_PER_PROCESS, options.light - first)}", f"--slots={options.slots}"]
            words += [f"--item-s={options.item_s}", f"--ramp-s={options.ramp_s}"]
            words += ["--prints"] if options.prints else []
            words += ["--no-relay"] if options.no_relay else []
            words += [f"--curve={options.curve}"] if options.curve else []
            self._add_process("bench.fleet.light", words, directory)
        starting = asyncio.Semaphore(usable_cpus())  # More imports at once would take the voters' processors.

        async def start(process: NodeProcess) -> None:
            async with starting:
                await process.start()
                await process.ready(READY_S)

        await asyncio.gather(self._wait_joined(), *map(start, self._processes))

    def _add_process(self, module: str, arguments: list[str], directory: Path) -> None:
        directory.mkdir(mode=0o700)
        log = directory.with_suffix(".log")
        starter = Interpreters(self._directory / "home")
        self._processes.append(NodeProcess(directory.name, module, arguments, directory, log, starter))

    async def _wait_joined(self) -> None:
        total, joined, grown_s = self._options.workers + self._options.light, 0, time.monotonic()
        bar = self._progress.add_task("joining", total=total)
        while joined < total:
            await asyncio.sleep(2 + joined / 200)  # A long list costs the voter time.
            self._check_processes()
            with suppress(ClientError):  # An overload may pass.
                if (count := len(await self._client.get("/peers")) - len(self._cluster.voters)) > joined:
                    joined, grown_s = count, time.monotonic()
            if time.monotonic() - grown_s > JOINING_STALL_S:
                raise RuntimeError(f"only {joined} of {total} workers have joined: {self._processes[-1].log_tail()}")
            self._progress.update(bar, completed=joined)

    def _check_processes(self) -> None:
        for one in self._processes:
            if one.exit_code is not None:
                raise RuntimeError(f"{one.node_id} has exited: {one.log_tail()}")

    async def _wait(self, what: str, duration_s: float, meter: Meter | None = None) -> None:
        bar, began_s = self._progress.add_task(what, total=duration_s), time.monotonic()
        while (left_s := began_s + duration_s - time.monotonic()) > 0:
            await asyncio.sleep(min(READ_S, left_s))
            self._check_processes()
            if meter is not None:
                await meter.read()
            self._progress.update(bar, completed=time.monotonic() - began_s)

    async def _inject(self) -> None:
        if self._options.fault == "kill-leader":
            while (leader := (await self._client.get("/health"))["leader_id"]) is None:  # noqa: ASYNC110
                await asyncio.sleep(1)
            await self._cluster.inject(leader, "kill")
            await self._cluster.heal(leader, "kill")
        elif self._options.fault == "pause-fleet":
            for process in self._processes:
                os.kill(process.pid, signal.SIGSTOP)
            await asyncio.sleep(PAUSE_S)
            for process in self._processes:
                os.kill(process.pid, signal.SIGCONT)

    def _figures(self, meter: Meter, began_s: float, sent_bytes: int) -> dict[str, Any]:
        """A program that hangs, or was stopped before its end, counts as idle time."""
        options, now_s = self._options, time.time()
        took_s, busy_s = now_s - began_s, 0.0
        ended: Counter[str] = Counter()
        stopped: Counter[str] = Counter()
        hung: list[game.Program] = []
        for program in game.read_journal(self._journal):
            if program.stage == game.HUNG:
                hung.append(program)
            elif program.is_stopped or (program.ended_s is None and program.due_s + LATE_S < now_s):
                stopped[program.stage] += 1
            elif (end_s := program.ended_s or now_s) > began_s:
                busy_s += end_s - max(program.began_s, began_s)
                ended[program.stage] += program.ended_s is not None
        items = max(1, ended.total())
        return {
            "slots_share": round(busy_s / took_s / options.slots / (options.workers + options.light), 4),
            "items_per_s": round(ended.total() / took_s, 1),
            "ended_programs": dict(ended),
            "stopped_programs": dict(stopped),
            "hung_programs": len(hung),
            "still_hung_programs": sum(one.ended_s is None for one in hung),
            "longest_hang_s": round(max(((one.ended_s or now_s) - one.began_s for one in hung), default=0)),
            "requests_per_item": round(meter.requests.total() / items, 2),
            "by_route": {route: round(count / items, 3) for route, count in meter.requests.most_common()},
            "refused_requests": meter.refused,
            "kb_per_item": round(sent_bytes / items / 1000, 1),
            "leader_cores": round(meter.leader_cpu_s / took_s, 3),
            "follower_cores": round(meter.followers_cpu_s / took_s / (len(self._cluster.voters) - 1), 3),
            "leader_mib": max(meter.leader_bytes, default=0) >> 20,
            "leader_mib_over_time": [size >> 20 for size in meter.leader_bytes],
        }


async def measure(directory: Path, options: argparse.Namespace, settings: dict[str, str]) -> dict[str, Any]:
    async with Cluster(3, settings, has_tls=True, secret=secrets.token_hex(24)) as cluster:
        with Progress(console=Console(stderr=True), transient=True, refresh_per_second=1) as progress:
            run = Run(cluster, directory, options, progress)
            try:
                return await run.measure()
            finally:
                await run.stop()


def voter_settings(directory: Path, options: argparse.Namespace, stack: ExitStack) -> dict[str, str]:
    """The settings that differ from the defaults. With ``--bucket``, an S3 server runs until ``stack`` closes."""
    settings = {}
    if (workers := options.workers + options.light) > ENROLLED_BY_DEFAULT:
        settings["queue.nodes_max"] = str(2 * workers)
    if options.bucket:
        credentials = directory / "credentials"
        credentials.touch(0o600)
        lines = [f"{name.lower()} = {value}" for name, value in object_store.CREDENTIALS.items()]
        credentials.write_text("\n".join(("[default]", *lines)))
        settings["data.store"] = f"s3://{object_store.BUCKET}/fleet"
        settings["data.store_endpoint"] = stack.enter_context(object_store.seaweedfs(directory / "store"))
        settings["data.store_credentials_file"] = str(credentials)
    return settings | dict(one.split("=", 1) for one in options.set)


def failed_checks(found: dict[str, Any]) -> list[str]:
    """The counts that are wrong."""
    checks = {
        f"an item takes more than {REQUESTS_PER_ITEM_MAX} requests": found["requests_per_item"] > REQUESTS_PER_ITEM_MAX,
        "no training has ended": not (found["ended_programs"].get("train") or found["used_games"]),
        "self-play was stopped before its end": found["stopped_programs"].get("selfplay"),
        "a node is down": any(one.startswith(("workers_down", "voter_down")) for one in found["problems"]),
    }
    return [text for text, has_failed in checks.items() if has_failed]


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        "python -m bench.fleet", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--workers", type=int, default=50, help="real workers, each a process")
    parser.add_argument("--light", type=int, default=0, help=f"light workers in addition, up to {LIGHT_MAX}")
    parser.add_argument("--slots", type=int, default=8, help="of each worker")
    parser.add_argument("--item-s", type=float, default=30, help="the mean time of 20 games, and of a training")
    parser.add_argument("--duration-s", type=float, default=200, help="the measured time, which follows a warm-up")
    parser.add_argument(
        "--ramp-s",
        type=float,
        default=0,
        help="light workers join the running loop over this time; one core cannot start a thousand at once",
    )
    parser.add_argument("--curve", help="the light workers' key exchange; default: what this system's OpenSSL prefers")
    parser.add_argument(
        "--no-relay",
        action="store_true",
        help="light workers keep no relay connection to a follower, like machines that are not behind NAT",
    )
    parser.add_argument("--model-kb", type=int, default=20, help="the size of a model")
    parser.add_argument("--league", action="store_true", help="self-play gets an opponent from the default league")
    parser.add_argument("--prints", action="store_true", help="the programs print a line each second")
    parser.add_argument(
        "--tuning-s", type=float, default=0, help="a real worker's programs take this much longer until one has ended"
    )
    parser.add_argument("--hang-percent", type=int, default=0, help="of the real workers' programs never end")
    parser.add_argument("--bucket", action="store_true", help="keep the files in SeaweedFS")
    parser.add_argument("--fault", choices=FAULTS, help="at half time: " + "; or ".join(FAULTS.values()))
    parser.add_argument("--set", action="append", default=[], metavar="KEY=VALUE", help="a setting of the voters")
    parser.add_argument(
        "--check",
        action="store_true",
        help=f"in CI, fail on over {REQUESTS_PER_ITEM_MAX} requests an item, stopped games, a dead node or no training",
    )
    parser.add_argument("--json", action="store_true", help="print the figures as one object")
    options = parse_with_scenario(parser, SCENARIOS)
    for name in ("workers", "slots", "item_s", "duration_s", "model_kb"):
        if not getattr(options, name) > 0:
            parser.error(f"--{name.replace('_', '-')} is {getattr(options, name)}, and must be above 0")
    for name, most in (("light", LIGHT_MAX), ("tuning_s", TUNING_S_MAX), ("hang_percent", 100)):
        if not 0 <= getattr(options, name) <= most:
            parser.error(f"--{name.replace('_', '-')} is {getattr(options, name)}, and must be from 0 to {most}")
    for assignment in options.set:
        if "=" not in assignment:
            parser.error(f"--set {assignment} has no value; write KEY=VALUE")
    if options.bucket and object_store.find_weed() is None:
        parser.error(f"--bucket {object_store.MISSING}")
    return options


def show(found: dict[str, Any], options: argparse.Namespace) -> None:
    def programs(counts: dict[str, int]) -> str:
        return ", ".join(f"{count} {stage}" for stage, count in counts.items()) or "none"

    rows = {
        "machine": machine_line(),
        "workers": f"{options.workers} real and {options.light} light, with {options.slots} slots each",
        "slots' time in programs": f"{found['slots_share']:.1%}",
        "elections (new terms)": f"{found['new_terms']}, and {found['terms_while_starting']} while starting",
        "election timeout": "{min_ms} to {max_ms} ms: {reason}".format_map(found["election_timeout"]),
        "problems": "; ".join(found["problems"]) or "none",
        "leader": f"{found['leader_cores']:.2f} cores, {found['leader_mib']} MiB",
        "a follower": f"{found['follower_cores']:.2f} cores",
        "items": f"{found['items_per_s']} a second, of {options.item_s:g} s each",
        "ended programs": programs(found["ended_programs"]),
        "stopped programs": programs(found["stopped_programs"]),
        "hung programs": f"{found['hung_programs']}, for up to {found['longest_hang_s']} s; "
        f"{found['still_hung_programs']} still hang",
        "games": f"{found['used_games']} trained on, {found['unused_games']} skipped; the rest await a training",
        "for each item": f"{found['requests_per_item']} requests, {found['kb_per_item']} kB; --json has the routes",
        "refused requests": found["refused_requests"],
    }
    if options.league:
        rows["league"] = f"{found['league_members']} members at the end, with the best model"
    for name, value in rows.items():
        print(f"{name:25}{value}")


def main() -> None:
    options = parse_options()
    with (
        tempfile.TemporaryDirectory(prefix="ringraft-fleet-", ignore_cleanup_errors=True) as name,
        ExitStack() as stack,
    ):
        found = asyncio.run(measure(Path(name), options, voter_settings(Path(name), options, stack)))
    if options.json:
        print(json.dumps({"machine": machine_line(), **vars(options), **found}))
    else:
        show(found, options)
    if options.check and (failed := failed_checks(found)):
        raise SystemExit("; ".join(failed))


if __name__ == "__main__":
    main()
