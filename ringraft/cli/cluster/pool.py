"""``ringraft pool``: machines that the cluster rents while work waits for them."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from dataclasses import asdict
from pathlib import Path
from typing import Any

import click

from ringraft.cli.support.confirmation import announce, read_loss
from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.exits import CommandFailed, ExitCode, require_path
from ringraft.cli.support.game_options import checked_params, games_option, param_option
from ringraft.cli.support.items import WAIT_S, within
from ringraft.cli.support.output import age, ago, count_bar, echo, echo_err, plural, print_fields, render
from ringraft.cli.support.quantity import Quantity, fraction, money
from ringraft.cli.support.request import Answer, Commands, Rows, listed
from ringraft.cli.support.sizes import traffic_text
from ringraft.cli.support.tables import print_table
from ringraft.client import ApiError, ClientError
from ringraft.client.outages import outlasting_outages
from ringraft.client.pools import Pools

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


def _sentence(told: Answer) -> str:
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
        found = await Pools(target.client).offers(settings)
    except ApiError as error:
        if error.code != "conflict":
            raise
        raise CommandFailed(ExitCode.ERROR, error.detail) from None
    render(found, OFFERS if found["items"] else "")
    _warn(found["warnings"])
    if found["no_offer"] is None:
        return ExitCode.OK
    echo_err(_sentence(found["no_offer"]))
    return ExitCode.ERROR


def _price(dollars: float) -> Quantity:
    return Quantity.of(f"${dollars:.3f}", dollars=dollars)


def _whole(amount: float | None) -> int | None:
    return None if amount is None else round(amount)


OFFERS = Rows("items", {
    "OFFER": "id", "GPUS": lambda one: f"{one['gpu_count']} x {one['gpu'] or 'any'}",
    "PER HOUR#": lambda one: _price(one["price_per_hour"]), "IN LIMIT": lambda one: bool(one["is_within_limit"]),
    "?VRAM GB#": lambda one: _whole(one["vram_gb"]), "?CPUS#": lambda one: _whole(one["cpus"]),
    "?RAM GB#": lambda one: _whole(one["memory_gb"]), "?HOST": "host", "?WHERE": "location",
})  # fmt: skip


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
    render(asdict(report), _print_trial)
    if report.is_interrupted:
        raise click.Abort
    return ExitCode.OK if report.ok else ExitCode.ERROR


def _print_trial(report: Answer) -> None:
    failed = [f"{step['name']}: {step['detail']}" for step in report["steps"] if step["state"] == "failed"]
    skipped = ", ".join(step["name"] for step in report["steps"] if step["state"] == "skipped")
    names = ("games per item", "games per hour", "games per dollar")
    rates = ((name, report[name.replace(" ", "_")]) for name in names)
    fields = [
        ("result", f"failed at {failed[0]}" if failed else "passed"),
        ("skipped", skipped),
        *((name, f"{rate:,.0f}") for name, rate in rates if rate is not None),
        ("cost", f"about {money(report['spend'])}" if report["spend"] else "nothing"),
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
    found = [f"on voter {', '.join(voters)}: {fault}" for fault, voters in by_fault.items()]
    for _ in range(round(FIRST_LOOK_S / POLL_S)):
        why = (await pools.get(name))["not_growing"]
        if why is None or why["code"] != "asking":
            is_new = why is not None and not any(fault in why["detail"] for fault in by_fault)
            return [*found, _sentence(why)] if why and is_new and why["code"] in OBSTACLES else found
        await asyncio.sleep(POLL_S)
    return found


def _print_pools(found: Answer) -> None:
    rows = [
        (one["name"], one["provider"], one["state"], one["gpu"],
         fraction(one["machine_count"], one["machines_max"], " of "),
         money(one["price_per_hour"]), money(one["spend"]), money(one["budget"]),
         one["not_growing"] and one["not_growing"]["detail"])
        for one in found["items"]
    ]  # fmt: skip
    columns = ("POOL", "?PROVIDER", "!STATE", "?GPU", "MACHINES#", "PER HOUR#", "SPEND#", "BUDGET#", "NOT GROWING~")
    print_table(columns, rows, empty="no pools; add one with: ringraft pool add pool.yaml")


def _print_pool(found: Answer) -> None:
    print_fields(_fields(found), whole=True)
    if machines := [*found["machines"], *found["ended"][:ENDED_SHOWN]]:
        echo()
        rows = [
            (one["node_id"], one["state"], age(one["changed_at"]), one["items"], money(one["price_per_hour"]),
             one.get("games_per_dollar"), money(one["spend"]), traffic_text(one.get("traffic")), one["provider_id"],
             one["host"], ago(one["requested_at"]), one["detail"])
            for one in machines
        ]  # fmt: skip
        columns = ("MACHINE", "!STATE", "FOR#", "ITEMS#", "PER HOUR#", "?GAMES/$#", "SPEND#")
        print_table((*columns, "?TRAFFIC", "?ID", "?HOST", "?REQUESTED", "NOTE~"), rows)


def _only_repeats(problem: Answer, why: Answer) -> bool:
    """Whether a problem adds nothing to why the pool is not growing: no other cause, and no next step that it lacks."""
    is_same = why["detail"].rpartition(": ")[2] in problem["detail"]
    return is_same and (bool(why["fix"]) or problem["fix"] == f"see ringraft pool show {problem['pool']}")


def _fields(found: Answer) -> list[tuple[str, Any]]:
    why, limit, budget = found["not_growing"], found["price_max_per_hour"], found["budget"]
    gpus = f", {found['gpu_count']} x {found['gpu'] or 'any GPU'}" if found["gpu_count"] else ""
    counts = f"{found['machine_count']} ({found['running_count']} running)"
    others = [one for one in found["problems"] if why is None or not _only_repeats(one, why)]
    return [
        ("pool", f"{found['name']} ({found['provider']}{gpus})"),
        ("state", found["state"]),
        ("machines", f"{counts}; from {found['machines_min']} to {found['machines_max']}"),
        ("price", limit and f"{money(found['price_per_hour'])} an hour; at most {money(limit)} for one machine"),
        ("spend", limit and f"{money(found['spend'])}; budget {money(budget) or 'none'}"),
        ("traffic", traffic_text(found.get("traffic"))),
        ("growing", "yes") if why is None else ("not growing", _sentence(why)),
        *(("problem", _sentence(one)) for one in others),
        ("avoided", ", ".join(one["host"] for one in found["avoided"])),
    ]  # fmt: skip


NAME = click.argument("name")
commands = Commands(Pools, pool)
commands.read("list", listed(Pools.all), "List the pools and what they cost.", _print_pools, example="pool list")
commands.read("show", Pools.get, "Show a pool's machines, and why it is not growing.", _print_pool,
              example="pool show cheap", options=[NAME])  # fmt: skip
commands.write("pause", Pools.pause, "Stop a pool from renting more machines.",
               "pool {name} is paused; its machines go on until they are idle, or machines_max is lowered",
               example="pool pause cheap", options=[NAME])  # fmt: skip
commands.write("resume", Pools.resume, "Let a paused pool rent again.", "pool {name} is resumed",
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
                    found = await pools.get(name)
            except ApiError as error:
                if error.code == "not_found":
                    return spend
                raise
            spend = found["spend"]
            progress(max(0, total - found["machine_count"]), total)
            await asyncio.sleep(POLL_S)
