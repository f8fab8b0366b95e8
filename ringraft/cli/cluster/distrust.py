"""``ringraft node ban`` and ``node unban``."""

from __future__ import annotations

from itertools import groupby
from typing import TYPE_CHECKING

import click

from ringraft.cli.cluster.nodes import NODE_ID
from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.output import games_in_files, plural, render
from ringraft.cli.support.request import DRY_RUN
from ringraft.cli.support.times import TimeParamType
from ringraft.client.nodes import Nodes

if TYPE_CHECKING:
    from ringraft.responses.admin import ModelsOfNode, TrustChanged


@click.command()
@NODE_ID
@click.option("--since", type=TimeParamType(is_past=True), metavar="TIME|2h",
              help="Keep what it completed before this time, or this long ago. Default: keep nothing.")  # fmt: skip
@click.option("--why", help="The reason, which is shown with the node.")
@DRY_RUN
@cluster_command
async def ban(target: Target, node_id: str, since: str | None, why: str | None, dry_run: bool) -> None:
    """Shut a worker out, with its games and results.

    It gets no more items, its running ones run again elsewhere, and the follow-ups that it added are cancelled. A
    rented machine is given back. The models stay: the command names those that it had a part in, and the rollback that
    removes them.

    \b
    Examples:
      ringraft node ban w7 --since 12h --dry-run
    """
    done = await Nodes(target.client).distrust(node_id, since=since, why=why, dry_run=dry_run)
    render(done, *_distrusted(done))


@click.command()
@NODE_ID
@DRY_RUN
@cluster_command
async def unban(target: Target, node_id: str, dry_run: bool) -> None:
    """Let a worker back in, with its games and results.

    This also gives matches again to a worker that is out of service because its results differ.

    \b
    Examples:
      ringraft node unban w7
    """
    done = await Nodes(target.client).trust(node_id, dry_run=dry_run)
    state = "would be unbanned" if dry_run else "is unbanned"
    verb = "would include" if dry_run else "included"
    rows = (f"{one['dataset']}: {verb} {games_in_files(one['changed'])}" for one in done["datasets"])
    state = state if done["was_distrusted"] or done["was_outlier"] else "was not banned"
    render(done, f"{done['node_id']} {state}", *rows, *_rated(done, verb))


def _rated(done: TrustChanged, verb: str) -> list[str]:
    results, games = done["rated"]["results"], done["rated"]["games"]
    return [f"ratings: {verb} {plural(games, 'game')} in {plural(results, 'result')}"] if results else []


def _ranges(numbers: list[int]) -> str:
    """Rising numbers as in ``3, 7-9``."""
    runs = ([number for _, number in run] for _, run in groupby(enumerate(numbers), lambda one: one[1] - one[0]))
    return ", ".join(f"{run[0]}-{run[-1]}" if run[1:] else str(run[0]) for run in runs)


def _rollback(models: ModelsOfNode) -> str:
    return f"ringraft model rollback {models['dataset']}@{models['rollback_to']}"


def _distrusted(done: TrustChanged) -> list[str]:
    would = done["dry_run"]
    be, were = ("would be", "would be") if would else ("is", "was" if done["released"] == 1 else "were")
    lines = [f"{done['node_id']} {be} banned" + (f" since {done['since']}" if done["since"] else "")]
    if done["released"] or done["cancelled"]:
        items = f"{plural(done['released'], 'running item')} {were} taken back"
        lines.append(f"{items}, and {plural(done['cancelled'], 'follow-up')} cancelled")
    for dataset in done["datasets"]:
        lines.append(
            f"{dataset['dataset']}: {'would exclude' if would else 'excluded'} {games_in_files(dataset['changed'])}"
        )
    lines += _rated(done, "would exclude" if would else "excluded")
    for models in done["models"]:
        itself = f" ({_ranges(models['trained_on_it'])} on the worker itself)" if models["trained_on_it"] else ""
        what = "were trained on its games or on it, or descend from such a model"
        lines.append(f"{models['dataset']}: the models of generation {_ranges(models['generations'])} {what}{itself}")
        anew = "no earlier generation can be gone back to; to be rid of them, start a loop under a new name"
        lines.append(f"  to remove them: {_rollback(models)}" if models["rollback_to"] else f"  {anew}")
    if machine := done["machine"]:
        host = f", and its host {machine['host']} avoided" if machine["host"] else ""
        lines.append(f"its machine {be} given back by pool {machine['pool']}{host}")
    if done["join_token"]:
        fix = f"ringraft token revoke {done['join_token']}"
        lines.append(f"its join token can still enrol it under another name; to stop all new joins with it, run {fix}")
    return lines
