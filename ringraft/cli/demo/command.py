"""``ringraft demo``: trains a game on a local cluster, and kills the leader and a worker meanwhile."""

from __future__ import annotations

import asyncio
import math
import signal
from collections.abc import Coroutine
from typing import Any, TypeVar

import click

from ringraft.cli.demo.report import Report
from ringraft.cli.demo.rundir import RunDirectory, private_directory
from ringraft.cli.demo.training import Plan, train
from ringraft.cli.support.exits import ExitCode
from ringraft.cli.support.output import echo, plural, render, with_output_options
from ringraft.cli.support.system import require_linux_for_local_cluster
from ringraft.cli.support.tables import print_table

T = TypeVar("T")

GENERATION_GAMES = 200


@click.command()
@click.option("--voters", type=click.IntRange(1, 9), default=3, show_default=True, help="Number of voters.")
@click.option("--workers", type=click.IntRange(1, 32), default=2, show_default=True, help="Number of workers.")
@click.option("--generations", type=click.IntRange(3, 100), default=4, show_default=True, help="Models to train.")
@click.option(
    "--games",
    type=click.IntRange(1, 10_000),
    help=f"Games of self-play in all, rounded up to fill the generations evenly. Default: {GENERATION_GAMES} for each.",
)
@click.option("--loop", "is_per_generation", is_flag=True, help="Play --games in each generation.")
@click.option("--no-kill", is_flag=True, help="Do not kill any node.")
@click.option("--keep", is_flag=True, help="Keep the data, which the next demo would otherwise delete.")
@with_output_options
def demo(
    voters: int,
    workers: int,
    generations: int,
    games: int | None,
    is_per_generation: bool,
    no_kill: bool,
    keep: bool,
) -> int:
    """Train a game on a local cluster and kill its leader.

    The game is the Nim of "ringraft game init". The leader is killed in the second generation, and a worker after it.
    The demo then counts the games on disk, and says whether the model got stronger.

    Exit 1 if the loop fails, or if a game or model is lost or counted twice.

    \b
    Examples:
      ringraft demo
      ringraft demo --generations 8 --workers 4
    """
    require_linux_for_local_cluster()
    if voters < 3 and not no_kill:
        raise click.UsageError(f"{plural(voters, 'voter')} cannot survive a kill; use 3 or more, or --no-kill")
    if games is None:
        games = GENERATION_GAMES
    elif not is_per_generation:
        games = math.ceil(games / generations)
    plan = Plan(voters, workers, generations, games, kill=not no_kill)
    directory = RunDirectory(private_directory("ringraft-demo"), keep=keep)
    try:
        report = asyncio.run(_interruptible(train(plan, directory.path)))
    finally:
        directory.close()
    render(report.to_json(), lambda _: _print_report(report))
    return ExitCode.OK if report.is_correct else ExitCode.ERROR


def _print_report(report: Report) -> None:
    print_table(("^MEASURE", "!VALUE"), report.rows())
    echo(report.conclusion())


async def _interruptible(playing: Coroutine[Any, Any, T]) -> T:
    """Make SIGTERM end the demo like Ctrl-C, so that all of its nodes are stopped."""
    task = asyncio.current_task()
    assert task is not None
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, task.cancel)
    try:
        return await playing
    except asyncio.CancelledError:
        raise click.Abort from None
