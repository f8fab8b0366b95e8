"""``ringraft demo``: plays games on a local cluster, and kills the leader halfway through."""

from __future__ import annotations

import asyncio
import secrets
import signal
import time
from collections.abc import Coroutine, Iterable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, TypeVar

import click

from ringraft.base.extras import missing_for_built_in_games
from ringraft.cli.cluster.status import cluster_status
from ringraft.cli.demo.local_cluster import LocalCluster, usable_cpus
from ringraft.cli.demo.loop import LoopPlan, LoopReport, play_loop
from ringraft.cli.demo.prober import SETTLE_S, Prober
from ringraft.cli.demo.rundir import RunDirectory, private_directory
from ringraft.cli.demo.screen import Screen
from ringraft.cli.demo.verify import Audit, audit
from ringraft.cli.support import items
from ringraft.cli.support.exits import CommandFailed, ExitCode
from ringraft.cli.support.output import echo_err, format_duration, plural, render, with_output_options
from ringraft.cli.support.system import require_linux_for_local_cluster
from ringraft.cli.support.tables import print_table
from ringraft.client import ClientError
from ringraft.client.items import Items
from ringraft.client.nodes import Nodes
from ringraft.client.records import FINAL

if TYPE_CHECKING:
    from ringraft.client import Client

T = TypeVar("T")

BOARD = "hex8"
GAMES_PER_ITEM = 10
SIMULATIONS = 120
"""Tree search simulations per move. A game then takes about 0.1 s on one core, which is slow enough to watch."""
GROUP = "demo"
PROBES = "demo-probes"
POLL_S = 0.2
LEADER_S = 20.0
FINISH_BASE_S, FINISH_PER_GAME_S = 120.0, 3.0
"""The time limit for the games. It is far above what two slow cores need."""
AFTER_KILL_S = 5.0
"""The period after the leader is killed in which the longest time without an acknowledged write is measured."""


@dataclass(frozen=True, slots=True)
class Kill:
    """The leader that was killed, and its successor."""

    node_id: str
    pid: int
    at_s: float
    games_done: int
    successor: str | None = None


@dataclass(frozen=True, slots=True)
class Report:
    """The outcome of a self-play demo."""

    audit: Audit
    kill: Kill | None
    kill_wanted: bool
    gap_s: float | None
    quiet_gap_s: float | None
    """The longest time without an acknowledged write before the kill, as a baseline."""
    probes: int
    took_s: float
    directory: str

    @property
    def is_correct(self) -> bool:
        """Whether every game exists exactly once."""
        return self.audit.is_correct

    def to_json(self) -> dict[str, Any]:
        kill = self.kill
        return {
            "games": self.audit.to_json(),
            "ok": self.audit.is_correct,
            "killed": None
            if kill is None
            else {"node_id": kill.node_id, "pid": kill.pid, "games_done": kill.games_done, "successor": kill.successor},
            "write_gap_ms": _ms(self.gap_s),
            "write_gap_before_ms": _ms(self.quiet_gap_s),
            "probe_writes": self.probes,
            "took_s": round(self.took_s, 1),
            "data": self.directory,
        }

    def rows(self) -> list[tuple[str, str]]:
        """Return the demo's results as (label, value) rows to print."""
        counts = self.audit
        rows = [
            ("games requested", str(counts.asked)),
            ("games played", str(counts.played)),
            ("games lost", str(counts.lost)),
            ("games counted twice", str(counts.twice)),
        ]
        if counts.strangers:
            rows.append(("games that belong to no item", str(counts.strangers)))
        if counts.repeated:
            rows.append(("games played again, not counted", str(counts.repeated)))
        if self.kill is not None:
            killed = f"{self.kill.node_id} (pid {self.kill.pid}) after {plural(self.kill.games_done, 'game')}"
            rows.append(("leader killed with -9", killed))
            rows.append(("new leader", self.kill.successor or "none"))
            before = "" if self.quiet_gap_s is None else f" (before the kill {format_duration(self.quiet_gap_s)})"
            rows.append(("longest time without a write", f"{format_duration(self.gap_s) or 'not measured'}{before}"))
        elif self.kill_wanted:
            rows.append(("leader killed with -9", "no; the demo needs at least 2 games to kill the leader"))
        rows.append(("took", format_duration(self.took_s) or "-"))
        rows.append(("data", self.directory))
        return rows


def _ms(seconds: float | None) -> int | None:
    return None if seconds is None else round(seconds * 1000)


@dataclass(frozen=True, slots=True)
class Plan:
    """The options of a self-play demo."""

    voters: int
    workers: int
    games: int
    kill: bool

    @property
    def slots(self) -> int:
        """The number of items that each worker runs at once."""
        return max(1, (usable_cpus() - 1) // self.workers)

    def work(self) -> list[dict[str, Any]]:
        """Return the self-play items to add, each with its own random seed.

        An item has ten games, or fewer if that is needed to give every worker slot two items.
        """
        each = min(GAMES_PER_ITEM, max(1, self.games // (2 * self.workers * self.slots)))
        sizes = [min(each, self.games - first) for first in range(0, self.games, each)]
        first_seed = secrets.randbits(32)
        return [
            {
                "work_type": "selfplay",
                "group": GROUP,
                "config": {
                    "board_type": BOARD,
                    "num_players": 2,
                    "num_games": size,
                    "simulations": SIMULATIONS,
                    "seed": first_seed + i,
                },
            }
            for i, size in enumerate(sizes)
        ]


@click.command()
@click.option("--voters", type=click.IntRange(1, 9), default=3, show_default=True, help="Number of voters.")
@click.option("--workers", type=click.IntRange(1, 32), help="Number of workers. Default: 2, or 3 with --loop.")
@click.option(
    "--games", type=click.IntRange(1, 10_000), help="Games to play (default 200), or per generation with --loop (300)."
)
@click.option("--loop", "is_loop", is_flag=True, help="Run a training loop instead of self-play alone.")
@click.option("--generations", type=click.IntRange(3, 100), default=4, show_default=True, help="Generations of --loop.")
@click.option("--no-kill", is_flag=True, help="Do not kill any node.")
@click.option("--keep", is_flag=True, help="Keep the data, which the next demo would otherwise delete.")
@with_output_options
def demo(
    voters: int,
    workers: int | None,
    games: int | None,
    is_loop: bool,
    generations: int,
    no_kill: bool,
    keep: bool,
) -> int:
    """Run self-play on a local cluster and kill its leader.

    The demo then checks that every game was recorded exactly once. With --loop, the games train a network that plays
    the next games once it beats its predecessor, and a worker is killed too.

    Exit 1 if a game or model is lost or counted twice, or if a loop's last model is not stronger than its first.

    \b
    Examples:
      ringraft demo
      ringraft demo --loop --generations 3
    """
    require_linux_for_local_cluster()
    if hint := missing_for_built_in_games():
        raise CommandFailed(ExitCode.ERROR, f"the demo's games need {hint}")
    if voters < 3 and not no_kill:
        raise click.UsageError(f"{plural(voters, 'voter')} cannot survive a kill; use 3 or more, or --no-kill")
    directory = RunDirectory(private_directory("ringraft-demo"), keep=keep)
    try:
        report: Report | LoopReport
        if is_loop:
            asked = LoopPlan(voters, workers or 3, generations, games or 300, not no_kill)
            report = asyncio.run(_interruptible(play_loop(asked, directory.path, first_leader)))
        else:
            plan = Plan(voters, workers or 2, games or 200, not no_kill)
            report = asyncio.run(_interruptible(_play(plan, directory)))
    finally:
        directory.close()
    render(report.to_json(), lambda _: print_table(("^MEASURE", "!VALUE"), report.rows()))
    return ExitCode.OK if report.is_correct else ExitCode.ERROR


async def _interruptible(playing: Coroutine[Any, Any, T]) -> T:
    """Make SIGTERM end the demo like Ctrl-C, so that all of its nodes are stopped."""
    task = asyncio.current_task()
    assert task is not None
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, task.cancel)
    try:
        return await playing
    except asyncio.CancelledError:
        raise click.Abort from None


async def _play(plan: Plan, directory: RunDirectory) -> Report:
    from ringraft.client import Client

    assignments = {"worker.slots": str(plan.slots)}
    cluster = LocalCluster(directory.path, plan.voters, plan.workers, worker_assignments=assignments)
    echo_err(f"starting {plural(plan.voters, 'voter')} and {plural(plan.workers, 'worker')} on this machine")
    start_s = time.monotonic()
    await cluster.start()
    try:
        async with Client(cluster.urls()) as client, Client(cluster.urls()) as probing:
            await first_leader(cluster, client)
            prober = Prober(probing, PROBES)
            probes = asyncio.create_task(prober.run())
            try:
                run = _Run(plan, cluster, client, prober)
                found = await run.play()
            finally:
                probes.cancel()
                await asyncio.gather(probes, return_exceptions=True)
    finally:
        await cluster.stop()
    gap_s = quiet_gap_s = None
    if run.kill is not None:
        gap_s = prober.gap_s(run.kill.at_s, run.kill.at_s + AFTER_KILL_S)
        quiet_gap_s = prober.gap_s(run.start_s + SETTLE_S, run.kill.at_s - POLL_S)
    counts = audit(directory.path, found)
    took_s = time.monotonic() - start_s
    return Report(
        counts, run.kill, plan.kill, gap_s, quiet_gap_s, len(prober.acknowledged_s), took_s, str(directory.path)
    )


class _Run:
    """Adds the demo's self-play items, waits for them to finish, and kills the leader halfway through."""

    def __init__(self, plan: Plan, cluster: LocalCluster, client: Client, prober: Prober) -> None:
        self.plan = plan
        self.cluster = cluster
        self.client = client
        self.prober = prober
        self.kill: Kill | None = None
        self.start_s = time.monotonic()
        self._patient = Items(client, deadline_s=FINISH_BASE_S)
        """For the calls that must succeed. On a busy machine, a failover can take several elections."""
        self._after_kill: list[dict[str, Any]] = []
        """The last item. It is added after the leader is killed, so even a short run plays games after the failover."""

    async def play(self) -> list[items.Item]:
        """Add the self-play items, show their progress until all have finished, and return them."""
        work = self.plan.work()
        echo_err(f"playing {plural(self.plan.games, 'game')} of {BOARD} in {plural(len(work), 'item')}")
        if self.plan.kill and len(work) > 1:
            self._after_kill = [work.pop()]
        await self._patient.add_batch(work)
        give_up_s = FINISH_BASE_S + FINISH_PER_GAME_S * self.plan.games
        try:
            async with asyncio.timeout(give_up_s):
                with Screen(self.plan.games) as screen:
                    await self._follow(screen)
                return list(await self._patient.all(group=GROUP, consistency="linearizable"))
        except TimeoutError:
            raise CommandFailed(ExitCode.UNKNOWN, f"the games did not finish within {give_up_s:.0f} s") from None

    async def _follow(self, screen: Screen) -> None:
        """Poll and display the progress, and kill the leader when half of the games are played."""
        while True:
            try:
                status = await cluster_status(self.client)
                found: list[items.Item] = list(await Items(self.client).all(group=GROUP, consistency="stale"))
            except ClientError:
                fail_if_exited(self.cluster, self.kill.node_id if self.kill else None)
                await asyncio.sleep(POLL_S)
                continue
            done = games_done(found)
            self._note_successor(status)
            screen.show(status, found, done, self.kill.node_id if self.kill else None)
            # A voter that lags lists only the first items, and they may all have finished.
            has_all = games_asked(found) + games_asked(self._after_kill) == self.plan.games
            is_over = has_all and all(item["state"] in FINAL for item in found)
            if is_over and not self._after_kill and (self.kill is None or self.kill.successor is not None):
                return
            if self._after_kill and (is_over or 2 * done >= self.plan.games):
                self._kill_leader(status["leader_id"], done, screen)
            if self._after_kill and self.kill is not None:
                await self._patient.add_batch(self._after_kill)
                self._after_kill = []
            await asyncio.sleep(POLL_S)

    def _kill_leader(self, leader_id: str | None, done: int, screen: Screen) -> None:
        if leader_id is None:
            return
        node = self.cluster.nodes[leader_id]
        node.kill()
        self.kill = Kill(leader_id, node.pid, time.monotonic(), done)
        screen.note(f"killed the leader {leader_id} (kill -9 {node.pid}) after {plural(done, 'game')}")

    def _note_successor(self, status: items.Item) -> None:
        kill, leader_id = self.kill, status["leader_id"]
        if kill is not None and kill.successor is None and leader_id not in (None, kill.node_id):
            self.kill = Kill(kill.node_id, kill.pid, kill.at_s, kill.games_done, leader_id)


def games_asked(found: Iterable[items.Item]) -> int:
    return sum(item["config"]["num_games"] for item in found)


def games_done(found: list[items.Item]) -> int:
    """Count the games played so far: those of completed items, plus those that running items have reported."""
    done = 0
    for item in found:
        if item["state"] == "COMPLETED":
            done += item["config"]["num_games"]
        elif item["state"] == "RUNNING" and item["progress"]:
            done += int(item["progress"].get("games", 0))
    return done


async def first_leader(cluster: LocalCluster, client: Client) -> str:
    """Wait for the first leader of a new cluster. Raises CommandFailed if a node exits instead."""
    try:
        return await leader(client)
    except (ClientError, CommandFailed):
        fail_if_exited(cluster)
        raise


async def leader(client: Client) -> str:
    """Wait for a leader and return its id. Raises CommandFailed on a timeout."""
    end_s = time.monotonic() + LEADER_S
    while time.monotonic() < end_s:
        leader_id = (await Nodes(client).status())["leader_id"]
        if leader_id is not None:
            return str(leader_id)
        await asyncio.sleep(POLL_S / 2)
    raise CommandFailed(ExitCode.UNHEALTHY, f"no leader within {LEADER_S:g} s")


def fail_if_exited(cluster: LocalCluster, but: str | None = None) -> None:
    """Raise CommandFailed with the end of its log if a node other than ``but`` has exited."""
    message = cluster.ended(but)
    if message is not None:
        raise CommandFailed(ExitCode.ERROR, message)
