"""``ringraft demo --loop``: runs a training loop, and kills the leader and a worker during it."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING, Any

from ringraft.cli.demo.local_cluster import LocalCluster, LocalNode, usable_cpus
from ringraft.cli.demo.verify import Audit, FileAudit, audit, audit_files
from ringraft.cli.support import items
from ringraft.cli.support.exits import CommandFailed, ExitCode
from ringraft.cli.support.output import echo_err, format_duration
from ringraft.cli.support.plot import Point, chart, page
from ringraft.client import ClientError
from ringraft.client.items import Items
from ringraft.client.nodes import Nodes
from ringraft.client.plans import Loops
from ringraft.client.ratings import Ratings

if TYPE_CHECKING:
    from ringraft.client import Client

BOARD = "hex5"
CONFIG = "hex5_2p"
"""The game variant under which the ratings are listed."""
POLL_S = 0.5
SAMPLE_S = 5.0
GENERATION_S = 600.0
"""The time limit per generation. It is far above what two slow cores need."""
RATED_S = 30.0
"""The time limit for the ratings to include the last evaluation games."""
AGENTS_MAX = 1000
REPORT_FILE = "loop.html"


@dataclass(frozen=True, slots=True)
class LoopPlan:
    """The options of ``ringraft demo --loop``, which runs a training loop."""

    voters: int
    workers: int
    generations: int
    games: int
    """Self-play games per generation."""
    kill: bool
    more: Mapping[str, Any] = field(default_factory=dict)
    """Additional fields for the body of ``POST /loop/start``."""

    def body(self) -> dict[str, Any]:
        """Return the request body of ``POST /loop/start``, which starts the training loop."""
        return {"board_type": BOARD, "generations": self.generations, "num_games": self.games, **self.more}


@dataclass(frozen=True, slots=True)
class LoopReport:
    """The results of ``ringraft demo --loop``: the loop's status, and counts of its games, files and models."""

    status: Mapping[str, Any]
    games: Audit
    files: FileAudit
    """The result of verifying the self-play files."""
    models: FileAudit
    judged: int
    """The number of evaluation games between models."""
    ratings: Sequence[Mapping[str, Any]]
    """The models' ratings at the end."""
    killed: Sequence[str]
    took_s: float
    page: str

    @property
    def rated(self) -> int:
        """The number of rated games: half the sum over all agents, because each game has two players."""
        return int(sum(row["games"] for row in self.ratings)) // 2

    @property
    def is_intact(self) -> bool:
        """Whether no game, games file, model or rated result was lost or counted twice."""
        return self.games.is_correct and self.files.is_correct and self.models.is_correct and self.rated == self.judged

    @property
    def is_correct(self) -> bool:
        """Whether the loop finished, nothing was lost or counted twice, and the last model clearly beats the first."""
        final = self.status.get("final")
        is_better = final is not None and final["score"]["low"] > 0.5
        return self.status["state"] == "done" and self.is_intact and is_better

    def rows(self) -> list[tuple[str, str]]:
        """Return the demo's results as (label, value) rows to print."""
        status, final = self.status, self.status.get("final")
        rows = [
            ("generations", f"{status['generation']} of {status['generations']}"),
            ("models promoted", str(sum(entry["promoted"] for entry in status["history"]))),
            ("games requested", str(self.games.asked)),
            ("games played", str(self.games.played)),
            ("games lost", str(self.games.lost)),
            ("games counted twice", str(self.games.twice)),
            ("game files lost", f"{self.files.lost} of {self.files.made}"),
            ("game files counted twice", str(self.files.twice)),
            ("models lost", f"{self.models.lost} of {self.models.made}"),
            ("models counted twice", str(self.models.twice)),
            ("match games rated", f"{self.rated} of {self.judged}"),
        ]
        if final is not None:
            score = final["score"]
            won = f"{final['wins']}-{final['draws']}-{final['losses']}"
            bounds = f"{score['low']:.0%} to {score['high']:.0%}"
            rows.append(("last model against the first", f"{won}, {score['value']:.0%} ({bounds})"))
        rows.append(("killed with -9", ", ".join(self.killed) or "none"))
        rows.append(("took", format_duration(self.took_s) or "-"))
        rows.append(("games per minute", f"{60 * (self.games.played + self.judged) / self.took_s:.0f}"))
        rows.append(("report", self.page))
        return rows

    def to_json(self) -> dict[str, Any]:
        return {
            "ok": self.is_correct,
            "loop": dict(self.status),
            "games": self.games.to_json(),
            "files": asdict(self.files),
            "models": asdict(self.models),
            "judged": self.judged,
            "rated": self.rated,
            "ratings": list(self.ratings),
            "killed": list(self.killed),
            "took_s": round(self.took_s, 1),
            "report": self.page,
        }


@dataclass(slots=True)
class LoopRun:
    """Runs the demo's training loop on a local cluster, and kills nodes during it."""

    plan: LoopPlan
    cluster: LocalCluster
    client: Client
    killed: list[str] = field(default_factory=list)
    samples: list[tuple[float, int]] = field(default_factory=list)
    """Pairs of seconds since the start and games completed, including evaluation games."""
    start_s: float = field(default_factory=time.monotonic)

    async def run(self) -> tuple[dict[str, Any], list[items.Item]]:
        """Run the training loop, and return its final status and its work items."""
        started = await Loops(self.client).start(self.plan.body())
        name = started["id"]
        echo_err(f"started {name}: {self.plan.generations} generations of {self.plan.games} games of {BOARD}")
        try:
            async with asyncio.timeout(GENERATION_S * self.plan.generations):
                status = await self._follow(name)
        except TimeoutError:
            raise CommandFailed(ExitCode.UNKNOWN, f"{name} did not finish in time") from None
        found: list[items.Item] = list(await Items(self.client).all(group=name, consistency="linearizable"))
        self.samples.append((time.monotonic() - self.start_s, games_in(found)))
        return status, found

    async def ratings(self, judged: int) -> list[dict[str, Any]]:
        """Poll the leaderboard until it includes ``judged`` games or ``RATED_S`` has passed. Return its rows."""
        rows: list[dict[str, Any]] = []
        end_s = time.monotonic() + RATED_S
        while sum(row["games"] for row in rows) != 2 * judged and time.monotonic() < end_s:
            await asyncio.sleep(POLL_S)
            with suppress(ClientError):
                found = await Ratings(self.client).leaderboard(CONFIG, limit=AGENTS_MAX)
                rows = list(map(dict, found["items"]))
        return rows

    async def _follow(self, name: str) -> dict[str, Any]:
        shown = ""
        while True:
            await asyncio.sleep(POLL_S)
            try:
                status = dict(await Loops(self.client).status(name))
                await self._sample(name)
            except ClientError:
                continue
            line = self._line(status)
            if line != shown:
                shown = line
                echo_err(line)
            if status["state"] in ("done", "failed", "cancelled"):
                return status
            await self._inject_failures(status)

    async def _sample(self, name: str) -> None:
        now_s = time.monotonic() - self.start_s
        if self.samples and now_s - self.samples[-1][0] < SAMPLE_S:
            return
        completed = await Items(self.client).all(group=name, consistency="stale", state="COMPLETED")
        self.samples.append((now_s, games_in(completed)))

    def _line(self, status: Mapping[str, Any]) -> str:
        counts = ", ".join(f"{count} {state.lower()}" for state, count in sorted(status.get("items", {}).items()))
        history = status.get("history") or []
        last_score = (
            f"; the last candidate scored {history[-1]['score']:.0%}" if history and history[-1]["score"] else ""
        )
        generation = min(status.get("generation", 0) + 1, self.plan.generations)
        at = f"generation {generation}: {status.get('activity', status['state'])}"
        return f"{at}{last_score}; items: {counts or '-'}"

    async def _inject_failures(self, status: Mapping[str, Any]) -> None:
        """Kill the leader in the second generation, a worker in the third."""
        if not self.plan.kill:
            return
        generation = status.get("generation", 0)
        if generation >= 1 and not self.killed:
            try:
                leader_id = (await Nodes(self.client).status())["leader_id"]
            except ClientError:
                return
            if leader_id is not None:
                await self._kill(self.cluster.nodes[leader_id], "the leader")
        elif generation >= 2 and len(self.killed) == 1:
            await self._kill(self.cluster.worker_nodes()[0], "a worker")

    async def _kill(self, node: LocalNode, who: str) -> None:
        node.kill()
        self.killed.append(f"{who} {node.node_id}")
        echo_err(f"killed {who} {node.node_id} (kill -9 {node.pid})")
        if node.process is not None:
            await node.process.wait()
        await node.start()
        echo_err(f"{node.node_id} is running again")


KINDS = ("selfplay", "training", "evaluation")


async def play_loop(
    plan: LoopPlan, directory: Path, first_leader: Callable[[LocalCluster, Client], Awaitable[str]]
) -> LoopReport:
    """Run the training loop on a new cluster under ``directory``, and verify its games, files and models."""
    from ringraft.client import Client

    slots = max(1, usable_cpus() // plan.workers)
    cluster = LocalCluster(directory, plan.voters, plan.workers, worker_assignments={"worker.slots": str(slots)})
    echo_err(f"starting {plan.voters} voters and {plan.workers} workers on this machine")
    start_s = time.monotonic()
    await cluster.start()
    try:
        async with Client(cluster.urls()) as client:
            await first_leader(cluster, client)
            run = LoopRun(plan, cluster, client)
            status, found = await run.run()
            by_type = {kind: [item for item in found if item["work_type"] == kind] for kind in KINDS}
            # A model's games against itself only show that it can play, and are not rated.
            judged = games_in(
                item for item in by_type["evaluation"] if item["config"]["candidate"] != item["config"]["opponent"]
            )
            ratings = await run.ratings(judged)
    finally:
        await cluster.stop()
    where = directory / REPORT_FILE
    report = LoopReport(
        status,
        audit(directory, by_type["selfplay"]),
        audit_files(directory, by_type["selfplay"], "sha256"),
        audit_files(directory, by_type["training"], "model"),
        judged,
        ratings,
        run.killed,
        time.monotonic() - start_s,
        str(where),
    )
    where.write_text(as_page(report, run.samples), "utf-8")
    return report


def games_in(found: Iterable[items.Item]) -> int:
    """The number of games in completed items."""
    return sum(item["result"].get("games", 0) for item in found if item["state"] == "COMPLETED" and item["result"])


def as_page(report: LoopReport, samples: Sequence[tuple[float, int]]) -> str:
    """Render the report as HTML, with charts of each generation's rating and of the games over time."""
    by_model = {row["model"]: row for row in report.ratings}
    rated = [
        Point(entry["generation"] + 1, row["elo"], row["elo"] - row["error"], row["elo"] + row["error"])
        for entry in report.status.get("history", ())
        if (row := by_model.get(entry["model"])) is not None
    ]
    played = [Point(second, games, games, games) for second, games in samples]
    return page(
        "A training loop on ringraft",
        report.rows(),
        [
            chart("Strength of each generation's model", "generation", "Elo, with 95 % intervals", rated),
            chart("Games played", "seconds", "games", played),
        ],
    )
