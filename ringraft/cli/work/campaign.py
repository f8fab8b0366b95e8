"""``ringraft campaign``: standing targets, from which workers' items are made as they claim."""

from __future__ import annotations

from typing import Any

import click

from ringraft.cli.support import completion
from ringraft.cli.support.connect import Target, cluster_command
from ringraft.cli.support.exits import CommandFailed, ExitCode
from ringraft.cli.support.items import parse_pairs
from ringraft.cli.support.output import ago, echo_err, print_json
from ringraft.cli.support.tables import print_table
from ringraft.cli.support.watch import watchable
from ringraft.cli.work.requirements import with_requirements

PAGE = 1000


@click.group()
def campaign() -> None:
    """Standing targets: so many games, or a rating, however many items it takes."""


@campaign.command()
@click.argument("work_type", shell_complete=completion.work_types)
@click.argument("config", nargs=-1, metavar="[KEY=VALUE]…")
@click.option("--id", "campaign_id", help="Its name; the cluster makes one when left out.")
@click.option("--target", type=click.IntRange(1), help="Units in all; without one it has no end but a stop rule.")
@click.option("--unit", help="The member of an item's config that counts; num_games when left out.")
@click.option("--item-units", type=click.IntRange(1), help="Units of each item; else what a node does in ten minutes.")
@click.option("--priority", type=click.IntRange(0, 100), help="Of its items; 50 when left out.")
@click.option("--share", type=click.IntRange(1, 1000), help="Beside campaigns of its config; 10 when left out.")
@click.option("--max-attempts", type=click.IntRange(1), help="Tries of an item before it is made anew.")
@click.option("--timeout-s", type=click.FloatRange(0, min_open=True), help="Longest run of one attempt.")
@with_requirements
@click.option("--until-elo", type=int, help="End when somebody of its config is rated so high.")
@click.option("--sprt", metavar="ELO0,ELO1", help="End when the test of these over its games is decided.")
@click.option("--min-games", type=click.IntRange(1), help="Trainings: new games before each.")
@click.option("--cooldown-s", type=click.FloatRange(0), help="Trainings: from one to the next.")
@click.option("--window", type=click.IntRange(1, 256), help="Trainings: use the files of so many self-play items.")
@cluster_command
async def create(target_: Target, **said: Any) -> int:
    """Have something done: ``ringraft campaign create selfplay board_type=hex8 --target 100000``.

    Prints its name. A campaign of trainings makes one whenever its rule is met.
    """
    body = _body(said)
    async with target_.client() as client:
        done = await client.post("/campaigns", body, key=client.new_key())
    if target_.as_json:
        print_json(done)
    else:
        print(done["campaign_id"])
        if done["status"] == "exists":
            echo_err("it was there already")
        for warning in done.get("warnings", ()):
            echo_err(f"warning: {warning}")
    return ExitCode.OK


def _body(said: dict[str, Any]) -> dict[str, Any]:
    plain = ("campaign_id", "target", "unit", "item_units", "priority", "share", "max_attempts", "timeout_s")
    body: dict[str, Any] = {"work_type": said["work_type"], "config": dict(parse_pairs(said["config"]))}
    body |= {name: said[name] for name in plain if said[name] is not None}
    if said["requirements"]:
        body["requirements"] = said["requirements"]
    stop: dict[str, Any] = {"elo": said["until_elo"]} if said["until_elo"] is not None else {}
    if said["sprt"] is not None:
        stop["sprt"] = _test(said["sprt"])
    rule = {name: said[name] for name in ("min_games", "cooldown_s", "window") if said[name] is not None}
    return body | ({"stop": stop} if stop else {}) | ({"training": rule} if rule else {})


def _test(text: str) -> dict[str, float]:
    parts = text.split(",")
    try:
        elo0, elo1 = (float(part) for part in parts)
    except ValueError:
        raise CommandFailed(ExitCode.USAGE, f"--sprt {text} is not ELO0,ELO1, such as 0,50") from None
    return {"elo0": elo0, "elo1": elo1}


@campaign.command("list")
@cluster_command
@watchable
async def list_campaigns(target: Target) -> int:
    """Show the campaigns."""
    found: list[dict[str, Any]] = []
    cursor: str | None = None
    async with target.client() as client:
        while True:
            query = {"limit": str(PAGE)} | ({"cursor": cursor} if cursor else {})
            page = await client.get("/campaigns", params=query)
            found += page["items"]
            cursor = page["next_cursor"]
            if cursor is None:
                break
    if target.as_json:
        print_json({"items": found, "next_cursor": None})
    else:
        _table(found)
    return ExitCode.OK


def _table(found: list[dict[str, Any]]) -> None:
    rows = [
        (one["campaign_id"], one["work_type"], one["class"], "HELD" if _is_held(one) else one["state"], one["done"],
         one["open"], one["target"], one["unit"], one["items"]["live"], one["items"]["failed"], ago(one["created_at"]))
        for one in found
    ]  # fmt: skip
    columns = ("campaign", "type", "config", "state", "done#", "open#", "target#", "unit", "live#", "failed#", "made")
    print_table(columns, rows)


def _is_held(one: dict[str, Any]) -> bool:
    return bool(one["held"]) and one["state"] == "ACTIVE"


@campaign.command()
@click.argument("campaign_id", shell_complete=completion.campaign_ids)
@cluster_command
@watchable
async def show(target: Target, campaign_id: str) -> int:
    """Show how far one is."""
    async with target.client() as client:
        found = await client.get(f"/campaigns/{campaign_id}")
    if target.as_json:
        print_json(found)
        return ExitCode.OK
    _table([found])
    if found["why"]:
        echo_err(found["why"])
    if _is_held(found):
        echo_err("enough waits without campaigns: they give work only to nodes that would be idle")
    rule = found["training"]
    if rule is not None:
        echo_err(f"{rule['new_games']} of {rule['min_games']} new games, {rule['files']} files")
    return ExitCode.OK


async def _steer(target: Target, campaign_id: str, verb: str, body: dict[str, Any] | None = None) -> int:
    async with target.client() as client:
        done = await client.post(f"/campaigns/{campaign_id}/{verb}", body, key=client.new_key())
    if target.as_json:
        print_json(done)
    else:
        echo_err(f"{done['campaign_id']} is {done['status']}")
    return ExitCode.OK


@campaign.command()
@click.argument("campaign_id", shell_complete=completion.campaign_ids)
@cluster_command
async def pause(target: Target, campaign_id: str) -> int:
    """Make no more items of it; what is leased goes on."""
    return await _steer(target, campaign_id, "pause")


@campaign.command()
@click.argument("campaign_id", shell_complete=completion.campaign_ids)
@cluster_command
async def resume(target: Target, campaign_id: str) -> int:
    """Make items of it again."""
    return await _steer(target, campaign_id, "resume")


@campaign.command()
@click.argument("campaign_id", shell_complete=completion.campaign_ids)
@cluster_command
async def cancel(target: Target, campaign_id: str) -> int:
    """End it, and its live items with it."""
    return await _steer(target, campaign_id, "cancel")


@campaign.command("target")
@click.argument("campaign_id", shell_complete=completion.campaign_ids)
@click.argument("units", metavar="UNITS|none")
@cluster_command
async def change_target(target: Target, campaign_id: str, units: str) -> int:
    """Want more or less of it; ``none`` for no end."""
    if units != "none" and not units.isdecimal():
        raise CommandFailed(ExitCode.USAGE, f"{units} is neither a number nor none")
    return await _steer(target, campaign_id, "target", {"target": None if units == "none" else int(units)})
