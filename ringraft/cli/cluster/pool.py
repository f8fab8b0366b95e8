"""``ringraft pool``: machines that the cluster rents while work waits for them."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from ringraft.cli.support.confirmation import announce, read_loss
from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.exits import CommandFailed, ExitCode, require_path
from ringraft.cli.support.game_options import checked_params, games_option, param_option
from ringraft.cli.support.items import WAIT_S, within
from ringraft.cli.support.output import age, ago, count_bar, echo, echo_err, plural, print_fields, render
from ringraft.cli.support.quantity import Quantity, fraction, money
from ringraft.cli.support.request import Commands, Rows, listed
from ringraft.cli.support.sizes import traffic_text
from ringraft.cli.support.tables import print_table
from ringraft.client import ApiError, ClientError
from ringraft.client.outages import outlasting_outages
from ringraft.client.pools import Pools

if TYPE_CHECKING:
    from ringraft.cli.cluster.pool_trial import Report
    from ringraft.responses.parts import Items
    from ringraft.responses.pools import Obstacle, Offer, Pool, PoolProblem

POLL_S = 0.5
FIRST_LOOK_S = 5.0
"""How long ``add`` waits for the leader's first look at the provider, to report a lack of offers at once."""
OBSTACLES = ("provider", "no_offer", "unfit", "budget_spent")
ENDED_SHOWN = 5

file_argument = click.argument("path", metavar="FILE", type=click.Path(path_type=Path))


@click.group()
def pool() -> None:
    """Rent machines while work waits for them.

    A pool.yaml names a provider (vast, runpod, slurm or kubernetes), a GPU and the limits. scaling.credentials
    names the file with the provider's key, and "fleet update --settings-only" copies it to the voters.

    \b
    Examples:
      ringraft pool try pool.yaml
      ringraft pool add pool.yaml
    """


def _read(path: Path) -> dict[str, Any]:
    from ringraft.pools.document import InvalidPool, read

    require_path(path)
    try:
        return read(path.read_bytes())
    except OSError as error:
        raise CommandFailed(ExitCode.USAGE, f"{path}: {error.strerror}") from None
    except InvalidPool as error:
        raise CommandFailed(ExitCode.USAGE, "\n".join(f"{path}: {fault}" for fault in error.faults)) from None


def _sentence(told: Obstacle) -> str:
    return "; ".join(part for part in (told["detail"], told["fix"]) if part)


def _warn(warnings: list[str]) -> None:
    for warning in warnings:
        echo_err(f"warning: {warning}")


@pool.command()
@file_argument
@cluster_command
async def offers(target: Target, path: Path) -> int:
    """Show what a pool would rent, and rent nothing.

    \b
    Examples:
      ringraft pool offers pool.yaml
    """
    settings = _read(path)
    try:
        answer = await Pools(target.client).offers(settings)
    except ApiError as error:
        if error.code != "conflict":
            raise
        raise CommandFailed(ExitCode.ERROR, error.detail) from None
    render(answer, OFFERS.items if answer["items"] else "")
    _warn(answer["warnings"])
    if answer["no_offer"] is None:
        return ExitCode.OK
    echo_err(_sentence(answer["no_offer"]))
    return ExitCode.ERROR


def _price(dollars: float) -> Quantity:
    return Quantity.of(f"${dollars:.3f}", dollars=dollars)


def _whole(amount: float | None) -> int | None:
    return None if amount is None else round(amount)


OFFERS: Rows[Offer] = Rows(
    {
        "OFFER": lambda row: row["id"],
        "GPUS": lambda row: f"{row['gpu_count']} x {row['gpu'] or 'any'}",
        "PER HOUR#": lambda row: _price(row["price_per_hour"]),
        "IN LIMIT": lambda row: bool(row["is_within_limit"]),
        "?VRAM GB#": lambda row: _whole(row["vram_gb"]),
        "?CPUS#": lambda row: _whole(row["cpus"]),
        "?RAM GB#": lambda row: _whole(row["memory_gb"]),
        "?HOST": lambda row: row["host"],
        "?WHERE": lambda row: row["location"],
    }
)


@pool.command("try")
@file_argument
@click.option("--game", "directory", metavar="DIR", type=click.Path(path_type=Path),
              help="Also run this game's setup and stages, and measure its self-play.")  # fmt: skip
@games_option
@param_option
@click.option(
    "--play-s",
    type=click.IntRange(1, 3600),
    metavar="S",
    default=60,
    show_default=True,
    help="How long to time self-play. A slow game gets longer.",
)
@click.option("--limit-s", type=click.IntRange(1, 86_400), metavar="S", default=7200, show_default=True,
              help="Give the machine back after this time at the latest.")  # fmt: skip
@click.option("--any-image", is_flag=True, help="Rent even if the image's name says that it cannot work.")
@cluster_command
async def try_(
    target: Target,
    path: Path,
    directory: Path | None,
    num_games: int,
    pairs: tuple[str, ...],
    play_s: int,
    limit_s: int,
    any_image: bool,
) -> int:
    """Rent one machine, test it, and give it back.

    It shows whether the machine boots, joins, runs CUDA, and fetches and stores a file. The cluster gives the machine
    back even if this command is killed. Exit 1 if a step fails.

    \b
    Examples:
      ringraft pool try pool.yaml --game ./nim
    """
    from ringraft.cli.cluster.pool_trial import Game, Trial

    settings, game = _read(path), None
    if directory is not None:
        require_path(directory, kind="directory")
        game = Game(directory, num_games, checked_params(directory, pairs), play_s)
    elif pairs:
        raise CommandFailed(ExitCode.USAGE, f"--param {pairs[0]} needs a game; add --game DIR")
    report = await Trial(target.client, settings, game, limit_s, any_image=any_image).run()
    render(asdict(report), lambda _: _print_trial(report))
    if report.is_interrupted:
        raise click.Abort
    return ExitCode.OK if report.ok else ExitCode.ERROR


def _print_trial(report: Report) -> None:
    failed = [f"{step['name']}: {step['detail']}" for step in report.steps if step["state"] == "failed"]
    skipped = ", ".join(step["name"] for step in report.steps if step["state"] == "skipped")
    rates = {
        "games per item": report.games_per_item,
        "games per hour": report.games_per_hour,
        "games per dollar": report.games_per_dollar,
    }
    fields = [
        ("result", f"failed at {failed[0]}" if failed else "passed"),
        ("skipped", skipped),
        *((name, f"{rate:,.0f}") for name, rate in rates.items() if rate is not None),
        ("cost", f"about {money(report.spend)}" if report.spend else "nothing"),
    ]
    print_fields(fields, whole=True)


@pool.command()
@file_argument
@cluster_command
async def add(target: Target, path: Path) -> None:
    """Add a pool, or change the one with that name.

    Machines that exist keep their image and settings. "pool show" marks them, and "node drain" replaces one.

    \b
    Examples:
      ringraft pool add pool.yaml
    """
    settings = _read(path)
    done = await Pools(target.client).add(settings)
    with suppress(ClientError):  # The pool is added, whatever becomes of these checks.
        done["warnings"] += await _first_problems(Pools(target.client), done["name"])
    word = "unchanged" if done["status"] == "exists" else done["status"]
    told = f"pool {done['name']} is {word}; follow it with: ringraft pool show {done['name']} --watch"
    render(done, told, lambda _: _warn(done["warnings"]))


async def _first_problems(pools: Pools, name: str) -> list[str]:
    """What stands in the pool's way: on any voter, and once the leader has asked for offers."""
    by_fault: dict[str, list[str]] = {}
    for node_id, fault in (await pools.access(name)).items():
        if fault is not None:
            by_fault.setdefault(fault, []).append(node_id)
    problems = [f"on voter {', '.join(voters)}: {fault}" for fault, voters in by_fault.items()]
    for _ in range(round(FIRST_LOOK_S / POLL_S)):
        why = (await pools.get(name))["not_growing"]
        if why is None or why["code"] != "asking":
            is_new = why is not None and not any(fault in why["detail"] for fault in by_fault)
            return [*problems, _sentence(why)] if why and is_new and why["code"] in OBSTACLES else problems
        await asyncio.sleep(POLL_S)
    return problems


def _print_pools(pools: Items[Pool]) -> None:
    rows = [
        (row["name"], row["provider"], row["state"], row["gpu"],
         fraction(row["machine_count"], row["machines_max"], " of "),
         money(row["price_per_hour"]), money(row["spend"]), money(row["budget"]),
         row["not_growing"] and row["not_growing"]["detail"])
        for row in pools["items"]
    ]  # fmt: skip
    columns = ("POOL", "?PROVIDER", "!STATE", "?GPU", "MACHINES#", "PER HOUR#", "SPEND#", "BUDGET#", "NOT GROWING~")
    print_table(columns, rows, empty="no pools; add one with: ringraft pool add pool.yaml")


def _print_pool(shown: Pool) -> None:
    print_fields(_fields(shown), whole=True)
    if machines := [*shown["machines"], *shown["ended"][:ENDED_SHOWN]]:
        echo()
        rows = [
            (row["node_id"], row["state"], age(row["changed_at"]), row["items"], money(row["price_per_hour"]),
             row["games_per_dollar"], money(row["spend"]), traffic_text(row["traffic"]), row["provider_id"],
             row["host"], ago(row["requested_at"]), row["detail"])
            for row in machines
        ]  # fmt: skip
        columns = ("MACHINE", "!STATE", "FOR#", "ITEMS#", "PER HOUR#", "?GAMES/$#", "SPEND#")
        print_table((*columns, "?TRAFFIC", "?ID", "?HOST", "?REQUESTED", "NOTE~"), rows)


def _only_repeats(problem: PoolProblem, why: Obstacle) -> bool:
    """Whether a problem adds nothing to why the pool is not growing: no other cause, and no next step that it lacks."""
    is_same = why["detail"].rpartition(": ")[2] in problem["detail"]
    return is_same and (bool(why["fix"]) or problem["fix"] == f"see ringraft pool show {problem['pool']}")


def _fields(shown: Pool) -> list[tuple[str, Any]]:
    why, limit, budget = shown["not_growing"], shown["price_max_per_hour"], shown["budget"]
    gpus = f", {shown['gpu_count']} x {shown['gpu'] or 'any GPU'}" if shown["gpu_count"] else ""
    counts = f"{shown['machine_count']} ({shown['running_count']} running)"
    others = [row for row in shown["problems"] if why is None or not _only_repeats(row, why)]
    return [
        ("pool", f"{shown['name']} ({shown['provider']}{gpus})"),
        ("state", shown["state"]),
        ("machines", f"{counts}; from {shown['machines_min']} to {shown['machines_max']}"),
        ("price", limit and f"{money(shown['price_per_hour'])} an hour; at most {money(limit)} for one machine"),
        ("spend", limit and f"{money(shown['spend'])}; budget {money(budget) or 'none'}"),
        ("traffic", traffic_text(shown["traffic"])),
        ("growing", "yes") if why is None else ("not growing", _sentence(why)),
        *(("problem", _sentence(row)) for row in others),
        ("avoided", ", ".join(row["host"] for row in shown["avoided"])),
    ]  # fmt: skip


NAME = click.argument("name")
commands = Commands(Pools, pool)
commands.read("list", listed(Pools.all), "List the pools and what they cost.", _print_pools, example="pool list")
commands.read("show", Pools.get, "Show a pool's machines, and why it is not growing.", _print_pool,
              example="pool show cheap", options=[NAME])  # fmt: skip
commands.write("pause", Pools.pause, "Stop a pool from renting more machines.",
               lambda done: f"pool {done['name']} is paused; "
               "its machines go on until they are idle, or machines_max is lowered",
               example="pool pause cheap", options=[NAME])  # fmt: skip
commands.write("resume", Pools.resume, "Let a paused pool rent again.", lambda done: f"pool {done['name']} is resumed",
               example="pool resume cheap", options=[NAME])  # fmt: skip


@pool.command()
@click.argument("name")
@click.option("--wait", "waits", is_flag=True, help="Return when the provider has confirmed every deletion.")
@WAIT_S
@click.option("--force", is_flag=True, help="Forget the pool without giving its machines back.")
@cluster_command
async def remove(target: Target, name: str, waits: bool, wait_s: float | None, force: bool) -> None:
    """Give a pool's machines back and remove it.

    Running items get a minute to end, and then go back to the queue. Once the pool is gone, it prints the spend.

    \b
    Examples:
      ringraft pool remove cheap --wait
    """
    pools = Pools(target.client)
    before = await pools.get(name)
    left, spend = before["machines"], before["spend"]
    machines = [f"its machine {machine['label']}, which runs {plural(machine['items'], 'item')}" for machine in left]
    await announce(lambda: read_loss(target.client, f"the pool {name} at {before['provider']}", *machines))
    done = await pools.remove(name, force=force)
    if (waits or wait_s is not None) and done["status"] == "removing":
        async with within(wait_s):
            spend = await _wait_until_gone(pools, name, len(left), spend)
        done["status"] = "removed"
    if force and left:
        echo_err(f"warning: delete at the provider: {', '.join(one['label'] for one in left)}")
    busy = f"is giving back {plural(len(left), 'machine')}; see ringraft pool show {name}"
    gone = f"is removed; it has spent about {money(spend)}" if spend else "is removed"
    render({**done, "spend": spend}, f"pool {done['name']} {gone if done['status'] == 'removed' else busy}")


async def _wait_until_gone(pools: Pools, name: str, total: int, spend: float) -> float:
    """Return the spend at the last poll, because the cluster forgets it with the pool."""
    with count_bar("giving back") as progress, pools.client.waits.during(f"pool {name} to give its machines back"):
        while True:
            try:
                with outlasting_outages():
                    pool = await pools.get(name)
            except ApiError as error:
                if error.code == "not_found":
                    return spend
                raise
            spend = pool["spend"]
            progress(max(0, total - pool["machine_count"]), total)
            await asyncio.sleep(POLL_S)
